"""The conditions of the cluster and its nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coterie.api.conditions import CONDITIONS, Symptom
from coterie.cli.admin.checks import cluster_health
from coterie.cli.admin.status import HEALTHY, judge, symptoms_in
from coterie.machine.machine import Machine
from tests.api.advice import NAMES, parsed_values
from tests.cli.admin.test_status import node, state

Fields = dict[str, Any]


def of_node(**fields: Any) -> Fields:
    return {"nodes": [node("n1", state="leader"), node("n2", **fields)]}


def of_disk(**fields: Any) -> Fields:
    return of_node(
        storage={"disk_bytes": 1 << 40, "disk_free_bytes": 1 << 39, "log_bytes": 0} | fields
    )


def of_memory(**fields: Any) -> Fields:
    empty = {"used_bytes": 0, "limit_bytes": 100, "kinds": [], "tubes": []}
    return {"memory_use": empty | fields}


def limit(what: str = "waiters of a lock", kind: str = "lock", **fields: Any) -> Fields:
    name = "" if kind == "cluster" else "x"
    usual = {"code": "queue_full", "name": name, "limit": 1_000, "count": 1, "last_ms": 0}
    return {"what": what, "kind": kind} | usual | fields


FAULTS: dict[str, Fields] = {
    "no_leader": {"leader": None},
    "not_a_member": {"why_not_ready": "it is empty"},
    "members_changing": {"uncommitted_voters": ["n1", "n2"]},
    "node_lost": of_node(member="lost"),
    "node_unreachable": of_node(state="unreachable", lag_ms=10**6, measures={"overloaded": 10**6}),
    "node_not_ready": of_node(why_not_ready="it is behind"),
    "peers_disconnected": {"missing_connections": [["n2", "n3"]]},
    "node_diverged": of_node(diverged=True),
    "snapshot_fails": of_disk(snapshot_error="no memory"),
    "disk_full": of_disk(disk_free_bytes=0),
    "files_missing": of_disk(missing_file="journal"),
    "node_problem": of_node(problems=["no key"]),
    "certificate_expired": of_node(expired_certificates=["tls_ca"]),
    "no_spare_voter": {"failures_tolerated": 0},
    "cluster_full": {"why_full": "it is full; delete jobs"},
}

NUMBERS: dict[str, Callable[[int], Fields]] = {
    "cluster_almost_full": lambda value: of_memory(used_bytes=value),
    "share_low": lambda value: of_memory(shares={"ann": value}),
    "limit_reached": lambda value: of_node(limits_reached=[limit(count=value)] if value else []),
    "resident_memory": lambda value: of_node(memory=value / 100),
    "node_lags": lambda value: of_node(lag_ms=value),
    "disk_low": lambda value: of_disk(disk_free_bytes=-value),
}

REASONS = [
    name
    for name, one in CONDITIONS.items()
    if one.kind in {"cluster", "node", "principal", "object"}
]


def with_value(reason: str, value: int) -> Fields:
    if reason in FAULTS:
        return FAULTS[reason] if value else of_disk()
    return NUMBERS[reason](value) if reason in NUMBERS else of_node(measures={reason: value})


def symptoms(fields: Fields) -> list[Symptom]:
    return symptoms_in(state(**fields))


@pytest.mark.parametrize("reason", REASONS)
def test_a_condition_begins_at_its_threshold(reason: str) -> None:
    condition = CONDITIONS[reason]
    assert symptoms(with_value(reason, condition.threshold - 1)) == []
    [found] = symptoms(fields := with_value(reason, condition.threshold))
    assert (found.reason, found.value) == (reason, condition.threshold)
    assert bool(found.name) == (condition.kind != "cluster")
    assert (judge(state(**fields), {})[0] != HEALTHY) == condition.degrades
    parsed_values(found.advice)


def test_a_slow_machine_changes_no_exit_code() -> None:
    """Scripts and tests wait for `coterie status`, and `coterie doctor` fails at a critical warning."""
    for reason in set(REASONS) - set(FAULTS):
        assert (CONDITIONS[reason].degrades, CONDITIONS[reason].severity) == (False, "warning")


@pytest.mark.parametrize("name", NAMES)
def test_a_large_tube_is_named(name: str) -> None:
    [found] = symptoms(of_memory(used_bytes=90, tubes=[{"name": name, "bytes": 80}]))
    assert ("NAME" if "`" in name else name) in parsed_values(found.advice)


def test_the_workers_of_a_full_tube_are_not_the_remedy_for_further_jobs() -> None:
    for has_workers in False, True:
        tube = {"name": "crawl", "bytes": 100, "has_workers": has_workers}
        [found] = symptoms(of_memory(used_bytes=100, tubes=[tube]) | {"why_full": "full; wait"})
        assert ("start workers" in found.advice) != has_workers
        assert ("jobs that put further jobs" in found.advice) == has_workers


def test_the_advice_for_a_large_tube_names_the_voter_that_limits_the_memory() -> None:
    more = "raise memory_max on n3; n3 is unreachable"
    use = of_memory(used_bytes=100, tubes=[{"name": "crawl", "bytes": 100}])
    [found] = symptoms(use | {"why_full": f"full; wait, or {more}"})
    assert ('tube "crawl"' in found.advice, f"; or {more};" in found.advice) == (True, True)


def test_a_number_is_announced_until_it_refuses() -> None:
    tubes = [{"name": "bulk", "bytes": 10}]
    for used, reasons in (799, []), (800, ["cluster_almost_full"]):
        use = of_memory(tubes=tubes, numbers=[{"what": "jobs", "used": used, "limit": 1_000}])
        assert [one.reason for one in symptoms(use)] == reasons
    nodes = [node(name, limits_reached=[limit("jobs", "cluster", count=600)]) for name in "ab"]
    [found] = symptoms(use | {"nodes": nodes})
    assert (found.reason, found.condition.severity) == ("cluster_full", "critical")
    assert found.text == "the limit of 1,000 jobs has refused 1,200 requests, the last one 1s ago"
    assert "bulk" in parsed_values(found.advice)
    assert "memory_max" not in found.advice


@pytest.mark.parametrize(("code", "what"), [("memory_full", "memory"), ("queue_full", "jobs")])
def test_after_a_purge_no_other_tube_is_blamed(code: str, what: str) -> None:
    use = of_memory(used_bytes=1, tubes=[{"name": "mail", "bytes": 1}])
    assert symptoms(use | of_node(limits_reached=[limit(what, "cluster", code=code)])) == []


@pytest.mark.parametrize("kind", ["cluster", "node", "principal", "lock", "task", "access"])
def test_each_limit_has_an_advice(kind: str) -> None:
    for what in *Machine().limit_uses(), "memory", "slots of clients", "things of a later version":
        use = of_memory(numbers=[{"what": what, "used": 1, "limit": 1}])
        [found] = symptoms(use | of_node(limits_reached=[limit(what, kind)]))
        assert found.reason == ("cluster_full" if kind == "cluster" else "limit_reached")
        assert what in found.text and found.advice
        parsed_values(found.advice)


@pytest.mark.parametrize("why_not_ready", [None, "9s behind the majority"])
@pytest.mark.parametrize(
    ("measures", "cause"),
    [
        ({"cpu_used": 15, "cpu_wait": 80, "disk_slow": 30}, "n2 waits for a processor 80% of"),
        ({"cpu_used": 95}, "n2 uses 95% of a processor"),
        ({"disk_slow": 300}, "its disk needs 300 ms"),
        ({"cpu_used": 10, "cpu_wait": 60}, "messages wait on its link"),
        ({}, "messages wait on its link, with round trips of 8s"),
    ],
)
def test_a_lag_has_its_measured_cause(
    measures: Fields, cause: str, why_not_ready: str | None
) -> None:
    """Each cause also makes the round trips long."""
    fields = {"lag_ms": 9_000, "measured_round_trip_ms": 8_000, "round_trip_ms": 0}
    view = of_node(**fields, measures=measures, why_not_ready=why_not_ready)
    assert f"; {cause}" in symptoms(view)[0].text
    findings = cluster_health({"url": state(**view)}, {}, None)
    assert {one.check for one in findings} <= {"cluster", "versions", "digests"}


def test_a_lack_of_cpu_time_is_not_a_distance() -> None:
    for measures, check in ({}, "distance"), ({"cpu_wait": 60}, "cpu"):
        view = state(**of_node(measured_round_trip_ms=300, round_trip_ms=0, measures=measures))
        findings = cluster_health({"url": view}, {}, None)
        assert [one.check for one in findings if one.state != "ok"] == [check]
