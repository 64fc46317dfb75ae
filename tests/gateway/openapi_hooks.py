"""Hooks and checks for schemathesis.

Random requests rarely refer to existing objects. The hooks therefore insert known names, sessions
and tokens.
"""

from __future__ import annotations

import base64
import os
import re
import zlib
from collections import deque
from typing import Any
from urllib.parse import quote

import schemathesis

from coterie.api.sessions import id_of
from coterie.wire import cbor

NAMES = ("orders", "mail", "b ü")
WAITS = ("0", "20ms", "0.035")
DURATIONS = re.compile(
    "wait|poll|after|ttl|delay|ttr|for|every|start|jitter|catchup_window|window_interval|.*_timeout"
)
"""These fields also accept a number of seconds, although their schema is a string."""
KEPT = 6
"""Number of values of each kind to keep from responses for later requests."""

# Reasons for refusing a request that matches its schema.
BEYOND_SCHEMAS = re.compile(
    "is out of bounds; use|is too short; use"  # schemas do not limit durations
    "|is more precise than a millisecond|is out of range"
    "|is not a valid session id; use `next` of the previous page"
    "|is not a valid position; use `next`"
    "|is in the body and in the query; give it once"
    "|bytes; a name has at most|has more than 200 bytes"  # schemas count characters, not bytes
    "|bytes as JSON; at most|nests deeper than|contains a number of more than 64 bits"
    "|contains a number that JSON does not support"
    "|is the tube of the job; use another one"  # schemas cannot compare path and body
    "|is a part of the limit"  # nor two fields
    "|is not UTF-8"  # unpaired surrogates
    "|invalid CBOR: tags are not allowed"  # integers of more than 64 bits
    "|expected int.*, got float"  # 1.0 is a valid integer in JSON Schema
    "|name each lock once|[^:] is given twice|must have either every or cron|is not a valid cron"
    "|is unknown; use \\* or one of"
    "|and a new one requires it"  # schemas do not know whether an object exists
    "|is not a time with a zone|is not a known time zone|requires (?:cron|every);"
    r"|^commands\[\d+\]"  # the rules of a whole batch, and commands with a path
    "|is not the path of an object; use|is not a path of objects; write"
    "|is null; expected text|is not base64 with padding|base64: is not text"  # payloads have no schema
    "|requires an error: only a failed attempt can be the last one|cannot be used together with delay"
    "|cannot be used together with session|is missing; send the secret of a session, or a ttl"
    "|requires (?:an error|a key|the token)|cannot be used together with ticket"
    "|is not the secret of a session|is not allowed in a batch that opens a session"
    "|contains the secret of a session|or use force|cannot be used together with force"
    "|cannot be used together with hold|needs hold;|is missing; send it, or the number of the hold"
    "|is missing, and required with (?:the options of a restore|replace)"
    "|cannot be used together with window_size|is shorter than stay"
)

_POOLS: dict[str, deque[Any]] = {
    field: deque(maxlen=KEPT) for field in ("session", "token", "ticket", "job", "task", "key")
}
_NAMING = ("name", "fifo", "room", "tube", "pool", "resource")


@schemathesis.serializer("application/cbor")
def _serialize(_: Any, value: Any) -> bytes:
    try:
        return cbor.encode(value)
    except (cbor.WireError, TypeError, ValueError):
        return b"\xff"  # CBOR does not support the generated value


@schemathesis.deserializer("application/cbor", "application/problem+cbor")
def _deserialize(_: Any, response: Any) -> Any:
    return _as_json(cbor.decode(response.content, max_bytes=1 << 20))


def _as_json(value: Any) -> Any:
    """Return a value with bytes in their JSON form, which the schemas describe."""
    if isinstance(value, bytes):
        return {"base64": base64.b64encode(value).decode()}
    if isinstance(value, dict):
        return {key: _as_json(item) for key, item in value.items()}
    return [_as_json(item) for item in value] if isinstance(value, list) else value


@schemathesis.hook
def before_load_schema(_: Any, document: dict[str, Any]) -> None:
    """Remove CBOR bodies from the document in short runs. They have the same schemas as JSON."""
    if os.environ["FUZZ_CBOR"] == "0":
        for path in document["paths"].values():
            for operation in path.values():
                if isinstance(operation, dict):
                    operation.get("requestBody", {}).get("content", {}).pop(
                        "application/cbor", None
                    )


@schemathesis.hook
def before_call(_: Any, case: Any, __: Any) -> None:
    """Replace generated values with known ones of the same kind."""
    meta = case.meta
    if meta is None or not meta.generation.mode.is_positive:
        return
    # Choose them by the generated request, so that runs are reproducible.
    drawn = f"{case.method} {case.path_parameters} {case.query} {case.body}"
    # Most repeated keys would be refused, because schemathesis has only one.
    if case.headers is not None and "Idempotency-Key" in case.headers and _lot(drawn, "key") % 3:
        del case.headers["Idempotency-Key"]
    for place in (case.path_parameters, case.query, case.body):
        if isinstance(place, dict):
            _fit(drawn, place, is_text=place is not case.body)
    if case.operation.path.startswith("/v1/sessions/{id}") and isinstance(case.body, dict):
        case.path_parameters = {
            "id": quote(id_of(case.body["session"]), safe="", errors="replace") or "x"
        }
    elif case.operation.path == "/v1/cluster/transfer":
        # Leadership transfers would disturb the other requests.
        case.body = {"to": "nobody"}
    elif case.operation.path == "/v1/cluster/members":
        case.body = {"name": "n9", "address": "192.0.2.1:7201", "voter": False}
    elif case.operation.path.startswith("/v1/cluster/members/"):
        case.path_parameters = {"name": "n9"}
        if case.operation.path.endswith("/update"):
            case.body = {"address": "192.0.2.2:7201"}
        elif case.body:
            case.body = {}


def _fit(drawn: str, values: dict[str, Any], *, is_text: bool) -> None:
    for field, value in list(values.items()):
        lot = _lot(drawn, field)
        pool = _POOLS.get(field, ())
        known = [one for one in pool if is_text or isinstance(value, type(one))]
        if field == "wait" and value is not None:
            values[field] = WAITS[lot % len(WAITS)]
        elif field in _NAMING and isinstance(value, str) and lot % 8:
            values[field] = NAMES[lot % len(NAMES)]
        elif known and value is not None and lot % 4:
            chosen = known[lot % len(known)]
            if is_text and field == "session":
                chosen = id_of(chosen)
            values[field] = str(chosen) if is_text else chosen


def _lot(drawn: str, field: str) -> int:
    return zlib.crc32(f"{field} {drawn}".encode("utf-8", "backslashreplace"))


@schemathesis.hook
def after_call(_: Any, case: Any, response: Any) -> None:
    """Keep values of the response for later requests."""
    if 200 <= response.status_code < 300 and case.method in ("POST", "PUT"):
        try:
            body = response.json()
        except ValueError:
            return
        if isinstance(body, dict):
            for field, pool in _POOLS.items():
                value = body.get(field)
                is_plain = isinstance(value, (str, int)) and not isinstance(value, bool)
                is_public_id = field == "session" and "." not in str(value)
                if is_plain and not is_public_id and value not in pool:
                    pool.append(value)


@schemathesis.hook
def filter_failure(_: Any, failure: Any, case: Any, response: Any) -> bool:
    """Return whether a failure is relevant."""
    kind = type(failure).__name__
    status = response.status_code
    if kind == "RejectedPositiveData":
        return False  # replaced by `valid_requests_are_accepted`
    if kind == "AcceptedNegativeData":
        if case.operation.path == "/v1/batch" and "commands -> " in failure.message:
            return False  # Commands have further spellings, such as numbers as names.
        # The size limit is checked first.
        return status != 413 and not _has_seconds(case.body)
    if kind == "AllowHeaderMismatch" or "Allow" in kind:
        # /v1/sessions/keepalive also matches GET /v1/sessions/{session}.
        return not re.search(r"^/v1/\w+/\w+$", case.operation.path)
    if kind == "ServerError":
        # The response is documented, and there may be no leader for a moment.
        return not (status in (503, 504) and _code(response) in ("no_leader", "timeout"))
    return True


def _has_seconds(value: Any) -> bool:
    """Return whether a duration is a number."""
    if isinstance(value, dict):
        return any(
            (DURATIONS.fullmatch(field) and isinstance(item, int | float)) or _has_seconds(item)
            for field, item in value.items()
        )
    return isinstance(value, list) and any(map(_has_seconds, value))


def _document(response: Any) -> dict[str, Any]:
    if "cbor" in response.headers.get("content-type", [""])[0]:
        found = cbor.decode(response.content, max_bytes=1 << 20)
    else:
        found = response.json()
    return found if isinstance(found, dict) else {}


def _detail(response: Any) -> str:
    return str(_document(response).get("detail"))


def _code(response: Any) -> str:
    return str(_document(response).get("code"))


@schemathesis.check
def valid_requests_are_accepted(_: Any, response: Any, case: Any) -> None:
    """Valid requests are refused only because of the state, or for the reasons above."""
    meta = case.meta
    if meta is None or not meta.generation.mode.is_positive or response.status_code != 400:
        return
    detail = _detail(response)
    assert BEYOND_SCHEMAS.search(detail), f"valid, but refused: {detail}"


PLAIN_HEADERS = frozenset(
    [
        "server",
        "date",
        "content-type",
        "content-length",
        "cache-control",
        "x-content-type-options",
        "connection",
        "transfer-encoding",
        "allow",
        "content-security-policy",
        "referrer-policy",
    ]
)


@schemathesis.check
def documented_headers(_: Any, response: Any, case: Any) -> None:
    """All header fields are either common or documented."""
    responses = case.operation.definition.raw["responses"]
    known = responses.get(str(response.status_code), {}).get("headers", {})
    fields = {name.lower() for name in response.headers} - PLAIN_HEADERS
    unknown = fields - {name.lower() for name in known}
    if response.status_code != 405:
        assert not unknown, f"header fields that the document does not have: {sorted(unknown)}"
