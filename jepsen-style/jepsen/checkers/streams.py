"""K10: watch streams are ordered, unique, complete and consistent with each other, and can be
resumed.

Streams are compared with each other and with acknowledged requests. All lines are facts (negative
`process`, type `info`); the key is the name of the stream, which is unique for one watcher with all
its resumes. The lines are in the order in which the watcher received them.

| f | value |
|---|---|
| `watch.ask` | `prefix: [..]`, `after` (the Last-Event-ID or `after` of the request; null: from now on), `node` |
| `watch.open` | `after`, `applied`: data of the `open` message |
| `watch.event` | the event's JSON as received: `index`, `seq`, `what`, `path`, `kind`, `name`, `session`, `token`, … |
| `watch.bookmark` | `index`: an `id` that came without an event (heartbeat) |
| `watch.resync` | `lost_after`, `from`: the node reports the events between them as lost |
| `watch.end` | `why`: cut, bye, stopped |

`GET /v1/events` pages may be recorded as a stream too: `watch.ask`, its events, and `next` as
`watch.bookmark` (`watch.resync` if `lost`).

Only the last event of an entry has its `id`. Resuming from an id therefore neither repeats nor
omits events, but after an interruption within an entry, the whole entry is sent again. After a new
`watch.open`, events after its `after` may therefore be repeated; no other repetition is allowed.
Acknowledged grants in the history (`lock.acquire` with `token`) must be among the events of a
stream if the stream includes the time from their request to their response (this needs `index`, the
Coterie-Index of the response, in the value of the ok).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from jepsen.checkers.reading import Call, Violations, calls, counted, facts
from jepsen.history import Line
from jepsen.verdicts import Verdict, undecided

Place: TypeAlias = tuple[int, int]
"""Log position, and number within the entry."""


@dataclass(slots=True)
class Span:
    """A part of a stream without a gap: the events after `after`, up to `upto`."""

    stream: str
    prefixes: tuple[str, ...]
    after: int
    opened: Line
    upto: int = 0
    events: dict[Place, Line] = field(default_factory=dict)

    def wants(self, path: str) -> bool:
        """Return whether the stream includes events with this path."""
        return not self.prefixes or path.startswith(self.prefixes)


class Streams:
    """K10: ordered, unique, complete, consistent, resumable."""

    name = "K10 streams"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        spans: list[Span] = []
        by_stream: dict[str, list[Line]] = {}
        for line in facts(lines):
            if line.f.startswith("watch."):
                by_stream.setdefault(line.key, []).append(line)
        for stream, some in by_stream.items():
            spans.extend(_spans(stream, some, complaints))
        known = _same(spans, complaints)
        compared = _gaps(spans, known, complaints)
        grants = _acknowledged(calls(lines), spans, complaints)
        received = sum(len(span.events) for span in spans)
        if not received:
            return undecided(self.name, f"{counted(len(by_stream), 'stream')} received nothing")
        return complaints.verdict(
            f"{counted(len(by_stream), 'stream')} in {counted(len(spans), 'span')} received "
            f"{counted(received, 'event')}, {len(known)} different ones; {compared} compared, "
            f"{counted(grants, 'acknowledged grant')} checked"
        )


def _spans(stream: str, some: Sequence[Line], complaints: Violations) -> list[Span]:
    """Return the spans of one stream. Report events in the wrong order."""
    spans: list[Span] = []
    prefixes: tuple[str, ...] = ()
    now: Span | None = None
    asked: Line | None = None
    last: tuple[Place, Line] | None = None
    for line in some:
        value = line.value if isinstance(line.value, dict) else {}
        if line.f == "watch.ask":
            _close(now, value.get("after"))
            prefixes = tuple(map(str, value.get("prefix") or ()))
            now, last, asked = None, None, line
        elif line.f == "watch.open":
            after = int(value.get("after") or 0)
            wanted = asked.value.get("after") if asked is not None else None
            if wanted is not None and after != wanted:
                complaints.add(
                    f"{stream} requested events after {wanted}, but they started after {after}",
                    asked,
                    line,
                )
            now = Span(stream, prefixes, after, line, after)
            spans.append(now)
        elif line.f == "watch.resync":
            if now is not None:
                now.upto = max(now.upto, int(value.get("lost_after") or 0))
            now = Span(stream, prefixes, int(value["from"]), line, int(value["from"]))
            spans.append(now)
            last = None
        elif line.f == "watch.bookmark":
            now = _begun(now, asked, stream, prefixes, spans, int(value["index"]))
            if int(value["index"]) < max(now.upto, last[0][0] if last else 0):
                complaints.add(
                    f"{stream} was reset to {value['index']}", last[1] if last else None, line
                )
            now.upto = max(now.upto, int(value["index"]))
        elif line.f == "watch.event" and "index" in value:
            place = int(value["index"]), int(value["seq"])
            now = _begun(now, asked, stream, prefixes, spans, place[0] - 1)
            if last is not None and place <= last[0]:
                complaints.add(f"{stream} received {place} after {last[0]}", last[1], line)
            elif place[0] <= now.upto:
                complaints.add(
                    f"{stream} received {place}, although it was complete up to {now.upto}",
                    now.opened,
                    line,
                )
            if not now.wants(str(value.get("path", ""))):
                complaints.add(f"{stream} did not request {value.get('path')!r}", now.opened, line)
            if last is not None and place[0] > last[0][0]:
                # The previous entry is complete when the next one starts.
                now.upto = max(now.upto, place[0] - 1)
            now.events.setdefault(place, line)
            last = place, line
        elif line.f == "watch.end":
            last = None if now is None else last
    _close(now, None)
    return spans


def _begun(
    now: Span | None,
    asked: Line | None,
    stream: str,
    prefixes: tuple[str, ...],
    spans: list[Span],
    default: int,
) -> Span:
    """Return the current span, or a new one if there is no `watch.open`, as for pages."""
    if now is not None:
        return now
    after = asked.value.get("after") if asked is not None else None
    assert asked is not None, f"{stream} received events without a request"
    begun = Span(stream, prefixes, default if after is None else int(after), asked)
    begun.upto = begun.after
    spans.append(begun)
    return begun


def _close(span: Span | None, next_after: int | None) -> None:
    """End a span. The position from which the watcher resumes shows up to where it is complete."""
    if span is None or not span.events:
        return
    newest = max(span.events)[0]
    span.upto = max(span.upto, newest if next_after == newest else newest - 1)


def _same(spans: Sequence[Span], complaints: Violations) -> dict[Place, Line]:
    """Return every event once; report events that differ between two streams."""
    known: dict[Place, Line] = {}
    for span in spans:
        for place, line in span.events.items():
            other = known.setdefault(place, line)
            if other.value != line.value:
                complaints.add(
                    f"event {place} differs between {other.key} and {line.key}", other, line
                )
    return known


def _gaps(spans: Sequence[Span], known: dict[Place, Line], complaints: Violations) -> int:
    """A span contains every event that another stream received in its range."""
    places = sorted(known)
    compared = 0
    for span in spans:
        first = bisect_right(places, (span.after, 1 << 62))
        last = bisect_right(places, (span.upto, 1 << 62))
        for place in places[first:last]:
            line = known[place]
            if span.wants(str(line.value.get("path", ""))):
                compared += 1
                if place not in span.events:
                    later = min((p for p in span.events if p > place), default=None)
                    complaints.add(
                        f"{span.stream} is complete from {span.after} to {span.upto}, but "
                        f"lacks {place}",
                        span.opened,
                        line,
                        span.events[later] if later is not None else None,
                    )
    return compared


def _acknowledged(made: Sequence[Call], spans: Sequence[Span], complaints: Violations) -> int:
    """A grant that was acknowledged while a stream was open is in the stream."""
    checked = 0
    indefinite: set[tuple[str, str]] = set()
    seen: set[int] = set()
    received = [
        {
            int(line.value.get("token") or 0)
            for line in span.events.values()
            if line.value.get("what") == "granted" and line.value.get("kind") == "lock"
        }
        for span in spans
    ]
    for call in made:
        if call.f != "lock.acquire":
            continue
        if call.is_open:
            indefinite.add((call.key, call.session))
        if not call.is_ok or "index" not in call.answer or (call.key, call.session) in indefinite:
            continue
        token = int(call.answer["token"])
        if token in seen:
            continue
        seen.add(token)
        for span, tokens in zip(spans, received, strict=True):
            listens = span.opened.f == "watch.open" and span.opened.time_ns < call.start_ns
            covers = span.upto >= int(call.answer["index"]) and span.wants(f"/locks/{call.key}")
            if listens and covers:
                checked += 1
                if token not in tokens:
                    complaints.add(
                        f"{call.key!r} was granted with token {token}, but {span.stream} did not "
                        "receive it",
                        span.opened,
                        call,
                    )
    return checked
