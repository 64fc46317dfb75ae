"""Checkers for repeated requests, streams, replicas, durability, progress and crashes."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api.problems import KINDS
from jepsen.checkers.backups import Backups
from jepsen.checkers.durability import Durability
from jepsen.checkers.exactly_once import ExactlyOnce
from jepsen.checkers.hygiene import Hygiene
from jepsen.checkers.progress import Progress
from jepsen.checkers.replicas import Replicas
from jepsen.checkers.streams import Streams
from tests.jepsen.builder import HistoryBuilder

ONCE, STREAMS, REPLICAS = ExactlyOnce(), Streams(), Replicas()
DURABILITY, PROGRESS, HYGIENE = Durability(), Progress(), Hygiene()


def test_a_repeated_request_gets_the_first_answer() -> None:
    """Whatever errors a node returned in between, and whatever was lost."""
    history = HistoryBuilder()
    asked = {"body": "b", "request_id": "r"}
    history.lose(history.begin("job.put", "t", **asked))
    history.was_refused("job.put", "t", "no_leader", **asked)
    history.did("job.put", "t", asked, job=1, index=7)
    history.did("job.put", "t", asked, job=1, index=9, attempts=2)
    verdict = ONCE.check(history.lines)
    assert verdict.passed
    assert "1 responses compared" in verdict.summary


@pytest.mark.parametrize("code", [code for code, kind in KINDS.items() if kind.status >= 500])
def test_an_error_of_a_node_is_no_second_response(code: str) -> None:
    """A node can refuse a repeat before it looks at the key."""
    history = HistoryBuilder()
    asked = {"body": "b", "request_id": "r"}
    history.did("job.put", "t", asked, job=1)
    history.refuse(history.begin("job.put", "t", **asked), code, status=KINDS[code].status)
    history.did("job.put", "t", asked, job=1)
    assert ONCE.check(history.lines).passed


def test_a_refused_request_may_be_granted_later() -> None:
    """A repeated request is tried again."""
    history = HistoryBuilder()
    asked = {"session": "a", "request_id": "r"}
    history.was_refused("lock.acquire", "x", "lock_held", **asked)
    history.did("lock.acquire", "x", asked, token=5)
    assert ONCE.check(history.lines).passed


def bad_repeats() -> dict[str, HistoryBuilder]:
    """Return a history for each violation by repeated requests."""
    asked = {"session": "a", "request_id": "r"}
    other, refused, reused = HistoryBuilder(), HistoryBuilder(), HistoryBuilder()
    other.did("lock.acquire", "x", asked, token=5)
    other.did("lock.acquire", "x", asked, token=6)
    refused.did("lock.acquire", "x", asked, token=5)
    refused.was_refused("lock.acquire", "x", "lock_held", **asked)
    reused.did("lock.acquire", "x", asked, token=5)
    reused.was_refused("lock.acquire", "x", "idempotency_key_reused", **asked)
    return {"two answers": other, "refused later": refused, "reused": reused}


@pytest.mark.parametrize("name", list(bad_repeats()))
def test_repeats_that_are_wrong_are_found(name: str) -> None:
    """The counterexample contains both attempts."""
    verdict = ONCE.check(bad_repeats()[name].lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


def test_without_repeats_nothing_is_decided() -> None:
    """A run without repeated requests is undecided."""
    history = HistoryBuilder()
    history.did("lock.acquire", "x", {"session": "a", "request_id": "r"}, token=5)
    assert ONCE.check(history.lines).valid is None


# Streams.


def opened(history: HistoryBuilder, stream: str, after: int, *, asked: int | None = None) -> None:
    """Open or resume a stream."""
    history.fact("watch.ask", stream, prefix=["/locks/"], after=asked, node="n1")
    history.fact("watch.open", stream, after=after, applied=after)


def received(history: HistoryBuilder, stream: str, index: int, seq: int = 0, **more: Any) -> None:
    """Add an event to a stream."""
    event = {"what": "granted", "path": "/locks/x", "kind": "lock", "name": "x", "token": index}
    history.fact("watch.event", stream, index=index, seq=seq, **{**event, **more})


def test_streams_through_cuts_are_valid() -> None:
    """A stream that was interrupted within an entry receives the whole entry again."""
    history = HistoryBuilder()
    opened(history, "one", 3)
    opened(history, "two", 3)
    for index, seq in ((5, 0), (5, 1), (8, 0)):
        received(history, "one", index, seq)
    history.fact("watch.bookmark", "one", index=9)
    received(history, "two", 5)
    history.fact("watch.end", "two", why="cut")
    opened(history, "two", 3, asked=3)
    for index, seq in ((5, 0), (5, 1), (8, 0)):
        received(history, "two", index, seq)
    history.fact("watch.end", "two", why="bye")
    opened(history, "two", 8, asked=8)
    received(history, "two", 12)
    history.fact("watch.resync", "two", lost_after=12, **{"from": 20})
    received(history, "two", 22)
    verdict = STREAMS.check(history.lines)
    assert verdict.passed, verdict


def bad_streams() -> dict[str, HistoryBuilder]:
    """Return a history for each violation by streams."""
    stories: dict[str, HistoryBuilder] = {}

    def new(name: str) -> HistoryBuilder:
        history = stories[name] = HistoryBuilder()
        opened(history, "one", 3)
        opened(history, "two", 3)
        received(history, "one", 5)
        received(history, "one", 7)
        received(history, "one", 9)
        return history

    received(new("back"), "one", 7)
    received(new("twice"), "one", 9)
    history = new("another content")
    received(history, "two", 5, token=6)
    history = new("a gap")
    received(history, "two", 7)
    received(history, "two", 9)
    history = new("a gap up to a bookmark")
    history.fact("watch.bookmark", "two", index=5)
    history = new("a gap at a resume")
    opened(history, "one", 11, asked=9)
    history = new("before what it knows")
    opened(history, "two", 7, asked=7)
    received(history, "two", 6)
    history = new("a bookmark that goes back")
    history.fact("watch.bookmark", "one", index=4)
    received(new("not asked for"), "one", 10, path="/tubes/x")
    history = new("a grant that was acknowledged")
    history.did("lock.acquire", "y", {"session": "a"}, token=11, index=12)
    received(history, "one", 14)
    return stories


@pytest.mark.parametrize("name", list(bad_streams()))
def test_streams_that_are_wrong_are_found(name: str) -> None:
    """With a short counterexample."""
    verdict = STREAMS.check(bad_streams()[name].lines)
    assert verdict.valid is False, verdict
    assert 0 < len(verdict.counterexample) <= 3


# Replicas, hygiene.


def test_states_are_compared_at_equal_positions() -> None:
    """Different positions may have different states; equal ones may not; at the end there is one
    position.
    """
    history = HistoryBuilder()
    history.fact("node.digest", "n1", index=5, digest="aa")
    assert REPLICAS.check(history.lines).valid is None
    history.fact("node.digest", "n2", index=5, digest="aa")
    history.fact("node.digest", "n2", index=6, digest="bb", final=True)
    assert REPLICAS.check(history.lines).passed
    history.fact("node.digest", "n1", index=7, digest="cc", final=True)
    assert REPLICAS.check(history.lines).valid is False


def test_one_position_with_two_states_is_found() -> None:
    """The counterexample contains the two lines."""
    history = HistoryBuilder()
    history.fact("node.digest", "n1", index=5, digest="aa")
    history.fact("node.digest", "n2", index=5, digest="ab")
    verdict = REPLICAS.check(history.lines)
    assert verdict.valid is False
    assert [line.key for line in verdict.counterexample] == ["n1", "n2"]


def test_crashes_tracebacks_and_missing_observations_are_violations() -> None:
    """Each fact is a violation."""
    history = HistoryBuilder()
    assert HYGIENE.check(history.lines).valid is None
    history.fact("node.watched", nodes=["n1", "n2"])
    assert HYGIENE.check(history.lines).passed
    for fact in ("node.crash", "node.traceback", "node.leak", "node.served"):
        bad = HistoryBuilder()
        bad.fact("node.watched", nodes=["n1"])
        bad.fact(fact, "n1", exit=1)
        assert HYGIENE.check(bad.lines).valid is False


# Durability.


def durable() -> HistoryBuilder:
    """Return a history of effects that no request has undone."""
    history = HistoryBuilder()
    for name in ("a", "b"):
        history.session(name, 60_000)
    history.did("lock.acquire", "x", {"session": "a"}, token=5)
    history.did("semaphore.acquire", "s", {"session": "a"}, token=6, units=1)
    history.did("ticket.issue", "r", {"session": "a", "ticket": "t", "data": "d"}, token=7)
    history.did("ticket.claim", "r", {"session": "b"}, ticket="t", token=8, issuer="a", data="d")
    history.did("job.put", "q", {"body": "b"}, job=1)
    history.did("task.put", "p", {"tasks": [{"id": "k"}]})
    return history


def test_reads_of_existing_grants_are_valid() -> None:
    """For every type of grant."""
    history = durable()
    history.did("lock.read", "x", holders=[{"session": "a", "token": 5}])
    history.did("semaphore.read", "s", holders=[{"session": "a", "token": 6, "units": 1}])
    listed = {"ticket": "t", "issuer": "a", "claimant": "b", "claim_token": 8}
    history.did("ticket.read", "r", tickets=[listed], ticket_count=1)
    history.did("session.read", "a", session="a")
    history.did("job.read", "q", {"job": 1}, job=1, state="ready", body="b")
    history.did("task.read", "p", tasks=[{"id": "k"}], task_count=1)
    verdict = DURABILITY.check(history.lines)
    assert verdict.passed, verdict
    assert "7 effects" in verdict.summary


@pytest.mark.parametrize(
    ("f", "key", "answer"),
    [
        ("lock.read", "x", {"holders": []}),
        ("semaphore.read", "s", {"holders": [{"session": "a", "token": 9}]}),
        ("ticket.read", "r", {"tickets": [], "ticket_count": 0}),
        (
            "ticket.read",
            "r",
            {"tickets": [{"ticket": "t", "issuer": "a", "claimant": None}], "ticket_count": 1},
        ),
        ("session.read", "a", None),
        ("job.read", "q", None),
        ("job.read", "q", {"job": 1, "body": "other"}),
        ("task.read", "p", {"tasks": [], "task_count": 0}),
    ],
)
def test_a_read_that_misses_something_is_found(
    f: str, key: str, answer: dict[str, Any] | None
) -> None:
    """The counterexample contains the acknowledged change and the read."""
    history = durable()
    asked = {"job": 1} if f == "job.read" else {}
    if answer is None:
        history.was_refused(f, key, "not_found", **asked)
    else:
        history.did(f, key, asked, **answer)
    verdict = DURABILITY.check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


def test_a_read_may_omit_a_grant_that_may_have_ended() -> None:
    """By a request without a response, or by the end of a session."""
    history = durable()
    history.lose(history.begin("lock.release", "x", session="a", token=5))
    history.lose(history.begin("session.close", "a"))
    history.did("lock.read", "x", holders=[])
    history.did("semaphore.read", "s", holders=[])
    history.did("ticket.read", "r", tickets=[], ticket_count=0)
    assert DURABILITY.check(history.lines).passed


# Progress.


def test_a_response_after_healing_is_valid() -> None:
    """Within the time limit; a refusal by the state machine is a response."""
    history = HistoryBuilder()
    history.fact("heal", election_ms=100)
    asked = history.begin("lock.acquire", "x", session="a")
    history.wait(1_000)
    history.refuse(asked, "no_leader")
    history.wait(60_000)
    history.was_refused("lock.acquire", "x", "lock_held", session="a")
    verdict = PROGRESS.check(history.lines)
    assert verdict.passed, verdict
    assert "1 key had a response within 100" in verdict.summary


def bad_progress() -> dict[str, HistoryBuilder]:
    """Return a history for each way in which a cluster does not recover."""
    stories: dict[str, HistoryBuilder] = {}

    def new(name: str) -> HistoryBuilder:
        history = stories[name] = HistoryBuilder()
        history.fact("heal", election_ms=100)
        return history

    for name in ("no answer", "late"):
        history = new(name)
        for _ in range(3):
            asked = history.begin("lock.acquire", "x", session="a")
            history.wait(2_000)
            history.refuse(asked, "no_leader")
    history.did("lock.acquire", "x", {"session": "a"}, token=5)
    new("for ever").begin("lock.acquire", "x", session="a")
    history = new("very long")
    long = history.begin("lock.acquire", "x", session="a", wait_ms=1_000)
    history.wait(70_000)
    history.refuse(long, "lock_held")
    history = new("free, and somebody waits")
    history.did("lock.read", "x", holders=[], waiters=[{"session": "a"}])
    history = new("units free, and somebody waits")
    history.did("semaphore.read", "s", free=1, holders=[], waiters=[{"session": "a", "units": 1}])
    return stories


@pytest.mark.parametrize("name", list(bad_progress()))
def test_a_missing_recovery_is_found(name: str) -> None:
    """With a short counterexample."""
    verdict = PROGRESS.check(bad_progress()[name].lines)
    assert verdict.valid is False, verdict
    assert 0 < len(verdict.counterexample) <= 5


def test_a_run_that_was_never_healed_shows_no_recovery() -> None:
    """The result is undecided."""
    history = HistoryBuilder()
    history.did("lock.acquire", "x", {"session": "a"}, token=5)
    assert PROGRESS.check(history.lines).valid is None


def test_a_backup_has_all_acknowledged_writes() -> None:
    """The fault reports whether the last one before the backup is there."""
    history = HistoryBuilder()
    history.fact("backup.restored", "1", found=True)
    assert Backups().check(history.lines).passed
    history.fact("backup.restored", "2", found=False)
    assert Backups().check(history.lines).valid is False
