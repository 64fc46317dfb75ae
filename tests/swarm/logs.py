"""Random log entries: requests with keys and repeats, restarts of nodes, and both clocks."""

from __future__ import annotations

import random
from typing import NamedTuple

from coterie.api.schema.base import Command
from coterie.machine.kernel.entry import LogEntry, Origin, RequestOutcome
from coterie.machine.machine import Machine
from coterie.machine.undo import undo
from coterie.node import schedules
from coterie.wire import batch, commands
from coterie.wire.frames import ForwardedRequest
from tests.swarm.commands import RandomCommands


class Request(NamedTuple):
    command: Command
    key: str | None = None
    principal: str = ""


class RandomLog:
    """The entries of one seed. Apply each to the machine before asking for the next.

    Attributes:
        payloads: the encoded entries so far.
    """

    def __init__(
        self, rng: random.Random, machine: Machine, focus: type[Command] | None = None
    ) -> None:
        self._rng, self._machine = rng, machine
        self._commands = RandomCommands(rng, machine, focus)
        self._principals = rng.choice([[""], ["p", "q"], ["", "p", "q"]])
        self._memory_quota = rng.choice([0, 0, 60_000, 10**9])
        self._time_passes = rng.choice([0.05, 0.2, 0.6])
        # Outcomes with a key stay in the state, and so get into snapshots.
        self._has_key = rng.choice([0.1, 0.5, 0.9])
        self._clock_is_set = rng.choice([0, 0, 0.02])
        self._now_ms, self._wall_ms, self._boot = 1_000, 1_800_000_000_000, 1
        self._with_keys: list[Request] = []
        self.payloads: list[bytes] = []

    def next(self, outcomes: list[RequestOutcome]) -> LogEntry:
        """Return the next entry as a node decodes it, given the outcomes of the last one."""
        rng, index, ack = self._rng, self._machine.index, self._commands.seq
        step_ms = rng.choice([1, 100, 100, 500, 1_000, 7_000]) * (rng.random() < self._time_passes)
        self._now_ms += step_ms
        self._wall_ms += step_ms
        if rng.random() < self._clock_is_set:
            self._wall_ms += rng.choice([-100_000, -1_500, 100_000])
        self._boot += rng.random() < 0.005
        requests = [Request(command) for command in self._of_nodes(outcomes)]
        requests += (self._of_a_client() for _ in range(rng.choice([0, 1, 1, 1, 2, 4])))
        self._commands.seq += len(requests)
        encoded = [
            ForwardedRequest(
                seq=seq,
                body=commands.encode(command),
                key=key,
                fingerprint=None if key is None else b"same",
                applied=max(0, index - rng.choice([0, 0, 2])),
                principal=principal,
            )
            for seq, (command, key, principal) in enumerate(requests, ack + 1)
        ]
        core = self._machine.core
        if (core.backlog or core.releases or core.blocked) and rng.random() < 0.9:
            ack = 0  # Otherwise, the node has given these requests up.
        group = batch.EncodedGroup(Origin("n1", self._boot), ack, encoded, index)
        payload = batch.encode(
            self._now_ms, self._wall_ms, [group], memory_quota=self._memory_quota
        )
        self.payloads.append(payload)
        entry = batch.decode(payload)
        for sent, read in zip(requests, entry.groups[0].requests, strict=True):
            assert read.command == sent.command, f"the log changes {sent.command}"
        return entry

    def _of_nodes(self, outcomes: list[RequestOutcome]) -> list[Command]:
        """Set the due times of most schedules, and undo some grants."""
        rng, wanted = self._rng, self._machine.schedules.due_times.requests()
        own: list[Command] = [
            schedules.answer(one, self._wall_ms) for one in wanted if rng.random() < 0.7
        ]
        for one in outcomes:
            if rng.random() < 0.04:
                own += undo(one.outcome, has_key=True)
        return own

    def _of_a_client(self) -> Request:
        rng, earlier = self._rng, self._with_keys
        if earlier and rng.random() < 0.08:
            return rng.choice(earlier[-8:])
        key = (
            rng.choice(["{}", "~{}:1:1s"]).format(len(earlier))
            if rng.random() < self._has_key
            else None
        )
        request = Request(self._commands.next(), key, rng.choice(self._principals))
        if key is not None:
            earlier.append(request)
        return request
