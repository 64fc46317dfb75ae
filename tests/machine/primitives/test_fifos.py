"""FIFO queues in the state machine: the order of turns, timeouts, waiting requests, and snapshots."""

from __future__ import annotations

import copy
import random
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.fifos import (
    AwaitTurn,
    CreateFifo,
    DeleteFifo,
    ExtendTurn,
    FifoCreated,
    FifoExists,
    FifoJoined,
    FifoLeft,
    FifoNotFound,
    FifoSummary,
    FifoTicketView,
    FinishTurn,
    HoldTimes,
    JoinFifo,
    LeaveFifo,
    NotYourTurn,
    OverridesNotAllowed,
    ReturnTurn,
    TurnAccepted,
    TurnDropped,
    TurnExtended,
    TurnFinished,
    TurnNotAccepted,
    TurnNotFound,
    TurnReturned,
)
from coterie.api.schema.base import (
    Abandon,
    Outcome,
    Queued,
    QueueFull,
    StaleToken,
)
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.kernel.primitive import Blocker
from coterie.machine.machine import Machine
from coterie.machine.primitives.fifos.holds import HoldStatistics
from tests.machine.drive import Drive, listed
from tests.machine.snapshots import load_checked, load_exactly, plain

WAIT, ACCEPT, DONE, UNUSED = 1000, 60, 200, 5000


def create(name: str = "q", *, allow: bool = False, **times: int) -> CreateFifo:
    """Return the command that creates a queue with short timeouts."""
    return CreateFifo(
        name,
        times.get("wait", WAIT),
        times.get("accept", ACCEPT),
        times.get("done", DONE),
        times.get("unused", UNUSED),
        allow,
    )


def fifo(*tickets: str, **times: int) -> Drive:
    """Return a machine with one queue and tickets in it, at 0 ms."""
    drive = Drive()
    drive.ask(create(**times), *(JoinFifo("q", ticket) for ticket in tickets), now_ms=0)
    return drive


def states(drive: Drive, name: str = "q") -> list[tuple[str, str]]:
    """Return the tickets of a queue with their states, in order."""
    turns = drive.machine.fifos.turns(name, drive.machine.now_ms).values()
    assert [turn.position for turn in turns] == list(range(1, len(turns) + 1))
    return [(turn.ticket, turn.state) for turn in turns]


def whats(drive: Drive) -> list[tuple[str, object]]:
    """Return the events of the last entry with their tickets."""
    return [(e.what, dict(e.more).get("ticket")) for e in drive.machine.core.events]


class TestFifo:
    def test_is_created_once(self) -> None:
        """Equal settings return the existing queue, and others are refused."""
        drive = Drive()
        made = FifoCreated("q", WAIT, ACCEPT, DONE, UNUSED, False, created=True)
        assert drive.one(create()) == made
        assert drive.one(create()) == FifoCreated(
            "q", WAIT, ACCEPT, DONE, UNUSED, allow_overrides=False, created=False
        )
        exists = FifoExists("q", WAIT, ACCEPT, DONE, UNUSED, False)
        assert drive.one(create(done=1)) == exists
        assert drive.one(create(allow=True)) == exists

    def test_a_new_queue_does_not_have_the_tickets_of_a_deleted_one(self) -> None:
        """Nor their timers."""
        drive = fifo("a")
        drive.ask(DeleteFifo("q", force=True), create(), JoinFifo("q", "b"), now_ms=30)
        assert drive.one(AwaitTurn("q", "a")) == TurnNotFound("q", "a")
        drive.at(ACCEPT)
        assert states(drive) == [("b", "notified")]

    def test_commands_for_an_unknown_ticket_are_refused(self) -> None:
        """Even if another queue has it."""
        drive = fifo("a")
        drive.ask(create("p"), JoinFifo("p", "b"))
        for ticket in ("b", "z"):
            assert drive.one(AwaitTurn("q", ticket, 10)) == TurnNotFound("q", ticket)
            assert drive.one(FinishTurn("q", ticket)) == TurnNotFound("q", ticket)
            assert drive.one(LeaveFifo("q", ticket)) == TurnNotFound("q", ticket)
        assert drive.one(JoinFifo("q", "b")) == TurnNotFound("q", "b")
        assert drive.machine.fifos.fifo_of("b") == "p"
        assert drive.machine.fifos.fifo_of("z") is None


class TestTurns:
    def test_a_ticket_taken_again_is_the_same(self) -> None:
        """The id identifies it, and nothing else changes."""
        drive = fifo("a", "b")
        assert drive.one(JoinFifo("q", "b")) == FifoJoined(
            "q", "b", "waiting", position=2, eta_ms=None, eta_samples=0
        )
        assert len(states(drive)) == 2

    def test_waiting_accepts_the_turn_of_the_first_ticket(self) -> None:
        """With a new token; a repeat gets the same one and changes nothing."""
        drive = fifo("a")
        accepted = drive.one(AwaitTurn("q", "a"), now_ms=10)
        assert accepted == TurnAccepted("q", "a", 4)
        assert whats(drive) == [("accepted", "a")]
        assert drive.one(AwaitTurn("q", "a", 100), now_ms=50) == accepted
        drive.at(10 + DONE - 1)
        assert states(drive) == [("a", "accepted")]
        drive.at(10 + DONE)
        assert states(drive) == []

    def test_a_request_that_does_not_wait_returns_the_position(self) -> None:
        """The ticket keeps it."""
        drive = fifo("a", "b", "c")
        assert drive.one(AwaitTurn("q", "c")) == NotYourTurn(
            "q", "c", position=3, eta_ms=None, eta_samples=0
        )
        assert drive.one(AwaitTurn("q", "c", 100)) == Queued("q", 3)

    def test_the_next_ticket_gets_its_turn_in_the_same_entry(self) -> None:
        """All requests that wait for it get one token."""
        drive = fifo("a", "b", "c")
        drive.ask(AwaitTurn("q", "a"))
        drive.ask(AwaitTurn("q", "b", 100), AwaitTurn("q", "b", 200), AwaitTurn("q", "c", 300))
        assert drive.ask(FinishTurn("q", "a")) == [
            TurnFinished("q", "a"),
            TurnAccepted("q", "b", 7),
            TurnAccepted("q", "b", 7),
        ]
        assert whats(drive) == [("done", "a"), ("accepted", "b")]
        assert states(drive) == [("b", "accepted"), ("c", "waiting")]

    def test_a_ticket_without_waiting_requests_is_notified(self) -> None:
        """The accept timeout starts immediately."""
        drive = fifo("a", "b")
        drive.ask(AwaitTurn("q", "a"))
        drive.ask(FinishTurn("q", "a"), now_ms=50)
        assert states(drive) == [("b", "notified")]
        drive.at(50 + ACCEPT - 1)
        assert states(drive) == [("b", "notified")]
        drive.at(50 + ACCEPT)
        assert states(drive) == []

    def test_a_ticket_can_be_given_up_in_any_state(self) -> None:
        """Requests that wait for it are refused, and the next ticket gets its turn."""
        drive = fifo("a", "b", "c")
        drive.ask(AwaitTurn("q", "b", 500), AwaitTurn("q", "c", 500))
        assert drive.ask(LeaveFifo("q", "b")) == [TurnDropped("q", "b"), FifoLeft("q", "b")]
        assert drive.ask(LeaveFifo("q", "a")) == [FifoLeft("q", "a"), TurnAccepted("q", "c", 6)]
        assert drive.ask(LeaveFifo("q", "c")) == [FifoLeft("q", "c")]
        assert states(drive) == []

    def test_a_wait_that_times_out_returns_the_position(self) -> None:
        """The ticket keeps it, and another request can wait for its turn."""
        drive = fifo("a", "b", accept=0)
        drive.ask(AwaitTurn("q", "b", 100), AwaitTurn("q", "b", 300), now_ms=0)
        assert drive.at(100) == [NotYourTurn("q", "b", position=2, eta_ms=None, eta_samples=0)]
        assert drive.at(300) == [NotYourTurn("q", "b", position=2, eta_ms=None, eta_samples=0)]
        assert drive.one(AwaitTurn("q", "b", 10)) == Queued("q", 2)


class TestTimeouts:
    def test_the_wait_timeout_limits_each_wait(self) -> None:
        """Even if the client would wait longer."""
        drive = fifo("a", "b", wait=100, accept=0)
        drive.ask(AwaitTurn("q", "b", 10**9), now_ms=50)
        assert drive.at(149) == []
        assert drive.at(150) == [NotYourTurn("q", "b", position=2, eta_ms=None, eta_samples=0)]

    def test_zero_means_no_timeout(self) -> None:
        """No timer is set, and nothing is removed."""
        drive = fifo("a", "b", wait=0, accept=0, done=0, unused=0)
        drive.ask(AwaitTurn("q", "b", limits.LENGTH_MS_MAX))
        assert drive.machine.next_deadline_ms() == limits.LENGTH_MS_MAX
        drive.ask(AwaitTurn("q", "a"))
        drive.at(10**9)
        assert states(drive) == [("a", "accepted"), ("b", "waiting")]

    def test_overrides_apply_to_one_ticket(self) -> None:
        """If the queue allows them."""
        drive = Drive()
        drive.ask(
            create(allow=True),
            JoinFifo("q", "a", wait_timeout_ms=0, accept_timeout_ms=500, done_timeout_ms=900),
            JoinFifo("q", "b"),
            now_ms=0,
        )
        drive.at(499)
        assert states(drive) == [("a", "notified"), ("b", "waiting")]
        drive.ask(AwaitTurn("q", "a"))
        drive.at(499 + 900)
        assert states(drive) == [("b", "notified")]
        drive.at(499 + 900 + ACCEPT)
        assert states(drive) == []

    def test_overrides_are_refused_or_ignored(self) -> None:
        """They are ignored only for clients of sync."""
        drive = fifo()
        assert drive.one(JoinFifo("q", "a", 5)) == OverridesNotAllowed("q")
        assert drive.one(JoinFifo("q", "a", done_timeout_ms=0)) == OverridesNotAllowed("q")
        joined = drive.one(JoinFifo("q", "a", accept_timeout_ms=10**6, lenient=True))
        assert joined == FifoJoined("q", "a", "notified", position=1, eta_ms=0, eta_samples=0)
        drive.at(ACCEPT)
        assert states(drive) == []

    def test_an_unused_queue_is_deleted(self) -> None:
        """If it has no tickets, after the last use."""
        drive = fifo("a", accept=0)
        drive.ask(AwaitTurn("q", "a"), now_ms=100)
        drive.at(100 + DONE)
        assert drive.at(100 + DONE + UNUSED - 1) == []
        assert drive.machine.fifos.view("q", 100 + DONE + UNUSED - 1) is not None
        drive.at(100 + DONE + UNUSED)
        assert whats(drive) == [("unused", None)]
        assert drive.one(JoinFifo("q", "b")) == FifoNotFound("q")
        assert drive.machine.next_deadline_ms() is None

    def test_a_queue_with_tickets_is_never_deleted(self) -> None:
        """However long they wait."""
        drive = fifo("a", accept=0)
        for now_ms in range(0, 5 * UNUSED, UNUSED // 2):
            drive.at(now_ms)
        assert states(drive) == [("a", "notified")]

    def test_a_queue_of_sync_is_deleted_with_its_tickets(self) -> None:
        """Unless a request waits for one; the end of a wait is a use."""
        drive = Drive()
        drop = CreateFifo(
            "q",
            WAIT,
            accept_timeout_ms=0,
            done_timeout_ms=0,
            unused_destroy_timeout_ms=UNUSED,
            drops_tickets=True,
        )
        drive.ask(drop, JoinFifo("q", "a"), JoinFifo("q", "b"), now_ms=0)
        drive.ask(AwaitTurn("q", "b", WAIT), now_ms=UNUSED - 1)
        drive.at(UNUSED + WAIT - 2)
        assert states(drive) == [("a", "notified"), ("b", "waiting")]
        drive.at(UNUSED + WAIT - 1)
        info = drive.machine.fifos.view("q", drive.machine.now_ms)
        assert info is not None and info.destroyed_in_ms == UNUSED
        drive.at(UNUSED + WAIT - 1 + UNUSED)
        assert whats(drive) == [("unused", None)]
        assert drive.machine.counts().fifo_tickets == 0
        assert drive.machine.next_deadline_ms() is None

    def test_creating_it_again_is_a_use(self) -> None:
        """The client is going to use the queue."""
        drive = fifo()
        drive.ask(create(), now_ms=UNUSED - 1)
        drive.at(2 * UNUSED - 2)
        assert drive.machine.counts().fifos == 1
        drive.at(2 * UNUSED - 1)
        assert drive.machine.counts().fifos == 0


class TestDeadWaiters:
    def test_another_client_of_the_ticket_accepts(self) -> None:
        """If only one of two is disconnected."""
        drive = fifo("a", "b")
        drive.ask(AwaitTurn("q", "a"))
        drive.ask(AwaitTurn("q", "b", 900), AwaitTurn("q", "b", 900))
        drive.ask(Abandon(5))
        outcomes = drive.ask(FinishTurn("q", "a"))
        assert outcomes == [TurnFinished("q", "a"), TurnAccepted("q", "b", 6)]

    def test_a_turn_without_receivers_is_returned(self) -> None:
        """The ticket is notified again, and the next wait accepts it."""
        drive = fifo("a", "b")
        token = accept(drive, "a", now_ms=10)
        assert drive.one(ReturnTurn("q", "a", token), now_ms=30) == TurnReturned("q", "a", True)
        assert whats(drive) == [("unheard", "a"), ("notified", "a")]
        assert states(drive) == [("a", "notified"), ("b", "waiting")]
        assert drive.machine.next_deadline_ms() == 30 + ACCEPT
        again = accept(drive, "a", now_ms=30)
        assert again > token
        assert drive.one(FinishTurn("q", "a", token)) == StaleToken("q", token, again, "fifo")

    def test_a_turn_with_a_receiver_is_not_returned(self) -> None:
        """Every client that received it counts."""
        drive = fifo("a", "b")
        accept(drive, "a")
        drive.ask(AwaitTurn("q", "b", 900), AwaitTurn("q", "b", 900))
        drive.ask(FinishTurn("q", "a"))
        token = accept(drive, "b")
        for _ in range(2):
            assert drive.one(ReturnTurn("q", "b", token)) == TurnReturned("q", "b", False)
        assert drive.one(ReturnTurn("q", "b", token)) == TurnReturned("q", "b", True)

    def test_returning_an_older_turn_changes_nothing(self) -> None:
        """The token identifies the turn."""
        drive = fifo("a")
        first = accept(drive, "a")
        drive.ask(ReturnTurn("q", "a", first))
        accept(drive, "a")
        assert drive.one(ReturnTurn("q", "a", first)) == TurnReturned("q", "a", False)
        assert states(drive) == [("a", "accepted")]
        assert drive.one(ReturnTurn("q", "z", first)) == TurnReturned("q", "z", False)
        assert drive.one(ReturnTurn("p", "a", first)) == TurnReturned("p", "a", False)

    def test_clients_that_share_a_wait_are_separate_receivers(self) -> None:
        """Two clients with one Idempotency-Key received the turn."""
        drive = fifo("a", "b")
        accept(drive, "a")
        for node in ("n2", "n3"):
            drive.ask(AwaitTurn("q", "b", 900), node=node, key="k", fingerprint=b"f")
        outcomes = drive.ask(FinishTurn("q", "a"))
        (token, _) = [o.token for o in outcomes if isinstance(o, TurnAccepted)]
        assert drive.one(ReturnTurn("q", "b", token)) == TurnReturned("q", "b", False)
        assert drive.one(ReturnTurn("q", "b", token)) == TurnReturned("q", "b", True)


def accept(drive: Drive, ticket: str, now_ms: int | None = None) -> int:
    """Accept a turn, and return its token."""
    outcome = drive.one(AwaitTurn("q", ticket), now_ms=now_ms)
    assert isinstance(outcome, TurnAccepted)
    return outcome.token


class TestEstimates:
    def test_the_estimate_is_computed_from_earlier_turns(self) -> None:
        """The rest of the current turn, and an average one for each ticket between."""
        drive = fifo("a", "b", "c", "d", accept=0, done=0)
        for ticket, ends_ms in (("a", 100), ("b", 300)):
            accept(drive, ticket)
            drive.ask(FinishTurn("q", ticket), now_ms=ends_ms)
        accept(drive, "c")
        assert drive.one(AwaitTurn("q", "d"), now_ms=350) == NotYourTurn(
            "q", "d", position=2, eta_ms=100, eta_samples=2
        )
        assert drive.one(JoinFifo("q", "e"), now_ms=900) == FifoJoined(
            "q", "e", "waiting", position=3, eta_ms=150, eta_samples=2
        )
        info = drive.machine.fifos.view("q", 900)
        assert info is not None
        assert info.hold_times == HoldTimes(count=2, mean_ms=150, p90_ms=200)

    def test_later_turns_count_more(self) -> None:
        """A queue that becomes slow shows it after a few turns."""
        holds = HoldStatistics()
        assert (holds.eta_ms(0, 0), holds.eta_ms(1, 0)) == (0, None)
        for _ in range(50):
            holds.add(10)
        assert holds.view() == HoldTimes(count=50, mean_ms=10, p90_ms=10)
        for _ in range(40):
            holds.add(1000)
        assert holds.count == 90
        assert 990 < holds.mean_ms <= 1000
        assert len(holds.recent) == limits.HOLDS_KEPT_MAX
        assert holds.view().p90_ms == 1000
        assert holds.eta_ms(3, 5000) == 2 * holds.mean_ms


class TestLimits:
    def test_the_number_of_queues_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Existing ones can still be used."""
        monkeypatch.setattr(limits, "FIFOS_MAX", 1)
        drive = fifo()
        assert drive.one(create("p")) == QueueFull("fifos", 1)
        assert isinstance(drive.one(create()), FifoCreated)

    def test_the_number_of_tickets_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """In one queue, and in all together."""
        drive = fifo("a", "b")
        drive.ask(create("p"))
        monkeypatch.setattr(limits, "TICKETS_PER_FIFO_MAX", 2)
        assert drive.one(JoinFifo("q", "c")) == QueueFull("tickets of a fifo", 2)
        monkeypatch.setattr(limits, "FIFO_TICKETS_MAX", 2)
        assert drive.one(JoinFifo("p", "c")) == QueueFull("tickets of fifos", 2)

    def test_the_number_of_waiting_requests_is_limited(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """In the whole cluster."""
        drive = fifo("a", "b", "c")
        monkeypatch.setattr(limits, "PARKED_MAX", 1)
        drive.ask(AwaitTurn("q", "b", 100))
        assert drive.one(AwaitTurn("q", "c", 100)) == QueueFull("parked requests", 1)


class TestReading:
    def test_shows_a_queue_and_its_tickets(self) -> None:
        """With settings, order, states, waiters, and times."""
        drive = fifo("a", "b")
        accept(drive, "a", now_ms=10)
        drive.ask(AwaitTurn("q", "b", 500), AwaitTurn("q", "b", 500), now_ms=20)
        fifos = drive.machine.fifos
        holds = HoldTimes(count=0, mean_ms=None, p90_ms=None)
        assert fifos.view("q", 50) == FifoSummary(
            "q",
            WAIT,
            ACCEPT,
            DONE,
            UNUSED,
            allow_overrides=False,
            length=2,
            hold_times=holds,
            destroyed_in_ms=None,
        )
        first = FifoTicketView(
            "q",
            "a",
            "accepted",
            position=1,
            ahead=0,
            eta_ms=0,
            eta_samples=0,
            waiters=0,
            age_ms=50,
            in_state_for_ms=40,
            ends_in_ms=DONE - 40,
            token=5,
        )
        second = FifoTicketView(
            "q",
            "b",
            "waiting",
            position=2,
            ahead=1,
            eta_ms=None,
            eta_samples=0,
            waiters=2,
            age_ms=50,
            in_state_for_ms=50,
            ends_in_ms=None,
        )
        assert fifos.turns("q", 50) == {2: first, 4: second}
        assert fifos.turn("q", "b", 50) == second
        assert fifos.turns("q", 50, after=2) == {4: second}
        assert fifos.turns("q", 50, limit=1) == {2: first}
        assert (fifos.turn("q", "z", 0), fifos.turn("p", "a", 0), fifos.turns("p", 0)) == (
            None,
            None,
            {},
        )

    def test_shows_when_an_unused_queue_will_be_deleted(self) -> None:
        """In milliseconds."""
        drive = fifo()
        info = drive.machine.fifos.view("q", 100)
        assert info is not None
        assert info.destroyed_in_ms == UNUSED - 100

    def test_lists_by_name_in_pages(self) -> None:
        """With a prefix, and after a name."""
        drive = Drive()
        drive.ask(*(create(name) for name in ("b/2", "a", "b/1", "c")))
        fifos = drive.machine.fifos
        assert [info.fifo for info in listed(fifos, 0)] == ["a", "b/1", "b/2", "c"]
        assert [info.fifo for info in listed(fifos, 0, prefix="b/", limit=1)] == ["b/1"]
        assert [info.fifo for info in listed(fifos, 0, prefix="b/", after="b/1")] == ["b/2"]
        assert listed(fifos, 0, prefix="z") == []

    def test_explains_which_tickets_are_ahead(self) -> None:
        """The one that has its turn, then the others."""
        drive = fifo("a", "b", "c")
        token = accept(drive, "a", now_ms=10)
        drive.ask(AwaitTurn("q", "c", 500))
        (entry,) = drive.machine.fifos.entries()
        ahead = list(drive.machine.fifos.blockers("q", "", entry))
        assert ahead == [Blocker(None, token, 10, None), Blocker(None, None, 0, 2)]
        assert len(list(drive.machine.fifos.blockers("q", "", None))) == 3
        assert list(drive.machine.fifos.blockers("p", "", None)) == []


class TestChecks:
    @pytest.mark.parametrize(
        "command",
        [
            create("new"),
            create(),
            create(done=7),
            DeleteFifo("q"),
            DeleteFifo("q", force=True),
            DeleteFifo("new"),
            JoinFifo("q", "new"),
            JoinFifo("q", "a"),
            JoinFifo("q", "new", 7),
            JoinFifo("new", "new"),
            FinishTurn("q", "a"),
            FinishTurn("q", "a", 1),
            FinishTurn("q", "b"),
            FinishTurn("q", "new"),
            LeaveFifo("q", "b"),
            LeaveFifo("q", "new"),
        ],
    )
    def test_a_check_predicts_the_refusal_of_a_command(self, command: Any) -> None:
        """It changes nothing."""
        drive = fifo("a", "b")
        accept(drive, "a")
        before = list(drive.machine.dump())
        check = drive.machine.fifos.checks[type(command)]
        refusal = check.refusal(command)
        assert check.target(command) == ("fifo", command.fifo)
        assert list(drive.machine.dump()) == before
        outcome = drive.one(command)
        if refusal is None:
            assert type(outcome).__name__ in {
                "FifoCreated",
                "FifoDeleted",
                "FifoJoined",
                "TurnFinished",
                "FifoLeft",
            }
        else:
            assert outcome == refusal


def busy() -> Drive:
    """Return a machine with queues in every state."""
    drive = fifo("a", "b", "c", "d", unused=9000)
    drive.ask(create("p", accept=0, done=0, unused=0), JoinFifo("p", "x"), create("idle"))
    accept(drive, "a", now_ms=5)
    drive.ask(FinishTurn("q", "a"), now_ms=25)
    accept(drive, "b", now_ms=30)
    drive.ask(AwaitTurn("q", "b"), AwaitTurn("q", "c", 500), AwaitTurn("q", "c", 700))
    drive.ask(AwaitTurn("q", "c", 700), key="k", fingerprint=b"f", node="n2")
    return drive


@pytest.mark.parametrize("is_loaded", [False, True])
def test_an_extended_turn_has_its_whole_timeout_again(is_loaded: bool) -> None:
    drive = fifo("a", "b")
    assert isinstance(drive.one(ExtendTurn("q", "a")), TurnNotAccepted)
    drive.ask(AwaitTurn("q", "a"))
    assert drive.ask(ExtendTurn("q", "a"), now_ms=150) == [TurnExtended("q", "a", DONE)]
    if is_loaded:
        seqs, drive = drive.seqs, Drive(load_checked(plain(drive.machine.dump())))
        drive.seqs = seqs
    drive.at(150 + DONE - 1)
    assert isinstance(drive.one(ExtendTurn("q", "a", 1)), StaleToken)
    drive.at(150 + DONE)
    assert states(drive) == [("b", "notified")]
    assert drive.one(ExtendTurn("q", "a")) == TurnNotFound("q", "a")


class TestSnapshot:
    def test_a_loaded_machine_behaves_like_the_original(self) -> None:
        """It has the same rows and views, and returns the same outcomes."""
        drive = busy()
        loaded = load_checked(plain(drive.machine.dump()))
        assert plain(loaded.dump()) == plain(drive.machine.dump())
        assert loaded.counts() == drive.machine.counts()
        assert listed(loaded.fifos, 40) == listed(drive.machine.fifos, 40)
        assert loaded.fifos.turns("q", 40) == drive.machine.fifos.turns("q", 40)
        other = Drive(loaded)
        other.seqs = dict(drive.seqs)
        for command, now_ms in (
            (FinishTurn("q", "b"), 50),
            (ReturnTurn("q", "c", drive.machine.tokens.last + 1), 60),
            (AwaitTurn("q", "d", 1000), 300),
            (KEEP, 20_000),
        ):
            assert drive.ask(command, now_ms=now_ms) == other.ask(command, now_ms=now_ms)
            assert drive.machine.digest == loaded.digest
            assert plain(loaded.dump()) == plain(drive.machine.dump())

    @pytest.mark.parametrize(
        ("kind", "row", "column", "value"),
        [
            ("fifos", 0, 0, "zz"),
            ("fifos", 0, 1, 0),
            ("fifos", 0, 1, 10**9),
            ("fifos", 1, 1, 1),
            ("fifos", 0, 2, -1),
            ("fifos", 0, 5, 0),
            ("fifos", 0, 6, 1),
            ("fifos", 0, 7, -1),
            ("fifos", 1, 7, 5),
            ("fifos", 2, 8, 5),
            ("fifos", 2, 8, -1),
            ("fifos", 2, 9, -1),
            ("fifos", 2, 10, [-5]),
            ("fifos", 2, 10, [1, 2]),
            ("fifos", 2, 11, 1),
            ("fifo tickets", 0, 0, "zz"),
            ("fifo tickets", 0, 0, "none"),
            ("fifo tickets", 0, 1, "b"),
            ("fifo tickets", 0, 2, 0),
            ("fifo tickets", 2, 2, 10**9),
            ("fifo tickets", 3, 2, 1),
            ("fifo tickets", 1, 3, 10**9),
            ("fifo tickets", 1, 5, -1),
            ("fifo tickets", 1, 6, 7),
            ("fifo tickets", 1, 7, "waiting"),
            ("fifo tickets", 1, 7, "gone"),
            ("fifo tickets", 1, 8, -1),
            ("fifo tickets", 1, 9, 1),
            ("fifo tickets", 1, 9, 10**9),
            ("fifo tickets", 1, 10, -1),
            ("fifo tickets", 1, 11, 0),
            ("fifo tickets", 1, 11, -2),
            ("fifo tickets", 1, 12, 1),
            ("fifo tickets", 2, 7, "notified"),
            ("fifo tickets", 2, 9, 5),
            ("fifo tickets", 2, 10, 5),
            ("fifo tickets", 2, 11, 1),
            ("fifo tickets", 2, 12, 0),
            ("fifo tickets", 2, 12, 10**9),
            ("fifo tickets", 3, 12, 1),
        ],
    )
    def test_refuses_invalid_records(self, kind: str, row: int, column: int, value: object) -> None:
        """Every field is checked, alone and against the others."""
        rows = plain(busy().machine.dump())
        (found,) = (each for each in rows if each[0] == kind)
        assert found[1][row][column] != value
        found[1][row][column] = value
        with pytest.raises(ValueError, match="invalid snapshot"):
            load_exactly(rows)

    def test_raises_only_value_errors(self, rng: random.Random) -> None:
        """Any other rows make a machine that can be saved again."""
        original = plain(busy().machine.dump())
        junk: list[Any] = [None, True, -1, 0, 1, 10**18, "", "q", "waiting", b"x", [], [[1]]]
        for _ in range(1000):
            rows = copy.deepcopy(original)
            kind = rng.choice(("fifos", "fifo tickets"))
            (target,) = (row[1] for row in rows if row[0] == kind)
            record = rng.choice(target)
            record[rng.randrange(len(record))] = rng.choice(junk)
            try:
                machine = load_checked(rows)
            except ValueError:
                continue
            assert plain(load_checked(plain(machine.dump())).dump()) == plain(machine.dump())


KEEP = LeaveFifo("q", "nobody")


def test_commands_of_one_entry_are_settled_one_by_one() -> None:
    """Take, wait, end the turn, and take again, within one entry."""
    machine = Machine()
    commands = (
        create(),
        JoinFifo("q", "a"),
        AwaitTurn("q", "a"),
        JoinFifo("q", "b"),
        FinishTurn("q", "a"),
        AwaitTurn("q", "b"),
    )
    requests = tuple(LogRequest(seq, command) for seq, command in enumerate(commands, 1))
    answers = machine.apply(1, LogEntry(0, 0, (Group(Origin("n1", 1), 0, requests),)))
    outcomes: list[Outcome] = [answer.outcome for answer in answers]
    assert outcomes[2:] == [
        TurnAccepted("q", "a", 4),
        FifoJoined("q", "b", "waiting", position=2, eta_ms=None, eta_samples=0),
        TurnFinished("q", "a"),
        TurnAccepted("q", "b", 7),
    ]
