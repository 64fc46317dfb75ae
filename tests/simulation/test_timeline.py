"""The timeline must detect invalid outcomes, and report the right rule."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coterie import errors
from coterie.api.locks import AcquireLock, LockGranted, LockHeld, LockReleased, ReleaseLock
from coterie.api.schema.base import Command, Outcome, Queued
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    OpenSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
)
from coterie.machine.kernel.entry import Origin, RequestId, RequestOutcome
from coterie.machine.machine import Machine
from coterie.wire import batch, commands
from coterie.wire.frames import ForwardedRequest
from jepsen.simulation.checker import Checker
from jepsen.simulation.timeline import Timeline
from jepsen.simulation.workloads.locks import LockChecker


class Bench:
    """A timeline with a state machine that can return wrong outcomes."""

    def __init__(self, checker: type[Checker] = LockChecker) -> None:
        self.now_us = 0
        self.violations: list[str] = []

        def complain(law: str, _: str) -> None:
            self.violations.append(law)

        self.timeline = Timeline(lambda: self.now_us, complain, [checker(complain)])
        self.index = 1
        self.seq = 0
        self.now_ms = self.wall_ms = 0

    def ask(self, command: Command, key: str | None = None) -> tuple[RequestId, ForwardedRequest]:
        """Return a request of node a."""
        self.seq += 1
        request = RequestId("a", 1, self.seq)
        self.timeline.submitted(request, self.now_us)
        body = commands.encode(command)
        fingerprint = None if key is None else key.encode()
        return request, ForwardedRequest(self.seq, body, key, fingerprint)

    def commit(
        self,
        *asked: tuple[RequestId, ForwardedRequest],
        at_ms: int = 0,
        at_us: int | None = None,
    ) -> None:
        """Apply an entry with these requests. By default, true time is cluster time."""
        self.index += 1
        self.now_ms = max(self.now_ms, at_ms)
        self.now_us = max(self.now_us, at_ms * 1_000) if at_us is None else at_us
        requests = [request for _, request in asked]
        groups = [batch.EncodedGroup(Origin("a", 1), 0, requests)] if requests else []
        payload = batch.encode(self.now_ms, self.wall_ms, groups)
        self.timeline.commit(self.index, 1, b"\x00" + payload)

    def do(self, command: Command, at_ms: int = 0, key: str | None = None) -> RequestId:
        asked = self.ask(command, key)
        self.commit(asked, at_ms=at_ms)
        return asked[0]

    def open(self, ttl_ms: int = 5_000) -> str:
        """Open a session."""
        request = self.do(OpenSession(f"nonce{self.index}", ttl_ms))
        outcome = self.timeline.machine.answer(request)
        assert isinstance(outcome, SessionOpened)
        return outcome.session

    def outcome(self, request: RequestId) -> Outcome:
        outcome = self.timeline.machine.answer(request)
        assert outcome is not None
        return outcome

    def lie(self, answer: Callable[[RequestId], Outcome]) -> None:
        """Return these outcomes from now on, without executing commands."""
        machine = self.timeline.machine

        def apply(index: int, entry: Any) -> list[RequestOutcome]:
            machine.skip(index)
            machine.core.now_ms = max(machine.now_ms, entry.now_ms)
            ids = [
                RequestId(group.origin.node, group.origin.boot, request.seq)
                for group in entry.groups
                for request in group.requests
            ]
            return [RequestOutcome(request, answer(request)) for request in ids]

        self.timeline.machine = StubMachine(machine, apply)  # type: ignore[assignment]


class StubMachine:
    """A state machine with another `apply`."""

    def __init__(self, machine: Machine, apply: Callable[..., list[RequestOutcome]]) -> None:
        self._machine = machine
        self.apply = apply

    def __getattr__(self, name: str) -> Any:
        return getattr(self._machine, name)


@pytest.fixture
def bench() -> Bench:
    """Return an empty timeline."""
    return Bench()


def test_a_valid_history_is_accepted(bench: Bench) -> None:
    """With sessions, locks, queues, repeats and expiry."""
    one, two = bench.open(5_000), bench.open(9_000)
    bench.do(AcquireLock(one, "orders"), at_ms=10, key="k1")
    bench.do(AcquireLock(one, "orders"), at_ms=11, key="k1")
    waiting = bench.do(AcquireLock(two, "orders", wait_ms=60_000), at_ms=20)
    assert isinstance(bench.outcome(waiting), Queued)
    bench.do(KeepAlive(two), at_ms=4_000)
    bench.now_us = 6_000_000
    bench.commit(at_ms=5_001)
    granted = bench.outcome(waiting)
    assert isinstance(granted, LockGranted)
    bench.timeline.acknowledge(waiting, granted, bench.index)
    bench.do(ReleaseLock(two, "orders", granted.token))
    bench.do(CloseSession(two))
    bench.timeline.read_served("a", bench.index - 2, bench.index)
    assert bench.violations == []
    assert bench.timeline.expired == 1


def test_many_commands_in_one_entry(bench: Bench) -> None:
    """A lock is released before its session ends; another one is granted and lost."""
    one, two = bench.open(), bench.open()
    bench.do(AcquireLock(one, "orders"))
    token = bench.timeline.machine.locks.view("orders", 0).holders[0].token
    bench.commit(
        bench.ask(ReleaseLock(one, "orders", token)),
        bench.ask(CloseSession(one)),
        bench.ask(AcquireLock(two, "orders"), key="k"),
        bench.ask(AcquireLock(two, "orders"), key="k"),
        bench.ask(CloseSession(two)),
    )
    assert bench.violations == []


def test_an_entry_without_commands(bench: Bench) -> None:
    """Such as the first one of a leader."""
    bench.open()
    before = bench.timeline.digest_at(bench.index)
    bench.index += 1
    bench.timeline.commit(bench.index, 2, b"\x01")
    assert bench.timeline.digest_at(bench.index) == before


def test_an_outcome_without_an_entry_is_detected(bench: Bench) -> None:
    request, _ = bench.ask(OpenSession("n", 1_000))
    bench.timeline.acknowledge(request, SessionOpened("2-n", 1_000, 2), 2)
    assert bench.violations == ["acknowledged means committed"]


def test_a_wrong_outcome_is_detected(bench: Bench) -> None:
    session = bench.open()
    request = bench.do(AcquireLock(session, "orders"))
    bench.timeline.acknowledge(request, LockGranted("orders", session, 99, False), bench.index)
    assert bench.violations == ["acknowledged means committed"]


def test_a_log_position_before_the_entry_is_detected(bench: Bench) -> None:
    session = bench.open()
    request = bench.do(KeepAlive(session))
    bench.timeline.acknowledge(request, bench.outcome(request), bench.index - 1)
    assert bench.violations == ["acknowledged means committed"]


def test_a_refused_request_must_not_be_executed(bench: Bench) -> None:
    done = bench.do(OpenSession("n", 1_000))
    bench.timeline.refused(done, errors.NoLeader("none"))
    late = bench.ask(OpenSession("m", 1_000))
    bench.timeline.refused(late[0], errors.NoLeader("none"))
    bench.commit(late)
    assert bench.violations == ["a refusal has no effect"] * 2


def test_a_stale_read_is_detected(bench: Bench) -> None:
    """A later position was acknowledged before the read began."""
    request = bench.do(OpenSession("n", 1_000))
    bench.timeline.acknowledge(request, bench.outcome(request), bench.index)
    bench.timeline.read_served("b", bench.timeline.acknowledged, bench.index - 1)
    assert bench.violations == ["no stale reads"]


def test_a_repeat_with_another_outcome_is_detected(bench: Bench) -> None:
    session = bench.open()
    asked = bench.ask(AcquireLock(session, "orders"))
    bench.commit(asked)
    bench.lie(lambda request: LockGranted("orders", session, 77, False))
    bench.commit(asked)
    assert "exactly once" in bench.violations


def test_a_key_with_another_outcome_is_detected(bench: Bench) -> None:
    """Through two nodes."""
    bench.do(OpenSession("n", 1_000), key="k")
    bench.lie(lambda request: SessionOpened("9-n", 1_000, 9))
    bench.do(OpenSession("n", 1_000), key="k")
    assert "exactly once" in bench.violations


def test_two_holders_are_detected(bench: Bench) -> None:
    one, two = bench.open(), bench.open()
    bench.do(AcquireLock(one, "orders"))
    bench.lie(lambda request: LockGranted("orders", two, 50, False))
    bench.do(AcquireLock(two, "orders"))
    assert "mutual exclusion" in bench.violations


def test_a_token_that_does_not_increase_is_detected(bench: Bench) -> None:
    one, two = bench.open(), bench.open()
    bench.do(AcquireLock(one, "orders"))
    bench.lie(lambda request: LockGranted("mail", two, 2, False))
    bench.do(AcquireLock(two, "mail"))
    assert "tokens rise" in bench.violations


def test_a_repeated_token_is_detected(bench: Bench) -> None:
    """Also in the same entry."""
    one, two = bench.open(), bench.open()
    owners = iter((one, two))
    bench.lie(lambda request: LockGranted("orders", next(owners), 60, True))
    bench.commit(bench.ask(AcquireLock(one, "orders")), bench.ask(AcquireLock(two, "orders")))
    assert "tokens rise" in bench.violations


def test_a_release_without_a_grant_is_detected(bench: Bench) -> None:
    session = bench.open()
    bench.lie(lambda request: LockReleased("orders"))
    bench.do(ReleaseLock(session, "orders", 5))
    assert "locks" in bench.violations


def test_a_lost_holder_is_detected(bench: Bench) -> None:
    session = bench.open()
    bench.do(AcquireLock(session, "orders"))
    machine = bench.timeline.machine
    token = machine.locks.view("orders", 0).holders[0].token
    target = ("lock", "orders", "")
    machine.locks.free(machine.sessions.get(session), target, token)
    bench.do(KeepAlive(session))
    assert bench.violations == ["locks"]


def test_a_session_after_its_deadline_is_detected(bench: Bench) -> None:
    bench.open(1_000)
    bench.lie(lambda request: SessionRenewed("x", 1))
    bench.now_us = 5_000_000
    bench.commit(at_ms=1_001)
    assert bench.violations == ["sessions"]


def test_a_session_renewed_after_its_end_is_detected(bench: Bench) -> None:
    """A keepalive at the deadline is too late."""
    session = bench.open(1_000)
    bench.lie(lambda request: SessionRenewed(session, 1_000))
    bench.now_us = 5_000_000
    bench.do(KeepAlive(session), at_ms=1_000)
    assert "sessions" in bench.violations


def test_a_session_closed_twice_is_detected(bench: Bench) -> None:
    session = bench.open()
    bench.do(CloseSession(session))
    bench.lie(lambda request: SessionClosed(session))
    bench.do(CloseSession(session))
    assert "sessions" in bench.violations


def test_cluster_time_that_is_too_fast_is_detected(bench: Bench) -> None:
    """Sessions would expire early."""
    bench.open(1_000)
    bench.commit(at_ms=1_001, at_us=500_000)
    assert bench.violations == ["cluster time is not ahead", "no session ends early"]


def test_time_with_a_paused_leader_does_not_count_for_deadlines(bench: Bench) -> None:
    """Sessions could not be renewed."""
    bench.open(9_000)
    bench.timeline.stopped_us = 2_000_000
    bench.commit(at_ms=3_000)
    assert bench.violations == ["cluster time is not ahead"]


def test_a_client_that_relies_on_an_ended_session_is_detected(bench: Bench) -> None:
    bench.timeline.trust(bench.open(1_000), lambda: True)
    bench.timeline.trust(bench.open(1_000), lambda: False)
    bench.commit(at_ms=1_500)
    assert bench.violations == ["a lease ends before its session"]


def test_a_waiter_without_an_outcome_is_detected(bench: Bench) -> None:
    """Unless its client has disconnected."""
    one, two = bench.open(), bench.open()
    bench.do(AcquireLock(one, "orders"))
    waiting = bench.do(AcquireLock(two, "orders", wait_ms=1_000))
    memory = bench.timeline.machine.requests.origins["a"].by_seq
    parked = memory.pop(waiting.seq)
    bench.do(KeepAlive(one))
    assert bench.violations == ["no waiter is lost"]
    bench.violations.clear()
    memory[waiting.seq] = parked
    bench.timeline.given_up(waiting)
    memory.pop(waiting.seq)
    bench.do(KeepAlive(one))
    assert bench.violations == []


def test_a_refusal_is_a_valid_outcome(bench: Bench) -> None:
    one, two = bench.open(), bench.open()
    bench.do(AcquireLock(one, "orders"))
    request = bench.do(AcquireLock(two, "orders"))
    outcome = bench.outcome(request)
    assert isinstance(outcome, LockHeld)
    bench.timeline.acknowledge(request, outcome, bench.index)
    assert bench.violations == []
