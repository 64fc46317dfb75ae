"""Faults of the proxy, and the messages that they apply to."""

from __future__ import annotations

import asyncio
import json
import math
import re
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias, get_args

from coterie.api.problems import KINDS
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Operation

_OPERATIONS = {each.id: each for each in vars(operations).values() if isinstance(each, Operation)}

Action: TypeAlias = Literal[
    "count",
    "drop_request",
    "hold_request",
    "delay_request",
    "drop_response",
    "hold_response",
    "repeat_response",
    "respond",
    "silence",
    "silence_endpoint",
    "drain",
    "reroute",
    "drop_event",
    "hold_handshake",
]
Subject: TypeAlias = Literal["request", "event", "handshake"]
_SUBJECTS: dict[Action, Subject] = {"drop_event": "event", "hold_handshake": "handshake"}


@dataclass(frozen=True)
class Request:
    """An HTTP request, or an operation on a channel."""

    call: str
    body: Any = None
    key: str | None = None

    def __str__(self) -> str:
        return self.call if self.body is None else f"{self.call} {json.dumps(self.body)}"


def request_of(call: str, fields: Any, key: str | None) -> Request:
    """Return an operation of a channel as an HTTP request, so that faults match both."""
    if (operation := _OPERATIONS.get(call)) is None:
        return Request(call, fields, key)
    rest = dict(fields or {})
    names = [rest.pop(name, "") for name in re.findall(r"{(\w+)}", operation.path)]
    body, query = (rest, {}) if operation.method in {"POST", "PUT"} else ({}, rest)
    return Request(f"{operation.method} {operation.target(*names, **query)}", body or None, key)


@dataclass(frozen=True)
class Response:
    """A response with its headers in lower case. A body of bytes is not JSON."""

    status: int
    body: Any
    headers: dict[str, str]
    index: int | None = None


@dataclass
class Fault:
    """What the proxy does to some requests or events; README.md describes the members.

    Attributes:
        count: how often it was triggered.
        response: body of the first response that it was applied to.
        slots: the names in the keys of the requests that it was applied to.
        endpoints: the numbers of those at which it was triggered.
        delayed: the requests that `delay_request` has kept.
    """

    action: Action
    match: str = ""
    nth: int = 1
    times: int | Literal["all"] = 1
    for_ms: int | None = None
    code: str | None = None
    status: int = 502
    text: str = "<html>Error</html>"

    count: int = field(default=0, init=False)
    response: Any = field(default=None, init=False)
    slots: set[str] = field(default_factory=set, init=False)
    endpoints: set[int] = field(default_factory=set, init=False)
    delayed: list[Request] = field(default_factory=list, init=False)
    triggered: asyncio.Event = field(default_factory=asyncio.Event, init=False)
    resumed: asyncio.Event = field(default_factory=asyncio.Event, init=False)
    _matched: int = field(default=0, init=False)

    def __post_init__(self) -> None:
        if self.action not in get_args(Action):
            raise ValueError(f'unknown fault "{self.action}"; see README.md')

    def applies_to(self, text: str, subject: Subject) -> bool:
        """Count a message, and return whether the fault applies to it."""
        if self.resumed.is_set() or subject != _SUBJECTS.get(self.action, "request"):
            return False
        if not re.search(self.match, text):
            return False
        self._matched += 1
        return 0 <= self._matched - self.nth < (math.inf if self.times == "all" else self.times)

    async def held(self) -> None:
        """Wait for `for_ms`, or else until the case resumes the fault."""
        await (self.resumed.wait() if self.for_ms is None else asyncio.sleep(self.for_ms / 1_000))

    def injected(self) -> Response:
        """Return the problem document of a node for `code`, or else the response of a foreign proxy."""
        if self.code is None:
            return Response(self.status, self.text.encode(), {"content-type": "text/html"})
        kind = KINDS[self.code]
        problem = {
            "type": f"urn:coterie:problem:{self.code}",
            "title": kind.title,
            "status": kind.status,
            "detail": "injected by the conformance suite",
            "code": self.code,
            "retryable": kind.retryable,
            "definite": kind.definite,
        }
        headers = {} if kind.retry_after_s is None else {"retry-after": str(kind.retry_after_s)}
        return Response(kind.status, problem, headers)


def with_unknown_fields(body: Any) -> Any:
    """Add a member to an object, and to the objects in its lists, as a later version may."""
    if not isinstance(body, dict):
        return body
    return {"future": {"values": [1.5, None]}} | {
        name: list(map(with_unknown_fields, value)) if isinstance(value, list) else value
        for name, value in body.items()
    }
