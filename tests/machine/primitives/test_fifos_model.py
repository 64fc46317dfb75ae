"""FIFO queues against a simple model, and against their invariants, with random log entries.

A failing walk prints its number; `--seed N` shifts all walks to other ones.
"""

from __future__ import annotations

import random

import pytest

from coterie.api import limits
from coterie.api.fifos import (
    AwaitTurn,
    CreateFifo,
    DeleteFifo,
    ExtendTurn,
    FinishTurn,
    JoinFifo,
    LeaveFifo,
    ReturnTurn,
    TurnAccepted,
)
from coterie.api.schema.base import Abandon, Command, Outcome, Queued, Refusal
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.wire import cbor, commands
from tests.machine.drive import listed
from tests.machine.primitives.fifo_model import FifoModel
from tests.machine.snapshots import encoded_state, reloaded
from tests.walks import mostly_long, scaled, walk_rng

WALKS = range(scaled(15))
ENTRIES = 100
NAMES = ("p", "q")
SETTINGS = ((60, 30, 50, 200, True), (0, 20, 40, 0, False), (100, 0, 0, 90, False))


class FifoWalk:
    """Generates random log entries, using the outcomes of earlier ones."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.now_ms = 0
        self.seq = 0
        self.tickets: list[tuple[str, str]] = []
        self.turns: list[TurnAccepted] = []
        self.parked: list[int] = []
        self.again: Command | None = None

    def entry(self, next_deadline_ms: int | None) -> list[tuple[int, Command]]:
        """Return the next commands and their time."""
        rng = self.rng
        if next_deadline_ms is not None and rng.random() < 0.4:
            self.now_ms = max(self.now_ms, next_deadline_ms + rng.choice((-1, 0, 0, 1)))
        else:
            self.now_ms += rng.choice((0, 0, 1, 5, 15, 100))
        asked = []
        for _ in range(rng.choice((0, 1, 1, 2, 4))):
            self.seq += 1
            # Encode and decode every command, as the log does.
            command = self.again if self.again and rng.random() < 0.3 else self.command()
            # Several requests wait for one ticket, and some of their clients have disconnected.
            self.again = command if isinstance(command, AwaitTurn | ReturnTurn) else None
            asked.append((self.seq, commands.decode(commands.encode(command))))
        return asked

    def command(self) -> Command:
        """Return a random command."""
        rng = self.rng
        draw = rng.random()
        name = rng.choice(NAMES)
        if draw < 0.10:
            settings = SETTINGS[rng.choice((NAMES.index(name), 2))]
            return CreateFifo(name, *settings, drops_tickets=self.seq % 3 == 0)
        if draw < 0.11:
            return DeleteFifo(name, rng.random() < 0.5)
        if draw < 0.33 or not self.tickets:
            self.tickets = [*self.tickets, (name, f"{self.seq:018}.secret")][-8:]
            own = [rng.choice((None, None, None, 0, 25)) for _ in range(3)]
            if rng.random() < 0.7:
                own = [None, None, None]
            again = rng.random() < 0.05
            name, ticket = rng.choice(self.tickets) if again else self.tickets[-1]
            return JoinFifo(name, ticket, *own, lenient=rng.random() < 0.5)
        name, ticket = rng.choice(self.tickets)
        if rng.random() < 0.03:
            name = rng.choice(NAMES)
        if rng.random() < 0.1:
            ticket = ticket.removesuffix(".secret")
        if draw < 0.38 and self.parked:
            return Abandon(rng.choice(self.parked))
        if draw < 0.55 and self.turns:
            turn = rng.choice(self.turns[-2:])
            token = rng.choice((None, turn.token, turn.token, turn.token - 1))
            return rng.choice((FinishTurn, FinishTurn, ExtendTurn))(turn.fifo, turn.ticket, token)
        if draw < 0.62 and self.turns:
            turn = rng.choice(self.turns[-3:])
            return ReturnTurn(turn.fifo, turn.ticket, turn.token - (rng.random() < 0.1))
        if draw < 0.66:
            return LeaveFifo(name, ticket, force=rng.random() < 0.5)
        if draw < 0.68:
            return FinishTurn(name, ticket)
        return AwaitTurn(name, ticket, rng.choice((0, 5, 30, 80, 1000)))

    def read(self, answers: list[tuple[int, Outcome]]) -> None:
        """Remember tickets and turns for later commands."""
        for seq, outcome in answers:
            if isinstance(outcome, Queued):
                self.parked.append(seq)
            elif seq in self.parked:
                self.parked.remove(seq)
            if isinstance(outcome, TurnAccepted):
                self.turns = [*self.turns, outcome][-6:]


def applied(
    machine: Machine, index: int, now_ms: int, asked: list[tuple[int, Command]]
) -> list[tuple[int, Outcome]]:
    """Apply a log entry, and return the outcomes by number."""
    requests = tuple(LogRequest(seq, command) for seq, command in asked)
    groups = (Group(Origin("n1", 1), 0, requests),) if requests else ()
    answers = machine.apply(index, LogEntry(now_ms, 0, groups))
    return [(answer.request.seq, answer.outcome) for answer in answers]


def same_views(machine: Machine, model: FifoModel) -> None:
    """Compare everything that can be read with the model."""
    fifos, now_ms = machine.fifos, machine.now_ms
    assert [info.fifo for info in listed(fifos, now_ms)] == sorted(f.name for f in model.fifos)
    assert machine.counts().fifo_tickets == len(model.tickets)
    for info in listed(fifos, now_ms):
        line = model.ordered(info.fifo)
        assert info.length == len(line)
        assert info.hold_times == model.holds(info.fifo)
        assert info.destroyed_in_ms == model.destroyed_in_ms(info.fifo)
        turns = fifos.turns(info.fifo, now_ms)
        assert [(t.ticket, number, t.state) for number, t in turns.items()] == [
            (t.public, t.number, t.state) for t in line
        ]
        for turn, ticket in zip(turns.values(), line, strict=True):
            assert (turn.eta_ms, turn.eta_samples) == model.eta(ticket)
            assert turn.position == model.position(ticket)
            assert turn.token == (ticket.token if ticket.state == "accepted" else None)
            assert turn.waiters == sum(wait.ticket is ticket for wait in model.waits)
            assert turn == fifos.turn(info.fifo, ticket.id, now_ms)


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_fifos_behave_like_the_model(number: int, seed: int) -> None:
    """Compare all outcomes and views after each entry."""
    walk, machine, model = FifoWalk(walk_rng(seed, number)), Machine(), FifoModel()
    for index in range(1, ENTRIES + 1):
        asked = walk.entry(machine.next_deadline_ms())
        answers = applied(machine, index, walk.now_ms, asked)
        assert answers == model.entry(index, walk.now_ms, asked)
        same_views(machine, model)
        refusals = [outcome for _, outcome in answers if isinstance(outcome, Refusal)]
        assert "secret" not in str([machine.core.events, refusals])
        walk.read(answers)


@pytest.mark.parametrize("number", mostly_long(range(scaled(5))))
def test_fifos_keep_their_limits_like_the_model(
    number: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With small limits, and with a machine that is reloaded after each entry."""
    monkeypatch.setattr(limits, "FIFOS_MAX", 1)
    monkeypatch.setattr(limits, "TICKETS_PER_FIFO_MAX", 3)
    monkeypatch.setattr(limits, "FIFO_TICKETS_MAX", 3)
    monkeypatch.setattr(limits, "PARKED_MAX", 2)
    monkeypatch.setattr(limits, "RECORDS_PER_ROW_MAX", 3)
    walk, machine, model = FifoWalk(walk_rng(seed, number)), Machine(), FifoModel()
    for index in range(1, ENTRIES + 1):
        asked = walk.entry(machine.next_deadline_ms())
        answers = applied(machine, index, walk.now_ms, asked)
        assert answers == model.entry(index, walk.now_ms, asked)
        walk.read(answers)
        machine = reloaded(machine)


@pytest.mark.parametrize("number", mostly_long(range(scaled(5))))
def test_a_loaded_machine_behaves_like_the_original(number: int, seed: int) -> None:
    """With equal outcomes, digests and snapshots."""
    walk = FifoWalk(walk_rng(seed, 500 + number))
    steady, moved = Machine(), Machine()
    for index in range(1, ENTRIES + 1):
        asked = walk.entry(steady.next_deadline_ms())
        answers = applied(steady, index, walk.now_ms, asked)
        assert applied(moved, index, walk.now_ms, asked) == answers
        assert moved.digest == steady.digest
        walk.read(answers)
        if walk.rng.random() < 0.05:
            moved = reloaded(moved)
            assert encoded_state(moved) == encoded_state(steady)
    assert moved.full_digest(cbor.encode) == steady.full_digest(cbor.encode)


@pytest.mark.parametrize("number", mostly_long(range(scaled(5))))
def test_the_invariants_of_a_fifo(number: int, seed: int) -> None:
    """Only the oldest ticket has its turn; tokens increase; no ticket blocks the others forever."""
    walk, machine = FifoWalk(walk_rng(seed, 900 + number)), Machine()
    tokens: dict[int, tuple[str, str]] = {}
    lines: dict[str, list[int]] = {}
    for index in range(1, ENTRIES + 1):
        asked = walk.entry(machine.next_deadline_ms())
        answers = applied(machine, index, walk.now_ms, asked)
        walk.read(answers)
        for _, outcome in answers:
            if isinstance(outcome, TurnAccepted):
                if outcome.token not in tokens:
                    assert outcome.token > max(tokens, default=0)
                mine = (outcome.fifo, outcome.ticket)
                assert tokens.setdefault(outcome.token, mine) == mine
        for info in listed(machine.fifos, machine.now_ms):
            found = machine.fifos.turns(info.fifo, machine.now_ms)
            turns = [*found.values()]
            assert [turn.state == "waiting" for turn in turns] == [
                entry > 0 for entry in range(len(turns))
            ]
            assert all(turn.waiters == 0 for turn in turns[:1]), "somebody waits for its own turn"
            line = [*found]
            assert line == sorted(line)
            stayed = [number for number in lines.get(info.fifo, []) if number in line]
            assert stayed == line[: len(stayed)], "somebody got in before"
            lines[info.fifo] = line
            if turns and info.accept_timeout_ms and info.done_timeout_ms:
                assert turns[0].ends_in_ms is not None or info.allow_overrides


def test_the_walks_cover_every_outcome() -> None:
    met: set[str] = set()
    for number in range(3 * len(WALKS)):
        walk, machine = FifoWalk(random.Random(number)), Machine()
        for index in range(1, ENTRIES + 1):
            asked = walk.entry(machine.next_deadline_ms())
            answers = applied(machine, index, walk.now_ms, asked)
            met.update(type(outcome).__name__ for _, outcome in answers)
            met.update(event.what for event in machine.core.events)
            walk.read(answers)
    assert met >= {
        "FifoCreated",
        "FifoDeleted",
        "FifoExists",
        "FifoInUse",
        "FifoJoined",
        "FifoLeft",
        "FifoNotFound",
        "NotYourTicket",
        "NotYourTurn",
        "OverridesNotAllowed",
        "Queued",
        "StaleToken",
        "TurnAccepted",
        "TurnDropped",
        "TurnExtended",
        "TurnFinished",
        "TurnNotAccepted",
        "TurnNotFound",
        "TurnReturned",
        "Withdrawn",
        "unused",
        "not_accepted",
        "not_done",
        "unheard",
    }
