"""Watchers: streams of events from the node's event log.

A watcher is a filter and a cursor, and has no queue. The hub examines each new log entry once, and
wakes only the watchers with matching events, so idle watchers cost nothing. If the event log no longer
has events that a watcher has not received, the watcher gets a `resync` message.

A current watcher has received all matching events up to `Hub.seen`. Any other watcher has its own
cursor, which may also be ahead of this node if the client comes from another one. Then it waits.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from coterie.api.watch import WatchEnded, WatchOpened, WatchResync
from coterie.gateway.events.matching import (
    EntryEvents,
    Filter,
    SubscriberIndex,
    event_message,
    message,
)
from coterie.gateway.lanes import refusal
from coterie.gateway.replies import Problem
from coterie.machine.kernel.events import Event, EventLog
from coterie.node.api import NodeApi
from coterie.shares import EVERYBODY, FairQuota

NOTIFY_EVERY_S: Final = 0.005
"""Minimum time between two examinations of new entries."""

FEW_WATCHERS: Final = 32
"""While a read waits, such as for the result of a job, each entry is examined at once if there are at most this many
watchers. An examination visits all of them."""

MATCHED_MAX: Final = 5_000
"""Maximum number of new events to match centrally. If there are more, wake all watchers."""

ENTRIES_KEPT: Final = 8
EVENTS_KEPT_MAX: Final = 20_000
"""Limits of the cache of new entries, which many watchers read at about the same time."""

NO_LEADER_MS: Final = 3_000
"""End streams if this node has not known a leader for this time: another node may have one."""

CHUNK_EVENTS_MAX: Final = 2_000
CHUNK_BYTES_MAX: Final = 32 * 1024
RETRY_MS: Final = 1_000


class Watcher:
    """One stream of events.

    Attributes:
        cursor: it has received all events up to this position; unused while it is current.
        is_current: it has received all events up to `Hub.seen`.
        sent: last id that was sent.
        woken: there may be new events.
    """

    __slots__ = ("_hub", "_rest", "cursor", "filter", "is_current", "owner", "sent", "woken")

    def __init__(self, hub: Hub, wanted: Filter, cursor: int, owner: str) -> None:
        self._hub = hub
        self.owner = owner
        self.filter = wanted
        self.cursor = cursor
        self.is_current = False
        self.sent = cursor
        self.woken = asyncio.Event()
        # The events of the entry after the cursor that did not fit into a chunk.
        self._rest = range(0)

    def opening(self) -> bytes:
        """Return the first message, with the position where the stream starts."""
        data = WatchOpened(self.cursor, self._hub.seen)
        return message("open", data, self.cursor, retry_ms=RETRY_MS)

    def heartbeat(self) -> bytes:
        """Return a heartbeat. It has a new id if the position has changed without matching events."""
        if self.is_current and self._hub.seen > self.sent:
            self.sent = self._hub.seen
            return b": still here\nid: %d\n\n" % self.sent
        return b": still here\n\n"

    def chunk(self) -> bytes:
        """Return the next messages, up to a maximum size; empty if there are none."""
        hub = self._hub
        history = hub.history
        parts: list[bytes] = []
        size = examined = 0
        while not self.is_current:
            if self.cursor >= hub.seen:
                self.is_current = self.cursor == hub.seen
                break
            if self.cursor + 1 < history.first:
                return b"".join((*parts, self._resync(history)))
            for index, events in history.after(self.cursor):
                if index > hub.seen:
                    break
                if size >= CHUNK_BYTES_MAX or examined >= CHUNK_EVENTS_MAX:
                    # There are more events, so the result must not be empty.
                    return b"".join(parts) or b":\n\n"
                examined += len(events)
                for part in self._messages(index, events):
                    parts.append(part)
                    size += len(part)
                    if self._rest and size >= CHUNK_BYTES_MAX:
                        return b"".join(parts)
                    self.sent = self.sent if self._rest else index
                self.cursor = index
            self.cursor = hub.seen
        return b"".join(parts)

    def _messages(self, index: int, events: Sequence[Event]) -> Iterator[bytes]:
        """Iterate over the messages of an entry that were not sent yet, and keep `_rest` current."""
        if rest := self._rest:
            # The shared indexes of the entry may be gone, and making them for each chunk would be quadratic.
            for seq in rest:
                if self.filter.shows(events[seq]):
                    self._rest = range(seq + 1, rest.stop)
                    yield event_message(index, seq, events[seq], is_last=not self._rest)
            return
        entry = self._hub.entry(index, events)
        shown = entry.shown(self.filter)
        for seq in shown:
            self._rest = range(seq + 1, shown[-1] + 1)
            yield entry.message(seq, is_last=not self._rest)

    def _resync(self, history: EventLog) -> bytes:
        """Return the message that events are lost, and continue with new ones."""
        lost_after, self.cursor = self.cursor, max(self._hub.seen, history.first - 1)
        self.sent, self._rest = self.cursor, range(0)
        return message("resync", WatchResync(lost_after, self.cursor), self.cursor)


class Hub:
    """All watchers of one node.

    Attributes:
        seen: position of the last entry that was examined.
        is_closing: refuse new watchers, and end the streams.
        quota: the number of watchers by owner.
        too_slow: number of watchers that did not read.
    """

    def __init__(
        self, node: NodeApi, loop: asyncio.AbstractEventLoop, *, watchers_max: int
    ) -> None:
        self._node = node
        self._loop = loop
        self.quota = FairQuota(watchers_max)
        self._watchers: SubscriberIndex[Watcher] = SubscriberIndex()
        self._entries: deque[EntryEvents] = deque(maxlen=ENTRIES_KEPT)
        self._unsubscribe = node.on_applied(self._on_applied)
        self._timer: asyncio.TimerHandle | None = None
        self._notified_at = float("-inf")
        self._waiting_reads = 0
        self.seen = node.machine.index
        self.is_closing = False
        self.too_slow = 0

    def __len__(self) -> int:
        return len(self._watchers)

    @property
    def history(self) -> EventLog:
        """Event log of the node. It is replaced when the node loads a snapshot."""
        return self._node.machine.history

    def enter(self, wanted: Filter, after: int | None, owner: str = EVERYBODY) -> Watcher:
        """Add a watcher. Call `leave` when it ends.

        Args:
            after: start after this position; None: now.

        Raises:
            Problem: there are too many, or the node shuts down.
        """
        if self.is_closing:
            raise Problem("shutting_down", "this node is shutting down; watch another one")
        if not self.quota.take(owner):
            raise refusal(self._node, self.quota, owner, "watchers")
        self._dispatch()
        watcher = Watcher(self, wanted, self.seen if after is None else after, owner)
        self._watchers.enter(watcher, wanted)
        return watcher

    def leave(self, watcher: Watcher) -> None:
        """Remove a watcher."""
        self._watchers.leave(watcher)
        self.quota.add(watcher.owner, -1)
        if not self._watchers:
            self._entries.clear()

    async def next_event(self, wanted: Filter, owner: str) -> None:
        """Wait until there may be a new event that matches, or the node shuts down.

        Raises:
            Problem: as `enter`.
        """
        watcher = self.enter(wanted, None, owner)
        watcher.is_current = True
        self._waiting_reads += 1
        # `enter` has examined all entries, and the next one must not wait for an earlier timer.
        self._cancel_timer()
        try:
            await watcher.woken.wait()
        finally:
            self._waiting_reads -= 1
            self.leave(watcher)

    def entry(self, index: int, events: Sequence[Event]) -> EntryEvents:
        """Return the events of an entry, from the cache if it is new."""
        for entry in self._entries:
            if entry.events is events:
                return entry
        entry = EntryEvents(index, events)
        kept = self._entries
        if not kept or index > kept[-1].index:
            kept.append(entry)
            while len(kept) > 1 and sum(len(one.events) for one in kept) > EVENTS_KEPT_MAX:
                kept.popleft()
        return entry

    def close(self) -> None:
        """End all streams."""
        self.is_closing = True
        self._unsubscribe()
        self._cancel_timer()
        self._wake_all()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_applied(self) -> None:
        """Schedule an examination of new entries, if there are watchers."""
        if not self._watchers:
            return
        if self._timer is None and not self.is_closing:
            is_prompt = self._waiting_reads and len(self._watchers) <= FEW_WATCHERS
            delay = 0.0 if is_prompt else self._notified_at + NOTIFY_EVERY_S - self._loop.time()
            self._timer = self._loop.call_later(max(0.0, delay), self._notify)

    def _notify(self) -> None:
        self._timer = None
        self._notified_at = self._loop.time()
        self._dispatch()

    def _dispatch(self) -> None:
        """Examine new entries, and wake the watchers with matching events."""
        machine, before = self._node.machine, self.seen
        if machine.index <= before:
            return
        self.seen = machine.index
        if not self._watchers:
            return
        woken: dict[Watcher, None] = {}
        if before + 1 < machine.history.first:
            woken.update(dict.fromkeys(self._watchers))
        else:
            woken.update(dict.fromkeys(self._interested(machine.history, before)))
        for watcher in woken:
            if watcher.is_current:
                watcher.is_current, watcher.cursor = False, before
            watcher.woken.set()
        for watcher in self._watchers:
            # Watchers that are ahead wait until this node reaches their position.
            if not watcher.is_current and watcher.cursor <= self.seen:
                watcher.woken.set()

    def _interested(self, history: EventLog, before: int) -> Iterator[Watcher]:
        left = MATCHED_MAX
        for index, events in history.after(before):
            left -= len(events)
            if left < 0:
                yield from self._watchers
                return
            yield from self._watchers.interested(self.entry(index, events))

    def _wake_all(self) -> None:
        for watcher in self._watchers:
            watcher.woken.set()


GOODBYE: Final = message("bye", WatchEnded("this node is leaving"), None, retry_ms=RETRY_MS)
NEW_RIGHTS: Final = message("bye", WatchEnded("your rights have changed"), None, retry_ms=RETRY_MS)
NO_LEADER: Final = message("bye", WatchEnded("this node has no leader"), None, retry_ms=RETRY_MS)
