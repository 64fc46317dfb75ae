"""FIFO queues: wait for a turn, and finish it.

fifo = client.fifo("checkout")
await fifo.create(done_timeout="5m")
async with fifo.turn(wait="1m") as turn:
pay(cart, turn.token)
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar

from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import Acquirable, Grant
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.renewer import LeaseRenewer, OnState, Owner
from coterie.client.objects import BaseObject
from coterie.client.refusals import NotFound, NotYourTurn
from coterie.client.rpc.retry import POLL_MS_MOST, Request, is_refused, new_key, path_of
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


class Fifo(BaseObject):
    """A FIFO queue.

    Examples:
        >>> checkout = client.fifo("checkout")
        >>> settings = await checkout.create()
        >>> async with checkout.turn(wait="5m") as turn:
        ...     print(turn.state)
        held
    """

    collection: ClassVar[str] = "fifos"

    async def create(
        self,
        *,
        wait_timeout: Length | None = None,
        accept_timeout: Length | None = None,
        done_timeout: Length | None = None,
        unused_destroy_timeout: Length | None = None,
        allow_overrides: bool | None = None,
    ) -> dict[str, Any]:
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
            {...'done_timeout_ms': 120000, ...}
        """
        body: dict[str, object] = {"name": self.name}
        timeouts = {
            "wait_timeout": wait_timeout,
            "accept_timeout": accept_timeout,
            "done_timeout": done_timeout,
            "unused_destroy_timeout": unused_destroy_timeout,
        }
        body |= {
            name: f"{ms_of(timeout, name)}ms"
            for name, timeout in timeouts.items()
            if timeout is not None
        }
        if allow_overrides is not None:
            body["allow_overrides"] = allow_overrides
        request = Request("POST", path_of("fifos"), body, key=new_key())
        return (await self.client.call(request)).body

    async def show(self) -> dict[str, Any]:
        """Return the settings and the first page of the queue.

        Raises:
            FifoNotFound: the queue does not exist.

        Examples:
            >>> settings = await client.fifo("checkout").create()
            >>> await client.fifo("checkout").show()
            {'fifo': 'checkout', ...}
        """
        return await self._call("GET")

    async def delete(self, *, force: bool = False) -> None:
        """Delete the queue. With `force`, delete it even if it has tickets.

        Raises:
            FifoInUse: it has tickets, and `force` is not set.

        Examples:
            >>> settings = await client.fifo("checkout").create()
            >>> await client.fifo("checkout").delete(force=True)
        """
        query = "?force=true" if force else ""
        request = Request("DELETE", path_of("fifos", self.name) + query, key=new_key())
        await self.client.call(request)

    def turn(self, *, wait: Length | None = None, on_state: OnState | None = None) -> Turn:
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
        return Turn(self, wait=wait, on_state=on_state)


class Turn(Acquirable):
    """A ticket of a FIFO queue, and the turn that follows. The turn ends after `done_timeout`.

    Attributes:
        ticket: id of the ticket; empty before the client joins the queue.

    Examples:
        >>> settings = await client.fifo("checkout").create()
        >>> async with client.fifo("checkout").turn() as turn:
        ...     await turn.status()
        {...'state': 'accepted', ...}
    """

    kind: ClassVar[str] = "turn"
    ticket: str

    def __init__(self, fifo: Fifo, *, wait: Length | None = None, on_state: OnState | None = None):
        super().__init__(fifo.name, on_state=on_state)
        self.fifo = fifo
        self._wait = wait

    def _clear(self) -> None:
        super()._clear()
        self.ticket = ""
        self._own_renewer: LeaseRenewer | None = None

    @property
    def _renewer(self) -> LeaseRenewer:
        if self._own_renewer is None:
            raise RuntimeError("the turn is not acquired; use `async with` or `await acquire()`")
        return self._own_renewer

    async def status(self) -> dict[str, Any]:
        """Return `state`, `position`, `ahead` and `eta_ms` of the ticket.

        Examples:
            >>> settings = await client.fifo("checkout").create()
            >>> async with client.fifo("checkout").turn() as turn:
            ...     await turn.status()
            {...'state': 'accepted', ...}
        """
        return await self.fifo._call("GET", None, "tickets", self.ticket)

    async def _acquire(self, wait: Length | None) -> int:
        """Join the queue and wait for the turn. If it does not come in time, leave the queue."""
        client = self.fifo.client
        wait = self._wait if wait is None else wait
        until_ms = None if wait is None else client.clock() + ms_of(wait, "wait")
        request = Request("POST", path_of("fifos", self.name, "tickets"), {}, key=new_key())
        try:
            self.ticket = (await client.call(request)).body["ticket"]
        except (asyncio.CancelledError, Indefinite):
            # There may be a ticket. When its turn came, it would block the queue.
            client._in_background(self._leave_unknown(request))
            raise
        try:
            token = await self._accept(until_ms)
            lease = await self._lease()
        except BaseException:
            client._in_background(self._leave_queue(self.ticket))
            raise
        self._why_lost = None
        self._grant = Grant(token, {"ticket": self.ticket})
        self._own_renewer = LeaseRenewer(
            lease,
            kind=self.kind,
            name=self.name,
            token=token,
            # A turn ends by itself, so it needs no owner.
            owner=Owner(None, self),
            clock=client.clock,
            renew=_checking(self),
            lost_codes=TURN_ENDED,
            on_state=self._on_state,
        )
        client._lose_with_cluster(self._own_renewer)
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
        path = path_of("fifos", self.name, "tickets", self.ticket, "done")
        request = Request("POST", path, {"token": grant.token}, key=new_key())
        limit_ms = max(1_000, self._renewer.lease.ends_ms - self.fifo.client.clock())
        finishing = self.fifo.client._in_background(self._finish(request, limit_ms))
        await asyncio.wait({finishing}, timeout=RELEASE_TIMEOUT_MS / 1_000)
        # The task is cancelled if the client is closed.
        if finishing.done() and not finishing.cancelled() and (refusal := finishing.result()):
            detail = f'turn in fifo "{self.name}" was over: {refusal.detail}'
            raise LockLost(detail, kind=self.kind, name=self.name, token=grant.token)

    async def _accept(self, until_ms: int | None) -> int:
        """Wait for the turn, and return its fencing token."""
        client = self.fifo.client
        path = path_of("fifos", self.name, "tickets", self.ticket, "wait")
        while True:
            left_ms = POLL_MS_MOST
            if until_ms is not None:
                left_ms = min(left_ms, max(0, until_ms - client.clock()))
            # Repeating the request returns the same turn.
            request = Request(
                "POST", path, {"wait": f"{left_ms}ms"}, wait_ms=left_ms, is_repeatable=True
            )
            try:
                token: int = (await client.call(request)).body["token"]
            except Refused as error:
                is_late = until_ms is not None and client.clock() >= until_ms
                if error.code == "withdrawn" or (isinstance(error, NotYourTurn) and not is_late):
                    continue
                raise
            return token

    async def _lease(self) -> Lease:
        """Read the remaining time of the turn, which has started while the client waited."""
        sent_ms = self.fifo.client.clock()
        ends_in_ms = (await self.status())["ends_in_ms"]
        return Lease(
            YEAR_MS if ends_in_ms is None else ends_in_ms,
            sent_ms=sent_ms,
            margin_ms_max=MARGIN_MS_MAX,
            interval_ms=CHECK_INTERVAL_MS,
        )

    async def _finish(self, request: Request, limit_ms: int) -> Refused | None:
        try:
            await self.fifo.client.call(request, timeout_ms=limit_ms)
        except Refused as error:
            return error
        except CoterieError:
            # The turn ends after `done_timeout`.
            return None
        return None

    async def _leave_unknown(self, request: Request) -> None:
        """Delete the ticket of a request whose outcome is unknown."""
        try:
            response = await self.fifo.client.call(request, timeout_ms=RELEASE_TIMEOUT_MS)
            ticket: str = response.body["ticket"]
        except CoterieError:
            # It ends after `wait_timeout`.
            return
        await self._leave_queue(ticket)

    async def _leave_queue(self, ticket: str) -> None:
        path = path_of("fifos", self.name, "tickets", ticket)
        try:
            await self.fifo.client.call(
                Request("DELETE", path, key=new_key()), timeout_ms=RELEASE_TIMEOUT_MS
            )
        except (NotFound, CoterieError):
            return

    def _forgotten(self) -> None:
        if self._own_renewer is not None:
            self._own_renewer.stop()


def _checking(turn: Turn) -> Callable[[int], Awaitable[Renewal]]:
    """Return a function that checks a turn instead of renewing it, without a reference to it."""
    client = turn.fifo.client
    request = Request("GET", path_of("fifos", turn.name, "tickets", turn.ticket))

    async def check(timeout_ms: int) -> Renewal:
        try:
            await client.call(request, timeout_ms=timeout_ms)
        except CoterieError as error:
            if is_refused(error) and error.code in TURN_ENDED:
                raise
        # It does not extend the turn.
        return Renewal(expires_in_ms=0, sent_ms=client.clock())

    return check
