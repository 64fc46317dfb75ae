"""Elections: one leader per group at a time.

The leadership is a lock with the name `election/GROUP`. The value of the leader is the note of its grant.

    election = client.election("schedulers")

    async def lead(leadership):
        while True:
            write(await next_job(), leadership.token)

    await election.run(lead)        # until cancelled or `stop`; `lead` is cancelled when it is deposed
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress

import msgspec

from coterie.api.locks import ELECTION
from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import hold_of
from coterie.client.leases.renewer import check_callbacks
from coterie.client.leases.session import SESSION_ENDED, SessionLease
from coterie.client.locks import AsyncCandidacy
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.rpc.events import Resync
from coterie.client.session import AsyncSession
from coterie.client.workers.service import GRACE, Handler, Service, checked, first_of
from coterie.errors import CoterieError, LockHeld, LockLost, Refused

# Pause after the session was lost, or could not be opened.
PAUSE_MS = 500


class Leader(msgspec.Struct, frozen=True):
    """The leader of a group.

    Attributes:
        session: id of its session.
        token: fencing token of its leadership; it increases with every election.
        name: name of its session, if it has one and the client may read sessions.
        value: the text that it has published, such as its address.
    """

    session: str
    token: int
    name: str | None
    value: str | None = None


class AsyncElection(Service):
    """The election of a group: read the leader, or become a candidate.

    Examples:
        >>> async def lead(leadership):
        ...     print("leading", leadership.group)
        >>> await client.election("scheduler", name="web-1").run(lead)
        leading scheduler
    """

    def __init__(
        self,
        connection: Connection,
        new_lease: Callable[..., SessionLease],
        group: str,
        name: str | None,
        value: str | None,
        ttl: Length,
        on_elected: Callable[[int], object] | None,
        on_deposed: Callable[[int], object] | None,
    ):
        super().__init__(connection, f"election of {group}")
        self._new_lease = new_lease
        self._group = group
        self._session_name = name
        self._value = value
        self._ttl_ms = ms_of(ttl, "ttl")
        check_callbacks(on_elected=on_elected, on_deposed=on_deposed)
        self._on_elected = on_elected
        self._on_deposed = on_deposed

    async def leader(self) -> Leader | None:
        """Return the current leader.

        Examples:
            >>> async with client.session(name="web-1") as web, web.candidate("scheduler"):
            ...     await client.election("scheduler").leader()
            Leader(session=..., token=..., name='web-1', value=None)
        """
        return (await self._read())[0]

    async def observe(self) -> AsyncGenerator[Leader | None, None]:
        """Yield the current leader, and then each new one; None while there is no leader.

        It continues through outages. A leadership that has already ended may be skipped.

        Raises:
            Refused: the client may not read the lock of the election.

        Examples:
            >>> async with session.candidate("scheduler", value="10.0.0.7:8080"):
            ...     async for leader in client.election("scheduler").observe():
            ...         print(leader.value)
            ...         break
            10.0.0.7:8080
        """
        leader, index = await self._read_with_retries()
        yield leader
        events = self._connection.watch(f"/locks/{ELECTION}{self._group}", after=index)
        async with aclosing(events):
            async for event in events:
                if isinstance(event, Resync) or index is None or event.index > index:
                    before = leader and leader.token
                    leader, index = await self._read_with_retries()
                    if (leader and leader.token) != before:
                        yield leader

    async def _read(self) -> tuple[Leader | None, int | None]:
        """Return the leader, and the log position at which it was read."""
        request = operations.get_lock(ELECTION + self._group)
        response = await self._connection.call(request)
        holders = request.decode(response).holders
        if not holders:
            return None, response.index
        holder, name = holders[0], None
        # The session may have ended, or the client may lack the right to read it.
        with suppress(Refused):
            name = (await self._connection.send(operations.get_session(holder.session))).name
        return Leader(holder.session, holder.token, name, holder.note), response.index

    async def _read_with_retries(self) -> tuple[Leader | None, int | None]:
        while True:
            try:
                found = await self._read()
            except CoterieError as error:
                if isinstance(error, Refused) and not error.retryable:
                    raise
                self._log_outage(error)
                await asyncio.sleep(PAUSE_MS / 1_000)
            else:
                self._log_recovery()
                return found

    async def run(
        self, lead: Handler[AsyncCandidacy], *, signals: bool | None = None, grace: Length = GRACE
    ) -> None:
        """Wait to be elected, and call `lead`, until `stop`, SIGTERM or SIGINT.

        When `lead` returns, the leader has resigned, and this method returns. Exceptions of `lead` are
        raised here. When the leader is deposed, this method waits for the next election.

        Args:
            lead: a function that is called with the leadership. When the leader is deposed or should
                stop, `ensure_held()` and `token` of the leadership raise `LockLost`, and a coroutine function
                is cancelled.
            signals: stop on SIGTERM and SIGINT, unless the program handles them itself; by default, only
                if this is the main program, not a background task.
            grace: time that a function in a thread has after a signal or `client.close()`.

        Raises:
            Refused: the cluster has refused a request for good.
            RuntimeError: an earlier `run` was stopped.

        Examples:
            >>> async def lead(leadership):
            ...     print("leading", leadership.group)
            >>> await client.election("scheduler", name="web-1").run(lead)
            leading scheduler
        """
        checked(lead)
        async with self._running(signals, grace):
            while not self._stopping.is_set():
                if self._abandoned:
                    # The function of the last leadership still runs in its thread.
                    await self._unless_stopping(first_of(self._abandoned))
                    continue
                candidate = self._start_call(self._run_once(lead))
                await asyncio.wait({candidate})
                if candidate.cancelled() or candidate.result():
                    return

    def stop(self, *, grace: Length | None = None) -> None:
        """End `lead`, and resign.

        Args:
            grace: time that a function in a thread has; by default, unlimited.

        Examples:
            >>> election = client.election("scheduler")
            >>> async def lead(leadership):
            ...     election.stop()
            >>> await election.run(lead)
        """
        super().stop(grace=grace)
        self._cancel_calls()

    async def _run_once(self, lead: Handler[AsyncCandidacy]) -> bool:
        """Be a candidate with one session; return True if the leader has resigned."""
        has_led, raised = False, None
        lease = self._new_lease(ttl=self._ttl_ms / 1_000, name=self._session_name)
        try:
            async with AsyncSession(lease) as session:
                self._log_recovery()
                while not has_led:
                    # The cluster ends a wait after a year.
                    with suppress(LockHeld):
                        async with session.candidate(
                            self._group, wait="forever", value=self._value
                        ) as candidacy:
                            has_led = True
                            try:
                                await self._lead(candidacy, lead)
                            except Exception as error:
                                # The function may have lost something else.
                                if (
                                    isinstance(error, LockLost)
                                    and hold_of(candidacy).state == "lost"
                                ):
                                    raise
                                raised = error
        except LockLost as loss:
            if has_led:
                LOG.warning(
                    "%s: deposed, becoming a candidate again: %s",
                    self._name,
                    loss,
                    exc_info=raised,
                )
            has_led, raised = False, None
        except CoterieError as error:
            # If only the resignation has failed, the end of the session releases the leadership.
            if not has_led:
                if isinstance(error, Refused) and not _may_retry(error):
                    raise
                self._log_outage(error)
        if raised is not None:
            raise raised
        if not has_led:
            await asyncio.sleep(PAUSE_MS / 1_000)
        return has_led

    async def _lead(self, candidacy: AsyncCandidacy, lead: Handler[AsyncCandidacy]) -> None:
        token = candidacy.token
        LOG.info("%s: elected, token %d", self._name, token)
        if self._on_elected is not None:
            self._on_elected(token)
        try:
            await self._call(lead, candidacy)
        finally:
            if self._on_deposed is not None:
                self._on_deposed(token)


def _may_retry(error: Refused) -> bool:
    return error.retryable or error.code in SESSION_ENDED
