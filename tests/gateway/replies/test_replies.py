"""Responses to outcomes."""

from __future__ import annotations

import pytest

from coterie import errors
from coterie.api.locks import LockHeld
from coterie.api.schema.base import (
    KeyReused,
    NotHolder,
    Outcome,
    QueueFull,
    SessionExpired,
    SessionNotFound,
    StaleToken,
    Undecodable,
    Void,
    Withdrawn,
)
from coterie.gateway import replies
from coterie.gateway.replies import Problem
from coterie.wire import cbor


def refusal(outcome: Outcome) -> dict[str, object]:
    """Return the problem document of an outcome."""
    with pytest.raises(Problem) as problem:
        replies.from_outcome(outcome)
    return problem.value.document()


def test_refusals_are_definite() -> None:
    """Except for a forgotten outcome."""
    document = refusal(LockHeld("orders", "1-a", 5, 7, 2, 3, "deploy 812"))
    assert document == {
        "type": "urn:coterie:problem:lock_held",
        "title": "The lock is held",
        "status": 409,
        "detail": 'lock "orders" is held by session 1-a for 5ms under token 7 (deploy 812); 2 '
        "waiting, and you would be number 3; ask with a longer wait or later",
        "code": "lock_held",
        "retryable": True,
        "definite": True,
        "name": "orders",
        "holder": "1-a",
        "held_for_ms": 5,
        "holder_token": 7,
        "queue_length": 2,
        "position": 3,
        "holder_note": "deploy 812",
    }
    assert refusal(Void())["definite"] is False


def test_a_refusal_because_of_waiters() -> None:
    """The lock has no holder."""
    document = refusal(LockHeld("orders", None, 0, None, 1, 2))
    assert "has other waiters ahead of you" in str(document["detail"])
    assert document["holder"] is None


@pytest.mark.parametrize(
    ("outcome", "status", "code", "reason"),
    [
        (SessionNotFound("x"), 404, "session_not_found", {"session": "x"}),
        (SessionExpired("x"), 410, "session_expired", {"session": "x"}),
        (StaleToken("a", 7, 9), 409, "stale_token", {"token": 7, "current_token": 9}),
        (NotHolder("a", "x"), 409, "not_holder", {"name": "a", "session": "x"}),
        (QueueFull("sessions", 5), 429, "queue_full", {"what": "sessions", "limit": 5}),
        (KeyReused("k"), 422, "idempotency_key_reused", {}),
        (Withdrawn(), 409, "withdrawn", {}),
        (Undecodable(), 501, "not_supported", {}),
    ],
)
def test_refusals_have_status_code_and_reason(
    outcome: Outcome, status: int, code: str, reason: dict[str, object]
) -> None:
    document = refusal(outcome)
    assert (document["status"], document["code"]) == (status, code)
    assert reason.items() <= document.items()


@pytest.mark.parametrize(
    ("error", "status", "code", "is_definite"),
    [
        (errors.NoLeader("x"), 503, "no_leader", True),
        (errors.NoLeader("x", definite=False), 503, "no_leader", False),
        (errors.Overloaded("x"), 503, "overloaded", True),
        (errors.ShuttingDown("x"), 503, "shutting_down", True),
        (errors.Timeout("x"), 504, "timeout", False),
        (errors.Timeout("x", definite=True), 504, "timeout", True),
        (errors.ConnectionLost("x"), 504, "connection_lost", False),
        (errors.CoterieError("x"), 500, "internal", False),
        (
            errors.Refused("x", code="node_not_found", status=404, reason={"nodes": ["n1"]}),
            404,
            "node_not_found",
            True,
        ),
    ],
)
def test_errors_of_the_node_keep_definite(
    error: errors.CoterieError, status: int, code: str, is_definite: bool
) -> None:
    problem = replies.from_error(error)
    assert (problem.status, problem.code, problem.definite) == (status, code, is_definite)
    assert problem.retryable == error.retryable


def test_json_and_cbor_are_equivalent() -> None:
    """Stored JSON is decoded for CBOR."""
    import msgspec

    from coterie.api.sessions import SessionHold, SessionView

    view = SessionView(
        "1-a", None, msgspec.Raw(b'{"host":"a"}'), 5, 4, 3, [SessionHold("lock", "x", 9)], [], 1
    )
    as_json = msgspec.json.decode(replies.encode(view, wants_cbor=False))
    as_cbor = cbor.decode(replies.encode(view, wants_cbor=True), max_bytes=1000)
    assert as_json == as_cbor
    assert as_json["meta"] == {"host": "a"}
