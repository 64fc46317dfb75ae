"""The operations of a history, and the HTTP request of each.

The fields of an operation are those of the request body, with durations as integers in `*_ms` (the
body contains `wait` for `wait_ms`). Fields that occur in the path are put there, and so is `key`,
the name of the object.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from jepsen.clients import TIMEOUT_S, Ask, Client, Reply


class Route(NamedTuple):
    """The request of an operation.

    Attributes:
        path: below `/v1/`, with `{key}` and `{field}` as placeholders.
        is_read: the request changes nothing.
        has_key: the request has an Idempotency-Key, so it may be repeated.
    """

    method: str
    path: str
    is_read: bool = False
    has_key: bool = True


def _read(path: str) -> Route:
    return Route("GET", path, is_read=True, has_key=False)


ROUTES: Final[Mapping[str, Route]] = {
    "session.open": Route("POST", "sessions", has_key=False),
    # A renewal counts from the time it was sent, so the response to an earlier one would promise
    # too much.
    "session.keepalive": Route("POST", "sessions/{key}/keepalive", has_key=False),
    "session.keepalive_many": Route("POST", "sessions/keepalive", has_key=False),
    "session.close": Route("POST", "sessions/{key}/close"),
    "session.revoke": Route("POST", "sessions/{key}/revoke"),
    "session.read": _read("sessions/{key}"),
    "lock.acquire": Route("POST", "locks/{key}/acquire"),
    "lock.release": Route("POST", "locks/{key}/release"),
    "lock.revoke": Route("POST", "locks/{key}/revoke"),
    "lock.check": Route("POST", "locks/{key}/check", is_read=True, has_key=False),
    "lock.read": _read("locks/{key}"),
    "lock.acquire_many": Route("POST", "locks/acquire"),
    "lock.release_many": Route("POST", "locks/release"),
    "semaphore.set": Route("PUT", "semaphores/{key}"),
    "semaphore.acquire": Route("POST", "semaphores/{key}/acquire"),
    "semaphore.release": Route("POST", "semaphores/{key}/release"),
    "semaphore.revoke": Route("POST", "semaphores/{key}/revoke"),
    "semaphore.read": _read("semaphores/{key}"),
    "ticket.issue": Route("POST", "resources/{key}/tickets"),
    "ticket.remove": Route("POST", "resources/{key}/tickets/{ticket}/remove"),
    "ticket.claim": Route("POST", "resources/{key}/claim"),
    "ticket.release": Route("POST", "resources/{key}/release"),
    "claim.revoke": Route("POST", "resources/{key}/revoke"),
    "ticket.read": _read("resources/{key}"),
    "fifo.make": Route("POST", "fifos"),
    "fifo.join": Route("POST", "fifos/{key}/tickets"),
    "fifo.read": _read("fifos/{key}/tickets/{ticket}"),
    "fifo.wait": Route("POST", "fifos/{key}/tickets/{ticket}/wait"),
    "fifo.done": Route("POST", "fifos/{key}/tickets/{ticket}/done"),
    "fifo.leave": Route("DELETE", "fifos/{key}/tickets/{ticket}"),
    "room.set": Route("PUT", "rooms/{key}"),
    "room.join": Route("POST", "rooms/{key}/join"),
    "room.status": _read("rooms/{key}/status"),
    "room.read": _read("rooms/{key}"),
    "job.put": Route("POST", "tubes/{key}/jobs"),
    "job.put_many": Route("POST", "tubes/{key}/jobs/put"),
    "job.reserve": Route("POST", "tubes/{key}/reserve"),
    "job.touch": Route("POST", "jobs/{job}/touch"),
    "job.release": Route("POST", "jobs/{job}/release"),
    "job.fail": Route("POST", "jobs/{job}/fail"),
    "job.retry": Route("POST", "tubes/{key}/retry"),
    "job.delete": Route("POST", "jobs/{job}/delete"),
    "job.parts": Route("POST", "jobs/{job}/parts"),
    "job.cancel": Route("DELETE", "jobs/{job}"),
    "job.read": _read("jobs/{job}"),
    "schedule.set": Route("PUT", "schedules/{key}"),
    "schedule.read": _read("schedules/{key}"),
    "schedule.reserve": Route("POST", "tubes/{key}/reserve"),
    "schedule.finish": Route("POST", "jobs/{job}/delete"),
    "task.put": Route("PUT", "pools/{key}/tasks"),
    "task.work": Route("POST", "pools/{key}/work"),
    "task.finish": Route("POST", "pools/{key}/finish"),
    "task.release": Route("POST", "pools/{key}/release"),
    "task.leave": Route("POST", "pools/{key}/leave"),
    "task.remove": Route("DELETE", "pools/{key}/tasks/{id}"),
    "task.read": _read("pools/{key}"),
}

_UNRECORDED: Final[Mapping[str, tuple[str, ...]]] = {
    # A signed pass is not a fencing token, and is as confidential as a password.
    "room.join": ("token",),
    # The number of clients that wait for this ticket; elsewhere, `waiters` is a list.
    "fifo.read": ("waiters",),
}

_PARAMETER: Final = re.compile(r"\{(\w+)\}")


def request(
    f: str,
    key: str = "",
    fields: Mapping[str, Any] | None = None,
    *,
    request_id: str | None = None,
    headers: Mapping[str, str] | None = None,
) -> Ask:
    """Return the request of an operation.

    Args:
        key: name of the object.
        fields: fields of the request, as in the history.
        request_id: the Idempotency-Key, or None.
        headers: further header fields.
    """
    route = ROUTES[f]
    given = {**(fields or {}), "key": key}
    path = "/v1/" + _PARAMETER.sub(lambda found: quote(str(given[found[1]]), safe=""), route.path)
    used = {"key", *_PARAMETER.findall(route.path)}
    body = _in_api({name: value for name, value in given.items() if name not in used})
    if f == "fifo.make":
        body["name"] = key
    if f in {"session.keepalive", "session.close"}:
        body["session"] = key
    if route.method == "GET":
        query = "&".join(f"{name}={quote(str(value), safe='')}" for name, value in body.items())
        path, body = f"{path}?{query}" if query else path, {}
    return Ask(
        method=route.method,
        path=path,
        body=body if route.method in {"POST", "PUT"} and not _is_bare(f) else None,
        key=request_id,
        wait_ms=int(given.get("wait_ms") or 0),
        headers=headers or {},
        is_read=route.is_read,
    )


async def call(
    client: Client,
    f: str,
    key: str = "",
    /,
    *,
    at: str | None = None,
    retry_s: float = 0.0,
    timeout_s: float = TIMEOUT_S,
    request_id: str | None = None,
    headers: Mapping[str, str] | None = None,
    shown: Mapping[str, Any] | None = None,
    **fields: Any,
) -> Reply:
    """Send a request and record it as one operation.

    Args:
        client: the client that sends it.
        f: name of the operation.
        key: name of the object.
        at, retry_s, patience_s: see `Client.do`.
        request_id: the Idempotency-Key; by default a new one, if the operation needs one.
        headers: further header fields.
        shown: further values for the history.
        fields: fields of the request.
    """
    if request_id is None and ROUTES[f].has_key:
        request_id = client.new_key()
    ask = request(f, key, fields, request_id=request_id, headers=headers)
    return await client.do(
        f,
        key,
        {**fields, **(shown or {})},
        ask,
        at=at,
        retry_s=retry_s,
        timeout_s=timeout_s,
        unrecorded=_UNRECORDED.get(f, ()),
    )


def _is_bare(f: str) -> bool:
    return f == "room.join"


def _in_api(value: Any) -> Any:
    """Convert durations to the names of the API, at any depth."""
    if isinstance(value, Mapping):
        return {
            name.removesuffix("_ms"): f"{part}ms" if name.endswith("_ms") else _in_api(part)
            for name, part in value.items()
        }
    if isinstance(value, list | tuple):
        return [_in_api(part) for part in value]
    return value
