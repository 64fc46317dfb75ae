"""Polls: requests that wait at this node until a numbered hold is granted or refused.

Only the first acquire of a hold is written to the log. The hold then waits in the replicated state, and a poll
merely watches it. So the end of a poll, of its connection or of this node changes nothing.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from coterie.api.holds import HoldWaiting
from coterie.api.schema.base import Outcome, Refusal
from coterie.errors import ShuttingDown
from coterie.machine.holds import Acquire
from coterie.node.api import NodeApi
from coterie.node.pending import OnReply, Reply, RequestAnswered, RequestFailed


@dataclass(slots=True, eq=False)
class Poll:
    """One request.

    Attributes:
        timer: ends it; None until the hold is known to wait.
        refusal: the end of the hold's wait, which the state does not keep.
    """

    command: Acquire
    length_s: float
    on_reply: OnReply
    timer: asyncio.TimerHandle | None = None
    refusal: Refusal | None = None

    @property
    def hold(self) -> tuple[str, int | None]:
        """Session and number."""
        return self.command.session, self.command.hold


class Polls:
    """All polls of a gateway."""

    def __init__(self, node: NodeApi, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        self._by_hold: dict[tuple[str, int | None], dict[Poll, None]] = {}
        self._decisions = node.machine.core.decisions
        self._seen = self._decisions.total
        self._is_draining = False
        self._unsubscribe = node.on_applied(self._on_applied)

    def add(self, poll: Poll) -> None:
        """Add a poll, so that it misses no refusal. `watch` or `discard` must follow."""
        self._by_hold.setdefault(poll.hold, {})[poll] = None

    def watch(self, poll: Poll, reply: Reply) -> None:
        """Reply once with the state of the hold, as soon as it does not wait or the poll is over.

        Args:
            reply: the node's reply to the acquire that has made the hold wait, or to a read.
        """
        if poll not in self._by_hold.get(poll.hold, ()):
            return
        if isinstance(reply, RequestAnswered):
            self._on_applied()  # The same round may have refused the hold.
            poll.timer = self._loop.call_later(poll.length_s, self._examine, poll, True)
            self._examine(poll)
        else:
            self._reply(poll, reply)

    def discard(self, poll: Poll) -> None:
        """End a poll without a reply, unless it has ended."""
        polls = self._by_hold.get(poll.hold, {})
        polls.pop(poll, None)
        if not polls:
            self._by_hold.pop(poll.hold, None)
        if poll.timer is not None:
            poll.timer.cancel()

    def drain(self) -> None:
        """Send the clients of all polls to other nodes, now and in the future."""
        self._is_draining = True
        self._unsubscribe()
        self._examine_all()

    def _on_applied(self) -> None:
        decisions = self._node.machine.core.decisions
        # A snapshot replaces the whole state.
        new = decisions.since(self._seen) if decisions is self._decisions else None
        self._decisions, self._seen = decisions, decisions.total
        if new is None:
            self._examine_all()
            return
        for session, number, refusal in new:
            for poll in list(self._by_hold.get((session, number), ())):
                poll.refusal = refusal
                self._examine(poll)

    def _examine_all(self) -> None:
        for poll in [poll for polls in self._by_hold.values() for poll in polls]:
            self._examine(poll)

    def _examine(self, poll: Poll, is_over: bool = False) -> None:
        if poll.timer is None:
            return
        node = self._node
        state: Outcome | None = poll.refusal or node.machine.holds.state(
            poll.command, node.now_ms()
        )
        if is_over or type(state) is not HoldWaiting:
            self._reply(poll, RequestAnswered(state, node.machine.index))
        elif self._is_draining:
            detail = (
                "this node is shutting down; the hold still waits, so repeat the request at another"
            )
            self._reply(poll, RequestFailed(ShuttingDown(detail, definite=False)))

    def _reply(self, poll: Poll, reply: Reply) -> None:
        self.discard(poll)
        poll.on_reply(reply)
