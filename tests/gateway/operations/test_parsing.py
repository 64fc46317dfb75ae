"""Parsing and validation of requests."""

from __future__ import annotations

import math
from typing import Any

import pytest

from coterie.api.locks import AcquireLockBody
from coterie.api.schema.fields import TTL_MS_MAX, TTL_MS_MIN
from coterie.api.schema.operations import CONSISTENCY, LIMIT, PREFIX, WAIT, Nothing
from coterie.api.sessions import OpenSessionBody
from coterie.api.tasks import PutTasksBody
from coterie.gateway.operations import parsing
from coterie.gateway.operations.parsing import BodyReader, QueryReader
from coterie.gateway.replies import Problem
from coterie.wire import cbor


def refused(call: Any, *arguments: Any, **options: Any) -> Problem:
    """Return the problem that a call raises."""
    with pytest.raises(Problem) as problem:
        call(*arguments, **options)
    return problem.value


@pytest.mark.parametrize(
    ("body", "field", "words"),
    [
        (b"{", "body", "is not JSON"),
        (b"\xff", "body", "is not JSON"),
        (b'{"session":"\xff"}', "body", "is not JSON"),
        (b'{"session":"\\ud800"}', "body", "is not JSON"),
        (b"[]", "body", "expected object, got array"),
        (b"null", "body", "expected object, got null"),
        (b'{"session":"a"} {}', "body", "is not JSON"),
        (b'{"session":5}', "session", "expected str | null, got int"),
        (b'{"priority":null}', "priority", "expected int, got null"),
        (b'{"session":""}', "session", "length >= 1"),
        (b'{"session":"a","waits":1}', "waits", "expected one of: session, wait, mode, priority"),
        (b'{"session":"a","mode":"greedy"}', "mode", "expected one of: exclusive, shared"),
        (b'{"session":"a","priority":"1"}', "priority", "expected int, got str"),
        (b'{"session":"a","priority":99999999999999999999}', "priority", "4294967295"),
        (b'{"session":"a","priority":1e999}', "priority", "Number out of range"),
        (b'{"session":"a","priority":NaN}', "body", "is not JSON"),
        (b'{"session":"a","priority":' + b"9" * 6000 + b"}", "priority", "out of range"),
    ],
)
def test_an_invalid_body_is_refused_by_field(body: bytes, field: str, words: str) -> None:
    """The message has the invalid value and the expected one."""
    problem = refused(BodyReader(AcquireLockBody).read, body, None)
    assert problem.code == "bad_request"
    assert problem.reason["field"] == field
    assert problem.detail.startswith(f"{field}: ")
    assert words in problem.detail


def test_a_deeply_nested_body_is_refused() -> None:
    """It does not exhaust the stack."""
    deep = b'{"ttl":1,"meta":{"a":' + b"[" * 30_000 + b"]" * 30_000 + b"}}"
    assert refused(BodyReader(OpenSessionBody).read, deep, None).code == "bad_request"
    body: Any = BodyReader(OpenSessionBody).read(
        b'{"ttl":1,"meta":{"a":' + b"[" * 100 + b"]" * 100 + b"}}", "application/json"
    )
    assert "deeper" in refused(parsing.meta_json, body.meta).detail


def test_cbor_and_json_are_equivalent() -> None:
    value = {"session": "a", "wait": "30s", "mode": "shared", "priority": 7}
    assert BodyReader(AcquireLockBody).read(
        cbor.encode(value), "application/cbor"
    ) == AcquireLockBody("a", "30s", "shared", 7)


@pytest.mark.parametrize(
    "data",
    [
        b"\xff",
        b"\xa1",
        cbor.encode({"session": b"a"}),
        cbor.encode({"session": "a", "priority": math.nan}),
        cbor.encode({"session": "a"}) + b"\x00",
        cbor.encode({1: "a"}),
        cbor.encode([1]),
        bytes.fromhex("c11a514b67b0"),
    ],
)
def test_invalid_cbor_is_refused(data: bytes) -> None:
    assert refused(BodyReader(AcquireLockBody).read, data, "application/cbor").code == "bad_request"


def test_an_empty_body_is_an_empty_object() -> None:
    """It is valid if no field is required."""
    assert BodyReader(Nothing).read(b"", None) == Nothing()
    assert BodyReader(Nothing).read(b"{}", "application/json") == Nothing()
    assert "is an unknown field" in (refused(BodyReader(Nothing).read, b'{"a":1}', None).detail)


def test_an_unknown_field_is_refused_with_the_known_ones() -> None:
    """Those of the object that has it."""
    for data, field, known in (
        (b'{"taskz":1}', "taskz", "tasks, replace, cap, give_back"),
        (b'{"tasks":[{"id":"a","name":1}]}', "tasks[0].name", "id, data, max_failures"),
        (b'{"tasks":[{"id":"a","a.b":1}]}', "tasks[0].a.b", "id, data"),
    ):
        detail = refused(BodyReader(PutTasksBody).read, data, None).detail
        assert detail.startswith(f"{field}: is an unknown field; expected one of: {known}")


@pytest.mark.parametrize("kind", ["application/x-www-form-urlencoded", "text/plain", "", "a/b"])
def test_other_content_types_are_refused(kind: str) -> None:
    """Such as forms, which other sites can submit. The message suggests --json."""
    problem = refused(BodyReader(AcquireLockBody).read, b"{}", kind)
    assert problem.code == "unsupported_media_type"
    assert "--json" in problem.detail


def test_the_content_type_can_have_a_charset() -> None:
    """Its case is ignored."""
    assert parsing.is_cbor("application/json; charset=utf-8") is False
    assert parsing.is_cbor("Application/CBOR") is True


@pytest.mark.parametrize(
    ("accept", "content_type", "is_cbor"),
    [
        (None, None, False),
        (None, "application/cbor", True),
        ("*/*", "application/cbor", True),
        ("*/*", None, False),
        ("application/json", "application/cbor", False),
        ("application/cbor", None, True),
        ("application/cbor;q=0.5, application/json", None, False),
        ("application/json;q=0.1, application/cbor", None, True),
        ("application/json, application/cbor;q=1", None, True),
        ("application/cbor;q=0, */*", None, False),
        ("text/html, */*;q=0.8", "application/cbor", True),
        ("text/html", "application/cbor", False),
        ("text/html", None, False),
    ],
)
def test_the_type_of_the_response(
    accept: str | None, content_type: str | None, is_cbor: bool
) -> None:
    """It follows from Accept, or else from the type of the request."""
    assert parsing.wants_cbor(accept, content_type) is is_cbor


@pytest.mark.parametrize(
    "name", ["a", "a/b", "a b", "Ä", "名" * 66, "x" * 200, "{}", "%", "\u2028"]
)
def test_a_name_is_any_text_of_up_to_200_bytes(name: str) -> None:
    assert parsing.check_name(name, "name") == name


@pytest.mark.parametrize(
    "name", ["", "x" * 201, "名" * 67, "a\nb", "\x00", "\x7f", "\x85", "\ud800"]
)
def test_invalid_names_are_refused(name: str) -> None:
    """Long ones, and those with control characters."""
    assert refused(parsing.check_name, name, "name").reason == {"field": "name"}


def test_a_duration_out_of_range_is_refused() -> None:
    """The message has the range."""
    limits = "ttl", TTL_MS_MIN, TTL_MS_MAX
    problem = refused(parsing.length_ms, "99ms", *limits)
    assert problem.detail == 'ttl: "99ms" is out of range; use 100ms to 30d'
    assert refused(parsing.length_ms, 10**30, *limits).code == "bad_request"
    assert refused(parsing.length_ms, "5 parsecs", *limits).detail.startswith(
        'ttl: "5 parsecs" is not a duration; use seconds such as 30'
    )
    assert parsing.length_ms("100ms", *limits) == 100
    assert parsing.length_ms("30d", *limits) == 30 * 86_400_000


def test_meta_is_stored_as_sorted_json() -> None:
    """So equal objects are equal bytes."""
    assert parsing.meta_json({"b": 1, "a": [None, True, "x"]}) == b'{"a":[null,true,"x"],"b":1}'
    assert parsing.meta_json(None) is None


@pytest.mark.parametrize("meta", [{"a": b"x"}, {"a": 2**70}, {1: 2}, {"a": "x" * 5000}])
def test_invalid_meta_is_refused(meta: Any) -> None:
    """Bytes, large numbers and long texts."""
    assert refused(parsing.meta_json, meta).reason == {"field": "meta"}


@pytest.mark.parametrize("key", ["", "a b", "ä", "x" * 256, "a\x7f"])
def test_an_invalid_idempotency_key_is_refused(key: str) -> None:
    assert refused(parsing.check_key, key).reason == {"field": "Idempotency-Key"}


def test_a_valid_idempotency_key() -> None:
    parsing.check_key("!" * 255)


QUERY = QueryReader((WAIT, LIMIT, CONSISTENCY, PREFIX))


def test_query_parameters_have_defaults() -> None:
    assert QUERY.read("") == {"wait": None, "limit": 100, "consistency": False, "prefix": ""}
    assert QUERY.read("wait=1h&limit=5&consistency=stale&prefix=a%2Fb+c") == {
        "wait": 3_600_000,
        "limit": 5,
        "consistency": True,
        "prefix": "a/b c",
    }
    assert QUERY.read("wait=15")["wait"] == QUERY.read("wait=15s")["wait"] == 15_000


@pytest.mark.parametrize(
    ("raw", "field"),
    [
        ("wat=1", "wat"),
        ("wait=1&wait=1", "wait"),
        ("wait=", "wait"),
        ("wait=-1", "wait"),
        ("wait=3601", "wait"),
        ("wait=2h", "wait"),
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("limit=x", "limit"),
        ("limit=%D9%A3", "limit"),
        ("consistency=eventual", "consistency"),
        ("prefix=%ff", "query"),
        ("prefix=%00", "prefix"),
        ("prefix=" + "x" * 201, "prefix"),
        ("&".join("a=1" for _ in range(20)), "query"),
    ],
)
def test_an_invalid_query_is_refused_by_parameter(raw: str, field: str) -> None:
    assert refused(QUERY.read, raw).reason == {"field": field}


@pytest.mark.parametrize("raw", ["%ff", "%", "a%2", "%zz", "\udcff"])
def test_an_invalid_path_is_refused(raw: str) -> None:
    """Otherwise, different paths could have the same name."""
    assert refused(parsing.path_segment, raw, "name").reason == {"field": "name"}
    assert parsing.path_segment("a%2Fb%25", "name") == "a/b%"


@pytest.mark.parametrize("body", [b"", b"{}"])
def test_a_missing_field_is_named(body: bytes) -> None:
    problem = refused(BodyReader(OpenSessionBody).read, body, None)
    assert problem.detail == "ttl: is missing, and required"
