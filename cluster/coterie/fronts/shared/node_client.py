"""Send commands to the node for clients that do not expect elections.

The original systems are single processes, and many of their clients exit after an error. Therefore a
request waits here until there is a leader. A request that may have taken effect is never sent again;
the node itself repeats it under the same id.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from coterie.api.schema.base import Command, Outcome
from coterie.errors import CoterieError, Overloaded, ShuttingDown, Timeout
from coterie.host.clock import monotonic
from coterie.machine.machine import Machine
from coterie.machine.undo import undo
from coterie.node.api import NodeApi
from coterie.node.pending import OnReply, Reply, RequestFailed

TIMEOUT_S: Final = 60.0
_RETRY_EVERY_S: Final = 0.05


class Guard(Protocol):
    """Checks what the clients of a front may do."""

    def __call__(self, command: Command | None, kind: str, name: str) -> None:
        """Return if they may execute a command, or read objects if it is None.

        Raises:
            Refused: a right is missing.
        """


class NodeClient:
    """Executes commands and reads, and waits while there is no leader.

    Args:
        guard: None if clients may do everything.
        kind: of the objects that clients read.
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
            self._node, guard=self._guard, kind=kind, timeout_s=self._timeout_s, clock=self._clock
        )

    @property
    def machine(self) -> Machine:
        """Local state, which may be stale; see `read`."""
        return self._node.machine

    async def execute(self, command: Command, *, key: str | None = None) -> Outcome:
        """Execute a command, and return its outcome. Its `wait_ms` is added to our timeout.

        If this is cancelled, a waiting request leaves its queue, and a grant is undone.

        Raises:
            CoterieError: no response; if it is `definite`, the command had no effect.
        """

        def submit(on_reply: OnReply) -> int:
            left_ms = max(1, round((until_s - self._clock()) * 1000))
            return self._node.submit(
                command, on_reply, timeout_ms=left_ms, key=key, waits_for_leader=True
            )

        if self._guard is not None:
            self._guard(command, "", "")
        until_s = self._clock() + self._timeout_s
        while True:
            error: CoterieError
            try:
                reply = await self._send(submit, key)
            except Overloaded as full:
                error = full
            else:
                if not isinstance(reply, RequestFailed):
                    assert reply.outcome is not None
                    return reply.outcome
                error = reply.error
            may_retry = error.definite and error.retryable and not isinstance(error, ShuttingDown)
            if not may_retry or self._clock() + _RETRY_EVERY_S >= until_s:
                raise error
            await asyncio.sleep(_RETRY_EVERY_S)

    async def read(self, name: str = "") -> Machine:
        """Return the local state when it contains everything acknowledged before this call.

        Args:
            name: of the object to read; by default, the clients need the right to read all of them.

        Raises:
            CoterieError: there was no leader in time.
        """
        until_s = self._clock() + self._timeout_s
        error: CoterieError = Timeout("the cluster did not respond")
        while (left_s := until_s - self._clock()) > 0:
            loop = asyncio.get_running_loop()
            future: asyncio.Future[Reply] = loop.create_future()
            self._node.read(_resolver(future), timeout_ms=max(1, round(left_s * 1000)))
            reply = await future
            if not isinstance(reply, RequestFailed):
                if self._guard is not None:
                    self._guard(None, self._kind, name)
                return self._node.machine
            error = reply.error
            if isinstance(error, ShuttingDown):
                break
            await asyncio.sleep(_RETRY_EVERY_S)
        raise error

    async def _send(self, submit: Callable[[OnReply], int], key: str | None) -> Reply:
        future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        handle = submit(_resolver(future))
        try:
            return await future
        except asyncio.CancelledError:
            if future.cancelled() or not future.done():
                self._node.abandon(handle)
            elif key is None:
                # The response arrived, but is lost now.
                self._undo(future.result())
            raise

    def _undo(self, reply: Reply) -> None:
        if isinstance(reply, RequestFailed) or reply.outcome is None:
            return
        for command in undo(reply.outcome):
            self._node.issue(command)


def _resolver(future: asyncio.Future[Reply]) -> OnReply:
    def resolve(reply: Reply) -> None:
        if not future.done():
            future.set_result(reply)

    return resolve
