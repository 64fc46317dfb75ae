"""Send commands to the node for clients that do not expect elections.

The original systems are single processes, and many of their clients exit after an error. Therefore a
request waits here until there is a leader. A request that may have taken effect is never sent again;
the node itself repeats it under the same id.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from contextvars import copy_context
from typing import Any, Final, Protocol, cast

from coterie.api.jobs import JobNotFound
from coterie.api.schema.base import Command, Outcome
from coterie.api.sessions import KeepAlive, KeepAliveMany
from coterie.errors import (
    CoterieError,
    DiskFull,
    MemoryFull,
    NotReady,
    Refused,
    ShuttingDown,
    Timeout,
)
from coterie.host.clock import monotonic
from coterie.machine.kernel.outcomes import size_of
from coterie.machine.machine import Machine
from coterie.machine.undo import undo
from coterie.node.api import NodeApi
from coterie.node.pending import OnReply, Reply, RequestFailed, ignore_reply
from coterie.node.window import places_of

TIMEOUT_S: Final = 60.0
_RETRY_EVERY_S: Final = 0.05
_LASTING: Final = (DiskFull, MemoryFull, NotReady, ShuttingDown)
"""Errors that do not end soon, so the client gets them at once."""


class Guard(Protocol):
    """Checks what the clients of a front may do, and writes the audit log."""

    @property
    def principal(self) -> str:
        """Name of the principal of the clients."""

    @property
    def mark(self) -> str:
        """End of the ids of its sessions; empty if the clients have no token."""

    def check(self, command: Command) -> Sequence[Any]:
        """Return the rights that allow a command.

        Raises:
            Refused: a right is missing, or this node does not know the job of the command.
        """

    def check_read(self, kind: str, name: str) -> None:
        """Raise Refused unless the clients may read an object."""

    def waiting(self, command: Command, end: Callable[[], object]) -> AbstractContextManager[None]:
        """Call `end` if the clients lose a right that a waiting command needs."""

    def record(self, command: Command, needs: Sequence[Any], reply: Reply | None) -> None:
        """Log a command that was submitted. Without a reply, the client has disconnected."""


def is_forbidden(error: BaseException) -> bool:
    """Return whether a request was refused because a right is missing."""
    return isinstance(error, Refused) and error.code == "forbidden"


class NodeClient:
    """Executes commands and reads, and waits while there is no leader.

    Args:
        guard: None if clients may do everything.
        kind: the kind of the objects that clients read.
        timeout_s: how long a request may wait for a leader, or for space in a full queue.
        clock: monotonic time in seconds.
    """

    def __init__(
        self,
        node: NodeApi,
        *,
        guard: Guard | None = None,
        kind: str = "",
        timeout_s: float = TIMEOUT_S,
        clock: Callable[[], float] = monotonic,
    ):
        self._node = node
        self._guard = guard
        self._kind = kind
        self._timeout_s = timeout_s
        self._clock = clock

    def of(self, kind: str) -> NodeClient:
        """Return a client for a front that serves this kind of objects."""
        return NodeClient(
            self._node,
            guard=self._guard,
            kind=kind,
            timeout_s=self._timeout_s,
            clock=self._clock,
        )

    @property
    def machine(self) -> Machine:
        """Local state, which may be stale; see `read`."""
        return self._node.machine

    @property
    def mark(self) -> str:
        """End of the ids of the sessions of this client; empty if it has no token."""
        return "" if self._guard is None else self._guard.mark

    async def execute(self, command: Command, *, key: str | None = None) -> Outcome:
        """Execute a command, and return its outcome. Its `wait_ms` is added to our timeout.

        If this is cancelled, a waiting request leaves its queue, and a grant is undone.

        Raises:
            CoterieError: no response; if it is `definite`, the command had no effect.
        """
        until_s, is_current = self._clock() + self._timeout_s, False
        while True:
            try:
                if command.is_urgent or command.renews or getattr(command, "wait_ms", 0) > 0:
                    return await self._attempt(command, key, until_s)
                return await self._attempt_in_window(command, key, until_s)
            except CoterieError as error:
                if isinstance(error, Refused) and error.code == JobNotFound.code:
                    # Rights depend on the tube of the job, which this node may not know yet.
                    if is_current:
                        return JobNotFound(cast(int, error.reason["job"]))
                    await self._catch_up()
                    is_current = True
                    continue
                may_retry = error.definite and error.retryable
                is_late = self._clock() + _RETRY_EVERY_S >= until_s
                if not may_retry or is_late or isinstance(error, _LASTING):
                    raise
            await asyncio.sleep(_RETRY_EVERY_S)

    def issue(self, command: Command, on_reply: OnReply = ignore_reply) -> None:
        """Complete what a client was allowed to begin; see `NodeApi.issue`."""
        guard, context = self._guard, copy_context()

        def record(reply: Reply) -> None:
            if guard is not None:
                context.run(guard.record, command, (), reply)
            on_reply(reply)

        self._node.issue(command, record)

    async def read(self, name: str = "") -> Machine:
        """Return the local state when it contains everything acknowledged before this call.

        Args:
            name: the name of the object to read; by default, the clients need the right to read all of them.

        Raises:
            CoterieError: there was no leader in time, or a right is missing.
        """
        await self._catch_up()
        if self._guard is not None:
            self._guard.check_read(self._kind, name)
        return self._node.machine

    async def _catch_up(self) -> None:
        until_s = self._clock() + self._timeout_s
        error: CoterieError = Timeout("the cluster did not respond")
        while (left_s := until_s - self._clock()) > 0:
            loop = asyncio.get_running_loop()
            future: asyncio.Future[Reply] = loop.create_future()
            self._node.read(_resolver(future), timeout_ms=max(1, round(left_s * 1000)))
            reply = await future
            if not isinstance(reply, RequestFailed):
                return
            error = reply.error
            if isinstance(error, ShuttingDown):
                break
            await asyncio.sleep(_RETRY_EVERY_S)
        raise error

    async def _attempt_in_window(
        self, command: Command, key: str | None, until_s: float
    ) -> Outcome:
        """Wait for room in the window of the node first: the older protocols cannot report overload."""
        window, entered = self._node.window, asyncio.Event()
        # With the name of an API client, these writes would take each place that becomes free.
        owner = f"front {self._guard.principal if self._guard else ''}"
        places = places_of(command.size, size_of(command))
        window.resize(self._clock())
        window.queue(owner, places, entered.set)
        try:
            await entered.wait()
            return await self._attempt(command, key, until_s)
        finally:
            if entered.is_set():
                window.leave(owner, places)
            else:
                window.withdraw(owner, entered.set)

    async def _attempt(self, command: Command, key: str | None, until_s: float) -> Outcome:
        guard = self._guard
        needs = () if guard is None else guard.check(command)
        future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        handle = self._node.submit(
            command,
            _resolver(future),
            timeout_ms=max(1, round((until_s - self._clock()) * 1000)),
            key=key,
            waits_for_leader=True,
            principal="" if guard is None else guard.principal,
        )
        try:
            if guard is not None and getattr(command, "wait_ms", 0) > 0:
                await self._wait(guard, command, future)
            reply = await future
        except (asyncio.CancelledError, Refused) as error:
            is_refused = isinstance(error, Refused)
            if future.cancelled() or not future.done():
                self._node.abandon(handle, is_cancelled=is_refused)
            elif key is None or is_refused:
                # The response arrived, but is lost now.
                self._undo(future.result(), has_key=key is not None)
            raise
        finally:
            if guard is not None and not isinstance(command, KeepAlive | KeepAliveMany):
                is_answered = future.done() and not future.cancelled()
                guard.record(command, needs, future.result() if is_answered else None)
        if isinstance(reply, RequestFailed):
            raise reply.error
        assert reply.outcome is not None
        return reply.outcome

    async def _wait(self, guard: Guard, command: Command, future: asyncio.Future[Reply]) -> None:
        """Wait for a reply; raise Refused if the client loses a right before it gets the reply."""
        woken = asyncio.Event()
        future.add_done_callback(lambda _: woken.set())
        while not future.done():
            woken.clear()
            with guard.waiting(command, woken.set):
                await woken.wait()
            guard.check(command)

    def _undo(self, reply: Reply, *, has_key: bool) -> None:
        if isinstance(reply, RequestFailed) or reply.outcome is None:
            return
        principal = "" if self._guard is None else self._guard.principal
        for command in undo(reply.outcome, has_key=has_key):
            self._node.issue(command, principal=principal)


def _resolver(future: asyncio.Future[Reply]) -> OnReply:
    def resolve(reply: Reply) -> None:
        if not future.done():
            future.set_result(reply)

    return resolve
