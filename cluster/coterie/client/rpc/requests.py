"""Requests and responses, and how an operation of the API makes a request.

    request = operations.acquire_lock("orders", session=session, wait_ms=5_000)
    granted = request.decode(await connection.call(request))

`operations.py` and `responses.py` are generated from `api/`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Generic, Literal, Self, TypeVar
from urllib.parse import quote, urlencode

import msgspec
from msgspec.structs import replace

from coterie.api.hints import UPGRADE_HINT
from coterie.api.limits import HOLD_WAIT_MS_MAX
from coterie.api.schema.converting import convert
from coterie.api.schema.durations import Length, ms_of
from coterie.api.schema.settings import KEEP
from coterie.errors import Indefinite

# As a whole key, it asks the client for the next key of one of its slots; see `slots.py`.
SLOT = "~"
# The last poll of a hold outlasts its wait by this much, so that it gets the refusal.
LAST_POLL_EXTRA_MS = 250
# Requests name sessions, grants and jobs in these members, or after these parts of their path.
_BOUND_MEMBERS = ("session", "sessions", "token", "commands", "ids")
_BOUND_PATHS = ("/v1/sessions/", "/v1/jobs/", "/jobs/delete", "/jobs/return", "/tickets/")
_PLAIN = re.compile(r"[A-Za-z0-9_.~/-]*")

R = TypeVar("R", bound="Result")


_NULL = object()


def setting(value: Any, convert: Callable[[Any], object] = lambda value: value) -> object:
    """Return a setting as a field of an `Operation`: `KEEP` is left out, and None is sent as null."""
    if value is KEEP:
        return None
    return _NULL if value is None else convert(value)


def rate_setting(limit: int | None, per: Length | None) -> object:
    """Return the setting `rate` of a tube or a room; both of its parts may be `KEEP`."""
    if per is not KEEP and limit is None:
        raise ValueError("per: needs a rate")
    period = {} if per is KEEP else {"per": None if per is None else f"{ms_of(per, 'per')}ms"}
    if limit is KEEP:
        return period or None
    return setting(limit, lambda limit: {"limit": limit, **period})


class Request(msgspec.Struct, frozen=True):
    """A request to any node.

    Attributes:
        path: starts with `/v1/`; its parts are quoted, as by `path_of`.
        body: JSON object, or None for no body.
        key: Idempotency-Key of all attempts. With "~", the client chooses one for each call.
        wait_ms: how long the cluster may delay the response.
        is_repeatable: can be repeated without a key.
        bearer: a waiting-room pass.
        traceparent: the W3C trace context of the caller.
        later_ms: how long the caller waits after `wait_ms`, with further requests.
        is_urgent: it keeps or ends a lease.
        is_windowed: it takes a place in the client's window; see `window.py`.
        operation, names: for a channel, the id of its operation, and the values in its path and query.
    """

    method: str
    path: str
    body: Mapping[str, object] | None = None
    key: str | None = None
    wait_ms: int = 0
    is_repeatable: bool = False
    bearer: str | None = None
    traceparent: str | None = None
    later_ms: int = 0
    is_urgent: bool = False
    is_windowed: bool = False
    operation: str | None = None
    names: Mapping[str, object] = {}

    def with_wait(self, wait_ms: int, later_ms: int = 0) -> Self:
        """Return the request with another wait."""
        if self.is_read:
            path = re.sub(r"(?<=[?&]wait=)\w+", f"{wait_ms}ms", self.path)
            names = {**self.names, "wait": f"{wait_ms}ms"} if "wait" in self.names else self.names
            return replace(self, path=path, names=names, wait_ms=wait_ms, later_ms=later_ms)
        body = {**(self.body or {}), "wait": f"{wait_ms}ms"}
        if wait_ms and self.has_hold:
            body["wait"] = f"{min(wait_ms + later_ms, HOLD_WAIT_MS_MAX)}ms"
            body["poll"] = f"{wait_ms + (0 if later_ms else LAST_POLL_EXTRA_MS)}ms"
        elif self.has_hold:
            body["poll"] = "0ms"
        return replace(self, body=body, wait_ms=wait_ms, later_ms=later_ms)

    @property
    def has_hold(self) -> bool:
        """Whether it names a hold, which waits in the cluster also between requests."""
        return "hold" in (self.body or ())

    @property
    def is_read(self) -> bool:
        """Whether the request changes nothing."""
        return self.method in {"GET", "HEAD"}

    @property
    def may_repeat(self) -> bool:
        """Whether it can be repeated if an earlier attempt may have taken effect."""
        return self.key is not None or self.is_repeatable or self.is_read

    @property
    def may_overlap(self) -> bool:
        """Whether it can be sent to several nodes at once."""
        return not self.wait_ms and self.may_repeat

    @property
    def is_bound(self) -> bool:
        """Whether it may name a session, a token or an id that the cluster has given out."""
        in_body = self.body is not None and any(name in self.body for name in _BOUND_MEMBERS)
        return in_body or any(part in self.path for part in _BOUND_PATHS)


class ResponseBody(dict[str, Any]):
    """The body of a response. A missing member raises an indefinite error, because the request may have
    taken effect.
    """

    def __missing__(self, name: str) -> Any:
        raise Indefinite(f'the response has no member "{name}"', code="bad_answer")


class Response(msgspec.Struct, frozen=True):
    """A successful response.

    Attributes:
        body: the decoded JSON object; empty for 204.
        index: log position that the response reflects, or None.
        endpoint: base URL of the node that responded, followed by its address if the name has several.
        first_sent_ms: when the first attempt that may have taken effect was sent. The request did not
            take effect earlier.
        last_sent_ms: when the successful attempt was sent.
        stale_ms: maximum age of the data in a response to `?consistency=stale`, otherwise None.
        text: the body as the node has sent it.
    """

    status: int
    body: dict[str, Any]
    index: int | None
    endpoint: str
    first_sent_ms: int
    last_sent_ms: int
    stale_ms: int | None = None
    text: bytes = b"{}"


class Result(msgspec.Struct, frozen=True):
    """Base of the decoded responses."""


class ApiRequest(Request, Generic[R], frozen=True, kw_only=True):
    """The request of an operation, with the class of its response."""

    result: type[R]

    def without_place(self) -> Self:
        """Return the request so that it does not wait for the client's window."""
        return replace(self, is_windowed=False)

    def without_key(self) -> Self:
        """Return the request without an Idempotency-Key, if repeating it has no further effect."""
        return replace(self, key=None, is_repeatable=True)

    def decode(self, response: Response) -> R:
        """Return the body of the response as a value. Unknown members are ignored.

        Raises:
            Indefinite: the body is invalid.
        """
        try:
            return convert(response.body, self.result)
        except msgspec.ValidationError as error:
            detail = f"{response.endpoint}: invalid {self.result.__name__}: {error}; {UPGRADE_HINT}"
            raise Indefinite(detail, code="bad_answer") from error


class Operation(Generic[R]):
    """An operation of the API. Call it to make a request.

    Args:
        id: its name in the OpenAPI document.
        call: method and path, with names in braces.
        result: class of the response.
        kind: a `write` has an Idempotency-Key. A `read` and a `renewal` are repeated without one. A `local`
            request is not in the log, and is not repeated if it may have taken effect.
        is_urgent: it keeps or ends a lease.
    """

    def __init__(
        self,
        id: str,
        call: str,
        result: type[R],
        kind: Literal["write", "read", "renewal", "local"],
        *,
        is_urgent: bool = False,
    ) -> None:
        self.id = id
        self.call = call
        self.method, self.path = call.split(" ")
        self._template = re.sub(r"{\w+}", "{}", self.path)
        self.result = result
        self.kind = kind
        self._names = re.findall(r"{(\w+)}", self.path)
        self._has_body = self.method in {"POST", "PUT"}
        self._request = ApiRequest(
            self.method,
            self.path,
            key=SLOT if kind == "write" else None,
            is_repeatable=kind in {"read", "renewal"},
            is_urgent=is_urgent,
            is_windowed=not is_urgent,
            operation=id,
            result=result,
        )
        # Its number makes a request with a hold repeatable.
        self._with_hold = self._request.without_key().without_place()

    def __call__(self, /, *names: str | int, **fields: Any) -> ApiRequest[R]:
        """Return a request.

        Args:
            names: the names in the path, in order.
            fields: the fields of the body, or the query of GET and DELETE. None is left out, and `x_ms` is sent as the
                duration `x`.
        """
        values: dict[str, Any] = {}
        for name, value in fields.items():
            if value is None:
                continue
            if value is _NULL:
                values[name.removesuffix("_ms")] = None
            elif name.endswith("_ms"):
                values[name[:-3]] = f"{value}ms"
            else:
                values[name] = value
        texts = [*map(_text, names)]
        in_url = dict(zip(self._names, texts, strict=True))
        path = self._template.format(*map(_quoted, texts))
        if not self._has_body and values:
            path, in_url, values = self.target(*names, **values), in_url | values, {}
        blank = self._with_hold if "hold" in values else self._request
        if wait_ms := fields.get("wait_ms"):
            blank = replace(blank, wait_ms=wait_ms, is_windowed=False)
        return replace(blank, path=path, body=values or None, names=in_url)

    def target(self, /, *names: str | int, **query: object) -> str:
        """Return the path with these names, and a query without the values that are None."""
        values = {
            name: str(value).lower() if isinstance(value, bool) else value
            for name, value in query.items()
            if value is not None
        }
        text = urlencode(values, doseq=True)
        return self._template.format(*map(_quoted, map(_text, names))) + (text and f"?{text}")


def text_of(name: object) -> str:
    """Return a name as a plain `str`, or raise TypeError. `str()` would change a member of an Enum."""
    if not isinstance(name, str):
        raise TypeError(f"invalid name {name!r}; expected a str")
    return str.__str__(name)


def _text(name: str | int) -> str:
    return str(name) if type(name) is str or type(name) is int else text_of(name)


def _quoted(text: str) -> str:
    # `quote` looks at each character in Python if one of them needs it, as in orders/123.
    return text.replace("/", "%2F") if _PLAIN.fullmatch(text) else quote(text, safe="")


def path_of(*parts: str) -> str:
    """Return `/v1/` and the parts. Each part is quoted, because names may contain slashes."""
    return "/v1/" + "/".join(quote(part, safe="") for part in parts)
