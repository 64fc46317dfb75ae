"""The database functions of go-session-lock over HTTP, for programs without a PostgreSQL driver.

Each function is `POST /NAME`, or `POST /POOL/NAME` for another pool, with a JSON object of its
arguments. The original has no HTTP API; names and error codes are those of its SQL functions.

    start_session                                      200 {"session_id": 7}
    bump_session  {"session_id": 7}                    204
    end_session   {"session_id": 7}                    204
    get_work      {"session_id": 7,                    200 {"tasks": [{"id": "1", "data": "…"}]}
                   "tasks_per_session": 10 or null}
    finish_tasks  {"ids": ["1", 2]}                    204
    add_tasks     {"tasks": [{"id": "1", "data": "…"}]}  204

An error is `{"sqlstate", "message"}`: 404 SL001 session not found, 400 22023 invalid arguments, 403
42501 missing right, 503 53400 limit reached, 503 57P03 cluster unavailable, nothing happened, 504 08007
unknown outcome.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final, TypeAlias

import msgspec

from coterie.config.settings import Config
from coterie.fronts.gohttp.messages import GoRequest, GoResponse, Handler, json_response
from coterie.fronts.gohttp.routers import ServeMux
from coterie.fronts.gohttp.server import GoServer
from coterie.fronts.sessionlock.errors import SqlError
from coterie.fronts.sessionlock.functions import POOL, SessionLock
from coterie.fronts.shared.front import Front, FrontContext
from coterie.net import browsers
from coterie.wire.commands import is_name

BODY_BYTES_MAX: Final = 4 * 1024 * 1024
_STATUSES: Final = {
    "SL001": HTTPStatus.NOT_FOUND,
    "22023": HTTPStatus.BAD_REQUEST,
    "42501": HTTPStatus.FORBIDDEN,
    "53400": HTTPStatus.SERVICE_UNAVAILABLE,
    "54000": HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    "57P03": HTTPStatus.SERVICE_UNAVAILABLE,
    "08007": HTTPStatus.GATEWAY_TIMEOUT,
}

_BigInt = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]


class _NoArguments(msgspec.Struct, forbid_unknown_fields=True):
    """No arguments."""


class _Session(msgspec.Struct, forbid_unknown_fields=True):
    session_id: _BigInt


class _GetWork(msgspec.Struct, forbid_unknown_fields=True):
    session_id: _BigInt
    tasks_per_session: _BigInt | None = None


class _Ids(msgspec.Struct, forbid_unknown_fields=True):
    ids: list[str | int]


class _NewTask(msgspec.Struct, forbid_unknown_fields=True):
    id: str | int
    data: str | None = None


class _NewTasks(msgspec.Struct, forbid_unknown_fields=True):
    tasks: list[_NewTask]


async def _start_session(functions: SessionLock, _: _NoArguments) -> object:
    return {"session_id": await functions.start_session()}


async def _bump_session(functions: SessionLock, arguments: _Session) -> None:
    await functions.bump_session(arguments.session_id)


async def _end_session(functions: SessionLock, arguments: _Session) -> None:
    await functions.end_session(arguments.session_id)


async def _get_work(functions: SessionLock, arguments: _GetWork) -> object:
    tasks = await functions.get_work(arguments.session_id, arguments.tasks_per_session)
    return {
        "tasks": [
            {
                "id": task.id,
                "data": None if task.data is None else task.data.decode(errors="replace"),
            }
            for task in tasks
        ]
    }


async def _finish_tasks(functions: SessionLock, arguments: _Ids) -> None:
    await functions.finish_tasks(map(str, arguments.ids))


async def _add_tasks(functions: SessionLock, arguments: _NewTasks) -> None:
    await functions.add_tasks(
        [
            (str(task.id), None if task.data is None else task.data.encode(errors="replace"))
            for task in arguments.tasks
        ]
    )


_Function: TypeAlias = Callable[[SessionLock, Any], Awaitable[object]]

_FUNCTIONS: Final[Mapping[str, tuple[type[msgspec.Struct], _Function]]] = {
    "start_session": (_NoArguments, _start_session),
    "bump_session": (_Session, _bump_session),
    "end_session": (_Session, _end_session),
    "get_work": (_GetWork, _get_work),
    "finish_tasks": (_Ids, _finish_tasks),
    "add_tasks": (_NewTasks, _add_tasks),
}


class SessionLockFront(Front):
    """Serves the functions of go-session-lock over HTTP."""

    def __init__(self, context: FrontContext):
        self._context = context
        mux = ServeMux(
            {
                f"POST {prefix}/{name}": self._handler(schema, run)
                for name, (schema, run) in _FUNCTIONS.items()
                for prefix in ("", "/{pool}")
            }
        )
        self._server = GoServer(
            "session-lock",
            mux.serve,
            refusal=partial(browsers.refusal, hosts=context.hosts),
            body_bytes_max=BODY_BYTES_MAX,
            trusted_proxies=context.trusted_proxies,
            too_large=_error("54000", f"the body is too large: use at most {BODY_BYTES_MAX} bytes"),
        )

    def _handler(self, schema: type[msgspec.Struct], run: _Function) -> Handler:
        decoder = msgspec.json.Decoder(schema)

        async def handle(request: GoRequest, parameters: Mapping[str, str]) -> GoResponse:
            pool = parameters.get("pool", POOL)
            if not is_name(pool):
                return _error("22023", f"{pool[:80]!r} is not a valid pool name")
            try:
                arguments = decoder.decode(request.body or b"{}")
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                return _error("22023", f"body: {error}")
            try:
                result = await run(SessionLock(self._context.client, pool), arguments)
            except SqlError as error:
                return _error(error.code, str(error))
            return GoResponse(HTTPStatus.NO_CONTENT) if result is None else json_response(result)

        return handle


def _error(code: str, text: str) -> GoResponse:
    return json_response({"sqlstate": code, "message": text}, _STATUSES[code])


def make(_: Config, context: FrontContext) -> SessionLockFront:
    """Create the front; it has no settings."""
    return SessionLockFront(context)
