"""Find the watchers of an event, and the events of a watcher, without comparing all with all.

A log entry that releases a thousand locks takes two thousand steps for a thousand watchers of one lock
each, not a million.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from coterie.api.watch import END
from coterie.gateway.credentials.principals import Principal
from coterie.machine.kernel.events import Event, path_of

W = TypeVar("W")

FEW: Final = 16
"""Fewer events than this are searched faster than sorted."""


def keys_of(event: Event) -> tuple[str, ...]:
    """Return the keys of an event: the path of its object, and of the part of the object, if any."""
    object_path, path = path_of(event.kind, event.name), event.path
    return (path + END,) if path == object_path else (object_path + END, path + END)


class Filter(NamedTuple):
    """The events that a watcher wants. Both conditions must be true.

    Attributes:
        prefixes: a key of the event starts with one of them; empty: any event.
        session: the session of the event; None: any.
        reader: the client that gets the events; it gets only those that it may see. None: all events.
    """

    prefixes: tuple[str, ...]
    session: str | None
    reader: Principal | None = None

    def wants(self, event: Event, keys: Sequence[str]) -> bool:
        """Return whether an event matches.

        Args:
            keys: the index keys of the event; the caller has them already.
        """
        if self.session is not None and event.session != self.session:
            return False
        return not self.prefixes or any(key.startswith(self.prefixes) for key in keys)

    def shows(self, event: Event) -> bool:
        """Return whether an event matches, and its reader may see it."""
        return self.wants(event, keys_of(event)) and (
            self.reader is None or self.reader.may_see(event)
        )


class EntryEvents:
    """The events of one log entry, with keys, indexes and messages that all watchers share."""

    __slots__ = ("_by_key", "_by_session", "_messages", "events", "index", "keys")

    def __init__(self, index: int, events: Sequence[Event]) -> None:
        self.index = index
        self.events = events
        self.keys = [keys_of(event) for event in events]
        self._by_key: list[tuple[str, int]] | None = None
        self._by_session: dict[str | None, list[int]] | None = None
        self._messages: dict[tuple[int, bool], bytes] = {}

    def found(self, wanted: Filter) -> Sequence[int]:
        """Return the indexes of the events that match, in order."""
        events, keys = self.events, self.keys
        if len(events) < FEW:
            return [seq for seq, event in enumerate(events) if wanted.wants(event, keys[seq])]
        if wanted.session is not None:
            of_session = self._of_session(wanted.session)
            return [seq for seq in of_session if wanted.wants(events[seq], keys[seq])]
        if not wanted.prefixes:
            return range(len(events))
        if self._by_key is None:
            self._by_key = sorted(
                (key, seq) for seq, event_keys in enumerate(keys) for key in event_keys
            )
        by_key = self._by_key
        found: set[int] = set()
        for prefix in wanted.prefixes:
            at = bisect_left(by_key, (prefix, 0))
            while at < len(by_key) and by_key[at][0].startswith(prefix):
                found.add(by_key[at][1])
                at += 1
        return sorted(found)

    def shown(self, wanted: Filter) -> Sequence[int]:
        """Like `found`, but only those that the reader may see."""
        found, reader = self.found(wanted), wanted.reader
        return (
            found if reader is None else [seq for seq in found if reader.may_see(self.events[seq])]
        )

    def _of_session(self, session: str) -> Sequence[int]:
        if self._by_session is None:
            self._by_session = {}
            for seq, event in enumerate(self.events):
                self._by_session.setdefault(event.session, []).append(seq)
        return self._by_session.get(session, ())

    def message(self, seq: int, *, is_last: bool) -> bytes:
        """Return the message of an event; see `event_message`."""
        made = self._messages.get((seq, is_last))
        if made is None:
            made = event_message(self.index, seq, self.events[seq], is_last=is_last)
            self._messages[seq, is_last] = made
        return made


class SubscriberIndex(Generic[W]):
    """Watchers in order of arrival, indexed by their filters."""

    __slots__ = ("_all", "_by_prefix", "_by_session", "_lengths", "_unfiltered")

    def __init__(self) -> None:
        self._all: dict[W, Filter] = {}
        self._by_session: dict[str, dict[W, None]] = {}
        # Watchers without a session in their filter.
        self._by_prefix: dict[str, dict[W, None]] = {}
        self._unfiltered: dict[W, None] = {}
        self._lengths: Counter[int] = Counter()

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[W]:
        return iter(self._all)

    def enter(self, one: W, wanted: Filter) -> None:
        """Add a watcher."""
        self._all[one] = wanted
        if wanted.session is not None:
            self._by_session.setdefault(wanted.session, {})[one] = None
        elif not wanted.prefixes:
            self._unfiltered[one] = None
        else:
            for prefix in set(wanted.prefixes):
                self._by_prefix.setdefault(prefix, {})[one] = None
                self._lengths[len(prefix)] += 1

    def leave(self, one: W) -> None:
        """Remove a watcher, if it is there."""
        wanted = self._all.pop(one, None)
        if wanted is None:
            return
        if wanted.session is not None:
            _take(self._by_session, wanted.session, one)
        elif not wanted.prefixes:
            del self._unfiltered[one]
        else:
            for prefix in set(wanted.prefixes):
                _take(self._by_prefix, prefix, one)
                self._lengths[len(prefix)] -= 1
                if not self._lengths[len(prefix)]:
                    del self._lengths[len(prefix)]

    def interested(self, entry: EntryEvents) -> Iterator[W]:
        """Iterate over the watchers of an entry. Some may be repeated."""
        if entry.events:
            yield from self._unfiltered
        seen: set[str] = set()
        for event, keys in zip(entry.events, entry.keys, strict=True):
            if event.session is not None:
                for one in self._by_session.get(event.session, ()):
                    if self._all[one].wants(event, keys):
                        yield one
            for prefix in (key[:length] for key in keys for length in self._lengths):
                if prefix in self._by_prefix and prefix not in seen:
                    seen.add(prefix)
                    yield from self._by_prefix[prefix]


def _take(groups: dict[str, dict[W, None]], key: str, one: W) -> None:
    group = groups[key]
    del group[one]
    if not group:
        del groups[key]


def event_fields(index: int, seq: int, event: Event) -> dict[str, object]:
    """Return the members of an event, which are the same on every node."""
    return {
        "index": index,
        "seq": seq,
        "what": event.what,
        "path": event.path,
        "kind": event.kind,
        "name": event.name,
        "session": event.session,
        # With the token of a reservation, any watcher could finish the job.
        "token": None if event.what == "reserved" else event.token or None,
        **dict(event.more),
    }


def event_message(index: int, seq: int, event: Event, *, is_last: bool) -> bytes:
    """Return the message of an event. Only the last one of a watcher in an entry has the log position as id.

    A client that reconnects after a part of them therefore gets all of them again.
    """
    return message(event.what, event_fields(index, seq, event), index if is_last else None)


def message(what: str, data: object, id: int | None, *, retry_ms: int | None = None) -> bytes:
    """Return a server-sent event. JSON has no line breaks, so `data` is one line."""
    text = b"event: %s\n" % what.encode()
    if id:  # 0 would have the same meaning as no id.
        text += b"id: %d\n" % id
    if retry_ms is not None:
        text += b"retry: %d\n" % retry_ms
    return text + b"data: %s\n\n" % msgspec.json.encode(data)
