"""The PostgreSQL front: its connections, and requests to cancel statements."""

from __future__ import annotations

import asyncio
from typing import Final

from coterie.config.settings import Config
from coterie.fronts.postgres.connection import ConnectionHooks, PostgresConnection
from coterie.fronts.postgres.functions import ConnectionInfo, Functions, parse_columns
from coterie.fronts.postgres.sessionlock import SessionLock
from coterie.fronts.shared.front import Front, FrontContext
from coterie.fronts.shared.tcp import ClientReader, TcpServer
from coterie.wire.commands import is_name

_SECRET_BYTES: Final = 4


class PostgresFront(Front):
    """Serves PostgreSQL drivers. The name of the database is that of a pool of tasks.

    Args:
        columns: name and type of each column of `get_work`.
    """

    def __init__(self, context: FrontContext, columns: tuple[tuple[str, str], ...]):
        self._context = context
        self._columns = columns
        self._hooks = ConnectionHooks(
            self._find_functions,
            context.version,
            self._register,
            self._cancel,
            asks_password=context.sign_in is not None,
        )
        self._server = TcpServer("postgres", self._serve, negotiates_tls=True)
        self._open: dict[tuple[int, int], PostgresConnection] = {}
        self._key_count = 0

    def drain(self) -> None:
        """Accept no new connections, and close the others when they are idle."""
        super().drain()
        self._hooks.is_draining = True
        for connection in list(self._open.values()):
            if connection.is_idle:
                connection.close()

    async def _serve(self, reader: ClientReader, writer: asyncio.StreamWriter) -> None:
        connection = PostgresConnection(self._hooks, reader, writer)
        try:
            await connection.serve()
        finally:
            if connection.key is not None:
                del self._open[connection.key]

    def _find_functions(self, info: ConnectionInfo) -> Functions:
        if not is_name(info.database):
            raise ValueError("the database name must be a valid name of a task pool")
        sign_in = self._context.sign_in
        client = self._context.client if sign_in is None else sign_in(info.password)
        session_lock = SessionLock(client, info.database)
        return Functions(session_lock, info, self._columns)

    def _register(self, connection: PostgresConnection) -> tuple[int, int]:
        self._key_count += 1
        secret = int.from_bytes(self._context.random_bytes(_SECRET_BYTES), "big")
        key = (self._key_count % 2**31, secret)
        self._open[key] = connection
        return key

    def _cancel(self, process: int, secret: int) -> None:
        connection = self._open.get((process, secret))
        if connection is not None:
            connection.cancel()


def make(config: Config, context: FrontContext) -> PostgresFront:
    """Create the front from the settings of a node."""
    return PostgresFront(context, parse_columns(config.front_postgres_columns))
