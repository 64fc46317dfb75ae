"""Roles and tokens in the state machine."""

from __future__ import annotations

import random

import pytest

from coterie.api.access import (
    AccessTokenNotFound,
    DeleteRole,
    DeleteToken,
    RoleNotFound,
    SetRole,
    SetToken,
    TokenSet,
)
from coterie.api.jobs import (
    DeleteJob,
    JobPut,
    PutJob,
    ReserveJobs,
)
from coterie.api.schema.base import Command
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


def puts(drive: Drive, principal: str) -> int:
    """Put up to 20 jobs of about 20,000 bytes after a restart, and return how many were accepted."""
    drive.machine, drive.principal = load_checked(drive.machine.dump()), principal
    put = PutJob("mail", b"x" * 17_600)
    return sum(isinstance(one, JobPut) for one in drive.ask(*[put] * 20))


def test_the_lowest_ceiling_of_all_tokens_of_a_principal_applies() -> None:
    drive = Drive()
    drive.ask(
        PutJob("mail", b""),
        SetRole("small", (), memory_limit=120_000),
        SetRole("large", (), memory_limit=185_000),
        SetToken("a", DIGEST, "ann", ("small", "large")),
        SetToken("b", DIGEST, "ann", ("small",)),
    )
    assert (puts(drive, "ann"), puts(drive, "small")) == (5, 20)
    for change, more in (
        (DeleteToken("b"), 0),
        (SetToken("a", DIGEST, "ann", ("large",)), 4),
        (DeleteRole("large"), 20),
    ):
        drive.one(change)
        ceiling = drive.machine.core.accounts.ceilings.of("ann")
        assert puts(drive, "ann") == more
        assert drive.machine.core.accounts.ceilings.of("ann") == ceiling


def test_the_ceiling_outlasts_the_last_token() -> None:
    """Schedules put jobs without a token."""
    drive = Drive()
    drive.ask(PutJob("mail", b""), SetRole("small", (), memory_limit=120_000))
    drive.one(SetToken("a", DIGEST, "ann", ("small",)))
    assert 0 < puts(drive, "ann") < 20
    drive.one(DeleteToken("a"))
    for number in range(50):
        drive.ask(SetToken("b", DIGEST, f"job-{number}", ("small",)), DeleteToken("b"))
    assert puts(drive, "ann") == 0
    assert len(drive.machine.core.accounts.ceilings.last_roles) < 4
    drive.one(SetToken("a", DIGEST, "ann", ()))
    assert puts(drive, "ann") == 20


@pytest.mark.parametrize(("role", "principal"), [("cert:ann", "cert:ann"), ("old", "fronts:old")])
def test_clients_without_a_stored_token_have_a_ceiling(role: str, principal: str) -> None:
    drive = Drive()
    drive.ask(PutJob("mail", b""), SetRole(role, (), memory_limit=120_000))
    assert puts(drive, principal) == 5


def test_kept_results_leave_room_below_a_ceiling() -> None:
    drive = Drive()
    drive.one(SetRole("cert:ann", (), memory_limit=1_000_000))
    drive.principal = "cert:ann"
    drive.ask(*[PutJob("mail", b"", keep_ms=60_000)] * 70)
    for job in drive.one(ReserveJobs(("mail",), limit=70)).jobs:
        drive.one(DeleteJob(job.job, job.token, result=bytes(16_000)))
    assert drive.machine.counts().jobs_finished == 58
    assert puts(drive, "cert:ann") == 20
    assert drive.machine.core.accounts.of("cert:ann").total <= 1_000_000
