"""One connection: start-up, simple and extended queries, and the state of its transaction.

Every function takes effect immediately, so ROLLBACK cannot undo it; it returns a warning instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from coterie.errors import Refused
from coterie.fronts.postgres import sql, values, wire
from coterie.fronts.postgres.errors import SqlError
from coterie.fronts.postgres.functions import VERSION, ConnectionInfo, Functions, Result, Row
from coterie.fronts.postgres.sql import Control
from coterie.fronts.postgres.statements import Prepared, Statements
from coterie.fronts.postgres.wire import Bind, Column, Malformed
from coterie.fronts.shared.tcp import READ_BYTES, ClientReader
from coterie.net.tls import lacks_certificate
from coterie.net.tls_transport import TlsTransport

WRITTEN_BYTES: Final = 64 * 1024
START_UP_S: Final = 60.0
"""Time limit for the start-up, like PostgreSQL's authentication_timeout."""

OBJECTS_MAX: Final = 5_000
"""Maximum number of prepared statements, of portals, and of settings in a connection."""

IDLE, OPEN, FAILED = b"I", b"T", b"E"

_REPORTED_SETTINGS: Final = {
    "server_version": VERSION,
    "server_encoding": "UTF8",
    "client_encoding": "UTF8",
    "DateStyle": "ISO, MDY",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "integer_datetimes": "on",
    "standard_conforming_strings": "on",
    "default_transaction_read_only": "off",
    "in_hot_standby": "off",
    "is_superuser": "off",
}
_DEFAULT_SETTINGS: Final = {name.lower(): value for name, value in _REPORTED_SETTINGS.items()} | {
    "transaction_isolation": "read committed",
    "default_transaction_isolation": "read committed",
    "transaction_read_only": "off",
    "search_path": "public",
    "max_identifier_length": "63",
    "lc_collate": "C",
}
# Names of reported settings by their lower-case form.
_REPORTED_NAMES: Final = {name.lower(): name for name in (*_REPORTED_SETTINGS, "application_name")}


_ENCODINGS: Final = {"utf8": "UTF8", "unicode": "UTF8", "sqlascii": "SQL_ASCII"}


@dataclass(slots=True)
class BoundStatement:
    """A prepared statement with its arguments; `rows` is set by the first Execute."""

    prepared: Prepared
    arguments: tuple[Any, ...]
    formats: tuple[int, ...]
    rows: list[Row] | None = None
    sent: int = 0


@dataclass(slots=True)
class ConnectionHooks:
    """What a connection needs from the front.

    Attributes:
        find_functions: returns the functions that a connection can call.
        register: returns a process id and a secret for CancelRequest.
        cancel: cancels the statement of the connection with this process id and secret.
        asks_password: users sign in with their access tokens.
        is_draining: close connections when they are idle.
    """

    find_functions: Callable[[ConnectionInfo], Functions]
    version: str
    register: Callable[[PostgresConnection], tuple[int, int]]
    cancel: Callable[[int, int], None]
    asks_password: bool = False
    is_draining: bool = False


class PostgresConnection:
    """Serves one client.

    Attributes:
        key: process id and secret for CancelRequest; None before the end of the start-up.
    """

    def __init__(
        self, hooks: ConnectionHooks, reader: ClientReader, writer: asyncio.StreamWriter
    ) -> None:
        self._hooks = hooks
        self._reader = reader
        self._writer = writer
        self._messages = wire.MessageReader()
        reader.parsing = lambda: self._messages.buffered
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._statements: Statements | None = None
        self._settings = dict(_DEFAULT_SETTINGS)
        self._initial_settings: dict[str, str] = {}
        self._prepared: dict[str, Prepared] = {}
        self._portals: dict[str, BoundStatement] = {}
        self._status = IDLE
        self._has_effects = False
        self._is_skipping = False
        self._running: asyncio.Task[Any] | None = None
        self.key: tuple[int, int] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no statement is running and no transaction is open."""
        return self._running is None and self._status == IDLE

    def cancel(self) -> None:
        """Cancel the running statement."""
        if self._running is not None:
            self._running.cancel()

    def close(self) -> None:
        """Send a shutdown error, and close the connection."""
        self._writer.write(
            wire.error(
                "57P01",
                "terminating connection due to administrator command",
                severity="FATAL",
                hint="This node is shutting down; connect to another one.",
            )
        )
        self._writer.close()

    async def serve(self) -> None:
        """Handle messages until the client disconnects or sends invalid data."""
        try:
            async with asyncio.timeout(START_UP_S):
                is_started = await self._start_up()
            if not is_started:
                return
            while (message := await self._receive()) is not None:
                if message.kind == b"X":
                    return
                await self._handle(message)
                # Send the response before the next query, which may take long.
                if self._out_bytes > WRITTEN_BYTES or message.kind in {b"Q", b"S", b"H"}:
                    await self._flush()
        except Malformed as error:
            self._send(wire.error("08P01", str(error), severity="FATAL"))
        except SqlError as failure:
            self._send(wire.error(failure.code, str(failure), severity="FATAL", hint=failure.hint))
        finally:
            self._portals.clear()
            if not self._writer.is_closing():
                await self._flush()

    # Bytes.

    async def _receive(self) -> wire.PostgresMessage | None:
        """Return the next message; send the buffered responses before waiting for it."""
        while (message := self._messages.next()) is None:
            await self._flush()
            if self._hooks.is_draining and self.is_idle:
                self.close()
                return None
            data = await self._reader.read(READ_BYTES)
            if not data:
                return None
            self._messages.feed(data)
        return message

    def _send(self, *messages: bytes) -> None:
        self._out += messages
        self._out_bytes += sum(map(len, messages))

    async def _flush(self) -> None:
        if self._out:
            out, self._out, self._out_bytes = b"".join(self._out), [], 0
            self._writer.write(out)
            await self._writer.drain()

    # Start-up.

    async def _start_up(self) -> bool:
        """Handle the start-up; return False if the connection must be closed."""
        transport = self._writer.transport
        needs_tls = transport if isinstance(transport, TlsTransport) else None
        while (message := await self._receive()) is not None:
            if len(message.body) < 4:
                raise Malformed("invalid start-up message: the protocol version is missing")
            code = wire.FieldReader(message.body).int4()
            if code == wire.SSL_REQUEST and needs_tls is not None:
                self._start_tls(needs_tls)
                needs_tls = None
            elif code in {wire.SSL_REQUEST, wire.GSS_REQUEST}:
                self._send(b"N")
            elif code == wire.CANCEL_REQUEST:
                reader = wire.FieldReader(message.body[4:])
                self._hooks.cancel(reader.uint4(), reader.uint4())
                return False
            elif code >> 16 == wire.PROTOCOL_3_0 >> 16:
                if needs_tls is not None:
                    raise SqlError("28000", "connection requires TLS", "Use sslmode=require.")
                if lacks_certificate(self._writer):
                    raise SqlError("28000", "connection requires a valid client certificate")
                self._reader.close_at_expiry(self._writer)
                return await self._start(message.body)
            else:
                raise SqlError(
                    "0A000",
                    f"unsupported frontend protocol {code >> 16}.{code & 0xFFFF}: "
                    "server supports 3.0 to 3.0",
                )
        return False

    def _start_tls(self, transport: TlsTransport) -> None:
        if self._messages.buffered or self._reader.unread:
            # An attacker in the network could have added it.
            raise Malformed("received unencrypted data after the request for TLS")
        self._writer.write(b"S")
        transport.start_tls()

    async def _start(self, body: bytes) -> bool:
        version, given = wire.read_startup(body)
        user = given.get("user")
        if not user:
            raise SqlError("28000", "no PostgreSQL user name specified in startup packet")
        encoding = _encoding(given.get("client_encoding", "UTF8"))
        self._messages.started()
        password = ""
        if self._hooks.asks_password:
            self._send(wire.ASK_PASSWORD)
            answer = await self._receive()
            if answer is None:
                return False
            password = wire.FieldReader(answer.body).text()
        info = ConnectionInfo(user, given.get("database") or user, self._hooks.version, password)
        try:
            self._statements = Statements(self._hooks.find_functions(info))
        except Refused as error:
            text = f'password authentication failed for user "{user}"'
            raise SqlError("28P01", text, "The password is an access token.") from error
        except ValueError as error:
            raise SqlError(
                "3D000", f'database "{info.database}" does not exist', str(error)
            ) from error
        unknown = [name for name in given if name.startswith("_pq_.")]
        if version != wire.PROTOCOL_3_0 or unknown:
            self._send(wire.negotiate(unknown))
        self._send(wire.AUTHENTICATION_OK)
        reported = _REPORTED_SETTINGS | {
            "client_encoding": encoding,
            "session_authorization": user,
            "application_name": given.get("application_name", ""),
        }
        self._send(*(wire.parameter_status(name, value) for name, value in reported.items()))
        self._settings |= {name.lower(): value for name, value in reported.items()}
        self._initial_settings = dict(self._settings)
        self.key = self._hooks.register(self)
        self._send(wire.backend_key(*self.key), wire.ready(self._status))
        return True

    # Messages.

    async def _handle(self, message: wire.PostgresMessage) -> None:
        kind = message.kind
        if kind == b"S":
            self._is_skipping = False
            self._end_cycle()
        elif self._is_skipping or kind in {b"H", b"c", b"d", b"f"}:
            # Skip messages after an error until Sync, and all messages for COPY.
            return
        elif kind == b"Q":
            await self._query(message.body)
        else:
            try:
                await self._extended(kind, message.body)
            except SqlError as failure:
                self._send_error(failure)
                self._is_skipping = True

    async def _query(self, body: bytes) -> None:
        """Run the statements of a simple query until the first error."""
        self._prepared.pop("", None)
        self._portals.pop("", None)
        reader = wire.FieldReader(body)
        text = reader.text()
        reader.end()
        try:
            statements = sql.parse(text)
            if not statements:
                self._send(wire.EMPTY_QUERY)
            for statement in statements:
                prepared = self._prepare(statement, ())
                if prepared.types:
                    raise SqlError("42P02", "there is no parameter $1 in a simple query")
                result = await self._run(prepared, ())
                if isinstance(result, str):
                    self._send(wire.complete(result))
                else:
                    formats = (0,) * len(result.columns)
                    rows = [_row(row, result.columns, formats) for row in result.rows]
                    self._send(wire.row_description(result.columns, formats), *rows)
                    self._send(wire.complete(_tag_of(statement, len(rows))))
        except SqlError as failure:
            self._send_error(failure)
        self._end_cycle()

    def _end_cycle(self) -> None:
        """Send ReadyForQuery; outside of a transaction, close the portals."""
        if self._status == IDLE:
            self._portals.clear()
        self._send(wire.ready(self._status))

    async def _extended(self, kind: bytes, body: bytes) -> None:
        match kind:
            case b"P":
                self._parse(wire.read_parse(body))
            case b"B":
                self._bind(wire.read_bind(body))
            case b"D":
                self._describe(*wire.read_named(body))
            case b"E":
                await self._execute(*wire.read_execute(body))
            case b"C":
                what, name = wire.read_named(body)
                kept: dict[str, Any] = self._prepared if what == "S" else self._portals
                kept.pop(name, None)
                self._send(wire.CLOSE_COMPLETE)
            case b"F":
                raise SqlError("0A000", "the function call protocol is not supported")
            case _:
                raise Malformed(f"invalid frontend message type {kind[0]}")

    def _parse(self, message: wire.Parse) -> None:
        statements = sql.parse(message.text)
        if len(statements) > 1:
            raise SqlError("42601", "cannot insert multiple commands into a prepared statement")
        if message.name and message.name in self._prepared:
            raise SqlError("42P05", f'prepared statement "{message.name}" already exists')
        if message.name and len(self._prepared) - ("" in self._prepared) >= OBJECTS_MAX:
            raise _too_many("prepared statements")
        statement = statements[0] if statements else None
        self._prepared[message.name] = self._prepare(statement, message.types)
        self._send(wire.PARSE_COMPLETE)

    def _bind(self, message: Bind) -> None:
        prepared = self._statement(message.statement)
        if len(message.values) != len(prepared.types):
            raise SqlError(
                "08P01",
                f"bind message supplies {len(message.values)} parameters, but prepared statement "
                f'"{message.statement}" requires {len(prepared.types)}',
            )
        if message.portal and message.portal in self._portals:
            raise SqlError("42P03", f'cursor "{message.portal}" already exists')
        if message.portal and len(self._portals) - ("" in self._portals) >= OBJECTS_MAX:
            raise _too_many("portals")
        formats = _expand_formats(message.formats, len(message.values))
        results = _expand_formats(message.results, len(prepared.columns or ()))
        arguments = tuple(
            values.decode(raw, oid, is_binary=kind == 1)
            for raw, oid, kind in zip(message.values, prepared.types, formats, strict=True)
        )
        self._portals[message.portal] = BoundStatement(prepared, arguments, results)
        self._send(wire.BIND_COMPLETE)

    def _describe(self, what: str, name: str) -> None:
        if what == "S":
            prepared = self._statement(name)
            self._send(wire.parameter_description(prepared.types))
            formats: Sequence[int] = (0,) * len(prepared.columns or ())
        else:
            portal = self._portal(name)
            prepared, formats = portal.prepared, portal.formats
        if prepared.columns is None:
            self._send(wire.NO_DATA)
        else:
            self._send(wire.row_description(prepared.columns, formats))

    async def _execute(self, name: str, rows_max: int) -> None:
        portal = self._portal(name)
        prepared = portal.prepared
        if prepared.statement is None:
            self._send(wire.EMPTY_QUERY)
            return
        if portal.rows is None:
            result = await self._run(prepared, portal.arguments)
            if isinstance(result, str):
                self._send(wire.complete(result))
                return
            portal.rows = list(result.rows)
        assert prepared.columns is not None
        end = len(portal.rows) if rows_max == 0 else min(len(portal.rows), portal.sent + rows_max)
        page = portal.rows[portal.sent : end]
        self._send(*(_row(row, prepared.columns, portal.formats) for row in page))
        portal.sent = end
        if rows_max and len(page) == rows_max:
            self._send(wire.PORTAL_SUSPENDED)
        else:
            self._send(wire.complete(_tag_of(prepared.statement, len(page))))

    # Statements.

    def _prepare(self, statement: sql.Statement | None, declared: Sequence[int]) -> Prepared:
        assert self._statements is not None
        return self._statements.prepare(statement, declared)

    async def _run(self, prepared: Prepared, arguments: tuple[Any, ...]) -> Result | str:
        """Run a statement; return its rows, or its command tag.

        Raises:
            SqlError: it failed; with SQLSTATE 08007, it may have taken effect.
        """
        statement = prepared.statement
        if isinstance(statement, Control):
            return self._control(statement)
        if self._status == FAILED:
            raise _aborted()
        assert prepared.columns is not None
        if isinstance(statement, sql.Show):
            return Result(prepared.columns, [(self._setting(statement.name),)])
        assert self._statements is not None
        assert isinstance(statement, (sql.Select, sql.From))
        running = asyncio.ensure_future(
            self._statements.rows(statement, prepared.columns, arguments)
        )
        self._running = running
        try:
            rows = await asyncio.shield(running)
        except asyncio.CancelledError:
            if not running.cancelled():
                # Not a CancelRequest: this node is shutting down.
                running.cancel()
                raise
            raise SqlError("57014", "canceling statement due to user request") from None
        finally:
            self._running = None
        self._has_effects = self._status == OPEN
        return Result(prepared.columns, rows)

    def _control(self, control: Control) -> str:
        """Execute a statement for transactions or settings, and return its command tag."""
        verb = control.tag
        if verb in {"BEGIN", "START TRANSACTION"}:
            if self._status != IDLE:
                self._send(wire.warning("25001", "there is already a transaction in progress"))
            else:
                self._status, self._has_effects = OPEN, False
        elif verb in {"COMMIT", "ROLLBACK"}:
            if verb == "COMMIT" and self._status == FAILED:
                verb = "ROLLBACK"
            self._end_transaction(verb, to_savepoint="to" in control.words)
        elif verb in {"SAVEPOINT", "RELEASE"}:
            if self._status == IDLE:
                raise SqlError("25P01", f"{verb} can only be used in transaction blocks")
        elif self._status == FAILED:
            raise _aborted()
        elif verb == "SET":
            self._set(control.words)
        elif verb == "RESET":
            self._reset(control.words)
        elif verb == "DISCARD ALL":
            self._prepared.clear()
            self._portals.clear()
            self._reset(("all",))
        elif verb == "DEALLOCATE ALL":
            self._prepared.clear()
        elif verb == "DEALLOCATE" and control.words:
            name = control.words[0]
            self._statement(name)  # Raises if it does not exist.
            del self._prepared[name]
        return verb

    def _end_transaction(self, verb: str, *, to_savepoint: bool) -> None:
        if self._status == IDLE:
            self._send(wire.warning("25P01", "there is no transaction in progress"))
            return
        if verb == "ROLLBACK" and self._has_effects:
            self._send(
                wire.warning("01000", "function calls cannot be rolled back; their effects remain")
            )
            self._has_effects = False
        self._status = OPEN if to_savepoint else IDLE
        if not to_savepoint:
            self._portals.clear()

    def _set(self, words: tuple[str, ...]) -> None:
        rest = [word for word in words if word not in {"session", "local"}]
        if rest[:2] == ["time", "zone"]:
            rest[:2] = ["timezone", "to"]
        if len(rest) < 3 or rest[1] not in {"to", "="}:
            return
        name, value = rest[0].lower(), "".join(rest[2:])
        if value == "default":
            self._reset((name,))
        else:
            self._change_setting(name, _encoding(value) if name == "client_encoding" else value)

    def _reset(self, words: tuple[str, ...]) -> None:
        """Restore the settings from the start-up."""
        names = tuple(self._settings) if words == ("all",) else ("".join(words),)
        for name in names:
            if name in self._initial_settings:
                self._change_setting(name, self._initial_settings[name])
            else:
                self._settings.pop(name, None)

    def _change_setting(self, name: str, value: str) -> None:
        """Change a setting, and report it if it is one that drivers use."""
        if name not in self._settings and len(self._settings) >= OBJECTS_MAX:
            raise _too_many("settings")
        if name in _REPORTED_NAMES and self._settings.get(name) != value:
            self._send(wire.parameter_status(_REPORTED_NAMES[name], value))
        self._settings[name] = value

    def _setting(self, name: str) -> str:
        value = self._settings.get(name)
        if value is None:
            raise SqlError("42704", f'unrecognized configuration parameter "{name}"')
        return value

    # Helpers.

    def _send_error(self, failure: SqlError) -> None:
        if self._status == OPEN:
            self._status = FAILED
        self._send(wire.error(failure.code, str(failure), hint=failure.hint))

    def _statement(self, name: str) -> Prepared:
        prepared = self._prepared.get(name)
        if prepared is None:
            raise SqlError("26000", f'prepared statement "{name}" does not exist')
        return prepared

    def _portal(self, name: str) -> BoundStatement:
        portal = self._portals.get(name)
        if portal is None:
            raise SqlError("34000", f'portal "{name}" does not exist')
        return portal


def _aborted() -> SqlError:
    return SqlError(
        "25P02", "current transaction is aborted, commands ignored until end of transaction block"
    )


def _too_many(objects: str) -> SqlError:
    return SqlError("53400", f"too many {objects}; a connection can have at most {OBJECTS_MAX}")


def _encoding(name: str) -> str:
    """Return PostgreSQL's name of an encoding, or raise SqlError if it is not supported."""
    encoding = _ENCODINGS.get(name.strip("'\"").lower().replace("-", "").replace("_", ""))
    if encoding is None:
        raise SqlError("22023", "only the client encoding UTF8 is supported")
    return encoding


def _tag_of(statement: sql.Statement | None, count: int) -> str:
    """Return the command tag of a statement with this number of rows."""
    return "SHOW" if isinstance(statement, sql.Show) else f"SELECT {count}"


def _row(row: Row, columns: Sequence[Column], formats: Sequence[int]) -> bytes:
    return wire.data_row(
        values.encode(cell, column.type, is_binary=kind == 1)
        for cell, column, kind in zip(row, columns, formats, strict=True)
    )


def _expand_formats(formats: Sequence[int], count: int) -> tuple[int, ...]:
    """Return a format for each value: without formats, text; a single one applies to all."""
    if any(kind not in {0, 1} for kind in formats):
        raise SqlError("22023", "invalid format code; expected 0 or 1")
    if len(formats) <= 1:
        return tuple(formats or (0,)) * count
    if len(formats) != count:
        raise SqlError("08P01", f"{len(formats)} format codes for {count} values")
    return tuple(formats)
