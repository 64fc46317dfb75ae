"""Matching of events and watchers: compare with a linear search."""

from __future__ import annotations

import random

import pytest

from coterie.gateway.events.matching import END, FEW, EntryEvents, Filter, SubscriberIndex, keys_of
from coterie.machine.kernel.events import Event

NAMES = ("a", "ab", "abc", "b", "é", "é/x", "")
PREFIXES = (
    *(f"/locks/{name}" for name in NAMES),
    *(f"/locks/{name}{END}" for name in NAMES),
    f"/fifos/a{END}",
    "/locks",
    "/fifos/a/tickets/t",
    "",
    "/zz",
)


def random_filter(rng: random.Random) -> Filter:
    """Return a filter for any event, a session, prefixes, or both."""
    return Filter(
        tuple(rng.choice(PREFIXES) for _ in range(rng.choice((0, 1, 1, 2)))),
        rng.choice((None, None, "s", "t")),
    )


def random_events(rng: random.Random) -> list[Event]:
    """Return a few or many events."""
    return [
        Event("granted", "lock", rng.choice(NAMES), rng.choice((None, "s", "t", "u")), number)
        if rng.random() < 0.8
        else Event("queued", "fifo", "a", "s", more=(("ticket", rng.choice("tu")),))
        for number in range(rng.choice((0, 1, 3, FEW - 1, FEW, 100)))
    ]


@pytest.mark.parametrize("number", range(40))
def test_find_the_events_of_a_filter(number: int, seed: int) -> None:
    """They are in order, and not repeated."""
    rng = random.Random(seed * 1_000 + number)
    events = random_events(rng)
    entry = EntryEvents(1, events)
    for _ in range(30):
        wanted = random_filter(rng)
        found = [seq for seq, event in enumerate(events) if wanted.wants(event, keys_of(event))]
        assert list(entry.found(wanted)) == found


@pytest.mark.parametrize("number", range(40))
def test_find_the_watchers_of_an_entry(number: int, seed: int) -> None:
    """Also after some watchers have left."""
    rng = random.Random(seed * 1_000 + number)
    crowd: SubscriberIndex[int] = SubscriberIndex()
    there: dict[int, Filter] = {}
    for one in range(60):
        if there and rng.random() < 0.4:
            gone = rng.choice(list(there))
            del there[gone]
            crowd.leave(gone)
            crowd.leave(gone)
        there[one] = random_filter(rng)
        crowd.enter(one, there[one])
        assert list(crowd) == list(there)
        assert len(crowd) == len(there)
        events = random_events(rng)
        expected = {
            one
            for one, wanted in there.items()
            if any(wanted.wants(event, keys_of(event)) for event in events)
        }
        assert set(crowd.interested(EntryEvents(1, events))) == expected


def test_matching_many_events_and_watchers_is_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    """A session releases 1000 locks with one watcher each."""
    looked: list[str] = []
    path = Event.path

    def counted(event: Event) -> str:
        made = path.fget(event)  # type: ignore[attr-defined]
        looked.append(made)
        return str(made)

    monkeypatch.setattr(Event, "path", property(counted))
    monkeypatch.setattr(Filter, "wants", lambda *_: pytest.fail("looked at one by one"))
    crowd: SubscriberIndex[int] = SubscriberIndex()
    filters = [Filter((f"/locks/l{number:04}",), None) for number in range(1_000)]
    for number, wanted in enumerate(filters):
        crowd.enter(number, wanted)
    entry = EntryEvents(
        1, [Event("freed", "lock", f"l{number:04}", "s", 1) for number in range(1_000)]
    )
    assert sorted(crowd.interested(entry)) == list(range(1_000))
    assert all(len(entry.shown(wanted)) == 1 for wanted in filters)
    assert len(looked) <= 2_000
