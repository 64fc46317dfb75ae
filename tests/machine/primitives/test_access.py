"""Roles and tokens in the state machine."""

from __future__ import annotations

import random
from collections.abc import Callable

from coterie.api.access import (
    AccessTokenNotFound,
    DeleteQuota,
    DeleteRole,
    DeleteToken,
    QuotaDeleted,
    QuotaNotFound,
    QuotaView,
    RoleNotFound,
    SetQuota,
    SetRole,
    SetToken,
    TokenSet,
)
from coterie.api.batch import Batch, Batched, BatchRefused
from coterie.api.failures import Failure
from coterie.api.fifos import CreateFifo
from coterie.api.jobs import CancelJob, DeadLetter, PurgeTube, PutJob, ReleaseJob, ReserveJobs
from coterie.api.locks import AcquireLock, AcquireLocks, LockGranted, ReleaseLock
from coterie.api.primitives import COLLECTIONS
from coterie.api.rooms import DeleteRoom, SetRoom
from coterie.api.schema.base import Command, Outcome, QueueFull, Refusal
from coterie.api.semaphores import SetSemaphore
from coterie.api.tasks import NewTask, PutTasks
from coterie.api.tickets import IssueTicket
from coterie.machine.machine import Machine
from tests.machine.drive import Drive
from tests.machine.snapshots import load_checked

DIGEST = "0" * 64


class AccessWalk:
    """Random changes of a few roles and tokens."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.seq = 0

    def command(self) -> Command:
        """Return the next command."""
        rng, name = self.rng, self.rng.choice("ab")
        return rng.choice(
            (
                SetRole(name, rng.choice((("read *",), ("use locks/a", "admin jobs")))),
                DeleteRole(name),
                SetToken(name, DIGEST, "worker", ("a",), rng.choice((0, 60_000))),
                DeleteToken(name),
                SetQuota(rng.choice(("*/", "locks/", "tubes/", "rooms/r")), rng.randrange(1, 6)),
                SetQuota("job-bytes/", rng.randrange(20_000)),
                DeleteQuota(rng.choice(("*/", "locks/", "tubes/", "rooms/r"))),
                DeleteQuota(rng.choice(("*/", "locks/", "tubes/", "rooms/r"))),
            )
        )


def test_roles_and_tokens_can_be_set_read_and_deleted() -> None:
    """A token expires after its TTL, by the wall clock."""
    drive = Drive()
    machine = drive.machine
    assert drive.one(SetToken("a7", DIGEST, "worker", ("reader", "mailer"))) == RoleNotFound(
        "mailer"
    )
    assert not machine.access.tokens.names
    drive.one(SetRole("mailer", ("use jobs/mail",)))
    made = drive.one(SetToken("a7", DIGEST, "worker", ("mailer",), 1_000))
    assert made == TokenSet("a7", "worker", ("mailer",), machine.core.wall_ms + 1_000)
    assert machine.access.roles.names == {"mailer": ("use jobs/mail",)}
    loaded = load_checked(machine.dump())
    assert loaded.access.tokens.names == machine.access.tokens.names
    assert drive.one(DeleteRole("x")) == RoleNotFound("x")
    assert drive.one(DeleteToken("x")) == AccessTokenNotFound("x")
    drive.one(DeleteRole("mailer"))
    drive.one(DeleteToken("a7"))
    assert not machine.access.roles.names
    assert not machine.access.tokens.names


SESSION = "2-s"

CREATE: dict[str, Callable[[str], Command]] = {
    "lock": lambda name: AcquireLock(SESSION, name),
    "semaphore": lambda name: SetSemaphore(name, 1),
    "ticket": lambda name: IssueTicket(SESSION, name, "1"),
    "fifo": lambda name: CreateFifo(name, 1000, 1000, 1000, 0),
    "room": lambda name: SetRoom(name, 1, 1000, 1),
    "tube": lambda name: PutJob(name, b""),
    "task": lambda name: PutTasks(name, (NewTask("1"),)),
}
"""Commands that create an object with a name, by kind."""


def driven() -> Drive:
    """Return a machine with a session."""
    drive = Drive()
    drive.open(60_000)
    return drive


def refusal(outcome: Outcome) -> str | None:
    """Return the message of a refusal, or None."""
    return outcome.detail() if isinstance(outcome, Refusal) else None


def test_a_quota_limits_all_kinds_of_objects() -> None:
    """A new primitive must call `Core.full`, and belongs into the table above."""
    assert CREATE.keys() == COLLECTIONS.keys() - {"session"}
    drive = driven()
    drive.one(SetQuota("*/team-a/", 1))
    for kind, create in CREATE.items():
        assert refusal(drive.one(create("team-a/1"))) is None
        assert refusal(drive.one(create("team-b/1"))) is None
        drive = Drive(load_checked(drive.machine.dump()))
        drive.seqs["n1", 1] = 1_000 + drive.machine.index
        assert drive.one(create("team-a/2")) == QueueFull(
            f'{COLLECTIONS[kind]} whose names begin with "team-a/"', 1
        )
        assert refusal(drive.one(create("team-a/1"))) is None
    assert drive.machine.access.quotas.view("*/team-a/", 0) == QuotaView("*/team-a/", 1, 1)


def test_all_quotas_for_a_name_are_checked() -> None:
    """Those of its kind and those of all kinds, with prefixes of any length."""
    drive = driven()
    drive.one(SetQuota("rooms/", 3))
    drive.one(SetQuota("*/a", 2))
    drive.one(SetQuota("rooms/ab", 1))
    create = CREATE["room"]
    assert refusal(drive.one(create("ab1"))) is None
    assert refusal(drive.one(create("ab2"))) == (
        'the limit of 1 rooms whose names begin with "ab" is reached; try again later'
    )
    assert refusal(drive.one(create("ac1"))) is None
    assert drive.one(create("ac2")) == QueueFull('rooms whose names begin with "a"', 2)
    assert refusal(drive.one(create("b"))) is None
    assert drive.one(create("c")) == QueueFull("rooms", 3)
    drive.one(DeleteRoom("b"))
    assert refusal(drive.one(create("c"))) is None
    assert [drive.machine.access.quotas.view(name, 0).used for name in ("*/a", "rooms/")] == [2, 3]
    assert drive.one(DeleteQuota("rooms/")) == QuotaDeleted("rooms/")
    assert drive.one(DeleteQuota("rooms/")) == QuotaNotFound("rooms/")
    assert refusal(drive.one(create("d"))) is None


def test_several_new_objects_count_together() -> None:
    """In one command, and in an atomic batch, where only the quotas of their names matter."""
    drive = driven()
    drive.one(SetQuota("*/a", 2))
    full = QueueFull('locks whose names begin with "a"', 2)
    three = tuple((name, False) for name in ("a1", "a2", "a3"))
    assert drive.one(AcquireLocks(SESSION, three)) == full
    assert refusal(drive.one(AcquireLocks(SESSION, three[:2]))) is None
    assert drive.one(ReserveJobs(("a1", "a2", "a3"), wait_ms=9)) == QueueFull(
        'tubes whose names begin with "a"', 2
    )
    others = tuple(SetRoom(f"b{number}", 1, 1000, 1) for number in range(5))
    rooms = tuple(SetRoom(f"a{number}", 1, 1000, 1) for number in range(3))
    refused = drive.one(Batch((*others, *rooms), atomic=True))
    assert refused == BatchRefused(5, QueueFull('rooms whose names begin with "a"', 2))
    assert len(drive.machine.rooms) == 0
    assert isinstance(drive.one(Batch((*others, *rooms[:2]), atomic=True)), Batched)
    assert isinstance(drive.one(Batch((*others, *rooms[:2]), atomic=True)), Batched)


def test_released_locks_do_not_count() -> None:
    """Their names remain in the sorted list for a while."""
    drive = driven()
    drive.one(SetQuota("locks/a", 1))
    for number in range(5):
        granted = drive.one(AcquireLock(SESSION, f"a{number}"))
        assert isinstance(granted, LockGranted)
        drive.one(ReleaseLock(SESSION, f"a{number}", granted.token))
        assert drive.machine.access.quotas.view("locks/a", 0).used == 0


def test_a_quota_limits_the_bytes_of_jobs() -> None:
    """Jobs from before the quota count, and so do those of an atomic batch together."""
    drive = driven()
    full = QueueFull('bytes of jobs in tubes whose names begin with "a"', 3_000)
    one, two = PutJob("a1", b"x" * 600), PutJob("a2", b"x" * 600)
    drive.one(one)
    drive.one(PutJob("b", b"x" * 5_000))
    drive.one(SetQuota("job-bytes/a", 3_000))
    assert drive.one(Batch((one, two, one), atomic=True)) == BatchRefused(2, full)
    assert isinstance(drive.one(Batch((one, two), atomic=True)), Batched)
    assert drive.one(PutJob("a3", b"")) == full
    assert refusal(drive.one(PutJob("b", b""))) is None
    drive.one(CancelJob(1))
    assert refusal(drive.one(two)) is None
    assert drive.one(two) == full
    drive.one(DeleteQuota("job-bytes/a"))
    assert refusal(drive.one(two)) is None


def test_the_bytes_of_a_job_move_with_it() -> None:
    """With its last error, and also in a snapshot."""
    drive = driven()
    quotas = ("job-bytes/a", "job-bytes/dead", "job-bytes/")

    def used(machine: Machine) -> list[int]:
        return [machine.access.quotas.view(name, 0).used for name in quotas]

    for name in quotas:
        drive.one(SetQuota(name, 10_000))
    drive.one(PutJob("a", b"x" * 100, dead_letter=DeadLetter(after=1, tube="dead")))
    assert used(drive.machine) == [500, 0, 500]
    (job,) = drive.one(ReserveJobs(("a",))).jobs
    drive.one(ReleaseJob(job.job, job.token, error=Failure("Error", "wrong")))
    assert used(drive.machine) == used(load_checked(drive.machine.dump())) == [0, 510, 510]
    drive.one(PurgeTube("dead"))
    assert used(drive.machine) == [0, 0, 0]
