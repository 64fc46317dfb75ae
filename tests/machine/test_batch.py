"""Batches, plain and atomic."""

from __future__ import annotations

import random
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.batch import SINGLE_COMMANDS, Batch, Batched, BatchRefused, BatchUnfit
from coterie.api.jobs import (
    CancelJob,
    DeleteJob,
    JobNotFound,
    JobReserved,
    PutJob,
    ReserveJob,
    ReserveJobs,
    TouchJob,
)
from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    LockGranted,
    LockHeld,
    LockReleased,
    ReleaseLock,
    RevokeLock,
)
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Command,
    NotHolder,
    Outcome,
    QueueFull,
    Refusal,
    StaleToken,
    TooMuchWork,
)
from coterie.api.sessions import (
    KeepAlive,
    OpenSession,
    RevokeSession,
)
from coterie.api.tasks import (
    FinishTasks,
    LeavePool,
    NewTask,
    PutTasks,
    ReleaseTasks,
    TaskNotFound,
    Work,
    Worked,
)
from coterie.api.tickets import ClaimTicket
from coterie.machine.kernel.budget import BYTES_PER_STEP
from coterie.machine.kernel.outcomes import size_of
from coterie.wire import cbor, commands, snapshot
from coterie.wire.cbor import WireError
from tests.machine.drive import Drive
from tests.machine.snapshots import encoded_state, reloaded
from tests.walks import mostly_long, scaled


def test_released_objects_are_granted_before_the_next_command() -> None:
    """Released objects are granted to waiters before the next command."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLock(ann, "a"))
    drive.one(AcquireLock(bob, "a", wait_ms=500))
    outcome = drive.one(Batch((ReleaseLock(ann, "a", 3), AcquireLock(ann, "a"))))
    assert outcome == Batched(
        (
            LockReleased("a"),
            LockHeld("a", bob, held_for_ms=0, holder_token=4, queue_length=0, position=1),
        )
    )


def test_all_or_nothing_does_nothing_where_one_would_be_refused() -> None:
    """The outcome has the index and the refusal of the command."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLock(bob, "b"))
    before = list(drive.machine.dump())[1:]
    outcome = drive.one(Batch((AcquireLock(ann, "a"), AcquireLock(ann, "b")), atomic=True))
    assert outcome == BatchRefused(
        1, LockHeld("b", bob, held_for_ms=0, holder_token=3, queue_length=0, position=1)
    )
    after = [row for row in list(drive.machine.dump())[1:] if row[0] != "answers"]
    assert [row for row in before if row[0] not in {"answers", "end"}] == [
        row for row in after if row[0] != "end"
    ]


def test_all_or_nothing_does_all() -> None:
    """Released objects are granted to waiters after the last command."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLock(ann, "b"))
    drive.one(AcquireLocks(bob, (("a", False), ("b", False)), wait_ms=900))
    batch = Batch((ReleaseLock(ann, "b", 3), AcquireLock(ann, "a", priority=-1)), atomic=True)
    assert drive.one(batch) == Batched(
        (LockReleased("b"), LockGranted("a", ann, token=4, shared=False))
    )
    assert drive.machine.locks.view("b", 0).holders == []


def test_all_or_nothing_wants_each_thing_once_and_nothing_unchecked() -> None:
    """The checks must remain true until all commands are executed."""
    drive = Drive()
    (ann,) = drive.open(1000)
    twice = (AcquireLock(ann, "a"), AcquireLock(ann, "b"), AcquireLock(ann, "a"))
    assert drive.one(Batch(twice, atomic=True)) == BatchUnfit(at=2, other=0)
    assert drive.one(Batch((OpenSession("x", 9),), atomic=True)) == BatchUnfit(at=0, other=None)


@pytest.mark.parametrize(
    ("limit", "what"),
    [("LOCKS_MAX", "locks"), ("OWNED_PER_SESSION_MAX", SESSION_OBJECTS)],
)
def test_an_atomic_batch_checks_limits_as_a_whole(
    limit: str, what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit allows one of the two commands."""
    drive = Drive()
    (ann,) = drive.open(1000)
    monkeypatch.setattr(limits, limit, 1)
    batch = (AcquireLock(ann, "a"), AcquireLock(ann, "b"))
    assert drive.one(Batch(batch, atomic=True)) == BatchRefused(0, QueueFull(what, 1))
    assert isinstance(drive.one(Batch(batch[:1], atomic=True)), Batched)


def test_a_repeated_batch_gets_the_first_outcome() -> None:
    """This is by number and by key, also after loading a snapshot."""
    drive = Drive()
    (ann,) = drive.open(1000)
    batch = Batch((AcquireLock(ann, "a"), ReleaseLock(ann, "b", 1)))
    first = drive.one(batch, key="k")
    refused = drive.one(Batch((ReleaseLock(ann, "b", 1),), atomic=True), key="r")
    assert isinstance(refused, BatchRefused)
    moved = Drive(reloaded(drive.machine))
    moved.seqs = dict(drive.seqs)
    assert moved.one(batch, key="k") == first
    assert moved.resolved(seq=2) == first
    assert moved.resolved(seq=3) == refused
    rows = map(cbor.encode, moved.machine.dump())
    drive.one(batch, key="k")
    assert list(rows) == encoded_state(drive.machine)


@pytest.mark.parametrize(
    "value",
    [
        [150, [], False],
        [150, [[150, [[3, ["1-a"]]], False]], False],
        [150, [[7, 3]], False],
        [150, [[99, 3]], False],
        [150, [[5, "1-a", "a", False, 0, 9]], False],
        [150, [[5, "1-a", "a\n", False, 0, 0]], False],
        [150, [[30, "1-a", [["a\n", False]], 0, 0]], False],
        [150, [[5, "1-a", "a", False, 0, 0]], False, 1],
        [150, 1001 * [[2, "1-a"]], False],
        [150, 5 * [[123, "pool", "1-a"]], False],
    ],
)
def test_a_batch_with_an_invalid_command_is_invalid(value: Any) -> None:
    """Batches, Abandon, waits and invalid names are refused."""
    with pytest.raises(WireError):
        commands.decode(cbor.encode(value))


@pytest.mark.parametrize(
    ("command", "most"),
    [
        (ReserveJobs(("mail",)), 4),
        (Work("1-a", "pool"), 4),
        (ReserveJob(1), 32),
        (ClaimTicket("1-a", "seats"), 512),
    ],
)
def test_the_answer_to_a_batch_is_bounded(command: Command, most: int) -> None:
    """The estimated size of the response is limited."""
    assert len(Batch((command,) * most).commands) == most
    with pytest.raises(ValueError, match="may be too large"):
        Batch((command,) * (most + 1))
    with pytest.raises(ValueError, match="may be too large"):
        Batch((ReserveJobs(("mail",)),) * 4 + (command,))


def test_the_largest_answer_to_a_batch_fits_into_a_snapshot() -> None:
    """The same is true for stored outcomes of Idempotency-Keys."""
    drive = Drive()
    for number in range(1, 33):
        drive.one(PutJob("mail", bytes(limits.JOB_BODY_BYTES_MAX)))
        assert number in drive.machine.jobs.store.jobs
    batch = Batch(tuple(ReserveJob(number) for number in range(1, 33)))
    drive.one(batch, key="key", fingerprint=b"print")
    assert (
        sum(map(len, snapshot.encode(drive.machine.dump())))
        > 32 * 2**20 + limits.STEPS_PER_REQUEST * BYTES_PER_STEP
    )


def test_a_batch_survives_the_wire() -> None:
    """It is encoded and decoded as other commands are."""
    batch = Batch((OpenSession("n", 5), AcquireLocks("1-a", (("ä", True),))), atomic=True)
    assert commands.decode(commands.encode(batch)) == batch
    assert Abandon not in SINGLE_COMMANDS
    assert Batch not in SINGLE_COMMANDS


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_a_plain_batch_is_as_if_its_commands_had_come_one_by_one(number: int, seed: int) -> None:
    """A machine with batches and one with single commands have equal outcomes and states."""
    rng = random.Random(seed * 1000 + number)
    batched, single = Drive(), Drive()
    for drive in (batched, single):
        drive.open(*6 * [400])
    for step in range(40):
        now_ms = step * rng.choice((0, 1, 10))
        inside = tuple(command(rng, batched) for _ in range(rng.randrange(1, 6)))
        outcome = batched.one(Batch(inside), now_ms=now_ms)
        singles = single.ask(*inside, now_ms=now_ms)
        assert isinstance(outcome, Batched)
        assert list(outcome.outcomes) == singles
        assert state(batched) == state(single)


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_all_or_nothing_is_just_that(number: int, seed: int) -> None:
    """Random batches: either all commands succeed, or the state is unchanged."""
    rng = random.Random(seed * 1000 + number)
    drive = Drive()
    drive.open(*6 * [10_000])
    done = 0
    for _ in range(60):
        if rng.random() < 0.3:
            sessions = [info.session for info in drive.machine.sessions.list(0)]
            name = rng.choice("abcde")
            drive.one(AcquireLock(rng.choice(sessions), name, rng.random() < 0.5, wait_ms=500))
        kinds = tuple(command(rng, drive) for _ in range(rng.randrange(1, 4)))
        before = state(drive)
        outcome = drive.one(Batch(kinds, atomic=True))
        if isinstance(outcome, Batched):
            assert not any(isinstance(single, Refusal) for single in outcome.outcomes)
            done += 1
        else:
            assert isinstance(outcome, (BatchRefused, BatchUnfit))
            assert state(drive) == before
    assert done > 3


def test_an_atomic_batch_is_refused_if_a_job_command_fails() -> None:
    """If the worker is late, or the job is reserved or deleted, no next job is put."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.ask(PutTasks("p", (NewTask("t"),)))
    late = token_of(drive.one(Work(ann, "p")))
    drive.one(LeavePool(ann, "p"))
    token = token_of(drive.one(Work(bob, "p")))
    drive.ask(PutJob("mail", b"x"), PutJob("mail", b"y"), CancelJob(2), ReserveJobs(("mail",)))
    next_step = PutJob("next", b"z")

    def refusal(*commands: Command) -> Refusal:
        before = state(drive)
        outcome = drive.one(Batch((next_step, *commands), atomic=True))
        assert isinstance(outcome, BatchRefused)
        assert (outcome.at, state(drive)) == (1, before)
        return outcome.refusal

    for command in (FinishTasks, ReleaseTasks):
        assert refusal(command(ann, "p", (("t", late),))) == StaleToken("t", late, token, "task")
        assert refusal(command(ann, "p", (("t", token),))) == NotHolder("t", ann, "task")
        assert refusal(command(bob, "p", (("u", token),))) == TaskNotFound("p", "u")
        assert refusal(command(bob, "p", 2 * (("t", token),))) == NotHolder("t", bob, "task")
    assert isinstance(refusal(CancelJob(1)), JobReserved)
    assert refusal(CancelJob(2)) == JobNotFound(2)
    done = drive.one(Batch((next_step, FinishTasks(bob, "p", (("t", token),))), atomic=True))
    assert isinstance(done, Batched)


def token_of(worked: Outcome) -> int:
    """The token is that of the first task."""
    assert isinstance(worked, Worked)
    return worked.tasks[0].token


@pytest.mark.parametrize("number", mostly_long(range(scaled(8))))
def test_all_or_nothing_holds_for_jobs_and_tasks(number: int, seed: int) -> None:
    """Random batches: all commands take effect, or none."""
    rng = random.Random(seed * 1000 + number)
    drive, done = Drive(), 0
    sessions = drive.open(*3 * [10_000])
    for _ in range(100):
        found = [session for id in sessions if (session := drive.machine.sessions.get(id))]
        held = [target for session in found for target in session.owned.items()]
        before = state(drive)
        batch = tuple(any_work(rng, sessions, held) for _ in range(rng.randrange(1, 4)))
        outcome = drive.one(Batch(batch, atomic=True))
        if isinstance(outcome, Batched):
            done += 1
            for single in outcome.outcomes:
                assert not isinstance(single, Refusal)
                assert not getattr(single, "refused", ())
                assert getattr(single, "cancelled", True)
        else:
            assert isinstance(outcome, (BatchRefused, BatchUnfit))
            assert state(drive) == before
        session, name = rng.choice(sessions), rng.choice("ab")
        drive.one(rng.choice((Work(session, name), ReserveJobs((name,), session=session))))
    assert done > 3


def any_work(rng: random.Random, sessions: list[str], held: list[Any]) -> Command:
    """Return a random command for jobs or tasks, which is often too late."""
    session, name = rng.choice(sessions), rng.choice("ab")
    (kind, entry, part), token = rng.choice(held or [(("job", "a", "1"), 1)])
    draw = rng.random()
    if draw < 0.2:
        return PutJob(name, b"x", key=rng.choice((None, "k")))
    if draw < 0.4:
        return PutTasks(name, tuple(NewTask(id) for id in rng.sample("tuv", 2)))
    if kind == "job":
        job = int(part or "1")
        return rng.choice((CancelJob(job), CancelJob(job + 1), DeleteJob(job, token)))
    tasks = ((part.rpartition("#")[0] or "t", token),) * rng.choice((1, 1, 1, 2))
    return rng.choice((FinishTasks, ReleaseTasks))(session, entry, tasks)


def command(rng: random.Random, drive: Drive) -> Command:
    """Return a random command for locks, without a wait."""
    machine = drive.machine
    sessions = [info.session for info in machine.sessions.list(0)] or ["1-s"]
    name = rng.choice("abcde")
    holders = machine.locks.view(name, 0).holders
    if holders and rng.random() < 0.6:
        holder = rng.choice(holders)
        return ReleaseLock(holder.session, name, holder.token)
    return AcquireLock(rng.choice(sessions), name, rng.random() < 0.4)


def state(drive: Drive) -> list[Any]:
    """Return the state without stored requests and outcomes."""
    rows = [row for row in drive.machine.dump() if row[0] not in {"machine", "answers", "end"}]
    return [row for row in rows if row[0] not in {"origins", "asked"}]


def test_the_touch_of_a_revoked_session_refuses_an_atomic_batch() -> None:
    drive = Drive()
    (worker,) = drive.open(60_000)
    drive.one(PutJob("mail", b""))
    (held,) = drive.one(ReserveJobs(("mail",), worker)).jobs
    drive.one(RevokeSession(worker))
    batch = Batch((PutJob("mail", b""), TouchJob(held.job, held.token)), atomic=True)
    assert isinstance(drive.one(batch), BatchRefused)
    assert drive.machine.counts().jobs == 1


@pytest.mark.parametrize("is_repeat", [False, True])
def test_the_response_to_a_batch_is_limited(is_repeat: bool) -> None:
    """Each of these refusals lists all revoked grants, so all of them would have 200 MB."""
    drive = Drive()
    (session,) = drive.open(60_000)
    batch = Batch((*[KeepAlive(session)] * 499, PutJob("mail", b"")))
    if is_repeat:
        drive.one(batch, key="k")
    for name in (f"{number:0200}" for number in range(1_000)):
        drive.ask(AcquireLock(session, name), RevokeLock(name, reason="r" * 200))
    batched = drive.one(batch, key="k")
    size = size_of(batched)
    assert size < limits.STEPS_PER_REQUEST * BYTES_PER_STEP + 2**20
    assert isinstance(batched.outcomes[498], TooMuchWork)
    assert isinstance(batched.outcomes[499], TooMuchWork) != is_repeat
    assert drive.machine.counts().jobs == is_repeat
