"""A simple model of semaphores: flat lists, which are searched in each step."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from coterie.api.schema.base import Command, NotHolder, Outcome, StaleToken
from coterie.api.semaphores import (
    AcquireSemaphore,
    DeleteSemaphore,
    ReleaseSemaphore,
    SemaphoreDeleted,
    SemaphoreFull,
    SemaphoreHolder,
    SemaphoreInUse,
    SemaphoreNotFound,
    SemaphoreSet,
    SemaphoreTooSmall,
    SemaphoreView,
    SemaphoreWaiter,
    SetSemaphore,
    UnitsGranted,
    UnitsReleased,
)
from tests.machine.naive import NaiveWait, PrimitiveModel


def view_of(
    name: str,
    limit: int,
    held: int,
    holders: Sequence[tuple[Any, ...]] = (),
    waiters: Sequence[tuple[Any, ...]] = (),
) -> SemaphoreView:
    """Return the state of a semaphore.

    Args:
        holders: (session, token, units, held_for_ms, note).
        waiters: (session, units, priority, waited_ms, expires_in_ms, note).
    """
    return SemaphoreView(
        name=name,
        limit=limit,
        held=held,
        free=max(0, limit - held),
        holders=[SemaphoreHolder(*holder) for holder in holders],
        waiters=[
            SemaphoreWaiter(*waiter[:3], position, *waiter[3:])
            for position, waiter in enumerate(waiters, 1)
        ],
        queue_length=len(waiters),
        current_token=holders[-1][1] if holders else None,
    )


@dataclass
class ModelGrant:
    """Units held."""

    name: str
    session: str
    token: int
    units: int
    since_ms: int
    note: str | None


@dataclass
class SemaphoreModel(PrimitiveModel):
    """The limit of each semaphore, all grants, all waits."""

    limits: dict[str, int] = field(default_factory=dict)
    grants: list[ModelGrant] = field(default_factory=list)

    def holders(self, name: str) -> list[ModelGrant]:
        """Grants of a semaphore, oldest first."""
        return sorted((g for g in self.grants if g.name == name), key=lambda g: g.token)

    def held(self, name: str) -> int:
        """Units of all grants."""
        return sum(g.units for g in self.holders(name))

    def ordered(self, name: str) -> list[NaiveWait]:
        """Return the waiters in queue order; `wants` is (units, priority, note)."""
        return sorted(self.entries(name), key=lambda w: (w.wants[1], w.arrival))

    def ahead(self, name: str, priority: int, arrival: int) -> int:
        """Return the number of waiters ahead of (priority, arrival)."""
        return sum((w.wants[1], w.arrival) < (priority, arrival) for w in self.ordered(name))

    def is_impossible(self, name: str, units: int) -> bool:
        """Return whether the units exceed the limit of a semaphore that is not closed."""
        return self.limits[name] != 0 and units > self.limits[name]

    def oldest(self, name: str) -> tuple[str | None, int, int | None]:
        """Session, age and token of the oldest grant."""
        for grant in self.holders(name):
            return grant.session, self.time_ms - grant.since_ms, grant.token
        return None, 0, None

    def full(self, name: str, units: int, priority: int, arrival: int) -> SemaphoreFull:
        """Return the refusal for a request at (priority, arrival)."""
        holder, held_for_ms, token = self.oldest(name)
        return SemaphoreFull(
            name=name,
            units=units,
            held=self.held(name),
            limit=self.limits[name],
            holders=len(self.holders(name)),
            holder=holder,
            held_for_ms=held_for_ms,
            holder_token=token,
            queue_length=sum(w.arrival != arrival for w in self.ordered(name)),
            position=1 + self.ahead(name, priority, arrival),
            holder_note=next((g.note for g in self.holders(name)), None),
        )

    def grant(self, name: str, session: str, units: int, note: str | None) -> UnitsGranted:
        """Grant units."""
        token = self.next_token()
        self.grants.append(ModelGrant(name, session, token, units, self.time_ms, note))
        return UnitsGranted(name, session, token, units)

    def position(self, wait: NaiveWait) -> int:
        return 1 + self.ahead(wait.name, wait.wants[1], wait.arrival)

    def on_timeout(self, wait: NaiveWait) -> Outcome:
        units, priority, _ = wait.wants
        return self.full(wait.name, units, priority, wait.arrival)

    def holds(self, session: str) -> list[tuple[int, str, str]]:
        return [(g.token, g.name, "") for g in self.grants if g.session == session]

    def free(self, session: str) -> list[str]:
        mine = sorted((g for g in self.grants if g.session == session), key=lambda g: g.token)
        self.grants = [g for g in self.grants if g.session != session]
        return [g.name for g in mine]

    def hand_out(self, names: list[str]) -> None:
        for name in names:
            while name in self.limits and (line := self.ordered(name)):
                entry = line[0]
                units, _, note = entry.wants
                fits = self.held(name) + units <= self.limits[name]
                if not fits and not self.is_impossible(name, units):
                    break
                session = self.find(entry.session)
                assert session is not None
                if session.ends_ms <= self.time_ms:
                    names.extend(self.end(session))
                elif fits:
                    self.tell_place(entry.arrival, self.grant(name, session.id, units, note))
                else:
                    outcome = SemaphoreTooSmall(name, units, self.limits[name])
                    self.tell_place(entry.arrival, outcome)

    def execute(self, seq: int, command: Command, freed: list[str]) -> Outcome:
        if isinstance(command, SetSemaphore):
            return self.set(command, freed)
        if isinstance(command, DeleteSemaphore):
            return self.delete(command.name)
        assert isinstance(command, (AcquireSemaphore, ReleaseSemaphore))
        session, name = self.find(command.session), command.name
        if session is None:
            return self.nobody(command.session)
        if isinstance(command, ReleaseSemaphore):
            return self.release(session.id, command, freed)
        if name not in self.limits:
            return SemaphoreNotFound(name)
        units, priority = command.units, command.priority
        if self.is_impossible(name, units):
            return SemaphoreTooSmall(name, units, self.limits[name])
        arrival = self.order + 1
        fits = self.held(name) + units <= self.limits[name]
        if fits and self.ahead(name, priority, arrival) == 0:
            return self.grant(name, session.id, units, command.note)
        if command.wait_ms == 0:
            return self.full(name, units, priority, arrival)
        return self.park(seq, name, session.id, command.wait_ms, (units, priority, command.note))

    def set(self, command: SetSemaphore, freed: list[str]) -> Outcome:
        """Create or resize a semaphore."""
        name, previous = command.name, self.limits.get(command.name)
        self.limits[name] = command.limit
        freed.append(name)
        return SemaphoreSet(
            name,
            command.limit,
            previous is None,
            previous,
            self.held(name),
            len(self.holders(name)),
            len(self.ordered(name)),
        )

    def delete(self, name: str) -> Outcome:
        """Delete an idle semaphore."""
        if name not in self.limits:
            return SemaphoreNotFound(name)
        if self.holders(name) or self.ordered(name):
            oldest = self.oldest(name)
            return SemaphoreInUse(name, len(self.holders(name)), len(self.ordered(name)), *oldest)
        del self.limits[name]
        return SemaphoreDeleted(name)

    def release(self, session: str, command: ReleaseSemaphore, freed: list[str]) -> Outcome:
        """Release a grant."""
        name, token = command.name, command.token
        holders = self.holders(name)
        for grant in holders:
            if (grant.session, grant.token) == (session, token):
                freed.append(name)
                if command.units is not None and command.units < grant.units:
                    grant.units -= command.units
                    return UnitsReleased(name, command.units)
                self.grants.remove(grant)
                return UnitsReleased(name, grant.units)
        if name not in self.limits:
            return SemaphoreNotFound(name)
        if not holders or any(g.token == token for g in holders):
            return NotHolder(name, session, "semaphore")
        return StaleToken(name, token, holders[-1].token, "semaphore")

    def view(self, name: str) -> SemaphoreView | None:
        """Return the state of one semaphore."""
        if name not in self.limits:
            return None
        return view_of(
            name,
            self.limits[name],
            self.held(name),
            tuple(
                (g.session, g.token, g.units, self.time_ms - g.since_ms, g.note)
                for g in self.holders(name)
            ),
            tuple(
                (
                    w.session,
                    *w.wants[:2],
                    self.time_ms - w.since_ms,
                    self.expires_in_ms(w),
                    w.wants[2],
                )
                for w in self.ordered(name)
            ),
        )
