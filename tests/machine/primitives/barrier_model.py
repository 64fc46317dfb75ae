"""A simple model of barriers: flat lists, which are searched in each step."""

from __future__ import annotations

from dataclasses import dataclass, field

from coterie.api.barriers import (
    BarrierEntered,
    BarrierIncomplete,
    BarrierLeft,
    BarrierSizeDiffers,
    EnterBarrier,
    LeaveBarrier,
)
from coterie.api.schema.base import Command, NotHolder, Outcome, StaleToken
from tests.machine.naive import NaiveWait, PrimitiveModel

ENTER, LEAVE = "enter", "leave"


@dataclass
class ModelMember:
    """A session of the current round."""

    name: str
    session: str
    token: int
    has_left: bool = False


@dataclass
class BarrierModel(PrimitiveModel):
    """The members of all rounds, and the waits; `wants` is ENTER or LEAVE."""

    sizes: dict[str, int] = field(default_factory=dict)
    members: list[ModelMember] = field(default_factory=list)

    def of(self, name: str) -> list[ModelMember]:
        """Return the members of a barrier."""
        return [member for member in self.members if member.name == name]

    def inside(self, name: str) -> int:
        """Return how many have not left."""
        return sum(not member.has_left for member in self.of(name))

    def queue(self, name: str, wants: str) -> list[NaiveWait]:
        """Return one wait for each session, by arrival."""
        return [wait for wait in self.entries(name) if wait.wants == wants]

    def is_used(self, name: str) -> bool:
        """Return whether a session is inside or waits to enter."""
        return bool(self.of(name) or self.queue(name, ENTER))

    def incomplete(self, name: str, session: str) -> Outcome:
        """Return the refusal for a session."""
        others = [wait for wait in self.queue(name, ENTER) if wait.session != session]
        return BarrierIncomplete(name, self.sizes[name], len(others), self.inside(name))

    def execute(self, seq: int, command: Command, freed: list[str]) -> Outcome:
        """Enter or leave."""
        assert isinstance(command, EnterBarrier | LeaveBarrier)
        name, id = command.name, command.session
        if self.find(id) is None:
            return self.nobody(id)
        mine = next((member for member in self.of(name) if member.session == id), None)
        if isinstance(command, LeaveBarrier):
            if mine is None:
                return NotHolder(name, id, "barrier")
            if mine.token != command.token:
                return StaleToken(name, command.token, mine.token, "barrier")
            mine.has_left = True
            freed.append(name)
            if command.wait_ms == 0 or self.inside(name) == 0:
                return BarrierLeft(name, self.inside(name))
            return self.wait(seq, command, LEAVE)
        if self.is_used(name) and self.sizes[name] != command.size:
            return BarrierSizeDiffers(name, command.size, self.sizes[name])
        self.sizes[name] = command.size
        if mine is not None and not mine.has_left:
            return BarrierEntered(name, id, mine.token, command.size)
        queue = self.queue(name, ENTER)
        is_new = all(wait.session != id for wait in queue)
        if is_new and not self.of(name) and len(queue) + 1 == command.size:
            self.returns.came(self.arrival(id, name))
            for wait in queue:
                self.admit(wait)
            return self.enter(name, id)
        if command.wait_ms == 0:
            return self.incomplete(name, id)
        return self.wait(seq, command, ENTER)

    def wait(self, seq: int, command: EnterBarrier | LeaveBarrier, wants: str) -> Outcome:
        """Start a wait; it shares the queue entry of an equal request of the session."""
        queue = self.queue(command.name, wants)
        old = next((wait for wait in queue if wait.session == command.session), None)
        return self.park(seq, command.name, command.session, command.wait_ms, wants, old)

    def target(self, name: str, wants: object) -> object:
        """A wait to leave gives no position to enter."""
        return (name, wants) if wants == LEAVE else name

    def enter(self, name: str, session: str) -> Outcome:
        """Make a session a member."""
        self.members.append(ModelMember(name, session, self.next_token()))
        return BarrierEntered(name, session, self.members[-1].token, self.sizes[name])

    def admit(self, wait: NaiveWait) -> None:
        """Let a waiting session in."""
        self.tell_place(wait.arrival, self.enter(wait.name, wait.session))

    def free(self, session: str) -> list[str]:
        """Remove a session from all rounds."""
        mine = [member for member in self.members if member.session == session]
        self.members = [member for member in self.members if member.session != session]
        return [member.name for member in mine]

    def hand_out(self, names: list[str]) -> None:
        """End rounds that all have left, and begin those for which all are there."""
        for name in names:
            if self.inside(name) > 0 or name not in self.sizes:
                continue
            self.members = [member for member in self.members if member.name != name]
            for wait in self.queue(name, LEAVE):
                self.tell_place(wait.arrival, BarrierLeft(name, 0))
            size = self.sizes[name]
            while len(queue := self.queue(name, ENTER)) >= size:
                sessions = [self.find(wait.session) for wait in queue[:size]]
                late = next((s for s in sessions if s and s.ends_ms <= self.time_ms), None)
                if late is None:
                    for wait in queue[:size]:
                        self.admit(wait)
                    break
                names += self.end(late)

    def position(self, wait: NaiveWait) -> int:
        """The queue has no order."""
        return 1

    def on_timeout(self, wait: NaiveWait) -> Outcome:
        """Report the missing sessions, or the number that remain."""
        if wait.wants == LEAVE:
            return BarrierLeft(wait.name, self.inside(wait.name))
        return self.incomplete(wait.name, wait.session)

    def holds(self, session: str) -> list[tuple[int, str, str]]:
        """Members hold the barrier until the round is over."""
        return [(m.token, m.name, "") for m in self.members if m.session == session]
