"""The work of a log entry is limited, also for requests that name many objects."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from coterie import errors
from coterie.api.batch import Batch
from coterie.api.cron import parse_cron
from coterie.api.jobs import DeleteJob, KeepTubes, PurgeTube, PutJob, ReserveJobs
from coterie.api.schedules import JobTemplate, SetSchedule
from coterie.api.schema.base import Command
from coterie.api.sessions import CloseSession, KeepAlive, RevokeSession
from coterie.api.tasks import NewTask, PutTasks, Work
from coterie.machine.primitives.jobs.tubes import Job, JobQueue
from coterie.node.leadership import LeaderTerm
from coterie.node.proposer import DueTimeProposer
from coterie.node.schedules import following
from coterie.node.settings import NodeSettings
from tests.machine.drive import Drive, set_steps
from tests.node.nodes import Make

NAMES = tuple(f"t{number}" for number in range(100))
HOUR_MS = 3_600_000


def test_the_size_of_a_command_follows_from_its_lists() -> None:
    put = PutTasks("p", tuple(map(NewTask, NAMES)))
    commands: tuple[Command, ...] = (
        PurgeTube("t"),
        Work("s", "p"),
        KeepTubes("s", NAMES, NAMES),
        put,
    )
    assert [one.size for one in (*commands, Batch(commands))] == [1, 1, 20, 100, 122]


@pytest.mark.parametrize("node", ["a", "b"])
def test_a_backlog_stays_in_the_batcher(
    make: Make, node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its requests keep their order, and those of another principal pass."""
    nodes = make()
    backlog = nodes.elect("a").machine.core.backlog
    set_steps(monkeypatch, 1_000)
    asks = [nodes.submit(node, PutJob("t", b""), principal="ann") for _ in range(4_000)]
    other = nodes.submit(node, PutJob("t", b""), principal="bob")
    nodes.until(lambda: asks[-1].is_over or len(backlog.get("ann", ())) > 2_400)
    ids = [getattr(ask.outcome, "job", 0) for ask in asks]
    assert ids == sorted(ids)
    assert 0 < getattr(other.outcome, "job", 0) < 2_400


def test_principals_take_turns_for_their_due_times() -> None:
    drive, requests = Drive(), Mock(pending=Mock(internal=0))
    timing, job = parse_cron("0 0 1 1 *"), JobTemplate("t")
    for drive.principal in "ann", "bob":
        drive.ask(*(SetSchedule(drive.principal + name, timing, job) for name in NAMES))
    replica, wall_clock = Mock(machine=drive.machine), Mock(now_ms=int)
    term = LeaderTerm(NodeSettings(node="a", peers={}))
    DueTimeProposer(replica, requests, wall_clock=wall_clock, clock=float).step(term)
    assert [call.args[0].name[:3] for call in requests.issue.mock_calls[:4]] == ["ann", "bob"] * 2


def test_a_cron_that_never_matches_is_refused() -> None:
    for never in "0 0 */31 * 0L", "0 0 LW * */7", "0 0 */21 3 1L":
        with pytest.raises(ValueError, match="is never on day of week"):
            parse_cron(never)
    for rare in "0 0 */21 2 1L", "0 0 */28 2 1#5", "0 0 L * */7", "0 0 1 * 0L":
        assert following(parse_cron(rare), 0, 0).due_at_ms


def test_a_reserve_examines_each_tube_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """And once more for each of its jobs."""
    drive, first, examined = Drive(), JobQueue.first, []
    drive.ask(*(PutJob(name, b"") for name in NAMES))

    def counted(queue: JobQueue) -> Job | None:
        examined.append(queue)
        return first(queue)

    monkeypatch.setattr(JobQueue, "first", counted)
    drive.ask(ReserveJobs(NAMES, limit=100))
    assert drive.machine.counts().jobs_reserved == 100
    assert len(examined) <= 200


def test_abandoned_waits_end_in_steps_and_in_turns(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They delay neither the requests of others, nor the keepalives of their own principal."""
    nodes = make()
    node = nodes.elect("a")
    session, wait = nodes.session("a"), ReserveJobs(NAMES, wait_ms=HOUR_MS)
    asks = [nodes.submit("a", wait, principal="ann") for _ in range(100)]
    nodes.until(lambda: node.parked == 100)
    set_steps(monkeypatch, 1_000)
    for ask in asks:
        node.abandon(ask.handle)
    others = [
        nodes.submit("a", KeepAlive(session), principal="ann"),
        nodes.submit("a", PutJob("other", b""), principal="bob"),
    ]
    before = node.machine.index
    nodes.until(lambda: not node.machine.core.parked)
    assert [ask.index for ask in others] == [before + 1, before + 2]
    assert node.machine.index >= before + 10


def test_waits_for_many_objects_time_out_in_steps() -> None:
    """A wait for one object is not late because of them."""
    drive = Drive()
    for names in [NAMES] * 200 + [("t",)]:
        drive.ask(ReserveJobs(names, wait_ms=100))
    drive.at(100)
    drive.at(100)
    assert "t" not in drive.machine.jobs.names
    assert 0 < drive.machine.core.parked < 200


@pytest.mark.parametrize("node", ["a", "b"])
def test_keepalives_of_one_round_are_combined(make: Make, node: str) -> None:
    """Each client gets the outcome of a single keepalive, also if it is refused."""
    nodes = make()
    leader = nodes.elect("a")
    sessions = [nodes.session(node, nonce=f"s{number}") for number in range(5)]
    nodes.answer(nodes.submit(node, CloseSession(sessions[1])))
    nodes.submit(node, RevokeSession(sessions[2]))
    nodes.run(0.1)
    sessions += ["unknown", *sessions[3:] * 120]
    alone = {one: nodes.answer(nodes.submit(node, KeepAlive(one))) for one in set(sessions)}
    assert len(set(map(type, alone.values()))) >= 3
    before = leader.counters.commands_sealed
    asks = [nodes.submit(node, KeepAlive(one)) for one in sessions]
    for session, ask in zip(sessions, asks, strict=True):
        assert type(nodes.answer(ask)) is type(alone[session])
        assert getattr(ask.outcome, "session", None) == session
    assert leader.counters.commands_sealed - before == 1 + 3 + 3
    # An invalid id does not spoil the keepalives beside it.
    asks = [nodes.submit(node, KeepAlive(one)) for one in (sessions[0], "", sessions[3])]
    assert nodes.answer(asks[2]) == alone[sessions[3]]


@pytest.mark.parametrize("node", ["a", "b"])
@pytest.mark.parametrize(
    ("ttl_ms", "age_s", "is_routine"),
    [(10_000, 3, True), (10_000, 6, False), (100_000, 1, False), (4_000, 1, False)],
)
def test_only_routine_renewals_wait_for_each_other(
    make: Make, node: str, ttl_ms: int, age_s: int, is_routine: bool
) -> None:
    nodes = make()
    leader = nodes.elect("a")
    sessions = [nodes.session(node, ttl_ms=ttl_ms, nonce=f"s{number}") for number in range(20)]
    nodes.run(age_s)
    before, asks = leader.counters.entries_sealed, []
    for session in sessions:
        asks.append(nodes.submit(node, KeepAlive(session)))
        nodes.run(0.02)
    nodes.run(0.11)
    assert all(ask.outcome.expires_in_ms == ttl_ms for ask in asks)
    entries = leader.counters.entries_sealed - before
    assert entries <= 6 if is_routine else entries >= len(sessions)


def test_keepalives_that_wait_for_a_round_are_limited_and_answered(make: Make) -> None:
    """A stalled disk stops the rounds, but not the clients."""
    nodes = make(pending_max=3)
    nodes.elect("a")
    keepalive, asks = KeepAlive(nodes.session("b")), []
    with pytest.raises(errors.Overloaded):  # noqa: PT012
        for _ in range(1_000):
            asks.append(nodes.submit("b", keepalive))
    assert len(asks) == 301
    nodes["b"].close()
    assert all(ask.error for ask in asks)


def test_the_largest_entry_does_not_stop_the_leader(make: Make) -> None:
    """Each of the three queues contributes as many bytes as it may."""
    nodes = make()
    nodes.elect("a")
    commands = [DeleteJob(1, result=bytes(16_000))] * 70 + [PutJob("t", bytes(65_000))] * 18
    asks = [nodes.submit("a", command) for command in (*commands, PutJob("t", bytes(1 << 20)))]
    nodes.until(lambda: all(ask.is_over for ask in asks))
    assert max(len(entry[0]) for entry in nodes["b"].engine.journal) > 2.9 * (1 << 20)
