"""Payloads: data of clients, as text, bytes or JSON.

In JSON, a string is text, and bytes are `{"base64": "…"}`. CBOR has both types, and also accepts the
base64 form. A payload is returned as it was sent: text, bytes, or JSON byte for byte. The state
machine stores bytes; clients of other protocols get JSON as text.

Standard: RFC 4648, section 4 (base64 with padding).
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Mapping
from typing import Any, Final

from coterie.api.batch import Batched
from coterie.api.jobs import OneReserved, Reserved
from coterie.api.tasks import Worked
from coterie.api.tickets import TicketClaimed
from coterie.gateway.operations.as_sent import AsSent
from coterie.gateway.operations.parsing import JSON_DEPTH_MAX, bad_request, check_plain
from coterie.gateway.replies import Problem
from coterie.gateway.replies.base import encode_json
from coterie.node.pending import Reply, RequestAnswered

_LARGE_BYTES: Final = 16 * 1024

_BYTES_OF: Final[Mapping[type, Callable[[Any], int]]] = {
    Reserved: lambda reserved: sum([len(job.body) for job in reserved.jobs]),
    OneReserved: lambda reserved: len(reserved.reservation.body),
    Worked: lambda worked: sum([len(task.data or b"") for task in worked.tasks]),
    TicketClaimed: lambda claimed: sum([len(one.data or b"") for one in claimed.all()]),
    Batched: lambda batched: sum(map(_bytes_in, batched.outcomes)),
}


def has_large_payloads(reply: Reply) -> bool:
    """Return whether the payloads in a reply take longer to encode than its request took."""
    return type(reply) is RequestAnswered and _bytes_in(reply.outcome) > _LARGE_BYTES


def _bytes_in(outcome: object) -> int:
    bytes_of = _BYTES_OF.get(type(outcome))
    return 0 if bytes_of is None else bytes_of(outcome)


def to_bytes(payload: object, field: str, bytes_max: int) -> tuple[bytes, bool | None]:
    """Return the bytes of a payload, and whether it is text; None: it is JSON.

    Args:
        payload: the value as decoded from the request.
        field: name in error messages.
        bytes_max: maximum size of the bytes, not of their encoding.

    Raises:
        Problem: `bad_request` if the payload is null or invalid, `too_large` if it is too large.
    """
    is_text: bool | None
    sent = None
    if isinstance(payload, AsSent):
        if len(payload.text) <= bytes_max and payload.is_deeper_than(JSON_DEPTH_MAX):
            raise bad_request(field, f"nests deeper than {JSON_DEPTH_MAX}")
        sent, payload = payload.text, payload.value
    if isinstance(payload, str):
        try:
            data, is_text = payload.encode(), True
        except UnicodeEncodeError:
            raise bad_request(field, "is not UTF-8") from None
    elif isinstance(payload, bytes):
        data, is_text = payload, False
    elif isinstance(payload, dict) and payload.keys() == {"base64"}:
        data, is_text = _from_base64(payload["base64"], field), False
    elif payload is None:
        raise bad_request(field, "is null; expected text, another JSON value, or bytes as base64")
    else:
        check_plain(payload, JSON_DEPTH_MAX, field, is_as_sent=sent is not None)
        try:
            data, is_text = sent or encode_json(payload), None
        except UnicodeEncodeError:
            raise bad_request(field, "is not UTF-8") from None
    if len(data) > bytes_max:
        raise Problem("too_large", f"{field} has {len(data)} bytes; at most {bytes_max}")
    return data, is_text


def to_optional_bytes(
    payload: object, field: str, bytes_max: int
) -> tuple[bytes | None, bool | None]:
    """Like `to_bytes`, but return None for null."""
    return (None, False) if payload is None else to_bytes(payload, field, bytes_max)


def _from_base64(text: object, field: str) -> bytes:
    if not isinstance(text, str):
        raise bad_request(f"{field}.base64", "is not text")
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise bad_request(f"{field}.base64", f"is not base64 with padding ({error})") from None
