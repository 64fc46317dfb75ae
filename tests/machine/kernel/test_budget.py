"""What the budget of an entry may delay, and what it may not. `test_worst_cases.py` has the bounds."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.batch import Batch, Batched
from coterie.api.fifos import CreateFifo, DeleteFifo, JoinFifo
from coterie.api.jobs import DeleteJob, JobPut, PauseTube, PutJob, Reserved, ReserveJob, ReserveJobs
from coterie.api.locks import AcquireLock, AcquireLocks, ReleaseLock, ReleaseLocks
from coterie.api.schema.base import Command, Queued, QueueFull, Refusal, TooMuchWork
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.sessions import KeepAlive
from coterie.api.tasks import NewTask, PoolNotFound, PutTasks, RemovePool, Work
from coterie.api.tickets import ClaimTicket, IssueTicket
from coterie.client.rpc.batches import COMMANDS_MAX
from tests.machine.drive import Drive, set_steps
from tests.machine.snapshots import reloaded
from tests.machine.test_all import objects

HOUR = 3_600_000
PUT = PutJob("t", b"")
TASKS = PutTasks("p", tuple(map(NewTask, "abcdef")))


def catch_up(drive: Drive) -> dict[int, Any]:
    """Apply entries, each to a loaded snapshot, until nothing is late. Return the outcomes by request."""
    outcomes = [*drive.outcomes]
    while drive.machine.is_behind:
        drive.machine = reloaded(drive.machine)
        drive.ask()
        outcomes += drive.outcomes
    return {seq: outcome for _, seq, outcome in outcomes}


def test_principals_take_turns_and_keep_their_order(monkeypatch: pytest.MonkeyPatch) -> None:
    set_steps(monkeypatch, 1)
    drive = Drive()
    for drive.principal, number in ("ann", 6), ("bob", 1), ("ann", 1):
        drive.ask(*[PUT] * number)
    jobs = {seq: outcome.job for seq, outcome in catch_up(drive).items()}
    assert jobs == {3: 3, 7: 4, 4: 5, 5: 6, 6: 7, 8: 8}


def test_renewals_and_releases_pass_a_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    drive = Drive()
    [session] = drive.open(HOUR)
    drive.ask(AcquireLock(session, "a", hold=1), AcquireLocks(session, (("b", False),), hold=2))
    set_steps(monkeypatch, 1)
    urgent = KeepAlive(session), ReleaseLock(session, "a", hold=1), ReleaseLocks(session, hold=2)
    outcomes = [type(one).__name__ for one in drive.ask(PUT, PUT, *urgent)]
    assert outcomes == ["JobPut", "SessionRenewed", "LockReleased", "LocksReleased"]


HAND_OVERS: dict[str, Callable[[str, str], tuple[Command, Any, Command]]] = {
    "lock": lambda a, b: (
        AcquireLock(a, "l", hold=1),
        AcquireLock(b, "l"),
        ReleaseLock(a, "l", hold=1),
    ),
    "semaphore": lambda a, b: (
        SetSemaphore("s", 0),
        AcquireSemaphore(b, "s"),
        SetSemaphore("s", 1),
    ),
    "ticket": lambda a, b: (PUT, ClaimTicket(b, "r"), IssueTicket(a, "r", "t")),
    "job": lambda a, b: (KeepAlive(a), ReserveJobs(("t",), b), PUT),
    "job by id": lambda a, b: (KeepAlive(a), ReserveJobs(("t",), b), PUT),
    "task": lambda a, b: (PutTasks("p", ()), Work(b, "p"), PutTasks("p", TASKS.tasks[:1])),
}
"""For two sessions: a preparation, an acquire, and a command that makes one object free."""


@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("kind", HAND_OVERS)
def test_nothing_overtakes_a_hand_over(
    kind: str, in_batch: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    drive = Drive()
    holder, waiter, other = drive.open(HOUR, HOUR, HOUR)
    prepare, acquire, free = HAND_OVERS[kind](holder, waiter)
    drive.ask(prepare, replace(acquire, wait_ms=HOUR))
    seq, late = drive.seqs["n1", 1], replace(acquire, session=other)
    if hasattr(late, "priority"):
        late = replace(late, priority=-1)
    if kind == "job by id":
        late = ReserveJob(10, other)  # Nine jobs are put before it.
    # These keep the first part of the next entries busy.
    drive.ask(*[PutJob("delayed", b"", delay_ms=1)] * 9, *[ReserveJobs(("u",), wait_ms=1)] * 9)
    set_steps(monkeypatch, 1)
    drive.ask(*([Batch((free, late))] if in_batch else [free, late]), now_ms=1)
    grant = catch_up(drive)[seq]
    assert grant.tasks if kind == "task" else grant.granted()


def test_a_long_hand_over_delays_neither_timers_nor_other_objects(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drive = Drive()
    drive.open(10)
    drive.ask(PauseTube("t", 5), *[PUT] * 50, *[ReserveJobs(("t",), wait_ms=HOUR)] * 50)
    set_steps(monkeypatch, 10)
    for now_ms in range(5, 12):
        assert drive.one(ReserveJobs(("other",)), now_ms=now_ms) == Reserved(())
    assert drive.machine.core.pending
    assert not drive.machine.sessions


def test_requests_that_wait_for_a_removal_do_not_delay_their_principal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drive = Drive()
    workers = drive.open(*[HOUR] * 5)
    drive.ask(PutTasks("p", tuple(NewTask(str(number)) for number in range(200))))
    set_steps(monkeypatch, 30)
    drive.ask(RemovePool("p"), *(Work(worker, "p") for worker in workers))
    for _ in range(2):
        drive.ask()
    assert not drive.machine.core.backlog
    assert [*map(type, drive.ask(TASKS, PUT))] == [JobPut]
    _, *taken, put = catch_up(drive).values()
    assert ([*map(type, taken)], put.pool) == ([PoolNotFound] * 5, "p")
    assert drive.machine.counts().tasks == len(TASKS.tasks)


def test_a_short_hand_over_does_not_wait_an_entry_for_each_long_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drive = Drive()
    [session] = drive.open(HOUR)
    waiters = {f"long {number}": 100 for number in range(10)} | {"short": 1}
    for name, count in waiters.items():
        drive.ask(SetSemaphore(name, 0), *[AcquireSemaphore(session, name, wait_ms=HOUR)] * count)
    core = drive.machine.core
    for name, semaphore in drive.machine.semaphores._by_name.items():
        semaphore.limit, core.pending["semaphore", name] = 100, None
    set_steps(monkeypatch, 500)
    drive.ask()
    assert {name for _, name in core.pending} == waiters.keys() - {"short"}


def test_a_grant_after_the_deadline_of_its_wait_has_its_whole_ttl(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drive = Drive()
    drive.ask(SetSemaphore("s", 0), *[ReserveJobs(("u",), wait_ms=1)] * 9)
    drive.ask(AcquireSemaphore("nonce", "s", wait_ms=2, ttl_ms=1_000))
    set_steps(monkeypatch, 20)
    drive.ask(SetSemaphore("s", 1), now_ms=900)
    assert [one.deadline_ms for one in drive.machine.sessions] == [1_900]


@pytest.mark.parametrize(
    ("removal", "then"),
    [
        (
            DeleteFifo("f", force=True),
            CreateFifo(
                "f",
                wait_timeout_ms=0,
                accept_timeout_ms=0,
                done_timeout_ms=0,
                unused_destroy_timeout_ms=0,
            ),
        ),
        (RemovePool("p"), TASKS),
        (PutTasks("p", (NewTask("c"), NewTask("x")), replace=True), TASKS),
    ],
)
def test_a_large_removal_has_the_outcomes_of_a_small_one(
    removal: Command, then: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    model, drive = Drive(), Drive()
    for each in model, drive:
        each.ask(
            TASKS,
            CreateFifo(
                "f",
                wait_timeout_ms=0,
                accept_timeout_ms=0,
                done_timeout_ms=0,
                unused_destroy_timeout_ms=0,
            ),
            *(JoinFifo("f", id) for id in "abcdef"),
        )
    expected = model.ask(removal, then)
    set_steps(monkeypatch, 1)
    [removed] = drive.ask(removal, then)
    assert drive.machine.is_closing(removed)
    assert [*catch_up(drive).values()] == expected
    assert not drive.machine.is_closing(removed)
    assert drive.machine.counts() == model.machine.counts()


def test_too_much_work_is_refused_and_the_part_that_it_names_fits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 50)
    commands: list[Any] = [TASKS, Batch((PUT,) * 6, atomic=True)]
    for command in commands:
        drive = Drive()
        refusal = drive.one(command)
        assert isinstance(refusal, TooMuchWork)
        assert objects(drive.machine) == objects(Drive().machine)
        part = {refusal.field: getattr(command, refusal.field)[: refusal.most]}
        assert not isinstance(drive.one(replace(command, **part)), Refusal)
    plain = Drive().one(Batch((PUT,) * 6))
    assert isinstance(plain, Batched)
    assert plain.outcomes[2:] == (JobPut(3, "t", "ready"), *[TooMuchWork("commands", 3)] * 3)


@pytest.mark.parametrize("atomic", [False, True])
def test_the_longest_batch_of_simple_commands_fits(atomic: bool) -> None:
    """Also if each of them causes a hand-over."""
    drive, most = Drive(), limits.COMMANDS_PER_BATCH_MAX
    drive.principal = "ann"
    drive.ask(*[ReserveJobs(("t",), wait_ms=HOUR)] * most)
    catch_up(drive)
    drive.ask(Batch((PUT,) * most, atomic))
    catch_up(drive)
    assert drive.machine.counts().jobs_reserved == most


@pytest.mark.parametrize("atomic", [False, True])
def test_the_batches_of_the_sdks_always_fit(atomic: bool) -> None:
    """These jobs have all features that take steps."""
    drive, numbers = Drive(), range(1, COMMANDS_MAX + 1)
    drive.principal, drive.memory_quota = "ann", 1_000_000
    puts = [
        PutJob("t", b"", key=f"k{n}", group=f"g{n}", keep_ms=HOUR, replace=True) for n in numbers
    ]
    for commands in puts, puts, [DeleteJob(COMMANDS_MAX + n, result=bytes(999)) for n in numbers]:
        done = drive.one(Batch(tuple(commands), atomic))
        assert isinstance(done, Batched)
        assert not any(isinstance(one, Refusal) for one in done.outcomes)


def test_few_requests_can_wait_for_the_same_payload() -> None:
    waits = [ReserveJobs(("t",), wait_ms=HOUR)] * (limits.PAYLOAD_COPIES_MAX + 1)
    assert [*map(type, Drive().ask(*waits, key="k")[-2:])] == [Queued, QueueFull]
