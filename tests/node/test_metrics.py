"""The metrics of the users' work at nodes that restart, or are cut off."""

from __future__ import annotations

from coterie.api.jobs import DeleteJob, PutJob, Reserved, ReserveJobs
from coterie.gateway.object_metrics import Reading, object_metrics
from tests.node.nodes import Make, Nodes


def finished(nodes: Nodes, name: str) -> list[float]:
    """Return the values of `coterie_tube_finished_total` at a node."""
    node = nodes[name]
    reading = Reading(node.machine, node.now_ms(), nodes.wall_ms(), node.stale_ms())
    return [
        one.value
        for one in object_metrics(reading, 100)
        if one.name == "coterie_tube_finished_total" and one.value is not None
    ]


def finish_a_job(nodes: Nodes) -> None:
    nodes.answer(nodes.submit("a", PutJob("mail", b"")))
    reserved = nodes.answer(nodes.submit("a", ReserveJobs(("mail",))))
    assert isinstance(reserved, Reserved)
    nodes.answer(nodes.submit("a", DeleteJob(reserved.jobs[0].job, reserved.jobs[0].token)))
    nodes.until(nodes.is_level)


def test_a_restarted_node_does_not_count_its_log_again(make: Make) -> None:
    """Prometheus would take it for new work."""
    nodes = make()
    nodes.elect("a")
    finish_a_job(nodes)
    nodes.restart("c")
    finish_a_job(nodes)
    assert [finished(nodes, name) for name in "abc"] == [[2], [2], [1]]


def test_a_node_with_an_old_state_has_no_series(make: Make) -> None:
    """It could be the only one that still reports an object. A failover causes no gap."""
    nodes = make()
    nodes.elect("a")
    finish_a_job(nodes)
    nodes.isolate("a")
    for _ in range(50):
        nodes.run(0.1)
        assert [finished(nodes, name) for name in "abc"] == [[1], [1], [1]]
    nodes.run(7)
    assert [finished(nodes, name) for name in "abc"] == [[], [1], [1]]
