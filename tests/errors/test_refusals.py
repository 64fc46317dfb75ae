"""One exception per code, kept equal to the table of the nodes."""

from __future__ import annotations

import pytest

from coterie import errors
from coterie.api.problems import KINDS
from coterie.client.rpc.retry import error_of
from coterie.errors import refusals
from coterie.gateway.replies import REASONS

CLASSES = {**refusals.REFUSALS, **refusals.FAILURES, "still_waiting": errors.StillWaiting}


def test_every_code_has_an_exception_and_every_exception_a_code() -> None:
    """Neither side may grow alone."""
    assert set(CLASSES) == set(KINDS)


@pytest.mark.parametrize("code", sorted(KINDS))
def test_a_code_is_raised_as_its_class(code: str) -> None:
    """Definite or indefinite, and retryable or not, as in the table."""
    kind = KINDS[code]
    document = {"code": code, "detail": "d", "definite": kind.definite, "retryable": kind.retryable}
    error = error_of(kind.status, document, "http://a:1")
    assert type(error) is CLASSES[code]
    assert (error.code, error.definite, error.retryable) == (code, kind.definite, kind.retryable)
    family = errors.Definite if kind.definite else errors.Indefinite
    assert isinstance(error, family)


def test_still_waiting_has_its_members_but_is_not_a_refusal() -> None:
    members = dict.fromkeys(REASONS["still_waiting"].__struct_fields__, 7)
    error = error_of(409, {"code": "still_waiting", **members}, "http://a:1")
    assert {name: getattr(error, name) for name in members} == members
    assert not isinstance(error, errors.Refused)


@pytest.mark.parametrize("code", sorted(REASONS.keys() - {"still_waiting"}))
def test_the_reason_is_attributes(code: str) -> None:
    """Every member that nodes send has its attribute, and none is made up."""
    members = REASONS[code].__struct_fields__
    assert set(refusals.REFUSALS[code].member_names) == set(members)
    document = {"code": code, "detail": "d", "definite": True}
    error = error_of(KINDS[code].status, document | dict.fromkeys(members, 7), "http://a:1")
    assert isinstance(error, errors.Refused)
    assert {member: getattr(error, member) for member in members} == error.reason


def test_an_older_node_may_leave_members_out() -> None:
    """They are None, and the code still counts."""
    error = error_of(409, {"code": "lock_held", "detail": "d"}, "http://a:1")
    assert isinstance(error, refusals.LockHeld)
    assert (error.holder, error.position, error.blocked) == (None, None, None)


def test_a_code_of_a_newer_node_is_a_plain_refusal() -> None:
    """With its reason as it came."""
    error = error_of(409, {"code": "moon_full", "detail": "d", "phase": 4}, "http://a:1")
    assert type(error) is errors.Refused
    assert error.reason == {"phase": 4}
