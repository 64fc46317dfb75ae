"""The functions of go-session-lock (see `sessionlock.py`), and those that drivers use.

Programs read tasks as rows of their own type `session_task`, whose columns are a setting: `id` is the
id of the task, `data` is its data, and any other column is a field of the data, which must then be a
JSON object.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from coterie.api.tasks import AssignedTask
from coterie.fronts.postgres import values
from coterie.fronts.postgres.errors import SqlError
from coterie.fronts.postgres.sessionlock import SessionLock, session_not_found
from coterie.fronts.postgres.values import INT4, INT8, INT8S, TEXT, TEXTS, TYPES, VOID, Type
from coterie.fronts.postgres.wire import Column

VERSION: Final = "14.0"
"""The version of PostgreSQL that is reported to drivers."""

Row: TypeAlias = Sequence[Any]


class Result(NamedTuple):
    """Rows and their columns."""

    columns: tuple[Column, ...]
    rows: Sequence[Row]


class Function(NamedTuple):
    """One function.

    Attributes:
        arguments_min: number of arguments that are required.
        columns: columns of the result.
        returns_rows: whether it can only be used in FROM.
        run: called with the arguments; returns the rows.
    """

    name: str
    argument_types: tuple[int, ...]
    arguments_min: int
    columns: tuple[Column, ...]
    returns_rows: bool
    run: Callable[..., Awaitable[Sequence[Row]]]


class ConnectionInfo(NamedTuple):
    """User and database of a connection, the version of Coterie, and the user's password."""

    user: str
    database: str
    version: str
    password: str = ""


class Functions:
    """The functions that a connection can call.

    Args:
        columns: name and type of each column of `get_work`.
    """

    def __init__(
        self, session_lock: SessionLock, info: ConnectionInfo, columns: Sequence[tuple[str, str]]
    ):
        self._session_lock = session_lock
        self._columns = tuple(column_of(name, values.BY_NAME[kind]) for name, kind in columns)
        ids = INT8S if ("id", "bigint") in columns else TEXTS
        functions = (
            _scalar("start_session", (), INT8, session_lock.start_session),
            _scalar("bump_session", (INT8,), VOID, session_lock.bump_session),
            _scalar("end_session", (INT8,), VOID, session_lock.end_session),
            self._table("get_work", (INT8, INT4), session_lock.get_work),
            _scalar("finish_tasks", (ids,), VOID, self._finish),
            _scalar("add_tasks", (ids, TEXTS), VOID, self._add)._replace(arguments_min=1),
            # Helper functions of the original that change nothing.
            _scalar("throw_session_not_found", (), VOID, self._raise_not_found),
            _scalar("get_task_count", (), INT4, session_lock.task_count),
            _scalar("get_task_count_for_session", (INT8,), INT4, self._count_of),
            self._table("get_tasks_for_session", (INT8,), session_lock.tasks_of),
            *_driver_functions(info),
        )
        self._by_name = {function.name: function for function in functions}

    def find(self, name: str, count: int) -> Function | None:
        """Return the function with this name and number of arguments, or None."""
        function = self._by_name.get(name)
        if function is None or not function.arguments_min <= count <= len(function.argument_types):
            return None
        return function

    def _table(
        self,
        name: str,
        types: tuple[int, ...],
        run: Callable[..., Awaitable[Sequence[AssignedTask]]],
    ) -> Function:
        """Return a function whose rows are tasks."""

        async def rows(*arguments: Any) -> Sequence[Row]:
            return [tuple(self._cells(task)) for task in await run(*arguments)]

        return Function(name, types, len(types), self._columns, True, rows)

    async def _raise_not_found(self) -> None:
        raise session_not_found()

    async def _count_of(self, number: int | None) -> int:
        return len(await self._session_lock.tasks_of(number))

    async def _finish(self, ids: Sequence[Any] | None) -> None:
        await self._session_lock.finish_tasks(str(id) for id in ids or () if id is not None)

    async def _add(self, ids: Sequence[Any] | None, data: Sequence[Any] | None = None) -> None:
        named = [str(id) for id in ids or () if id is not None]
        texts: Sequence[Any] = [None] * len(named) if data is None else data
        if len(texts) != len(named):
            raise SqlError(
                "22023",
                f"got {len(named)} ids and {len(texts)} data values; expected the same number",
            )
        await self._session_lock.add_tasks(
            [
                (id, None if text is None else str(text).encode(errors="replace"))
                for id, text in zip(named, texts, strict=True)
            ]
        )

    def _cells(self, task: AssignedTask) -> Iterator[Any]:
        fields: Mapping[str, Any] | None = None
        for column in self._columns:
            if column.name == "id":
                yield task.id
            elif column.name == "data":
                yield None if task.data is None else task.data.decode(errors="replace")
            else:
                if fields is None:
                    fields = _fields_of(task)
                yield _cell(fields.get(column.name))


def parse_columns(text: str) -> tuple[tuple[str, str], ...]:
    """Parse the setting `front_postgres_columns`: name and type of each column."""
    parts = [part.strip().partition(" ") for part in text.split(",")]
    return tuple((name, kind) for name, _, kind in parts)


def column_of(name: str, kind: Type) -> Column:
    """Return a column of this type."""
    return Column(name, kind.oid, kind.size)


def _scalar(
    name: str, types: tuple[int, ...], oid: int, run: Callable[..., Awaitable[object]]
) -> Function:
    """Return a function with one value of the type `oid`."""

    async def rows(*arguments: Any) -> Sequence[Row]:
        value = await run(*arguments)
        return [("" if oid == VOID else value,)]

    return Function(name, types, len(types), (column_of(name, TYPES[oid]),), False, rows)


def _driver_functions(info: ConnectionInfo) -> Iterator[Function]:
    """Yield functions that drivers and connection pools call."""
    values = {
        "version": f"PostgreSQL {VERSION} (Coterie {info.version})",
        "current_database": info.database,
        "current_catalog": info.database,
        "current_schema": "public",
        "current_user": info.user,
        "session_user": info.user,
        "user": info.user,
        "current_role": info.user,
    }
    for name, text in values.items():
        yield _scalar(name, (), TEXT, partial(_constant, text))
    yield _scalar("pg_advisory_unlock_all", (), VOID, partial(_constant, ""))


async def _constant(text: str) -> str:
    return text


def _fields_of(task: AssignedTask) -> Mapping[str, Any]:
    if task.data is None:
        return {}
    try:
        fields = msgspec.json.decode(task.data)
    except (msgspec.DecodeError, UnicodeDecodeError):
        fields = None
    if not isinstance(fields, dict):
        raise SqlError(
            "22023",
            f"the data of task {task.id[:80]!r} is not a JSON object, so it has no columns",
            "Use JSON objects as task data, or set front_postgres_columns to: id bigint, data text",
        )
    return fields


def _cell(value: Any) -> Any:
    return msgspec.json.encode(value).decode() if isinstance(value, (dict, list)) else value
