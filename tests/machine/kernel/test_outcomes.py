"""Exactly-once execution: repeated requests, restarts of nodes, acknowledgements."""

from __future__ import annotations

import functools

import pytest

from coterie.api import limits
from coterie.api.jobs import CancelKey, PutJob, ReserveJobs
from coterie.api.locks import AcquireLock, LockGranted, LockHeld, LockReleased, ReleaseLock
from coterie.api.schema.base import (
    Abandon,
    Abandoned,
    Command,
    KeyReused,
    Queued,
    SessionExpired,
    Undecodable,
    Void,
    Withdrawn,
)
from coterie.api.sessions import OpenSession, SessionOpened
from coterie.client.rpc.slots import new_slot
from coterie.machine.kernel.entry import Group, LogRequest, Origin, RequestId
from tests.machine.drive import Drive, set_steps
from tests.machine.snapshots import load_checked

DAY_MS = limits.IDEMPOTENCY_KEY_MS


class TestNumbers:
    def test_a_repeat_gets_the_first_answer_and_does_nothing(self) -> None:
        """A request in two entries takes effect once."""
        drive = Drive()
        (session,) = drive.open(1000)
        acquire = AcquireLock(session, "door")
        granted = drive.one(acquire)
        drive.ask(ReleaseLock(session, "door", 2))
        assert drive.repeat([2], acquire) == [granted]
        assert drive.machine.counts().locks == 0
        assert drive.repeat([1], OpenSession("s", 1000)) == [
            SessionOpened(session, ttl_ms=1000, token=1)
        ]
        assert drive.machine.counts().sessions == 1

    def test_a_repeat_within_one_entry_is_a_repeat(self) -> None:
        """The same number twice in one group is one request."""
        drive = Drive()
        twice = LogRequest(1, OpenSession("s", 1000))
        assert (
            drive.entry(0, Group(Origin("n1", 1), 0, (twice, twice)))
            == [SessionOpened("1-s", ttl_ms=1000, token=1)] * 2
        )
        assert drive.machine.counts().sessions == 1

    def test_a_repeat_of_a_parked_request_stays_parked(self) -> None:
        """The repeat gets the current position, and the grant is reported once."""
        drive = Drive()
        first, second, third = drive.open(*[1000] * 3)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(third, "door", wait_ms=500)
        drive.ask(AcquireLock(second, "door", wait_ms=500), acquire)
        assert drive.repeat([6], acquire) == [Queued("door", 2)]
        drive.ask(Abandon(5))
        assert drive.repeat([6], acquire) == [Queued("door", 1)]
        assert drive.resolved(seq=6) == Queued("door", 1)
        outcomes = drive.ask(ReleaseLock(first, "door", 4))
        assert outcomes == [LockReleased("door"), LockGranted("door", third, token=7, shared=False)]
        assert drive.resolved(seq=6) == outcomes[1]

    def test_acknowledged_requests_are_forgotten_and_not_repeated(self) -> None:
        """Outcomes below `ack` are dropped, and late repeats are not executed."""
        drive = Drive()
        drive.open(1000, 1000)
        drive.entry(0, Group(Origin("n1", 1), 2, ()))
        assert drive.resolved(seq=1) is None
        assert drive.resolved(seq=2) is not None
        assert drive.repeat([1], OpenSession("s", 1000)) == [Void()]
        assert drive.machine.counts().sessions == 2

    def test_ack_never_falls(self) -> None:
        """A smaller `ack` that arrives later has no effect."""
        drive = Drive()
        drive.open(1000)
        drive.entry(0, Group(Origin("n1", 1), 2, ()))
        drive.entry(0, Group(Origin("n1", 1), 1, ()))
        assert drive.repeat([1], OpenSession("s", 1000)) == [Void()]

    def test_a_large_jump_of_the_ack_is_fast(self) -> None:
        """A jump over 2^60 numbers is fast."""
        drive = Drive()
        drive.open(1000, 1000)
        drive.entry(0, Group(Origin("n1", 1), 2**60, ()))
        assert drive.machine.counts().answers == 0

    def test_an_acknowledgement_passes_over_waits(self) -> None:
        """A long wait does not keep other outcomes; its own is stored until the node has received it."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire)
        assert drive.entry(0, Group(Origin("n1", 1), 9, ())) == []
        assert drive.machine.counts().answers == 1
        assert drive.repeat([4], acquire) == [Queued("door", 1)]
        assert drive.machine.waits_of(Origin("n1", 1)) == [4]
        assert drive.machine.waits_of(Origin("n1", 2)) == []
        assert drive.machine.waits_of(Origin("n9", 1)) == []
        drive.entry(0, Group(Origin("n1", 1), 9, (LogRequest(9, ReleaseLock(first, "door", 3)),)))
        granted = LockGranted("door", second, token=6, shared=False)
        assert drive.outcomes[1] == ("n1", 4, granted)
        drive.entry(0, Group(Origin("n1", 1), 10, (), drive.machine.index - 1))
        drive = Drive(load_checked(drive.machine.dump()))
        assert drive.resolved(seq=4) == granted
        drive.entry(0, Group(Origin("n1", 1), 10, (), drive.machine.index - 1))
        assert drive.resolved(seq=4) is None
        assert drive.repeat([4], acquire) == [Void()]
        assert drive.machine.waits_of(Origin("n1", 1)) == []

    def test_a_wait_that_was_passed_over_can_be_abandoned(self) -> None:
        """Abandon finds it after later requests were acknowledged."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        drive.ask(AcquireLock(second, "door", wait_ms=500))
        group = Group(Origin("n1", 1), 9, (LogRequest(9, Abandon(4)),))
        assert drive.entry(0, group) == [Withdrawn(), Abandoned()]
        assert drive.machine.counts().parked == 0
        drive.ask(ack=9)
        assert drive.resolved(seq=4) is None

    def test_requests_of_an_earlier_boot_are_ignored(self) -> None:
        """Requests of an earlier start of the node are not applied."""
        drive = Drive()
        drive.open(1000)
        drive.ask(OpenSession("s", 1000), boot=2)
        assert drive.one(OpenSession("s", 1000), boot=1) == Void()
        assert drive.machine.counts().sessions == 2

    def test_a_restart_withdraws_the_waits_of_the_earlier_boot(self) -> None:
        """Its waiting requests are withdrawn, and other waiters move up."""
        drive = Drive()
        first, second, third = drive.open(*[1000] * 3, now_ms=0)
        drive.ask(AcquireLock(first, "door", shared=True))
        drive.ask(AcquireLock(second, "door", wait_ms=500), node="n2")
        drive.ask(AcquireLock(third, "door", shared=True, wait_ms=500))
        drive.ask(node="n2", boot=2)
        assert drive.outcomes == [("n1", 5, LockGranted("door", third, token=5, shared=True))]
        assert drive.machine.answer(RequestId("n2", 1, 1)) is None
        assert drive.machine.counts().parked == 0

    def test_an_undecodable_command_is_refused_and_remembered(self) -> None:
        """It is refused, and other commands in the entry are executed."""
        drive = Drive()
        outcomes = drive.ask(None, OpenSession("s", 1000))
        assert outcomes == [Undecodable(), SessionOpened("1-s", ttl_ms=1000, token=1)]
        assert drive.resolved(seq=1) == Undecodable()

    def test_an_abandon_that_overtakes_its_request_is_remembered(self) -> None:
        """A request that arrives after its Abandon is not executed."""
        drive = Drive()
        (session,) = drive.open(1000)
        abandon = Group(Origin("n1", 1), 0, (LogRequest(3, Abandon(2)),))
        assert drive.entry(0, abandon) == [Abandoned()]
        assert drive.repeat([2], AcquireLock(session, "door")) == [Withdrawn()]
        assert drive.machine.counts().locks == 0

    def test_abandoning_an_impossible_request_changes_nothing(self) -> None:
        """Abandon has no effect on later or acknowledged requests."""
        drive = Drive()
        (session,) = drive.open(1000)
        assert drive.ask(Abandon(2), Abandon(7), ack=1) == [Abandoned(), Abandoned()]
        assert drive.ask(Abandon(0)) == [Abandoned()]
        granted = drive.repeat([7], AcquireLock(session, "door"))
        assert granted == [LockGranted("door", session, token=4, shared=False)]

    def test_nodes_do_not_share_numbers(self) -> None:
        """The same number of another node is another request."""
        drive = Drive()
        drive.ask(OpenSession("s", 1000), node="n1")
        drive.ask(OpenSession("s", 1000), node="n2")
        assert drive.machine.counts().sessions == 2


class TestKeys:
    def test_the_same_key_gets_the_first_answer_on_any_node(self) -> None:
        """A client that repeats the request at another node gets the same session."""
        drive = Drive()
        opened = drive.one(OpenSession("one", 1000), key="k", fingerprint=b"f")
        again = drive.one(OpenSession("two", 1000), node="n2", key="k", fingerprint=b"f")
        assert again == opened == SessionOpened("1-one", ttl_ms=1000, token=1)
        assert drive.machine.counts().sessions == 1

    def test_a_refusal_is_an_answer_too(self) -> None:
        """A copy of the request gets the stored refusal."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        refused = drive.one(AcquireLock(second, "door"), key="k", fingerprint=b"f")
        assert isinstance(refused, LockHeld)
        drive.ask(ReleaseLock(first, "door", 3))
        assert drive.one(AcquireLock(second, "door"), key="k", fingerprint=b"f") == refused

    def test_a_key_with_another_request_is_refused(self) -> None:
        """This is true while the first request waits, and later."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"), key="done", fingerprint=b"f")
        drive.ask(AcquireLock(second, "door", wait_ms=50), key="parked", fingerprint=b"f")
        for key in ("done", "parked"):
            again = drive.one(PutJob("mail", b""), key=key, fingerprint=b"g")
            assert again == KeyReused(key)

    def test_a_repeat_joins_the_wait_of_the_first(self) -> None:
        """It shares the wait of the first one, and both get the grant."""
        drive = Drive()
        first, second = drive.open(1000, 1000, now_ms=0)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire, key="k", fingerprint=b"f")
        drive.ask(acquire, node="n2", key="k", fingerprint=b"f", now_ms=300)
        assert drive.outcomes == [("n2", 1, Queued("door", 1))]
        drive.ask(ReleaseLock(first, "door", 3))
        granted = LockGranted("door", second, token=5, shared=False)
        assert drive.outcomes[1:] == [("n1", 4, granted), ("n2", 1, granted)]
        assert drive.one(acquire, node="n3", key="k", fingerprint=b"f") == granted

    def test_a_joined_wait_ends_for_both_at_the_deadline_of_the_first(self) -> None:
        """Both get the same outcome."""
        drive = Drive()
        first, second = drive.open(1000, 1000, now_ms=0)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire, key="k", fingerprint=b"f")
        drive.ask(acquire, node="n2", key="k", fingerprint=b"f", now_ms=300)
        assert (
            drive.at(500)
            == [
                LockHeld("door", first, held_for_ms=500, holder_token=3, queue_length=0, position=1)
            ]
            * 2
        )

    def test_hanging_up_one_of_two_leaves_the_other_waiting(self) -> None:
        """A client that moved to another node keeps its position when the first node abandons the request."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire, key="k", fingerprint=b"f")
        drive.ask(acquire, node="n2", key="k", fingerprint=b"f")
        assert drive.ask(Abandon(4)) == [Withdrawn(), Abandoned()]
        assert drive.machine.counts().waiters == 1
        drive.ask(ReleaseLock(first, "door", 3))
        assert drive.outcomes[1:] == [("n2", 1, LockGranted("door", second, token=6, shared=False))]

    def test_a_withdrawn_request_frees_its_key(self) -> None:
        """After Abandon, a repeat is a new request."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire, key="k", fingerprint=b"f")
        drive.ask(Abandon(4))
        assert drive.one(acquire, node="n2", key="k", fingerprint=b"f") == Queued("door", 1)

    def test_a_restarted_node_lets_the_client_join_again(self) -> None:
        """The wait of the earlier start is withdrawn, and its key is dropped."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire, node="n2", key="k", fingerprint=b"f")
        outcomes = drive.ask(acquire, node="n2", boot=2, key="k", fingerprint=b"f")
        assert outcomes == [Queued("door", 1)]

    def test_a_waiting_session_that_ends_settles_its_key(self) -> None:
        """The repeat gets the outcome of the first request."""
        drive = Drive()
        first, second = drive.open(1000, 100, now_ms=0)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=500)
        drive.ask(acquire, key="k", fingerprint=b"f")
        assert drive.at(100) == [SessionExpired(second)]
        assert drive.one(acquire, key="k", fingerprint=b"f") == SessionExpired(second)

    def test_a_repeat_after_a_refusal_is_tried_again(self) -> None:
        """A copy that was sent before the refusal is also refused, even if it arrives later."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        ask = functools.partial(drive.one, AcquireLock(second, "door"), key="k", fingerprint=b"f")
        before = drive.machine.index
        refused = ask(applied=before)
        assert isinstance(refused, LockHeld)
        drive.ask(ReleaseLock(first, "door", 3))
        assert ask(applied=before, node="n2") == refused
        granted = ask(applied=before + 1, node="n2")
        assert isinstance(granted, LockGranted)
        assert ask(applied=before) == ask(applied=drive.machine.index) == granted
        assert drive.machine.requests.stored("k").outcome == granted

    def test_a_delayed_copy_is_refused_after_a_further_attempt_was_withdrawn(self) -> None:
        """The client knows that the first attempt was refused, and has given up the second one."""
        drive = Drive()
        first, second = drive.open(1000, 1000, now_ms=0)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=50)
        ask = functools.partial(drive.one, acquire, key="k", fingerprint=b"f")
        before = drive.machine.index
        ask(applied=before)
        (refused,) = drive.at(50)
        assert isinstance(refused, LockHeld)
        assert isinstance(ask(applied=drive.machine.index, node="n2"), Queued)
        rows = list(drive.machine.dump())
        assert list(load_checked(rows).dump()) == rows
        drive.ask(Abandon(1), node="n2")
        drive.ask(ReleaseLock(first, "door", 3))
        assert ask(applied=before, node="n3") == refused

    def test_under_a_key_of_the_sdk_a_refusal_is_final(self) -> None:
        """A delayed copy must not acquire anything for a client that has given up."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(AcquireLock(first, "door"))
        ask = functools.partial(drive.one, AcquireLock(second, "door"), key=new_slot())
        refused = ask()
        assert isinstance(refused, LockHeld)
        drive.ask(ReleaseLock(first, "door", 3))
        assert ask(applied=drive.machine.index, node="n2") == refused

    @pytest.mark.parametrize("command", [ReserveJobs(("mail",)), CancelKey("mail", "k")])
    def test_a_repeat_after_an_answer_that_changed_nothing_is_tried_again(
        self, command: Command
    ) -> None:
        """As with a refusal, there may be a job later."""
        drive = Drive()
        nothing = drive.one(command, key="k", fingerprint=b"f")
        drive.ask(PutJob("mail", b"x", key="k"))
        again = drive.one(command, key="k", fingerprint=b"f", applied=drive.machine.index)
        assert again != nothing

    def test_a_key_is_forgotten_a_day_after_its_answer(self) -> None:
        """The time starts with the outcome, not with the request."""
        drive = Drive()
        first, second = drive.open(10 * DAY_MS, 10 * DAY_MS, now_ms=0)
        drive.ask(AcquireLock(first, "door"))
        acquire = AcquireLock(second, "door", wait_ms=1000)
        drive.ask(acquire, key="k", fingerprint=b"f")
        (refused,) = drive.at(1000)
        late = DAY_MS + 999
        assert drive.one(acquire, key="k", fingerprint=b"f", now_ms=late) == refused
        later = DAY_MS + 1000
        assert isinstance(drive.one(acquire, key="k", fingerprint=b"f", now_ms=later), Queued)

    def test_old_keys_leave_in_bounded_steps(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """An entry drops a limited number of keys."""
        set_steps(monkeypatch, 15)
        drive = Drive()
        drive.at(0)
        for number in range(5):
            drive.ask(PutJob("mail", b""), key=f"k{number}", fingerprint=b"f")
        drive.at(DAY_MS)
        assert drive.machine.counts().keys == 2
        drive.at(DAY_MS)
        assert drive.machine.counts().keys == 0

    def test_an_undecodable_command_does_not_take_a_key(self) -> None:
        """The client can repeat the request at a node that knows the command."""
        drive = Drive()
        assert drive.one(None, key="k", fingerprint=b"f") == Undecodable()
        assert isinstance(drive.one(OpenSession("s", 10), key="k", fingerprint=b"f"), SessionOpened)
