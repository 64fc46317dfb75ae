"""Pushes about a session, to the channel that has opened or renewed it last.

A push only saves time: the next renewal reports the same. Pushes can therefore be dropped, and nothing
is stored for them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol

from msgspec.structs import replace
from sortedcontainers import SortedList

from coterie.api.channel import SESSIONS_MAX, SessionExpiring
from coterie.gateway.context import Context, Credentials
from coterie.gateway.events.matching import event_fields
from coterie.net.http import HttpConnection

PUSHES_MAX: Final = 2_000
"""Limit of events, and of warnings, after one round of the node. The end of a session is always pushed."""

_WARNING_PART: Final = 3
"""A session is expiring in the last third of its TTL."""

_ENDS: Final = frozenset({"expired", "closed"})
_LOSSES: Final = frozenset({"expired", "closed", "ending", "lost", "revoked", "removed"})


class Subscriber(Protocol):
    """A channel; see `connection.Channel`."""

    connection: HttpConnection
    sessions: set[str]
    credentials: dict[str, Credentials]

    def push(self, id: int, name: str, data: object, index: int | None) -> None: ...


@dataclass(slots=True)
class _Subscription:
    """The channel and principal of a session's last renewal, and the cluster time to check its deadline."""

    channel: Subscriber
    principal: str
    check_ms: int | None = None


class SessionPushes:
    """The sessions of all channels of a node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._scheduler = context.scheduler
        self._node = context.node
        self._subscriptions: dict[str, _Subscription] = {}
        # Pairs of `check_ms` and session.
        self._checks = SortedList()
        self._seen = 0
        self.close = self._node.on_applied(self._on_applied)

    def subscribe(self, session: str, channel: Subscriber, principal: str) -> None:
        """Push to the channel of an operation that has opened or renewed the session."""
        if session in channel.sessions:
            subscription = self._subscriptions[session]
            subscription.principal = principal
        else:
            if not self._subscriptions:
                self._seen = self._node.machine.index
            self.unsubscribe(session)
            if len(channel.sessions) >= SESSIONS_MAX:
                return
            channel.sessions.add(session)
            subscription = self._subscriptions[session] = _Subscription(channel, principal)
        if subscription.check_ms is None:
            self._check(session)

    def unsubscribe(self, session: str) -> None:
        """Stop the pushes of a session, if there are any."""
        subscription = self._subscriptions.pop(session, None)
        if subscription is not None:
            subscription.channel.sessions.remove(session)
            if subscription.check_ms is not None:
                self._checks.remove((subscription.check_ms, session))

    def _on_applied(self) -> None:
        if self._subscriptions:
            self._scheduler.after_responses(self._examine)

    def _examine(self) -> None:
        """Push the events of new log entries, and the warnings that are due."""
        machine, left = self._node.machine, PUSHES_MAX
        for index, events in machine.history.after(self._seen):
            for seq, event in enumerate(events):
                if event.what in _LOSSES and (
                    subscription := self._subscriptions.get(event.session or "")
                ):
                    if event.what == "ending":
                        # Its grants go to other sessions from now on, so its client must stop now.
                        event = replace(event, what=dict(event.more)["why"], more=())
                    is_end = event.what in _ENDS
                    if left or is_end:
                        left -= bool(left)
                        self._push(subscription, event.what, event_fields(index, seq, event), index)
                    if is_end:
                        self.unsubscribe(event.name)
        self._seen = machine.index
        for _ in range(PUSHES_MAX):
            if not self._checks or self._checks[0][0] > machine.now_ms:
                break
            self._check(self._checks.pop(0)[1])

    def _check(self, id: str) -> None:
        """Warn if the session is expiring; otherwise schedule the next check."""
        machine, subscription = self._node.machine, self._subscriptions[id]
        subscription.check_ms = None
        session = machine.sessions.get(id)
        if session is None:
            self.unsubscribe(id)
            return
        check_ms = session.deadline_ms - session.ttl_ms // _WARNING_PART
        if check_ms > machine.now_ms:
            subscription.check_ms = check_ms
            self._checks.add((check_ms, id))
        else:
            data = SessionExpiring(id, max(0, session.deadline_ms - machine.now_ms))
            self._push(subscription, "expiring", data, machine.index)

    def _push(self, subscription: _Subscription, name: str, data: object, index: int) -> None:
        channel = subscription.channel
        credentials = channel.credentials[subscription.principal]
        if not channel.connection.writing_paused and not self._context.has_new_rights(credentials):
            channel.push(0, name, data, index)
