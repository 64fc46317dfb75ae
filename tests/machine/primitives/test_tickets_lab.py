"""Tickets for a lab: permanent ones, labels, several at once, priorities, drains and turns."""

from __future__ import annotations

import random
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.revocations import Revoked
from coterie.api.schema.base import Abandon, Command, GrantEnded, Queued, QueueFull
from coterie.api.sessions import CloseSession, KeepAlive, OpenSession
from coterie.api.tickets import (
    ClaimTicket,
    DeleteTicket,
    DrainTicket,
    IssuePermanentTicket,
    IssueTicket,
    Labels,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    RemoveTicket,
    ResumeTicket,
    TicketClaimed,
)
from coterie.machine.undo import undo
from tests.machine.drive import Drive
from tests.machine.primitives.lab_model import Device, LabModel, Waiting
from tests.machine.snapshots import reloaded
from tests.walks import mostly_long, scaled, walk_rng

LAB, HOUR_MS = "lab", 3_600_000
ANDROID, IOS, FAST = ("os", "android"), ("os", "ios"), ("speed", "fast")


@pytest.fixture
def drive() -> Drive:
    """Return a machine with the permanent tickets a and b."""
    drive = Drive()
    drive.ask(*(IssuePermanentTicket(LAB, name) for name in "ab"))
    return drive


def claim(drive: Drive, **fields: Any) -> Any:
    """Claim in a new session."""
    return drive.one(ClaimTicket(drive.open(HOUR_MS)[0], LAB, **fields))


def release(drive: Drive, claimed: TicketClaimed) -> list[TicketClaimed]:
    """Release, and return the grants of waiters."""
    outcomes = drive.ask(*undo(claimed))
    return [one for one in outcomes if isinstance(one, TicketClaimed)]


def names(claimed: TicketClaimed) -> str:
    return "".join(one.ticket for one in claimed.all())


def test_free_tickets_are_granted_in_turns(drive: Drive) -> None:
    granted = ""
    for _ in range(4):
        granted += (claimed := claim(drive)).ticket
        release(drive, claimed)
        drive.machine = reloaded(drive.machine)
    assert granted == "abab"


def test_two_builds_that_need_both_devices_run_in_turn(drive: Drive) -> None:
    first = claim(drive, count=2)
    assert isinstance(claim(drive, count=2, wait_ms=HOUR_MS), Queued)
    assert [names(one) for one in release(drive, first)] == ["ab"]


def test_single_claims_do_not_starve_a_claim_for_several(drive: Drive) -> None:
    first = claim(drive)
    claim(drive, count=2, wait_ms=1_000)
    assert isinstance(claim(drive), NoTicketFree)
    assert isinstance(claim(drive, ticket="b"), NoTicketFree)
    urgent = claim(drive, priority=-1)
    assert release(drive, first) == []
    assert [names(one) for one in release(drive, urgent)] == ["ab"]


@pytest.mark.parametrize("end", ["timeout", "drain", "delete"])
def test_a_claim_keeps_tickets_only_while_it_can_be_served(drive: Drive, end: str) -> None:
    claim(drive)
    claim(drive, count=2, wait_ms=1_000)
    assert isinstance(claim(drive, wait_ms=HOUR_MS), Queued)
    commands = {"timeout": [], "drain": [DrainTicket(LAB, "a")], "delete": [DeleteTicket(LAB, "a")]}
    outcomes = drive.ask(*commands[end], now_ms=1_000 if end == "timeout" else 0)
    assert [one.ticket for one in outcomes if isinstance(one, TicketClaimed)] == ["b"]


def test_the_refusal_counts_the_tickets_that_could_serve_it(drive: Drive) -> None:
    drive.one(IssuePermanentTicket(LAB, "a", labels=(ANDROID,)))
    claim(drive, labels=(ANDROID,), note="build 7")
    assert claim(drive, labels=(ANDROID,)).holder_note == "build 7"
    assert claim(drive, labels=(IOS,)).matching == 0
    assert claim(drive, count=3).matching == 2
    drive.one(DrainTicket(LAB, "b"))
    assert (claim(drive).matching, claim(drive, ticket="b").matching) == (1, 0)


def test_sessions_cannot_change_a_permanent_ticket(drive: Drive) -> None:
    (session,) = drive.open(HOUR_MS)
    for command in (
        IssueTicket(session, LAB, "a"),
        RemoveTicket(session, LAB, "a", anybody=True),
        DrainTicket(LAB, "a", session),
    ):
        assert drive.one(command) == NotIssuer(LAB, "a", session, "")


def test_a_ticket_that_becomes_permanent_outlasts_its_issuer(drive: Drive) -> None:
    (issuer,) = drive.open(HOUR_MS)
    drive.one(IssueTicket(issuer, LAB, "c"))
    holder = claim(drive, ticket="c")
    issued = drive.one(IssuePermanentTicket(LAB, "c"), key="k")
    assert drive.one(IssuePermanentTicket(LAB, "c"), key="k") == issued
    drive.one(CloseSession(issuer))
    assert not isinstance(drive.one(KeepAlive(holder.session)), Revoked)
    drive.one(DeleteTicket(LAB, "c"))
    assert isinstance(drive.one(KeepAlive(holder.session)), Revoked)
    drive.one(IssuePermanentTicket(LAB, "c"))
    assert isinstance(claim(drive, ticket="c"), NoTicketFree)


@pytest.mark.parametrize("by_issuer", [True, False])
def test_a_restart_of_the_issuer_ends_only_its_own_drain(drive: Drive, by_issuer: bool) -> None:
    old, new = drive.open(1_000, HOUR_MS)
    drive.one(IssueTicket(old, LAB, "c"))
    holder = claim(drive, ticket="c")
    drive.one(DrainTicket(LAB, "c", old if by_issuer else None))
    drive.one(IssueTicket(new, LAB, "c"))
    assert not isinstance(drive.one(KeepAlive(holder.session), now_ms=1_000), Revoked)
    release(drive, holder)
    assert isinstance(claim(drive, ticket="c"), TicketClaimed) == by_issuer


def test_a_ticket_does_not_return_to_an_issuer_that_has_drained_it(drive: Drive) -> None:
    old, new = drive.open(HOUR_MS, HOUR_MS)
    drive.ask(IssueTicket(old, LAB, "c"), DrainTicket(LAB, "c", old), IssueTicket(new, LAB, "c"))
    drive.one(CloseSession(new))
    assert drive.machine.tickets.ticket(LAB, "c", 0) is None


def without_provider(drive: Drive, end: str = "expire") -> None:
    """Leave the ticket c drained, after its provider has gone."""
    (old,) = drive.open(1_000)
    drive.one(IssueTicket(old, LAB, "c"))
    holder = claim(drive, ticket="c") if end == "claimed" else None
    drive.one(DrainTicket(LAB, "c"))
    if end == "stop":
        drive.ask(DrainTicket(LAB, "c", old), CloseSession(old))
    elif end == "remove":
        drive.one(RemoveTicket(old, LAB, "c"))
    drive.at(1_000)
    if holder is not None:
        release(drive, holder)
    drive.machine = reloaded(drive.machine)


@pytest.mark.parametrize("end", ["expire", "claimed", "stop", "remove"])
def test_a_drain_outlasts_the_provider(drive: Drive, end: str) -> None:
    without_provider(drive, end)
    view = drive.machine.tickets.ticket(LAB, "c", 0)
    assert view is not None and view.drained and view.orphaned
    drive.one(IssueTicket(drive.open(HOUR_MS)[0], LAB, "c"))
    assert isinstance(claim(drive, ticket="c"), NoTicketFree)
    drive.one(ResumeTicket(LAB, "c"))
    assert isinstance(claim(drive, ticket="c"), TicketClaimed)


@pytest.mark.parametrize("command", [ResumeTicket(LAB, "c"), DeleteTicket(LAB, "c")])
def test_a_drain_without_a_provider_needs_memory_until_it_ends(command: Command) -> None:
    drive = Drive()
    drive.principal = "ann"
    without_provider(drive, "stop")
    assert drive.machine.core.accounts.of("ann").numbers["tickets"] == 1
    assert not getattr(drive.one(command), "drained", False)
    assert (drive.machine.tickets.view(LAB, 0), drive.machine.core.accounts.total) == (None, 0)


@pytest.mark.parametrize("end", ["expire", "close", "remove"])
def test_only_the_drains_of_ticketd_end_with_their_tickets(drive: Drive, end: str) -> None:
    without_provider(drive)
    opened: Any = drive.one(OpenSession("ticketd", 1_000, sweep_ms=500))
    drive.ask(IssueTicket(opened.session, LAB, "d"), DrainTicket(LAB, "d"))
    ends = {"close": CloseSession(opened.session), "remove": RemoveTicket(opened.session, LAB, "d")}
    drive.ask(ends.get(end))
    drive.at(5_000)
    assert [*drive.machine.tickets.resources[LAB].tickets] == ["a", "b", "c"]


def test_a_ticket_returns_with_its_labels(drive: Drive) -> None:
    old, new = drive.open(HOUR_MS, HOUR_MS)
    drive.one(IssueTicket(old, LAB, "c", b"old", labels=(ANDROID,)))
    drive.one(IssueTicket(new, LAB, "c", b"new", labels=(IOS,)))
    assert isinstance(claim(drive, labels=(ANDROID,), wait_ms=HOUR_MS), Queued)
    drive.machine = reloaded(drive.machine)
    [claimed] = [one for one in drive.ask(CloseSession(new)) if isinstance(one, TicketClaimed)]
    assert (claimed.data, claimed.pairs) == (b"old", (ANDROID,))


def test_a_repeat_gets_all_tickets_or_none(drive: Drive) -> None:
    command = ClaimTicket(drive.open(HOUR_MS)[0], LAB, count=2)
    claimed: Any = drive.one(command, key="k")
    assert drive.one(command, key="k") == claimed
    drive.one(ReleaseTicket(claimed.session, LAB, "b", claimed.tickets[1].token))
    assert isinstance(drive.one(command, key="k"), GrantEnded)


def test_the_number_of_different_waits_is_limited(drive: Drive) -> None:
    for number in (*range(limits.CLAIM_GROUPS_PER_RESOURCE_MAX), 0):
        assert isinstance(claim(drive, labels=(("n", str(number)),), wait_ms=1), Queued)
    assert isinstance(claim(drive, labels=(IOS,), wait_ms=1), QueueFull)


def random_labels(rng: random.Random) -> Labels | None:
    return rng.choice((None, None, (ANDROID,), (IOS,), (FAST,), (ANDROID, FAST)))


def random_claim(rng: random.Random, session: str, name: str, tickets: str) -> ClaimTicket:
    """Return a claim by name, or by labels and count."""
    wanted: dict[str, Any] = {"labels": random_labels(rng), "count": rng.choice((None, 1, 2, 2, 3))}
    if rng.random() < 0.2:
        wanted = {"ticket": rng.choice(tickets)}
    priority, note = rng.choice((None, None, -1, 1)), rng.choice((None, "build 7"))
    return ClaimTicket(session, name, HOUR_MS, priority=priority, note=note, **wanted)


def random_step(rng: random.Random, drive: Drive, model: LabModel, sessions: list[str]) -> Command:
    """Return a command, and apply it to the model."""
    name, draw = rng.choice("abcdef"), rng.random()
    device, view = model.devices.get(name), drive.machine.tickets.ticket(LAB, name, 0)
    if draw < 0.12 or device is None:
        labels = random_labels(rng)
        model.devices.setdefault(name, Device(name, {})).labels = dict(labels or ())
        return IssuePermanentTicket(LAB, name, labels=labels)
    if draw < 0.22:
        device.is_drained = rng.random() < 0.4
        return (DrainTicket if device.is_drained else ResumeTicket)(LAB, name)
    if draw < 0.26 and device.holder is None:
        del model.devices[name]
        return DeleteTicket(LAB, name)
    if draw < 0.36 and model.queue:
        return Abandon(model.queue.pop(rng.randrange(len(model.queue))).seq)
    if draw < 0.42:
        session = sessions.pop(rng.randrange(len(sessions)))
        sessions += drive.open(HOUR_MS)
        model.queue = [one for one in model.queue if one.claim.session != session]
        for one in model.devices.values():
            one.holder = None if one.holder == session else one.holder
        return CloseSession(session)
    if draw < 0.8 and view is not None and view.claimant is not None:
        device.holder = None
        return ReleaseTicket(view.claimant, LAB, name, view.claim_token)
    command = random_claim(rng, rng.choice(sessions), LAB, "abcdef")
    model.queue.append(Waiting(command.priority or 0, drive.seqs["n1", 1] + 1, command))
    return command


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_the_queue_behaves_like_the_model(
    number: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The indexes are also those that a snapshot gives."""
    rng, drive, model = walk_rng(seed, number), Drive(), LabModel()
    drive.principal = "ann"
    sessions = drive.open(*[HOUR_MS] * 4)
    for step in range(200):
        command = random_step(rng, drive, model, sessions)
        drive.ask(command)
        granted = {
            seq: [one.ticket for one in outcome.all()]
            for _, seq, outcome in drive.outcomes
            if isinstance(outcome, TicketClaimed)
        }
        assert granted == model.serve(), command
        if step % 20 == 0:
            drive.machine = reloaded(drive.machine)
