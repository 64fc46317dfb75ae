"""Accounts of principals, and their shares of the memory and of the limits."""

from __future__ import annotations

import gc
import tracemalloc
from collections import Counter
from collections.abc import Callable
from itertools import count

import pytest

from coterie.api import limits
from coterie.api.access import DeleteToken, SetRole, SetToken
from coterie.api.batch import Batch, BatchRefused
from coterie.api.contract import COMMANDS
from coterie.api.failures import Failure, LastError
from coterie.api.fifos import CreateFifo, DeleteFifo, JoinFifo
from coterie.api.jobs import (
    CancelJob,
    DeleteJob,
    DuplicateKey,
    JobPut,
    PauseTube,
    PurgeTube,
    PutJob,
    Rate,
    ReleaseJob,
    Reserved,
    ReserveJob,
    ReserveJobs,
    SetTube,
)
from coterie.api.locks import AcquireLock, AcquireLocks, LockGranted, ReleaseLock, RevokeLock
from coterie.api.revocations import Revoked
from coterie.api.rooms import DeleteRoom, SetRoom
from coterie.api.schedules import (
    ALLOW,
    DeleteSchedule,
    JobTemplate,
    RunSchedule,
    SetSchedule,
    Timing,
)
from coterie.api.schema.base import (
    Command,
    MemoryShareUsed,
    Outcome,
    QueueFull,
    Refusal,
    Space,
)
from coterie.api.semaphores import AcquireSemaphore, DeleteSemaphore, SetSemaphore
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    OpenSession,
    RevokeSessions,
    SessionOpened,
    SessionRenewed,
    SessionsRevoked,
)
from coterie.api.tasks import (
    FinishTasks,
    NewTask,
    PutTasks,
    RemovePool,
    Work,
)
from coterie.api.tickets import ClaimTicket, DeleteTicket, IssueTicket
from coterie.machine.kernel.accounts import OBJECT_BYTES
from coterie.machine.kernel.parts import parts_of
from coterie.machine.machine import Machine
from coterie.machine.primitives.locks import history
from tests.machine import all_walk
from tests.machine.drive import Drive, set_steps
from tests.machine.live_state import differences
from tests.machine.snapshots import load_checked
from tests.walks import scaled, walk_rng

HOUR = 3_600_000
QUOTA = 1_600 << 10
ROOM = parts_of(QUOTA).data


class Client:
    """A principal with a session."""

    def __init__(self, drive: Drive, name: str) -> None:
        self.drive, self.name = drive, name
        self.session = self.open()

    def send(self, command: Command, key: str | None = None) -> Outcome:
        ack = self.drive.seqs.get(("n1", 1), 0)
        self.drive.principal = self.name
        return self.drive.one(command, ack=ack, key=key and f"{key} {self.name}")

    def open(self) -> str:
        opened = self.send(OpenSession("0123456789abcdef-0123456789ab", HOUR))
        assert isinstance(opened, SessionOpened)
        return opened.session

    def fill(self, make: Callable[[int], Command]) -> tuple[int, Refusal]:
        """Send commands until one is refused; return the number of the others, and the refusal."""
        for number in range(20_000):
            if isinstance(outcome := self.send(make(number)), Refusal):
                return number, outcome
        raise AssertionError("nothing was refused")

    @property
    def used(self) -> int:
        return self.drive.machine.core.accounts.of(self.name).total


@pytest.fixture
def drive() -> Drive:
    drive = Drive()
    drive.memory_quota = QUOTA
    return drive


def test_commands_that_a_full_memory_refuses_declare_what_they_add() -> None:
    for kind in COMMANDS:
        if kind is not Batch and (kind.adds or kind.needs_space):
            assert kind.adds in OBJECT_BYTES, kind
            assert kind.needs_space < Space.SNAPSHOT or kind in Machine().core.accounts.growths, (
                kind
            )


@pytest.mark.parametrize("number", range(scaled(4)))
def test_accounts_follow_the_objects(
    number: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They count every named object, equal those of a snapshot, and end with the last object."""
    monkeypatch.setattr(all_walk, "PRINCIPALS", ("ann", "", "root"))
    walk, machine = all_walk.AllWalk(walk_rng(seed, number)), Machine()
    walk.memory_quota, accounts = 80_000 * (number % 2), machine.core.accounts
    for index in range(1, 301):
        walk.pass_time(machine)
        walk.read(machine.apply(index, walk.batch(machine)))
        numbers: Counter[str] = Counter()
        for account in accounts.by_principal.values():
            numbers.update(account.numbers)
        for collection, names in machine.core.names.items():
            # A lock counts for each of its holders.
            if collection == "locks":
                assert len(names) <= numbers["lock"]
            else:
                assert len(names) == numbers[collection]
        if index % 20 == 0:
            assert [*differences(machine, load_checked(machine.dump()))] == []
    drive, names = Drive(machine), machine.core.names
    drive.ask(*(CloseSession(session.id) for session in machine.sessions), node="n2")
    drive.ask(*map(DeleteSchedule, machine.schedules.names), node="n2")
    drive.at(machine.now_ms + 100 * HOUR)
    drive.ask(
        *(
            one
            for name in names["tubes"]
            for one in (PurgeTube(name), PauseTube(name, 0), SetTube(name))
        ),
        *(DeleteFifo(name, force=True) for name in names["fifos"]),
        *map(DeleteSemaphore, names["semaphores"]),
        *map(DeleteRoom, names["rooms"]),
        *(
            DeleteTicket(name, one)
            for name, its in machine.tickets.resources
            for one in its.tickets
        ),
        *map(DeleteToken, machine.access.tokens.names),
        *map(RemovePool, names["pools"]),
        node="n2",
    )
    drive.at(machine.now_ms + HOUR)
    assert (accounts.total, accounts.by_principal) == (0, {})


def new_tasks(number: int) -> tuple[NewTask, ...]:
    return tuple(NewTask(f"task-{number}-{at}") for at in range(10))


def names(number: int) -> tuple[str, ...]:
    return tuple(f"name-{number}-{at}" for at in range(10))


def reserved(client: Client, number: int) -> Command:
    client.send(ReserveJobs(("t",), session=client.session, worker=f"worker-{number}"))
    return PutJob("t", b"%20d" % number)


def revoked(client: Client, number: int) -> Command:
    client.send(RevokeLock("l", reason=f"reason-{number}", force=True))
    return AcquireLock(client.session, "l")


def claimed(client: Client, number: int) -> Command:
    client.send(ClaimTicket(client.session, "r", ticket=f"ticket-{number - 1}"))
    return IssueTicket(client.session, "r", f"ticket-{number}")


def joined(client: Client, number: int) -> Command:
    """Return the command that creates a queue, and then one that joins it."""
    name = f"fifo-{number // 2}"
    return (
        JoinFifo(name, f"ticket-{number}")
        if number % 2
        else CreateFifo(name, HOUR, HOUR, HOUR, HOUR)
    )


def works(client: Client, number: int) -> Command:
    """Join the next of 30 pools; after the last one, continue with a new session."""
    if number % 30 == 29:
        client.session = getattr(client.send(OpenSession("s", HOUR)), "session", client.session)
    return Work(client.session, f"p{number % 30}")


EVERY_HOUR = Timing(every_ms=HOUR, overlap=ALLOW)

FLOODS: dict[str, Callable[[Client, int], Command]] = {
    "sessions": lambda c, n: OpenSession("0123456789abcdef-0123456789ab", HOUR, f"name-{n}"),
    "meta": lambda c, n: OpenSession("s", HOUR, meta=b"%4000d" % n),
    "locks": lambda c, n: AcquireLock(c.session, f"lock-{n}"),
    "wide notes": lambda c, n: AcquireLock(c.session, f"{n:190}🔒", note=f"{n:190}🔒"),
    "several locks": lambda c, n: AcquireLocks(c.session, tuple((one, False) for one in names(n))),
    "revocations": revoked,
    "semaphores": lambda c, n: SetSemaphore(f"semaphore-{n}", 1),
    "units": lambda c, n: AcquireSemaphore(c.session, "s"),
    "waits": lambda c, n: AcquireSemaphore(c.session, "closed", wait_ms=HOUR),
    "resources": lambda c, n: IssueTicket(c.session, f"resource-{n}", "t"),
    "tickets": lambda c, n: IssueTicket(c.session, "r", f"ticket-{n}", b"%100d" % n),
    "claims": claimed,
    "fifos": joined,
    "fifo tickets": lambda c, n: JoinFifo("f", f"ticket-{n}"),
    "rooms": lambda c, n: SetRoom(
        f"room-{n}", window_size=10, window_interval_ms=HOUR, active_windows=1
    ),
    "jobs": lambda c, n: PutJob("t", b"%20d" % n),
    "keys of jobs": lambda c, n: PutJob("t", b"", key=f"{n:1000}"),
    "reservations": reserved,
    "tubes": lambda c, n: PutJob(f"tube-{n}", b""),
    "paused tubes": lambda c, n: PauseTube(f"tube-{n}", HOUR),
    "awaited tubes": lambda c, n: ReserveJobs(names(n), wait_ms=HOUR),
    "pools": lambda c, n: PutTasks(f"pool-{n}", ()),
    "tasks": lambda c, n: PutTasks("p", new_tasks(n)),
    "schedules": lambda c, n: SetSchedule(
        f"schedule-{n}", Timing(cron=f"{n % 60} * * * *"), JobTemplate(f"t{n}")
    ),
    "workers": works,
}
"""Commands that make the state grow, given a client and a number."""


def prepare_floods(drive: Drive, pools: int) -> None:
    """Create the objects that `FLOODS` use."""
    drive.ask(
        SetSemaphore("s", 10**6), SetSemaphore("closed", 0), CreateFifo("f", HOUR, HOUR, HOUR, HOUR)
    )
    for number in range(pools):
        drive.one(PutTasks(f"p{number}", ()))


@pytest.mark.long
@pytest.mark.parametrize("flood", FLOODS)
def test_the_counted_memory_is_close_to_the_real_one(
    flood: str, drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever it creates. The estimate includes room for the allocator, and for an error."""
    monkeypatch.setattr(limits, "EVENTS_KEPT_MAX", 0)
    monkeypatch.setattr(history, "GRANTS_KEPT_MAX", 1)
    drive.machine = Machine()
    prepare_floods(drive, pools=30)
    set_ceiling(drive, "ann", ROOM // 2)
    ann = Client(drive, "ann")
    gc.collect()  # Only a full collection empties the free lists, whose objects are not traced.
    tracemalloc.start()
    try:
        _, refusal = ann.fill(lambda number: FLOODS[flood](ann, number))
        real, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert isinstance(refusal, MemoryShareUsed)
    assert 0.44 * ROOM < ann.used < ROOM // 2 + limits.CEILING_RESERVE_BYTES_MIN
    assert 0.25 < real / ann.used < 1.2
    bob = Client(drive, "bob")
    assert isinstance(bob.send(PutJob("bob", b"x")), JobPut)


DATA = b"x" * 4_000
LARGE: dict[str, Callable[[Client, int], Command]] = {
    "bodies": lambda c, n: PutJob("t", DATA, key=f"{n:200}", group=f"{n:100}"),
    "meta": lambda c, n: OpenSession("s", HOUR, meta=DATA),
    "tubes": lambda c, n: PutJob(f"{n:200}", b"", group="g"),
    "tasks": lambda c, n: PutTasks(f"{n:200}", (NewTask("t", DATA), *new_tasks(n))),
    "schedules": lambda c, n: SetSchedule(f"{n:200}", EVERY_HOUR, JobTemplate("t", DATA)),
    "tickets": lambda c, n: IssueTicket(c.session, f"{n:200}", "t", DATA, labels=(("a", "b"),)),
    "rooms": lambda c, n: SetRoom(
        str(n), window_size=10, window_interval_ms=HOUR, active_windows=100
    ),
    "semaphores": lambda c, n: SetSemaphore(f"{n:190}🔒", 1),
    "fifos": lambda c, n: CreateFifo(f"{n:190}🔒", HOUR, HOUR, HOUR, HOUR),
}
"""Commands whose objects need much more than `OBJECT_BYTES`."""


def set_ceiling(drive: Drive, principal: str, limit: int) -> None:
    drive.ask(SetRole("r", (), memory_limit=limit), SetToken("t", "0" * 64, principal, ("r",)))


@pytest.mark.parametrize("limit", [200_000, ROOM], ids=["ceiling", "quota"])
@pytest.mark.parametrize(
    ("kind", "atomic"),
    # An atomic batch cannot open sessions or set schedules.
    [(kind, False) for kind in LARGE]
    + [(kind, True) for kind in LARGE if kind not in {"meta", "schedules"}],
)
def test_a_batch_is_accepted_only_if_its_data_fits(
    kind: str, limit: int, atomic: bool, drive: Drive
) -> None:
    if limit < ROOM:
        set_ceiling(drive, "ann", limit)
    ann, numbers = Client(drive, "ann"), count()
    for size in (*[32] * 31, 16, 8, 4, 2, 1):
        ann.send(Batch(tuple(LARGE[kind](ann, next(numbers)) for _ in range(size)), atomic))
        beyond = limits.CEILING_RESERVE_BYTES_MIN if kind == "meta" else 0
        assert ann.used <= limit + beyond + (limit == ROOM) * parts_of(QUOTA).small
    assert ann.used > (0.5 if kind == "meta" else 0.85) * limit


@pytest.mark.parametrize(
    "kind", [kind for kind in LARGE if kind not in {"bodies", "meta", "tubes"}]
)
def test_objects_can_be_declared_again_beyond_the_limit(kind: str, drive: Drive) -> None:
    """Programs do this when they start."""
    ann = Client(drive, "ann")
    command = LARGE[kind](ann, 1)
    ann.send(command)
    set_ceiling(drive, "ann", 1)
    assert not isinstance(ann.send(command), Refusal)
    assert not isinstance(ann.send(Batch((command,), atomic=kind != "schedules")), Refusal)
    assert isinstance(ann.send(LARGE[kind](ann, 2)), MemoryShareUsed)


EXCHANGES: dict[str, Command] = {
    "replace tasks": PutTasks("p", (NewTask("new", DATA[:3_000]),), replace=True),
    "shrink a task": PutTasks("p", (NewTask("old", b""), NewTask("new"))),
    "replace a job": PutJob("t", DATA, key="k", replace=True),
    "delete and put": Batch((DeleteJob(1), PutJob("t", DATA)), atomic=True),
    "put into a new tube": Batch((DeleteJob(1), PutJob("next", b"")), atomic=True),
    "put and cancel": Batch((PutJob("t", DATA), CancelJob(1)), atomic=True),
    "finish and put": Batch(
        (FinishTasks(None, "p", (("old", None),)), PutJob("t", DATA[:3_000])), atomic=True
    ),
}
"""Requests that remove at least as much as they add."""


@pytest.mark.parametrize("sender", ["ann", "bob"])
@pytest.mark.parametrize("kind", EXCHANGES)
def test_beyond_the_limit_only_own_objects_make_room(kind: str, sender: str, drive: Drive) -> None:
    ann, client = Client(drive, "ann"), Client(drive, sender)
    ann.send(PutJob("t", DATA, key="k"))
    ann.send(PutTasks("p", (NewTask("old", DATA),)))
    set_ceiling(drive, sender, 1)
    before = client.used
    assert isinstance(client.send(EXCHANGES[kind]), Refusal) == (sender == "bob")
    assert client.used <= before
    assert isinstance(client.send(PutJob("t", b"")), MemoryShareUsed)


def fail_and_grow(client: Client, number: int) -> Command:
    taken = client.send(ReserveJobs(("t",)))
    assert isinstance(taken, Reserved)
    for job in taken.jobs:
        client.send(ReleaseJob(job.job, job.token, error=Failure("🔒" * 40)))
    return PutJob("t", b"x" * 300 * number, key="k", replace=True)


def replace_held_tasks(client: Client, number: int) -> Command:
    client.send(Work(client.session, "p"))
    return PutTasks("p", new_tasks(number), replace=True)


def finish_held_task(client: Client, number: int) -> Command:
    client.send(PutTasks("p", (NewTask("0000"),) if number == 0 else ()))
    client.send(Work(client.session, "p"))
    finish = FinishTasks(None, "p", ((f"{number:04}", None),))
    client.send(Batch((finish, PutTasks("q", (NewTask(f"{number:04}"),))), atomic=True))
    client.send(Work(client.session, "q"))
    finish = FinishTasks(None, "q", ((f"{number:04}", None),))
    return Batch((finish, PutTasks("p", (NewTask(f"{number + 1:04}"),))), atomic=True)


FALSE_EXCHANGES: dict[str, Callable[[Client, int], Command]] = {
    "errors": fail_and_grow,
    "held tasks": replace_held_tasks,
    "failing deletes": lambda c, n: Batch((DeleteJob(1, token=99), PutJob("t", DATA)) * 9),
    "tasks that others finish": finish_held_task,
    "reserved jobs": lambda c, n: Batch((ReserveJob(n + 1), EXCHANGES["replace a job"])),
}
"""Requests that seem to free memory, but let the state grow."""


@pytest.mark.parametrize("kind", FALSE_EXCHANGES)
def test_a_false_exchange_ends_at_the_limit(
    kind: str, drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CEILING_RESERVE_BYTES_MIN", 0)
    set_ceiling(drive, "ann", limit := 80_000)
    ann = Client(drive, "ann")
    ann.send(EXCHANGES["replace a job"])
    for number in range(500):
        ann.send(FALSE_EXCHANGES[kind](ann, number))
    assert 0.8 * limit < drive.machine.core.accounts.of("ann").object_bytes <= limit


def test_a_duplicate_is_reported_beyond_the_limit(drive: Drive) -> None:
    """The caller would otherwise believe that the job does not exist."""
    ann, put = Client(drive, "ann"), PutJob("t", DATA, key="k", group="g")
    ann.send(put)
    set_ceiling(drive, "ann", 1)
    assert isinstance(ann.send(put), DuplicateKey)


def test_a_provider_can_restart_beyond_the_limit(drive: Drive) -> None:
    """There is no room to remember its previous session."""
    old, new = Client(drive, "ann"), Client(drive, "ann")
    old.send(IssueTicket(old.session, "r", "t", DATA))
    set_ceiling(drive, "ann", 1)
    before = old.used
    assert not isinstance(new.send(IssueTicket(new.session, "r", "t", DATA)), Refusal)
    assert new.used == before


def test_a_provider_can_restart_with_a_longer_address_beside_a_backlog(drive: Drive) -> None:
    old, new = Client(drive, "ann"), Client(drive, "ann")
    old.send(IssueTicket(old.session, "r", "t", b"host:9999"))
    old.fill(lambda _: PutJob("t", DATA))
    assert not isinstance(new.send(IssueTicket(new.session, "r", "t", b"host:10000")), Refusal)


def test_finished_jobs_leave_room_after_the_limit_was_lowered(drive: Drive) -> None:
    ann = Client(drive, "ann")
    for job in range(1, 41):
        if job == 21:
            set_ceiling(drive, "ann", 20_000)
        assert isinstance(ann.send(PutJob("t", DATA, keep_ms=HOUR)), JobPut)
        ann.send(DeleteJob(job))
    assert ann.used < 20_000


def test_rates_of_tubes_need_room(drive: Drive) -> None:
    set_ceiling(drive, "ann", 200_000)
    ann = Client(drive, "ann")
    tubes, _ = ann.fill(lambda number: PutJob(str(number), b""))
    for number in range(tubes):
        ann.send(SetTube(str(number), rate=Rate(1, HOUR)))
    assert ann.used <= 200_000
    assert not isinstance(Client(drive, "admin").send(SetTube("9", rate=Rate(1, HOUR))), Refusal)


def test_a_put_of_tasks_needs_room_only_for_the_new_ones(drive: Drive) -> None:
    ann, tasks = Client(drive, "ann"), tuple(NewTask(str(number)) for number in range(600))
    for some in (tasks[:-1], tasks):
        assert not isinstance(ann.send(PutTasks("p", some)), Refusal)


def test_a_principal_that_is_full_of_jobs_can_work_on_them(drive: Drive) -> None:
    ann = Client(drive, "ann")
    ann.fill(lambda _: PutJob("ann", b"x" * 2_000))
    session = ann.open()
    assert isinstance(ann.send(KeepAlive(session)), SessionRenewed)
    assert isinstance(ann.send(AcquireLock(session, "l")), LockGranted)
    first = ann.send(ReserveJobs(("ann",), session=session))
    assert isinstance(first, Reserved)
    ann.send(ReleaseJob(first.jobs[0].job, first.jobs[0].token, error=Failure("Error", "why")))
    assert drive.machine.jobs.store.jobs[1].counters.last_error == LastError(
        "Error", "why", session, 0
    )
    while (
        isinstance(taken := ann.send(ReserveJobs(("ann",), session=session)), Reserved)
        and taken.jobs
    ):
        ann.send(DeleteJob(taken.jobs[0].job, taken.jobs[0].token))
    assert isinstance(ann.send(PutJob("ann", b"x")), JobPut)


def test_a_schedule_stops_putting_jobs_into_a_full_tube(drive: Drive) -> None:
    ann = Client(drive, "ann")
    ann.send(SetSchedule("s", EVERY_HOUR, JobTemplate("t", b"x" * 2_000)))
    ann.fill(lambda _: PutJob("t", b"x" * 2_000))
    assert ann.send(RunSchedule("s")).reason == "memory_full"


def test_data_counts_for_the_principal_that_replaces_it(drive: Drive) -> None:
    ann, bob = Client(drive, "ann"), Client(drive, "bob")
    for client, data in ((ann, b""), (bob, b"x" * 4_000)):
        before = ann.used
        client.send(PutTasks("p", (NewTask("t", data),)))
        client.send(IssueTicket(client.session, "r", "t", data))
    assert ann.used < before
    assert bob.used > 8_000


def test_the_saving_of_a_replace_is_the_same_after_a_restart(drive: Drive) -> None:
    """It is estimated from the first tasks, and a snapshot does not keep the order of their puts."""
    ann, bob = Client(drive, "ann"), Client(drive, "bob")
    bob.send(PutTasks("p", tuple(NewTask(f"z{number}") for number in range(20))))
    ann.send(PutTasks("p", (NewTask("a", DATA),)))
    set_ceiling(drive, "ann", 1)
    put, machines = PutTasks("p", (NewTask("b"),), replace=True), [drive.machine]
    machines.append(load_checked(drive.machine.dump()))
    assert [one.core.accounts.refusal("ann", put, QUOTA) for one in machines] == [None, None]


def test_keys_get_an_eighth_of_the_quota(drive: Drive) -> None:
    """One principal gets about half of that. They do not use up its share, or push out the keys of others."""
    ann, bob = Client(drive, "ann"), Client(drive, "bob")
    first, used = bob.send(PutJob("t", b""), key="first"), ann.used
    for number in range(1_500):
        ann.send(AcquireLock("9-none", "x"), key=str(number))
    assert drive.machine.requests.key_memory == pytest.approx(
        QUOTA / 8 * 13 / 16 * 3 / 5, abs=2_000
    )
    assert ann.used == used
    assert bob.send(PutJob("t", b""), key="first") == first


@pytest.mark.parametrize(
    ("limit", "flood"),
    [
        ("SESSIONS_MAX", "sessions"),
        ("LOCKS_MAX", "locks"),
        ("SEMAPHORES_MAX", "semaphores"),
        ("PARKED_MAX", "waits"),
        ("RESOURCES_MAX", "resources"),
        ("FIFO_TICKETS_MAX", "fifo tickets"),
        ("ROOMS_MAX", "rooms"),
        ("JOBS_MAX", "jobs"),
        ("TUBES_MAX", "tubes"),
        ("POOLS_MAX", "pools"),
        ("TASKS_MAX", "tasks"),
    ],
)
def test_limits_are_shared(
    limit: str, flood: str, drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root can use the rest."""
    monkeypatch.setattr(limits, limit, most := 80)
    drive.memory_quota = 0  # No job is packed.
    drive.ask(SetSemaphore("closed", 0), CreateFifo("f", HOUR, HOUR, HOUR, HOUR))
    numbers, found = count(), []
    for client in [Client(drive, name) for name in ("ann", "bob", "root")]:
        _, refusal = client.fill(lambda _, one=client: FLOODS[flood](one, next(numbers)))  # type: ignore[misc]
        assert isinstance(refusal, QueueFull)
        found.append(refusal.limit)
    assert found == pytest.approx([most / 2, most / 4, most], abs=2)


def test_an_atomic_batch_is_within_the_share_as_a_whole(
    drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "JOBS_MAX", 8)
    outcome = Client(drive, "ann").send(Batch((PutJob("t", b""),) * 5, atomic=True))
    assert outcome == BatchRefused(0, QueueFull("jobs of one principal", 4))


def test_long_texts_shorten_events_and_history(
    drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "GRANTS_KEPT_MAX", 700)
    monkeypatch.setattr(limits, "EVENT_BYTES_MIN", 0)
    machine = drive.machine = Machine()
    ann, name = Client(drive, "ann"), "x" * 196 + "🔒"
    for _ in range(100):
        granted = ann.send(AcquireLock(ann.session, name))
        assert isinstance(granted, LockGranted)
        ann.send(ReleaseLock(ann.session, name, granted.token))
    assert len([*machine.history.after(0)]) == QUOTA // 16 // (400 + name.__sizeof__())
    assert len([*machine.locks._table.history]) == 10


@pytest.mark.parametrize("force", [False, True])
def test_all_sessions_of_a_principal_are_revoked_in_steps(
    force: bool, drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without force, they keep their grants. Later sessions, and those of others, are not affected."""
    set_steps(monkeypatch, 20)
    ann, bob, root = (Client(drive, name) for name in ("ann", "bob", "root"))
    ann.send(AcquireLock(ann.session, "l"))
    last = [ann.open() for _ in range(5)][-1]
    root.send(SetToken("a7", "0" * 64, "ann", ()))
    if force:
        assert root.send(RevokeSessions("ann", force=True)) == SessionsRevoked("ann", 6)
    else:
        root.send(DeleteToken("a7", revoke_sessions=True))
    assert isinstance(ann.send(KeepAlive(last)), SessionRenewed)
    later = ann.open()
    drive.machine = load_checked(drive.machine.dump())
    for now_ms in range(1, 6):
        drive.at(now_ms)
    assert isinstance(ann.send(KeepAlive(last)), Refusal if force else Revoked)
    assert isinstance(bob.send(AcquireLock(bob.session, "l")), LockGranted) == force
    assert isinstance(ann.send(KeepAlive(later)), SessionRenewed)
    assert isinstance(bob.send(KeepAlive(bob.session)), SessionRenewed)
    assert drive.machine.core.accounts.of("ann").numbers["sessions"] == (1 if force else 7)
