"""Responses and problem documents (RFC 9457), and their encoding."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from coterie.api.hints import hint_of
from coterie.api.holds import HoldWaiting
from coterie.api.problems import KINDS
from coterie.api.schema.fields import Octets
from coterie.errors import CoterieError, Refused
from coterie.wire import cbor

JSON: Final = "application/json"
CBOR: Final = "application/cbor"
PROBLEM_JSON: Final = "application/problem+json"
PROBLEM_CBOR: Final = "application/problem+cbor"
OUR_FAULT_STATUS_MIN: Final = 500
TYPE_PREFIX: Final = "urn:coterie:problem:"

ABANDONED_STATUS: Final = 499
"""Status in the metrics and the audit log if the client disconnects before the response."""

WAITING_STATUS: Final = 202
"""Status of `still_waiting` in the metrics and the audit log, where a healthy queue must not look like refusals."""

CLUSTER_HEADER: Final = "Coterie-Cluster"
STALE_HEADER: Final = "Coterie-Stale-Ms"

# Problem codes of all operations, and of those that need the cluster.
COMMON_CODES: Final = ("bad_request", "too_large", "unsupported_media_type", "overloaded")
ACCESS_CODES: Final = (
    "access_token_missing",
    "access_token_invalid",
    "forbidden",
    "share_exceeded",
    "rate_limited",
)
CLUSTER_CODES: Final = ("no_leader", "timeout")


class Response(msgspec.Struct, frozen=True, gc=False):
    """A response, independent of the protocol that sends it.

    Attributes:
        status: HTTP status.
        body: None for no body.
        token: fencing token of a new grant, for the header Coterie-Token.
        location: path of a new object.
        raw: encoded body and its content type, instead of `body`.
        fields: further header fields.
        counted_status: status for the metrics and the audit log, if it differs.
    """

    status: int
    body: msgspec.Struct | None = None
    token: int | None = None
    location: str | None = None
    raw: tuple[bytes, str] | None = None
    fields: tuple[tuple[str, str], ...] = ()
    counted_status: int | None = None


class Problem(Exception):
    """A refusal or an error, to be sent as a problem document.

    Attributes:
        code: key of KINDS.
        detail: what is wrong, and what to do.
        reason: further members of the document.
        definite: the request certainly did not take effect; by default that of its kind.
        retryable: the same request may succeed later; by default that of its kind.
        headers: further header fields.
    """

    def __init__(
        self,
        code: str,
        detail: str,
        reason: Mapping[str, object] | None = None,
        *,
        definite: bool | None = None,
        retryable: bool | None = None,
        headers: Mapping[str, str] | None = None,
    ):
        super().__init__(detail)
        self.code = code
        self.kind = KINDS[code]
        self.detail = detail
        self.reason = reason or {}
        self.definite = self.kind.definite if definite is None else definite
        self.retryable = self.kind.retryable if retryable is None else retryable
        self.headers = headers or {}

    @property
    def status(self) -> int:
        """HTTP status."""
        return self.kind.status

    def document(self) -> dict[str, object]:
        """Return the members of the problem document; the standard's own come first."""
        hint = hint_of("http", self.code, self.reason)
        return {
            "type": TYPE_PREFIX + self.code,
            "title": self.kind.title,
            "status": self.kind.status,
            "detail": self.detail,
            "code": self.code,
            "retryable": self.retryable,
            "definite": self.definite,
            **({"hint": hint} if hint else {}),
            **self.reason,
        }

    def response(self, is_cbor: bool) -> Response:
        """Return the response that reports it."""
        fields = tuple(self.headers.items())
        if self.kind.retry_after_s is not None and "Retry-After" not in self.headers:
            fields += (("Retry-After", str(self.kind.retry_after_s)),)
        raw = encode(self.document(), is_cbor), PROBLEM_CBOR if is_cbor else PROBLEM_JSON
        counted = WAITING_STATUS if self.code == HoldWaiting.code else None
        return Response(self.status, raw=raw, fields=fields, counted_status=counted)


class BadRequestReason(msgspec.Struct, frozen=True):
    """`field` is the invalid part of the request."""

    field: str


class ForbiddenReason(msgspec.Struct, frozen=True):
    """The right that is missing. An empty `name` stands for all objects of this kind."""

    verb: str
    kind: str
    name: str


def from_error(error: CoterieError) -> Problem:
    """Return the problem of an error of the node; without a known code, it is `internal`."""
    code = error.code if error.code in KINDS else "internal"
    reason = error.reason if isinstance(error, Refused) else None
    return Problem(code, error.detail, reason, definite=error.definite, retryable=error.retryable)


def encode(body: object, wants_cbor: bool) -> bytes:
    """Encode a Struct or a problem document. JSON ends with a line break, for terminals."""
    if not wants_cbor:
        return encode_json(body) + b"\n"
    return cbor.encode(msgspec.to_builtins(body, builtin_types=(bytes,), enc_hook=_for_cbor))


def _for_json(value: object) -> object:
    assert isinstance(value, Octets), f"{type(value).__name__} in a response"
    return {"base64": value.data}


def _for_cbor(value: object) -> object:
    # Stored JSON is copied into JSON responses, and decoded for CBOR.
    if isinstance(value, msgspec.Raw):
        return _from_json.decode(value)
    assert isinstance(value, Octets), f"{type(value).__name__} in a response"
    return value.data


Reply: TypeAlias = Callable[[Any], Response]
"""Returns the response of an outcome, or raises its Problem."""

REASONS: Final[Mapping[str, type[msgspec.Struct]]] = {
    "bad_request": BadRequestReason,
    "forbidden": ForbiddenReason,
}

encode_json: Final = msgspec.json.Encoder(enc_hook=_for_json).encode
_from_json: Final = msgspec.json.Decoder()
