"""The checker of jobs must detect invalid outcomes, and report the right rule."""

from __future__ import annotations

import pytest

from coterie.api.jobs import (
    CancelJob,
    Cancelled,
    DeleteJob,
    FailJob,
    JobDeleted,
    JobMoved,
    JobPut,
    KeepTubes,
    OneReserved,
    PutJob,
    ReleaseJob,
    Reservation,
    Reserved,
    ReserveJob,
    ReserveJobs,
    Touched,
    TouchJob,
    TubesKept,
)
from coterie.api.schema.base import Command, Outcome
from coterie.machine.kernel.entry import RequestId
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Entry, NewOutcome
from jepsen.simulation.workloads.jobs import REQUEST_LAW, JobChecker

REQUEST = RequestId("a", 1, 1)


class Bench:
    """A checker and its violations."""

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.checker = JobChecker(lambda law, _: self.violations.append(law))
        self.index = 0

    def apply(
        self, command: Command, outcome: Outcome, now_ms: int = 0, gone: tuple[str, ...] = ()
    ) -> None:
        """Process an entry with one outcome, and with the totals that the checker expects."""
        self.index += 1
        entry = Entry(
            self.index,
            now_ms,
            now_ms * 1000,
            [NewOutcome(REQUEST, command, outcome)],
            [],
            [],
            frozenset(gone),
            frozenset(gone),
            [],
            Machine(),
            lambda law, _: self.violations.append(law),
            {},
        )
        self.checker.applied(entry)
        # The state machine is empty, so its comparison with the checker has its own test.
        self.violations = [law for law in self.violations if law != "jobs"]

    def request_cancel(self) -> None:
        self.apply(CancelJob(1, running=True), Cancelled(1, False, "reserved", 10, True))

    def put(self, job: int = 1, delay_ms: int = 0, key: str | None = None) -> None:
        self.apply(PutJob("t", b"", delay_ms=delay_ms, key=key), JobPut(job, "t", "ready"))

    def reserve(
        self, token: int, now_ms: int = 0, session: str | None = None, due_at_ms: int = 0
    ) -> None:
        one = Reservation(1, "t", b"", True, token, 1_000, 0, 1, None, due_at_ms=due_at_ms)
        self.apply(ReserveJobs(("t",), session), Reserved((one,)), now_ms)


@pytest.fixture
def bench() -> Bench:
    """Return a bench with one job."""
    bench = Bench()
    bench.put()
    return bench


def test_a_valid_history_is_accepted(bench: Bench) -> None:
    """With an expired reservation, and an ended session."""
    bench.reserve(5)
    bench.reserve(6, 1_000, "s")
    one = Reservation(1, "t", b"", True, 7, 1_000, 0, 1, None)
    bench.apply(ReserveJob(1), OneReserved(one), 1_100, ("s",))
    bench.apply(DeleteJob(1, 7), JobDeleted(1, "t"), 1_200)
    bench.apply(CancelJob(1), Cancelled(1, False, "gone", None), 1_300)
    assert bench.violations == []


def test_two_concurrent_workers_are_detected(bench: Bench) -> None:
    bench.reserve(5)
    bench.reserve(6, 999)
    assert bench.violations == ["one worker at a time"]


def test_an_early_job_is_detected() -> None:
    bench = Bench()
    bench.put(delay_ms=100)
    bench.reserve(5, 99, due_at_ms=100)
    assert bench.violations == ["no job early"]


def test_a_changed_due_time_is_detected(bench: Bench) -> None:
    bench.reserve(5, due_at_ms=1)
    assert bench.violations == ["the times of a job"]


def test_a_cancelled_job_that_is_reserved_is_detected(bench: Bench) -> None:
    """And a second cancel."""
    bench.apply(CancelJob(1), Cancelled(1, True, "gone", None))
    bench.reserve(5)
    bench.apply(CancelJob(1), Cancelled(1, True, "gone", None))
    assert bench.violations == ["exactly one end of a job"] * 2


def test_a_cancelled_reservation_is_detected(bench: Bench) -> None:
    """And a refused cancel of a job without a reservation."""
    bench.apply(CancelJob(1), Cancelled(1, False, "reserved", 10))
    bench.apply(CancelJob(1), Cancelled(1, False, "gone", None))
    bench.reserve(5)
    bench.apply(CancelJob(1), Cancelled(1, True, "gone", None))
    assert bench.violations == [
        "no worker after a cancel",
        "exactly one end of a job",
        "no worker after a cancel",
    ]


def test_a_requested_cancel_is_accepted(bench: Bench) -> None:
    bench.reserve(5)
    bench.request_cancel()
    bench.apply(TouchJob(1, 5), Touched(1, "t", 60_000, cancel_requested=True))
    bench.apply(ReleaseJob(1, 5), JobMoved(1, "t", "cancelled"))
    bench.apply(CancelJob(1, running=True), Cancelled(1, False, "gone", None))
    assert bench.violations == []


@pytest.mark.parametrize(
    ("command", "outcome"),
    [
        (TouchJob(1, 5), Touched(1, "t", 60_000)),
        (ReleaseJob(1, 5), JobMoved(1, "t", "ready")),
        (FailJob(1, 5), JobMoved(1, "t", "failed")),
        (CancelJob(1, running=True), Cancelled(1, False, "reserved", 10)),
    ],
)
def test_an_ignored_cancel_request_is_detected(
    bench: Bench, command: Command, outcome: Outcome
) -> None:
    bench.reserve(5)
    bench.request_cancel()
    bench.apply(command, outcome)
    assert bench.violations == [REQUEST_LAW]


def test_a_cancel_that_no_client_has_requested_is_detected(bench: Bench) -> None:
    bench.reserve(5)
    bench.apply(TouchJob(1, 5), Touched(1, "t", 60_000, cancel_requested=True))
    bench.apply(ReleaseJob(1, 5), JobMoved(1, "t", "cancelled"))
    bench.apply(CancelJob(1), Cancelled(1, False, "reserved", 10, cancel_requested=True))
    assert bench.violations == [REQUEST_LAW] * 3


def test_another_attempt_after_a_cancel_request_is_detected(bench: Bench) -> None:
    bench.reserve(5)
    bench.request_cancel()
    bench.reserve(6, 1_000)
    assert bench.violations == ["exactly one end of a job"]


def test_an_accepted_stale_token_is_detected(bench: Bench) -> None:
    """After its time, and of another reservation."""
    bench.reserve(5)
    bench.apply(ReleaseJob(1, 5), JobMoved(1, "t", "ready"), 1_000)
    bench.reserve(6, 1_000)
    bench.apply(FailJob(1, 5), JobMoved(1, "t", "failed"), 1_001)
    assert bench.violations == ["a late token is stale"] * 2


def test_two_jobs_with_the_same_key_are_detected() -> None:
    bench = Bench()
    bench.put(1, key="k")
    bench.put(2, key="k")
    assert bench.violations == ["one job per key"]


def test_a_lost_job_is_detected(bench: Bench) -> None:
    bench.checker.check(Machine())
    assert bench.violations == ["no job lost"]


def test_a_lost_tube_is_detected() -> None:
    """It must exist until it is dropped, or its session ends."""
    bench = Bench()
    bench.apply(KeepTubes("s", ("t", "u")), TubesKept("s"))
    assert bench.violations == ["a kept tube stays"] * 2
    bench.apply(KeepTubes("s", (), ("t",)), TubesKept("s"))
    assert bench.violations == ["a kept tube stays"] * 3
    bench.apply(CancelJob(1), Cancelled(1, False, "gone", None), 0, ("s",))
    assert bench.violations == ["a kept tube stays"] * 3
