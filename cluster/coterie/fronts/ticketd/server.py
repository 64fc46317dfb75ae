"""ticketd's routes, with its order of checks and its error messages."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import Final

from coterie.api import limits
from coterie.api.revocations import Revoked
from coterie.api.schema.base import NotHolder, Outcome, QueueFull, SessionExpired, SessionNotFound
from coterie.api.sessions import CloseSession, KeepAlive, OpenSession, SessionOpened
from coterie.api.tickets import (
    ClaimTicket,
    IssueTicket,
    LockResource,
    NoTicketFree,
    NotIssuer,
    ReleaseTicket,
    RemoveTicket,
    ResourceNotFound,
    TicketClaimed,
    TicketIssued,
    TicketNotFound,
    UnlockResource,
    WrongKind,
)
from coterie.config.settings import Config
from coterie.fronts.gohttp import queries
from coterie.fronts.gohttp.gojson import encode, encode_map
from coterie.fronts.gohttp.messages import (
    GoRequest,
    GoResponse,
    Handler,
    encoded_json_response,
    error_response,
    json_response,
)
from coterie.fronts.gohttp.routers import HttpRouter
from coterie.fronts.gohttp.server import GoServer
from coterie.fronts.shared.front import Front, FrontContext
from coterie.fronts.ticketd import views
from coterie.fronts.ticketd.status import status
from coterie.fronts.ticketd.views import ClientData
from coterie.machine.kernel import ksuids
from coterie.net import browsers
from coterie.wire.commands import is_name

DATA_BYTES_MAX: Final = 1024
TTL_DEFAULT_MS: Final = 5000
SESSION_ID_LENGTH_MAX: Final = 100
SESSION_NAME_LENGTH_MAX: Final = 1000
"""Longer names are truncated."""

_DUMP_CHUNK = 200
_ID_BYTES = 8
_OK: Final = json_response("Ok")
_NOT_CLAIMED: Final = json_response({"Claimed": False, "Ticket": views.NO_TICKET})


class _Failure(Exception):
    """An error response."""

    def __init__(self, text: str, status: int, *, closes: bool = False):
        super().__init__(text)
        self.response = error_response(text, status, closes=closes)


def make(config: Config, context: FrontContext) -> TicketdFront:
    """Create the front from the settings of a node."""
    return TicketdFront(context, sweep_ms=config.front_ticketd_sweep_ms)


class TicketdFront(Front):
    """Serves clients of ticketd.

    Args:
        sweep_ms: interval in which sessions expire (ticketd's `-expire`).
    """

    def __init__(self, context: FrontContext, *, sweep_ms: int = 500):
        self._client = context.client
        self._random_bytes = context.random_bytes
        self._clock = context.clock
        self._wall_ms = context.wall_ms
        self._sweep_ms = sweep_ms
        self._started_s = context.clock()
        self._started_ms = context.wall_ms()
        handlers = {
            "POST /api/v1/sessions": self._open,
            "PUT /api/v1/sessions/{id}": self._refresh,
            "DELETE /api/v1/sessions/{id}": self._close,
            "GET /api/v1/sessions/{id}": self._session,
            "POST /api/v1/tickets/{resource}": self._issue,
            "DELETE /api/v1/tickets/{resource}": self._revoke,
            "POST /api/v1/claims/{resource}": self._claim,
            "DELETE /api/v1/claims/{resource}": self._release,
            "GET /api/v1/claims/{resource}": self._has,
            "POST /api/v1/locks/{resource}": self._lock,
            "DELETE /api/v1/locks/{resource}": self._unlock,
            "GET /api/v1/dump/sessions": self._dump_sessions,
            "GET /api/v1/dump/resources": self._dump_resources,
            "GET /api/v1/dump/resources/{resource}": self._dump_resource,
            "GET /api/v1/status": self._status,
        }
        router = HttpRouter(
            {pattern: _with_errors(handler) for pattern, handler in handlers.items()}
        )
        self._server = GoServer(
            "ticketd",
            router.serve,
            refusal=partial(browsers.refusal, hosts=context.hosts),
            trusted_proxies=context.trusted_proxies,
        )

    # Sessions.

    async def _open(self, request: GoRequest, _: Mapping[str, str]) -> GoResponse:
        name = request.query("name")[:SESSION_NAME_LENGTH_MAX]
        # Like Go, replace invalid UTF-8 by U+FFFD.
        name = name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
        ttl = queries.atoi(request.query("ttl"))
        if ttl is None:
            ttl = TTL_DEFAULT_MS
        outcome = await self._client.execute(
            OpenSession(
                nonce="ticketd",
                ttl_ms=min(max(ttl, 1), limits.LENGTH_MS_MAX),
                name=name if is_name(name) else None,
                meta=ClientData(request.peer, ttl, name).encode(),
                sweep_ms=self._sweep_ms,
                ksuid=ksuids.seed_of(self._wall_ms() // 1000, self._random_bytes(_ID_BYTES)),
            )
        )
        _check("", outcome)
        assert isinstance(outcome, SessionOpened), outcome
        return json_response(outcome.session)

    async def _refresh(self, _: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session = _valid_id(parameters["id"])
        _check(session, await self._client.execute(KeepAlive(session)))
        return _OK

    async def _close(self, _: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session = _valid_id(parameters["id"])
        _check(session, await self._client.execute(CloseSession(session)))
        return _OK

    async def _session(self, _: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        machine = await self._client.read()
        session = machine.sessions.get(parameters["id"])
        if session is None:
            raise _no_session(parameters["id"])
        return json_response(views.session(machine, session))

    # Tickets.

    async def _issue(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, name = _session_and_ticket(request)
        if len(request.body) > DATA_BYTES_MAX:
            raise _Failure("http: request body too large", 413, closes=True)
        resource = parameters["resource"]
        if not (is_name(resource) and is_name(name)):
            await self._check_exists(session)
            raise _invalid_name()
        outcome = await self._client.execute(
            IssueTicket(_valid_id(session), resource, name, request.body, refresh=True)
        )
        if isinstance(outcome, WrongKind):
            raise _wrong_kind("cannot issue a ticket on a lock resource", resource)
        _check(session, outcome)
        return _OK

    async def _revoke(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, name = _session_and_ticket(request)
        resource = parameters["resource"]
        if not (is_name(resource) and is_name(name)):
            await self._check_exists(session, resource)
            raise _no_ticket(resource, name)
        outcome = await self._client.execute(
            RemoveTicket(_valid_id(session), resource, name, anybody=True)
        )
        if isinstance(outcome, ResourceNotFound):
            raise _no_resource(resource)
        if isinstance(outcome, TicketNotFound):
            raise _no_ticket(resource, name)
        _check(session, outcome)
        return _OK

    async def _claim(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, resource = _session_of(request), parameters["resource"]
        if not is_name(resource):
            await self._check_exists(session)
            return _NOT_CLAIMED
        outcome = await self._client.execute(ClaimTicket(_valid_id(session), resource))
        if isinstance(outcome, WrongKind):
            raise _wrong_kind("cannot claim a ticket on a lock resource", resource)
        if isinstance(outcome, NoTicketFree):
            return _NOT_CLAIMED
        _check(session, outcome)
        assert isinstance(outcome, TicketClaimed)
        # This node has already applied the command, so it knows both sessions.
        ticket = views.claim(self._client.machine, outcome)
        return json_response({"Claimed": True, "Ticket": ticket})

    async def _release(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, name = _session_and_ticket(request)
        resource = parameters["resource"]
        if not (is_name(resource) and is_name(name)):
            await self._check_exists(session, resource)
            return _OK
        outcome = await self._client.execute(ReleaseTicket(_valid_id(session), resource, name))
        if isinstance(outcome, ResourceNotFound):
            raise _no_resource(resource)
        if not isinstance(outcome, (TicketNotFound, NotHolder)):
            _check(session, outcome)
        return _OK

    async def _has(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, name = _session_and_ticket(request)
        resource = parameters["resource"]
        await self._check_exists(session, resource)
        machine = self._client.machine
        view = machine.tickets.ticket(resource, name, machine.now_ms)
        return json_response(view is not None and view.claimant == session)

    # Locks.

    async def _lock(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, resource = _session_of(request), parameters["resource"]
        if not is_name(resource):
            await self._check_exists(session)
            raise _invalid_name()
        outcome = await self._client.execute(LockResource(_valid_id(session), resource))
        if isinstance(outcome, WrongKind):
            raise _wrong_kind("cannot lock/unlock a non-lock  resource", resource)
        if isinstance(outcome, NoTicketFree):
            return json_response(False)
        _check(session, outcome)
        assert isinstance(outcome, TicketIssued)
        return json_response(True)

    async def _unlock(self, request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        session, resource = _session_of(request), parameters["resource"]
        outcome: Outcome
        if not _is_id(session):
            outcome = SessionNotFound(session)
        elif is_name(resource):
            outcome = await self._client.execute(UnlockResource(session, resource))
        else:
            machine = await self._client.read()
            exists = machine.sessions.get(session) is not None
            outcome = ResourceNotFound(resource) if exists else SessionNotFound(session)
        if isinstance(outcome, (SessionNotFound, SessionExpired)):
            raise _not_found(f"session not found: {session}")
        if isinstance(outcome, ResourceNotFound):
            raise _not_found(f"could not find lock resource {resource}")
        if isinstance(outcome, WrongKind):
            raise _wrong_kind("cannot lock/unlock a non-lock  resource", resource)
        if isinstance(outcome, TicketNotFound):
            raise _not_found(f"Resource {resource} is not locked")
        if isinstance(outcome, NotIssuer):
            raise _not_found(f"Resource {resource} is locked  by another session")
        _check(session, outcome)
        return json_response("ok")

    # Dumps.

    async def _dump_sessions(self, _: GoRequest, __: Mapping[str, str]) -> GoResponse:
        machine = await self._client.read()
        documents: dict[str, bytes] = {}
        for number, id_ in enumerate([session.id for session in machine.sessions], 1):
            if number % _DUMP_CHUNK == 0:
                # Lets the node process other requests.
                machine = await self._client.read()
            session = machine.sessions.get(id_)
            if session is not None and views.is_in_dump(session):
                documents[id_] = encode(views.session(machine, session))
        return encoded_json_response(encode_map(documents))

    async def _dump_resources(self, _: GoRequest, __: Mapping[str, str]) -> GoResponse:
        machine = await self._client.read()
        documents: dict[str, bytes] = {}
        for number, name in enumerate(list(machine.tickets.resources.names), 1):
            if number % _DUMP_CHUNK == 0:
                machine = await self._client.read()
            resource = machine.tickets.resources.get(name)
            if resource is not None:
                documents[name] = encode(views.resource(machine, name, resource))
        return encoded_json_response(encode_map(documents))

    async def _dump_resource(self, _: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        machine = await self._client.read()
        name = parameters["resource"]
        resource = machine.tickets.resources.get(name)
        if resource is None:
            raise _Failure("entity not found", HTTPStatus.NOT_FOUND)
        return json_response({name: views.resource(machine, name, resource)})

    async def _status(self, _: GoRequest, __: Mapping[str, str]) -> GoResponse:
        return json_response(status(self._started_ms, self._clock() - self._started_s))

    # Helpers.

    async def _check_exists(self, session: str, resource: str | None = None) -> None:
        """Raise an error if the session, or the resource if one is given, does not exist."""
        machine = await self._client.read()
        if machine.sessions.get(session) is None:
            raise _no_session(session)
        if resource is not None and machine.tickets.resources.get(resource) is None:
            raise _no_resource(resource)


def _with_errors(handler: Handler) -> Handler:
    """Return a handler that converts `_Failure` to a response."""

    async def handle(request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
        try:
            return await handler(request, parameters)
        except _Failure as failure:
            return failure.response

    return handle


def _session_of(request: GoRequest) -> str:
    session = request.query("sessid")
    if not session:
        raise _Failure("Missing session id", HTTPStatus.UNPROCESSABLE_ENTITY)
    return session


def _session_and_ticket(request: GoRequest) -> tuple[str, str]:
    session, name = _session_of(request), request.query("name")
    if not name:
        raise _Failure("Missing ticket name", HTTPStatus.UNPROCESSABLE_ENTITY)
    return session, name


def _is_id(text: str) -> bool:
    """Return whether this front can have opened the session. Other sessions need their secrets."""
    return ksuids.token_of(text) != 0


def _valid_id(session: str) -> str:
    if not _is_id(session):
        raise _no_session(session)
    return session


def _check(session: str, outcome: Outcome) -> None:
    """Raise the errors that every command may have."""
    if isinstance(outcome, (SessionNotFound, SessionExpired, Revoked)):
        raise _no_session(session)
    if isinstance(outcome, QueueFull):
        text = f"too many {outcome.what}: at most {outcome.limit}"
        raise _Failure(text, HTTPStatus.INTERNAL_SERVER_ERROR)
    if isinstance(outcome, NotIssuer):
        raise _Failure(outcome.detail(), HTTPStatus.INTERNAL_SERVER_ERROR)


def _invalid_name() -> _Failure:
    text = f"Names have 1 to {limits.NAME_BYTES_MAX} bytes of UTF-8, without control characters"
    return _Failure(text, HTTPStatus.UNPROCESSABLE_ENTITY)


def _not_found(text: str) -> _Failure:
    return _Failure(f"{text} (entity not found)", HTTPStatus.NOT_FOUND)


def _no_session(session: str) -> _Failure:
    return _not_found(f"Session not found: {session}")


def _no_resource(resource: str) -> _Failure:
    return _not_found(f"unknown resource: {resource}")


def _no_ticket(resource: str, name: str) -> _Failure:
    return _Failure(
        f"unknown ticket for resource {resource} -> : {name}", HTTPStatus.INTERNAL_SERVER_ERROR
    )


def _wrong_kind(what: str, resource: str) -> _Failure:
    return _Failure(
        f"{what} ({resource}) - resource  type is incorrect", HTTPStatus.INTERNAL_SERVER_ERROR
    )
