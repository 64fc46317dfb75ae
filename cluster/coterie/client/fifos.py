"""FIFO queues: wait for a turn, and finish it.

fifo = client.fifo("checkout")
await fifo.create(done_timeout="5m")
async with fifo.turn(wait="1m") as turn:
pay(cart, turn.token)
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import ClassVar

from coterie.api.schema.durations import Length, ms_of, wait_ms_of
from coterie.client.leases.held import Acquirable, Grant
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.renewer import LeaseRenewer, OnState, Owner
from coterie.client.objects import BaseObject
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import ApiRequest, Request
from coterie.client.rpc.responses import FifoCreated, FifoJoined, FifoTicketView, FifoView
from coterie.errors import CoterieError, Indefinite, LockLost, Refused

# A turn cannot be renewed, so the margin only has to cover different clocks.
MARGIN_MS_MAX = 5_000
RELEASE_TIMEOUT_MS = 3_000
# How often the client checks whether another client has ended the turn.
CHECK_INTERVAL_MS = 2_000
# For turns without a timeout.
YEAR_MS = 366 * 86_400_000
# Refusals that mean that the turn has ended.
TURN_ENDED = frozenset({"ticket_not_found", "fifo_not_found"})


class AsyncFifo(BaseObject):
    """A FIFO queue.

    Examples:
        >>> checkout = client.fifo("checkout")
        >>> settings = await checkout.create()
        >>> async with checkout.turn(wait="5m") as turn:
        ...     print(turn.state)
        held
    """

    async def create(
        self,
        *,
        wait_timeout: Length | None = None,
        accept_timeout: Length | None = None,
        done_timeout: Length | None = None,
        unused_destroy_timeout: Length | None = None,
        allow_overrides: bool | None = None,
    ) -> FifoCreated:
        """Create the queue. If it exists with the same settings, this has no effect.

        Args:
            wait_timeout: maximum length of one request that waits for the turn.
            accept_timeout: if a turn is not accepted within this time, the next ticket gets it.
            done_timeout: maximum length of a turn.
            unused_destroy_timeout: delete the queue after this time without tickets.
            allow_overrides: whether tickets may have their own timeouts.

        Raises:
            FifoExists: it exists with other settings.

        Examples:
            >>> await client.fifo("checkout").create(done_timeout="2m")
            FifoCreated(...done_timeout_ms=120000, ...)
        """
        timeouts = {
            "wait_timeout": wait_timeout,
            "accept_timeout": accept_timeout,
            "done_timeout": done_timeout,
            "unused_destroy_timeout": unused_destroy_timeout,
        }
        fields = {
            f"{name}_ms": ms_of(timeout, name)
            for name, timeout in timeouts.items()
            if timeout is not None
        }
        return await self._connection.send(
            operations.create_fifo(name=self.name, allow_overrides=allow_overrides, **fields)
        )

    async def show(self) -> FifoView:
        """Return the settings and the first page of the queue.

        Raises:
            FifoNotFound: the queue does not exist.

        Examples:
            >>> settings = await client.fifo("checkout").create()
            >>> await client.fifo("checkout").show()
            FifoView(fifo='checkout', ...)
        """
        return await self._connection.send(operations.get_fifo(self.name))

    async def delete(self, *, force: bool = False) -> None:
        """Delete the queue. With `force`, delete it even if it has tickets.

        Raises:
            FifoInUse: it has tickets, and `force` is not set.

        Examples:
            >>> settings = await client.fifo("checkout").create()
            >>> await client.fifo("checkout").delete(force=True)
        """
        await self._connection.call(operations.delete_fifo(self.name, force=force or None))

    def turn(self, *, wait: Length | None = None, on_state: OnState | None = None) -> AsyncTurn:
        """Return a turn, to be acquired by `async with` or `acquire`.

        Args:
            wait: maximum time to wait; by default, unlimited.
            on_state: called with "grace" and "lost" when the time of the turn ends.

        Examples:
            >>> checkout = client.fifo("checkout")
            >>> settings = await checkout.create()
            >>> async with checkout.turn(wait="5m") as turn:
            ...     print(turn.state)
            held
        """
        return AsyncTurn(self._connection, self.name, wait=wait, on_state=on_state)


class AsyncTurn(Acquirable):
    """A ticket of a FIFO queue, and the turn that follows. The turn ends after `done_timeout`.

    Examples:
        >>> settings = await client.fifo("checkout").create()
        >>> async with client.fifo("checkout").turn() as turn:
        ...     await turn.status()
        FifoTicketView(...state='accepted', ...)
    """

    kind: ClassVar[str] = "turn"

    def __init__(
        self,
        connection: Connection,
        name: str,
        *,
        wait: Length | None = None,
        on_state: OnState | None = None,
    ):
        super().__init__(name, on_state=on_state)
        self._connection = connection
        self._wait = wait

    def _clear(self) -> None:
        super()._clear()
        self._ticket = ""
        self._own_renewer: LeaseRenewer | None = None

    @property
    def _renewer(self) -> LeaseRenewer:
        if self._own_renewer is None:
            raise RuntimeError("the turn is not acquired; use `async with` or `await acquire()`")
        return self._own_renewer

    @property
    def ticket(self) -> str:
        """The id of the ticket; empty before the client joins the queue."""
        return self._own()._ticket

    async def status(self) -> FifoTicketView:
        """Return `state`, `position`, `ahead` and `eta_ms` of the ticket.

        Examples:
            >>> settings = await client.fifo("checkout").create()
            >>> async with client.fifo("checkout").turn() as turn:
            ...     await turn.status()
            FifoTicketView(...state='accepted', ...)
        """
        return await self._connection.send(operations.get_fifo_ticket(self.name, self.ticket))

    async def _acquire(self, wait: Length | None) -> int:
        """Join the queue and wait for the turn. If it does not come in time, leave the queue."""
        wait = self._wait if wait is None else wait
        wait_ms = wait_ms_of("forever" if wait is None else wait)
        request = operations.join_fifo(self.name)
        try:
            self._ticket = (await self._connection.send(request)).ticket
        except (asyncio.CancelledError, Indefinite):
            # There may be a ticket. When its turn came, it would block the queue.
            self._connection.in_background(self._leave_unknown(request))
            raise
        try:
            # Repeating the request returns the same turn.
            accept = operations.await_turn(self.name, self._ticket, wait_ms=wait_ms).without_key()
            token = (await self._connection.send(accept)).token
            lease = await self._lease()
        except BaseException:
            self._connection.in_background(self._leave_queue(self._ticket))
            raise
        self._why_lost = None
        self._grant = Grant(token)
        self._own_renewer = LeaseRenewer(
            lease,
            kind=self.kind,
            name=self.name,
            token=token,
            # A turn ends by itself, so it needs no owner.
            owner=Owner(None, self),
            clock=self._connection.clock,
            renew=_checking(self),
            lost_codes=TURN_ENDED,
            on_state=self._on_state,
        )
        self._connection.lose_with_cluster(self._own_renewer)
        self._own_renewer.start()
        self._raise_if_lost()
        return token

    async def _release(self) -> None:
        """Finish the turn."""
        grant = self._grant
        if grant is None:
            raise RuntimeError(f'turn in fifo "{self.name}" is not held')
        self._raise_if_lost()
        self._grant = None
        if self._scope is not None:
            self._scope.disarm()
        self._renewer.stop()
        request = operations.finish_turn(self.name, self._ticket, token=grant.token)
        limit_ms = max(1_000, self._renewer.lease.ends_ms - self._connection.clock())
        finishing = self._connection.in_background(self._finish(request, limit_ms))
        await asyncio.wait({finishing}, timeout=RELEASE_TIMEOUT_MS / 1_000)
        # The task is cancelled if the client is closed.
        if finishing.done() and not finishing.cancelled() and (refusal := finishing.result()):
            detail = f'turn in fifo "{self.name}" was over: {refusal.detail}'
            raise LockLost(detail, kind=self.kind, name=self.name, token=grant.token)

    async def _lease(self) -> Lease:
        """Read the remaining time of the turn, which has started while the client waited."""
        sent_ms = self._connection.clock()
        request = operations.get_fifo_ticket(self.name, self._ticket)
        ends_in_ms = (await self._connection.send(request)).ends_in_ms
        return Lease(
            YEAR_MS if ends_in_ms is None else ends_in_ms,
            sent_ms=sent_ms,
            margin_ms_max=MARGIN_MS_MAX,
            interval_ms=CHECK_INTERVAL_MS,
        )

    async def _finish(self, request: Request, limit_ms: int) -> Refused | None:
        try:
            await self._connection.call(request, timeout_ms=limit_ms)
        except Refused as error:
            return error
        except CoterieError:
            # The turn ends after `done_timeout`.
            return None
        return None

    async def _leave_unknown(self, request: ApiRequest[FifoJoined]) -> None:
        """Delete the ticket of a request whose outcome is unknown."""
        try:
            joined = await self._connection.send(request, timeout_ms=RELEASE_TIMEOUT_MS)
        except CoterieError:
            # It ends after `wait_timeout`.
            return
        await self._leave_queue(joined.ticket)

    async def _leave_queue(self, ticket: str) -> None:
        with contextlib.suppress(CoterieError):
            await self._connection.call(
                operations.leave_fifo(self.name, ticket), timeout_ms=RELEASE_TIMEOUT_MS
            )

    def _forgotten(self) -> None:
        if self._own_renewer is not None:
            self._own_renewer.stop()


def _checking(turn: AsyncTurn) -> Callable[[int], Awaitable[Renewal]]:
    """Return a function that checks a turn instead of renewing it, without a reference to it."""
    connection = turn._connection
    request = operations.get_fifo_ticket(turn.name, turn._ticket)

    async def check(timeout_ms: int) -> Renewal:
        try:
            await connection.call(request, timeout_ms=timeout_ms)
        except CoterieError as error:
            if isinstance(error, Refused) and error.code in TURN_ENDED:
                raise
        # It does not extend the turn.
        return Renewal(expires_in_ms=None, sent_ms=connection.clock())

    return check
