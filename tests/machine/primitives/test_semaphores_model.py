"""Semaphores against the model, and against their invariants, with random log entries.

A failing walk prints its number; `--seed N` shifts all walks to other ones.
"""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from coterie.api.schema.base import Command, Outcome, Queued
from coterie.api.semaphores import (
    AcquireSemaphore,
    DeleteSemaphore,
    ReleaseSemaphore,
    SetSemaphore,
    UnitsGranted,
)
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from tests.machine.naive import PrimitiveWalk
from tests.machine.primitives.semaphore_model import SemaphoreModel
from tests.machine.walk_checks import (
    ENTRIES,
    check_predictions,
    check_snapshots,
    compare_step,
    steps,
)
from tests.walks import mostly_long, scaled, walk_rng

WALKS = range(scaled(20))
NAMES = ("door", "gate")


class SemaphoreWalk(PrimitiveWalk):
    """Few semaphores with small limits, so that they are full most of the time."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.grants: list[UnitsGranted] = []

    def command(self) -> Command:
        rng, name = self.rng, self.rng.choice(NAMES)
        draw = rng.random()
        if draw < 0.1:
            return SetSemaphore(name, rng.choice((0, 1, 2, 3, 3, 5, 8)))
        if draw < 0.11:
            return DeleteSemaphore(name)
        if draw < 0.45 and self.grants:
            grant = rng.choice(self.grants)
            session = grant.session if rng.random() < 0.9 else self.session()
            token = grant.token if rng.random() < 0.9 else rng.randrange(grant.token + 3)
            units = rng.choice((None, None, 1, 2, 9))
            return ReleaseSemaphore(session, grant.name, token, units=units)
        return AcquireSemaphore(
            self.session(),
            name,
            units=rng.choice((1, 1, 1, 2, 3, 4)),
            priority=rng.choice((0, 0, 0, -5, 7)),
            wait_ms=self.wait_ms(),
            note=rng.choice((None, None, "deploy 812")),
        )

    def learn(self, outcome: Outcome) -> None:
        if isinstance(outcome, UnitsGranted):
            self.grants = [*self.grants[-8:], outcome]


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_semaphores_behave_like_the_model(number: int, seed: int) -> None:
    """All outcomes, views and deadlines equal those of the model."""
    walk, machine, model = (
        SemaphoreWalk(walk_rng(seed, number)),
        Machine(),
        SemaphoreModel(),
    )
    for _ in range(ENTRIES):
        compare_step(walk, machine, model)
        for name in NAMES:
            assert machine.semaphores.view(name, machine.now_ms) == model.view(name)
        counts = machine.counts()
        assert (counts.semaphores, counts.semaphore_grants) == (
            len(model.limits),
            len(model.grants),
        )
        assert counts.semaphore_waiters == sum(len(model.ordered(name)) for name in NAMES)


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_a_loaded_machine_behaves_like_the_original(number: int, seed: int) -> None:
    """Two machines fed the same log give equal answers, digests and dumps, loaded or not."""
    check_snapshots(SemaphoreWalk(walk_rng(seed, number)))


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_no_grant_ever_goes_over_the_limit(number: int, seed: int) -> None:
    """Check by the events: capacity, conservation, one end per grant, increasing tokens."""
    walk, machine, checker = (
        SemaphoreWalk(walk_rng(seed, number)),
        Machine(),
        EventChecker(),
    )
    for _ in steps(walk, machine):
        for event in machine.core.events:
            checker.read(event)
        for name in NAMES:
            view = machine.semaphores.view(name, machine.now_ms)
            held = {} if view is None else {one.token: one.units for one in view.holders}
            assert held == checker.held.get(name, {})
            assert view is None or sum(held.values()) == view.held
            if view is not None and view.waiters:
                units = view.waiters[0].units
                assert view.held + units > view.limit, "the head waits for nothing"
                assert view.limit == 0 or units <= view.limit, "the head waits in vain"
                assert [w.priority for w in view.waiters] == sorted(
                    w.priority for w in view.waiters
                )


class EventChecker:
    """The grants and the limit of each semaphore, according to the events."""

    def __init__(self) -> None:
        self.limits: dict[str, int] = {}
        self.held: dict[str, dict[int, int]] = {}
        self.newest = 0

    def read(self, event: Event) -> None:
        """Read one event."""
        if event.kind != "semaphore":
            return
        more, name = dict(event.more), event.name
        if event.what in {"made", "resized"}:
            self.limits[name] = more["limit"]
        elif event.what == "deleted":
            assert not self.held.pop(name, {})
        elif event.what == "granted":
            assert event.token > self.newest
            self.newest = event.token
            held = self.held.setdefault(name, {})
            held[event.token] = more["units"]
            assert sum(held.values()) <= self.limits[name]
        else:
            assert event.what in {"released", "lost"}
            held = self.held[name]
            left = more.get("left", 0)
            assert held.pop(event.token) == more["units"] + left
            if left:
                held[event.token] = left


def test_a_grant_over_the_limit_would_be_seen() -> None:
    """The check detects a unit above the limit, and a unit that is released twice."""
    made = Event("made", "semaphore", "door", more=(("limit", 1),))
    one = Event("granted", "semaphore", "door", "1-s", 1, (("units", 1),))
    checker = EventChecker()
    checker.read(made)
    checker.read(one)
    with pytest.raises(AssertionError):
        checker.read(replace(one, token=2))
    checker = EventChecker()
    for event in (made, one, replace(one, what="released")):
        checker.read(event)
    with pytest.raises(KeyError):
        checker.read(replace(one, what="lost"))


def test_the_walks_cover_every_outcome() -> None:
    """All types of outcomes of semaphores occur in the walks."""
    met: set[str] = set()
    for number in WALKS:
        for outcomes in steps(SemaphoreWalk(walk_rng(0, number)), Machine()):
            met.update(type(outcome).__name__ for outcome in outcomes)
    assert met >= {
        Queued.__name__,
        "NotHolder",
        "SemaphoreDeleted",
        "SemaphoreFull",
        "SemaphoreInUse",
        "SemaphoreNotFound",
        "SemaphoreSet",
        "SemaphoreTooSmall",
        "SessionExpired",
        "StaleToken",
        "UnitsGranted",
        "UnitsReleased",
        "Withdrawn",
    }


@pytest.mark.parametrize("number", mostly_long(range(scaled(8))))
def test_a_check_predicts_the_refusal_of_a_command(number: int, seed: int) -> None:
    """The check of a command predicts its refusal, and changes nothing."""
    machine = Machine()
    successes = {"SemaphoreSet", "SemaphoreDeleted", "UnitsGranted", "UnitsReleased"}
    check_predictions(SemaphoreWalk(walk_rng(seed, number)), machine, machine.semaphores, successes)
