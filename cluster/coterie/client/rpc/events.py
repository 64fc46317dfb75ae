"""Parse the event stream of a watch, and resume it after failures.

`EventStream` has no I/O. The format is that of server-sent events (WHATWG HTML), of which a node uses
`event`, `id`, `data` and comments.

    async for event in client.watch("/locks/"):
        if isinstance(event, Resync):
            ...                                # events were lost: read the current state again
        else:
            print(event.what, event.name, event.token)
"""

from __future__ import annotations

from typing import Any, TypeAlias

import msgspec

from coterie.api.schema.converting import convert


class Event(msgspec.Struct, frozen=True):
    """An event.

    Attributes:
        index: log position.
        seq: number of the event within the log entry.
        what: granted, released, expired and so on.
        path: path of the object, such as `/locks/orders`.
        details: all fields of the event.
    """

    index: int
    seq: int
    what: str
    path: str
    details: dict[str, Any]
    kind: str | None = None
    name: str | None = None
    session: str | None = None
    token: int | None = None


class Resync(msgspec.Struct, frozen=True):
    """Events after `lost_after` are lost; the watch continues after `resumes_after`."""

    lost_after: int
    resumes_after: int


class _UnusableStream(Exception):
    """The node sends invalid data, or does not have events that another node may have."""


# Maximum size of one event, in any number of lines. Nodes send a few thousand bytes.
EVENT_BYTES_MAX = 1 << 20

WatchItem: TypeAlias = Event | Resync


class EventStream:
    """The events of one watch, over any number of connections.

    Args:
        nodes: number of nodes. A restarted node has fewer events than the others, so events count as lost
            only if as many nodes in a row report it.

    Attributes:
        after: log position after which the next connection starts; None: now.
        is_over: the connection should be closed, and the next node asked.
    """

    def __init__(self, after: int | None = None, *, nodes: int = 1):
        self.after = after
        self._nodes = nodes
        # Nodes in a row that have reported lost events.
        self._resyncs = 0
        self.is_over = False
        self._last: tuple[int, int] | None = None
        # The last position in a replaced cluster, until it is reported.
        self._lost_after: int | None = None
        self._rest = b""
        self._event = ""
        self._id: int | None = None
        self._data: list[str] = []
        self._size = 0

    def restart(self) -> None:
        """Continue in another cluster, with a `Resync`: its positions have another meaning."""
        if self.after is not None:
            self._lost_after = self.after
        self.after = self._last = None

    def connected(self) -> None:
        """Discard the incomplete event of the last connection; the new one repeats it."""
        self._rest, self._event, self._id, self._data = b"", "", None, []
        self._size = 0
        self.is_over = False

    def feed(self, data: bytes) -> list[WatchItem]:
        """Return the new items that these bytes complete."""
        items: list[WatchItem] = []
        try:
            self._read(data, items)
        except _UnusableStream:
            # The next node continues after the last item.
            self.is_over = True
        return items

    def _read(self, data: bytes, items: list[WatchItem]) -> None:
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            text = line.decode("utf-8", "replace").removesuffix("\r")
            if not text:
                if (item := self._dispatch()) is not None:
                    items.append(item)
            elif not text.startswith(":"):
                field, _, value = text.partition(":")
                self._add_field(field, value.removeprefix(" "))
        if len(self._rest) > EVENT_BYTES_MAX:
            raise _UnusableStream(f"a line of more than {EVENT_BYTES_MAX} bytes")

    def _add_field(self, field: str, value: str) -> None:
        if field == "event":
            self._event = value
        elif field == "data":
            self._data.append(value)
            self._size += len(value)
            if self._size > EVENT_BYTES_MAX:
                raise _UnusableStream(f"an event of more than {EVENT_BYTES_MAX} bytes")
        elif field == "id" and value.isdecimal() and len(value) < 20:
            self._id = int(value)

    def _dispatch(self) -> WatchItem | None:
        event, position, data = self._event, self._id, "\n".join(self._data)
        self._event, self._id, self._data, self._size = "", None, [], 0
        if not data:
            if position is not None:
                # A keepalive: all events up to this position were sent.
                self._reached(position)
            return None
        try:
            return self._item(event, position, msgspec.json.decode(data, type=dict[str, Any]))
        except (KeyError, TypeError, ValueError, msgspec.MsgspecError) as error:
            raise _UnusableStream(f"invalid event: {error!r}") from error

    def _reached(self, position: int) -> None:
        self._resyncs = 0
        # A node may be behind the last one; events of that one are not repeated.
        self.after = position if self.after is None else max(self.after, position)

    def _item(self, event: str, position: int | None, fields: dict[str, Any]) -> WatchItem | None:
        if event == "open":
            if self.after is None:
                self.after = int(fields["after"])
            lost_after, self._lost_after = self._lost_after, None
            return None if lost_after is None else Resync(lost_after, self.after)
        if event == "resync":
            resync = convert(
                {"lost_after": fields["lost_after"], "resumes_after": fields["from"]}, Resync
            )
            self._resyncs += 1
            if self._resyncs < self._nodes:
                raise _UnusableStream(f"no events after {resync.lost_after}")
            self._reached(resync.resumes_after)
            return resync
        if event == "bye" or "index" not in fields:
            self.is_over = True
            return None
        item = convert({**fields, "details": fields}, Event)
        number = (item.index, item.seq)
        is_new = self._last is None or number > self._last
        if is_new:
            self._last = number
        if position is not None:
            # Only the last event of a log entry has a position. If the connection breaks earlier, the events
            # of the entry are sent again, and known ones are skipped.
            self._reached(position)
        return item if is_new else None
