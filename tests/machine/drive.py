"""Apply commands to a state machine in tests, one entry per call."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.schema.base import Command, Outcome
from coterie.api.sessions import OpenSession, SessionOpened
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestId
from coterie.machine.kernel.names import with_prefix
from coterie.machine.machine import Machine


class Drive:
    """Applies entries to a machine.

    Attributes:
        outcomes: those of the last entry, in order, as (node, seq, outcome).
        wall_ms: wall clock of the leader.
        principal, memory_quota: of the next requests and entries.
    """

    def __init__(self, machine: Machine | None = None) -> None:
        self.machine = machine or Machine()
        self.seqs: dict[tuple[str, int], int] = {}
        self.outcomes: list[tuple[str, int, Outcome]] = []
        self.wall_ms = 0
        self.principal = ""
        self.memory_quota = 0

    def entry(self, now_ms: int, *groups: Group) -> list[Outcome]:
        """Apply an entry."""
        answers = self.machine.apply(
            self.machine.index + 1, LogEntry(now_ms, self.wall_ms, groups, self.memory_quota)
        )
        self.outcomes = [(a.request.node, a.request.seq, a.outcome) for a in answers]
        return [answer.outcome for answer in answers]

    def ask(
        self,
        *commands: Command | None,
        now_ms: int | None = None,
        node: str = "n1",
        boot: int = 1,
        ack: int = 0,
        key: str | None = None,
        fingerprint: bytes | None = None,
        applied: int = 0,
    ) -> list[Outcome]:
        """Apply one entry with these commands, and return all outcomes in order."""
        first = self.seqs.get((node, boot), 0) + 1
        self.seqs[node, boot] = first + len(commands) - 1
        requests = tuple(
            LogRequest(seq, command, key, fingerprint, applied, self.principal)
            for seq, command in enumerate(commands, first)
        )
        now_ms = self.machine.now_ms if now_ms is None else now_ms
        return self.entry(now_ms, Group(Origin(node, boot), ack, requests, self.machine.index))

    def one(
        self,
        command: Command | None,
        *,
        now_ms: int | None = None,
        node: str = "n1",
        boot: int = 1,
        ack: int = 0,
        key: str | None = None,
        fingerprint: bytes | None = None,
        applied: int = 0,
    ) -> Outcome:
        """Apply one command, and return its outcome; `outcomes` has the others."""
        self.ask(
            command,
            now_ms=now_ms,
            node=node,
            boot=boot,
            ack=ack,
            key=key,
            fingerprint=fingerprint,
            applied=applied,
        )
        seq = self.seqs[node, boot]
        return [outcome for n, s, outcome in self.outcomes if (n, s) == (node, seq)][-1]

    def repeat(self, seqs: Sequence[int], command: Command, *, node: str = "n1") -> list[Outcome]:
        """Repeat requests with the same numbers."""
        requests = tuple(LogRequest(seq, command) for seq in seqs)
        return self.entry(self.machine.now_ms, Group(Origin(node, 1), 0, requests))

    def at(self, now_ms: int) -> list[Outcome]:
        """Apply an entry without commands."""
        return self.entry(now_ms)

    def open(self, *ttls_ms: int, now_ms: int | None = None) -> list[str]:
        """Open sessions, and return their ids."""
        made = self.ask(*(OpenSession("s", ttl_ms) for ttl_ms in ttls_ms), now_ms=now_ms)
        return [outcome.session for outcome in made if isinstance(outcome, SessionOpened)]

    def resolved(self, *, node: str = "n1", seq: int) -> Outcome | None:
        """Return the stored outcome of a request."""
        return self.machine.answer(RequestId(node, 1, seq))


def set_steps(monkeypatch: pytest.MonkeyPatch, steps: int) -> None:
    """Give each part of an entry this many steps. With 1, it has one action."""
    monkeypatch.setattr(limits, "STEPS_PER_ENTRY", 3 * steps)


def listed(
    objects: Any, now_ms: int, *, prefix: str = "", after: str | None = None, limit: int = 100
) -> list[Any]:
    """Return the views of the objects of a primitive, by name."""
    names = islice(with_prefix(objects.names, prefix, after), limit)
    return [objects.view(name, now_ms) for name in names]
