"""Streams of events, also for clients that change nodes."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterator
from typing import Any, cast

import msgspec
import pytest

from coterie.api import limits
from coterie.client.rpc.requests import path_of
from coterie.gateway.events import watchers
from coterie.gateway.events.matching import END, EntryEvents, Filter, event_fields, keys_of
from coterie.gateway.events.watchers import (
    CHUNK_BYTES_MAX,
    FEW_WATCHERS,
    NOTIFY_EVERY_S,
    Hub,
    Watcher,
)
from coterie.machine.kernel.entry import LogEntry
from coterie.machine.kernel.events import Event, EventLog
from coterie.machine.machine import Machine
from coterie.node.api import NodeApi
from coterie.wire import snapshot
from tests.machine.all_walk import AllWalk
from tests.machine.snapshots import load_checked
from tests.machine.walk import Walk

FILTERS = (
    Filter((), None),
    Filter(("/locks/door",), None),
    Filter((f"/locks/door{END}",), None),
    Filter(("/sessions/", "/locks/gate"), None),
    Filter((), "1-s1"),
)


class Member:
    """A node with an event log, which applies entries at its own pace."""

    def __init__(self, log: list[tuple[int, LogEntry]]) -> None:
        self.machine = Machine()
        self._log = log
        self._at = 0
        self._heard: list[Callable[[], None]] = []

    def on_applied(self, callback: Callable[[], None], /) -> Callable[[], None]:
        """Subscribe, as with a real node."""
        self._heard.append(callback)
        return lambda: self._heard.remove(callback)

    def apply(self, most: int) -> None:
        """Apply some new entries, and notify the subscribers."""
        for index, batch in self._log[self._at : self._at + most]:
            self.machine.apply(index, batch)
            self._at += 1

    def leap(self, other: Member) -> None:
        """Load the snapshot of another node."""
        rows = snapshot.decode(snapshot.encode(other.machine.dump()))
        self.machine, self._at = load_checked(rows), other._at


class Client:
    """A browser, which reconnects with the last id."""

    def __init__(self, wanted: Filter) -> None:
        self.wanted = wanted
        self.last_id: int | None = None
        self.received: dict[tuple[int, int], Any] = {}
        self.newest = (0, 0)
        self.lost: list[tuple[int, int]] = []
        self.hub: Hub | None = None
        self.watcher: Watcher | None = None

    def come(self, hub: Hub) -> None:
        """Open a stream."""
        self.leave()
        self.newest = (0, 0)
        self.hub, self.watcher = hub, hub.enter(self.wanted, self.last_id)
        self.read(self.watcher.opening())

    def leave(self) -> None:
        """Disconnect."""
        if self.hub is not None and self.watcher is not None:
            self.hub.leave(self.watcher)
        self.hub = self.watcher = None

    def listen(self, rng: random.Random) -> None:
        """Read messages, perhaps not all before the connection breaks."""
        if self.watcher is None:
            return
        while data := self.watcher.chunk():
            if rng.random() < 0.1:
                blocks = data.split(b"\n\n")
                self.read(b"\n\n".join(blocks[: rng.randrange(len(blocks))]) + b"\n\n")
                self.leave()
                return
            self.read(data)
        if rng.random() < 0.3:
            self.read(self.watcher.heartbeat())

    def read(self, data: bytes) -> None:
        """Parse messages as the standard requires."""
        for block in data.decode().split("\n\n"):
            fields = dict(line.split(": ", 1) for line in block.split("\n") if ": " in line)
            if "id" in fields:
                assert int(fields["id"]) >= (self.last_id or 0), "a position went back"
                self.last_id = int(fields["id"])
            if "data" not in fields or fields["event"] == "open":
                continue
            received = msgspec.json.decode(fields["data"])
            if fields["event"] == "resync":
                self.lost.append((received["lost_after"], received["from"]))
                continue
            key = (received["index"], received["seq"])
            # Events can be repeated after a reconnect. Otherwise, positions increase.
            assert self.received.setdefault(key, received) == received
            assert key > self.newest
            self.newest = key


def right(machine: Machine, wanted: Filter) -> Iterator[dict[str, Any]]:
    """Return the expected events, from a complete log."""
    for index, events in machine.history.after(0):
        for seq, event in enumerate(events):
            if wanted.wants(event, keys_of(event)):
                yield cast(
                    dict[str, Any],
                    msgspec.json.decode(msgspec.json.encode(event_fields(index, seq, event))),
                )


@pytest.mark.parametrize("number", range(30))
async def test_a_client_that_changes_nodes_gets_all_events(
    number: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With three nodes at different positions, broken connections and a snapshot."""
    if number % 2:
        monkeypatch.setattr("coterie.gateway.events.watchers.CHUNK_BYTES_MAX", 1)
    rng = random.Random(f"{seed}/{number}")
    loop = asyncio.get_running_loop()
    log: list[tuple[int, LogEntry]] = []
    whole, walk = Machine(), Walk(rng, several=0.3)
    members = [Member(log) for _ in range(3)]
    hubs = [Hub(cast(NodeApi, member), loop, watchers_max=100) for member in members]
    clients = [Client(wanted) for wanted in FILTERS for _ in range(2)]
    for client in clients:
        # Start with the first entry, because the client did not see earlier ones.
        client.last_id = 0
        client.come(rng.choice(hubs))
    for step in range(150):
        index = whole.index + rng.choice((1, 1, 1, 4))
        batch = walk.batch(whole.next_deadline_ms())
        walk.read(whole.apply(index, batch))
        log.append((index, batch))
        member = rng.choice(members)
        if step == 75:
            ahead = max(members, key=lambda one: one.machine.index)
            behind = min(members, key=lambda one: one.machine.index)
            if ahead is not behind:
                behind.leap(ahead)
        member.apply(rng.choice((0, 1, 5, 30)))
        rng.choice(hubs)._dispatch()
        for client in clients:
            if client.hub is None or rng.random() < 0.05:
                client.come(rng.choice(hubs))
            client.listen(rng)
    for member, hub in zip(members, hubs, strict=True):
        member.apply(10**6)
        hub._dispatch()
    for client in clients:
        client.come(hubs[0])
        client.listen(random.Random(2))
        while client.hub is None:
            client.come(hubs[0])
            client.listen(rng)
        received = [client.received[key] for key in sorted(client.received)]
        should = [
            event
            for event in right(whole, client.wanted)
            if not any(after < event["index"] <= until for after, until in client.lost)
            or (event["index"], event["seq"]) in client.received
        ]
        assert received == should
    for hub in hubs:
        hub.close()


async def test_only_watchers_with_matching_events_are_woken() -> None:
    rng = random.Random(1)
    log: list[tuple[int, LogEntry]] = []
    member, walk = Member(log), Walk(rng)
    hub = Hub(cast(NodeApi, member), asyncio.get_running_loop(), watchers_max=10)
    quiet = hub.enter(Filter(("/rooms/",), None), None)
    busy = hub.enter(Filter(("/sessions/",), None), None)
    for watcher in (quiet, busy):
        assert watcher.chunk() == b""
        watcher.woken.clear()
    while not any(event.kind == "session" for _, found in _all(member) for event in found):
        index = member.machine.index + 1
        log.append((index, walk.batch(None)))
        member.apply(1)
    hub._dispatch()
    assert busy.woken.is_set()
    assert not quiet.woken.is_set()
    assert quiet.is_current
    assert busy.chunk()
    assert quiet.heartbeat().endswith(b"id: %d\n\n" % hub.seen)
    assert b"id:" not in quiet.heartbeat()


@pytest.mark.parametrize("prefix", ["/locks/", "/locks/1", "/locks/2999"])
async def test_a_large_entry_is_sent_in_parts(prefix: str) -> None:
    """Otherwise, each watcher would keep a copy of it. Only the last message has the position."""
    member = Member([])
    hub = Hub(cast(NodeApi, member), asyncio.get_running_loop(), watchers_max=10)
    watcher = hub.enter(Filter((prefix,), None), None)
    events = [Event("granted", "lock", str(number), "s", 1) for number in range(3_000)]
    member.machine.skip(7)
    member.machine.history.add(7, events)
    hub._dispatch()
    chunks = list(iter(watcher.chunk, b""))
    assert max(map(len, chunks)) < CHUNK_BYTES_MAX + 200
    messages = b"".join(chunks).split(b"\n\n")[:-1]
    names = [msgspec.json.decode(text.partition(b"data: ")[2])["name"] for text in messages]
    assert names == [event.name for event in events if event.path.startswith(prefix)]
    assert [text for text in messages if b"id: 7\n" in text] == messages[-1:]


async def test_nothing_is_examined_without_watchers() -> None:
    """A new watcher starts at the current position."""
    log: list[tuple[int, LogEntry]] = []
    member, walk = Member(log), Walk(random.Random(2))
    hub = Hub(cast(NodeApi, member), asyncio.get_running_loop(), watchers_max=10)
    log += [(index, walk.batch(None)) for index in range(1, 6)]
    member.apply(5)
    hub._on_applied()
    assert hub._timer is None
    watcher = hub.enter(Filter((), None), None)
    assert watcher.cursor == member.machine.index
    hub._on_applied()
    assert hub._timer is not None
    assert hub._timer.when() <= asyncio.get_running_loop().time() + NOTIFY_EVERY_S
    hub.leave(watcher)
    hub.close()


@pytest.mark.parametrize(("streams", "is_prompt"), [(0, True), (1, True), (FEW_WATCHERS, False)])
async def test_a_read_that_waits_is_woken_without_a_pause(
    streams: int, is_prompt: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job is reserved and done within milliseconds. Only many watchers make its result wait."""
    monkeypatch.setattr(watchers, "NOTIFY_EVERY_S", 3_600)
    loop, member = asyncio.get_running_loop(), Member([])
    hub = Hub(cast(NodeApi, member), loop, watchers_max=1_000)
    for _ in range(streams):
        hub.enter(Filter((), None), None)
    hub._notify()
    hub._on_applied()
    waiting = asyncio.create_task(hub.next_event(Filter((), None), "reader"))
    await asyncio.sleep(0)
    hub._on_applied()
    assert hub._timer is not None
    assert (hub._timer.when() < loop.time() + 1) == is_prompt
    hub.close()
    await waiting


def _all(member: Member) -> list[tuple[int, list[Event]]]:
    return list(member.machine.history.after(0))


def test_the_event_log_drops_whole_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    """And has the position of the first complete one."""
    monkeypatch.setattr(limits, "EVENTS_KEPT_MAX", 3)
    history = EventLog()
    event = Event("granted", "lock", "a")
    history.add(2, [event, event])
    history.add(5, [event])
    assert (history.first, [index for index, _ in history.after(0)]) == (0, [2, 5])
    history.add(9, [event])
    assert (history.first, [index for index, _ in history.after(0)]) == (3, [5, 9])
    assert [index for index, _ in history.after(5)] == [9]
    history.start(12)
    assert (history.first, list(history.after(0))) == (13, [])


@pytest.mark.parametrize(
    ("kind", "name", "more", "path"),
    [
        ("lock", "a/b", (), "/locks/a/b"),
        ("ticket", "r", (("ticket", "t"),), "/resources/r/tickets/t"),
        ("fifo", "f", (("ticket", "t"),), "/fifos/f/tickets/t"),
        ("fifo", "f", (), "/fifos/f"),
        ("tube", "t", (("job", 3), ("key", "k")), "/tubes/t/jobs/3"),
        ("task", "p", (("task", "t"),), "/pools/p/tasks/t"),
        ("room", "r", (), "/rooms/r"),
        ("semaphore", "s", (("units", 2),), "/semaphores/s"),
        ("session", "1-a", (), "/sessions/1-a"),
    ],
)
def test_events_have_paths_of_the_api(
    kind: str, name: str, more: tuple[tuple[str, Any], ...], path: str
) -> None:
    assert Event("granted", kind, name, more=more).path == path


@pytest.mark.parametrize("number", range(8))
def test_all_events_can_be_encoded(number: int, seed: int) -> None:
    """Their own members do not replace the common ones."""
    walk, machine = AllWalk(random.Random(seed * 100 + number)), Machine()
    common = {*event_fields(1, 0, Event("", "lock", ""))}
    received = 0
    for index in range(1, 200):
        walk.pass_time(machine)
        walk.read(machine.apply(index, walk.batch(machine)))
    for index, events in machine.history.after(0):
        for event in events:
            assert not common & {member for member, _ in event.more}, event
        entry = EntryEvents(index, events)
        for seq in range(len(events)):
            text = entry.message(seq, is_last=True)
            lines = text.decode().split("\n")
            assert lines[-3].startswith("data: {")
            received += 1
    assert received > 100


def test_all_kinds_of_objects_have_a_path() -> None:
    """Otherwise, their events would break all streams."""
    # Roles and tokens have no events, and a revocation has those of its grant.
    for kind in Machine().core.primitives.keys() - {"access", "revocation"}:
        assert path_of(kind, "x").startswith("/")
