"""Rare situations in which the simulator or a checker has been wrong, and each crash of founding.

A seed reaches such a situation only until any random number changes. So each test builds it step by step.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace

import pytest

from coterie.api.jobs import CancelJob
from coterie.api.schedules import JobTemplate, RunSchedule, SetSchedule
from coterie.api.tickets import ClaimTicket, DrainTicket, IssueTicket, ReleaseTicket, TicketClaimed
from coterie.machine.machine import Machine
from coterie.node.schedules import answer
from coterie.wire.frames import MembersRequest
from jepsen.simulation import faults, operators
from jepsen.simulation.network import SECOND
from jepsen.simulation.workloads import schedules, tickets
from tests.node.backups import backup_of
from tests.replication.group import library_clock
from tests.simulation.test_operators import Site
from tests.simulation.test_timeline import Bench


@pytest.fixture(autouse=True)
def _own_clock() -> Iterator[None]:
    with library_clock():
        yield


def founded(nodes: int = 3) -> Site:
    site = Site(nodes)
    assert site.init() is None
    site.lead("n1")
    return site


def found_with_a_crash(name: str, backup: bytes, stop_at: int | None) -> range:
    """Repeat `init` until all nodes are ready, and return the numbers of one node's disk operations."""
    site = Site(3)
    if backup:
        # The invariants expect a log that begins at 1.
        for host in site.up():
            host.stop()
            host.is_apart = True
            host.start()
    disk, site["n1"].may_found = site[name].disk, True
    first, disk.stop_at = disk.operations, stop_at
    while len(site.up()) < 3 or not all(site.node(one.name).status().ready for one in site.up()):
        assert site.now_us < 30 * SECOND, f"no cluster after a crash at operation {stop_at}"
        operators.post_init(site["n1"], [], backup)
        site.run(0.5)
    operations, disk.stop_at = range(first, disk.operations), None
    for host in site.up():
        site.put(host.name)
    assert len({site.node(host.name).cluster_id for host in site.up()}) == 1
    assert (site.node(name).machine.index > 1 << 32) == bool(backup)
    assert stop_at is None or site.counts["crashes"] == (4 if backup else 1)
    return operations


@pytest.mark.long
@pytest.mark.parametrize("name", ["n1", "n2"], ids=["founder", "peer"])
@pytest.mark.parametrize("restores", [False, True], ids=["new", "restored"])
def test_a_crash_at_each_step_of_founding(
    name: str, restores: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At each disk operation, mostly with a power loss. The operator only repeats `init`."""
    # Each restore collects garbage, which is slow after thousands of other tests in this process.
    monkeypatch.setattr("coterie.node.recovery.gc", SimpleNamespace(collect=lambda: None))
    backup = backup_of(Machine()) if restores else b""
    operations = found_with_a_crash(name, backup, None)
    assert len(operations) > 5
    for number in operations:
        found_with_a_crash(name, backup, number)


def test_a_backup_that_a_thread_refuses_does_not_end_the_node() -> None:
    site = Site(1)
    site.plan = replace(site.plan, threaded=True)
    site.empty("n1")
    assert site.init(backup=backup_of(Machine())[:-1]) == "backup_invalid"
    assert site.init() is None


def test_no_bit_is_flipped_on_a_disk_that_an_old_copy_will_replace() -> None:
    site = founded()
    for host in site.up():
        host.take_copy()
    site.names = site.names[:3]
    site.spawn(faults.flip(site, random.Random(1)))
    site.run(1.0)
    assert "flips" not in site.counts
    assert site.disks_at_risk == 0


def test_a_bare_majority_includes_the_voters_of_a_change_that_repeats_an_earlier_one() -> None:
    site = founded()
    site.add("n4")
    for action in "demote", "promote":
        assert site.change("n1", action, "n4") is None
    site.until(lambda: "n4" in site.committed[-1].voters)
    site.cut(("n1",), ("n2", "n3", "n4"))
    request = MembersRequest(0, "demote", "n4")
    site["n1"].post("do", lambda node: node.change_members(request, lambda _: None))
    site.until(lambda: site.committed_members() is None)
    voters = {members.voters for members in operators._possible_members(site) if members}
    assert voters == {("n1", "n2", "n3"), ("n1", "n2", "n3", "n4")}


def test_a_node_that_is_added_before_its_own_init_is_checked_again() -> None:
    site = founded()
    site["n4"].is_apart = site["n4"].may_be_added = True
    site["n4"].named_peers = {}
    site.start("n4")
    assert site["n4"].replica is None
    assert site.change("n1", "add", "n4", address=site["n4"].address) is None
    site.until(lambda: "n4" in site.committed[-1].voters)
    site.put("n4")
    assert site["n4"].replica is not None


def test_a_node_runs_no_round_before_the_syncs_of_its_start_have_ended() -> None:
    """Otherwise its clock would go back, which `Host.now` refuses."""
    site = founded(1)
    site.stop("n1")
    site["n1"].sync_us = (4 * SECOND, 4 * SECOND)
    site.start("n1")
    faults.heal(site)
    site.run(3.9)
    assert site.node("n1").counters.rounds == 0
    site.run(30.0)
    site.until(site.serving)


def test_a_drain_ends_with_a_ticket_whose_claim_was_revoked() -> None:
    bench, name = Bench(tickets.TicketChecker), tickets.RESOURCES[0]
    issuer, claimant = bench.open(1_000), bench.open(60_000)
    bench.do(IssueTicket(issuer, name, "a"))
    claim = bench.outcome(bench.do(ClaimTicket(claimant, name)))
    assert isinstance(claim, TicketClaimed)
    bench.do(DrainTicket(name, "a"), at_ms=1_000)
    bench.do(ReleaseTicket(claimant, name, "a", claim.token))
    bench.do(IssueTicket(claimant, name, "a"))
    bench.do(ClaimTicket(claimant, name))
    assert bench.violations == []


def test_a_manual_run_is_buffered_in_the_entry_that_starts_a_buffered_due_time() -> None:
    bench = Bench(schedules.ScheduleChecker)
    machine = bench.timeline.machine

    def fire(wall_ms: int) -> None:
        [wanted] = machine.schedules.due_times.requests(0, 1)
        bench.do(answer(wanted, bench.wall_ms))
        bench.wall_ms = wall_ms
        bench.commit()

    bench.wall_ms = 500
    bench.do(SetSchedule("tack", schedules.TIMINGS["tack"], JobTemplate(schedules.TUBE)))
    fire(1_000)
    fire(2_000)
    bench.wall_ms = 2_300
    bench.commit(bench.ask(CancelJob(1)), bench.ask(RunSchedule("tack")))
    assert {"fired", "buffered"} <= {event.what for event in machine.core.events}
    bench.do(CancelJob(2))
    fire(3_000)
    assert bench.violations == []
