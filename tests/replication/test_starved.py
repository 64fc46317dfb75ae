"""Engines on an overloaded machine, which are repeatedly suspended for tens or hundreds of
milliseconds.

As in group.py, but a suspended member has no rounds, and receives all waiting messages at once.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from typing import Any

import pytest

from coterie.replication.engine import EngineSettings
from coterie.wire.frames import PeerMessage
from tests.replication.group import STEP_S, Group, Packet, carries, library_clock, numbered


class Starved(Group):
    """A group whose members run only for a few milliseconds at a time.

    Attributes:
        most_s: maximum time for which a member is suspended; 0 for none.
    """

    def __init__(self, **how: Any) -> None:
        super().__init__(started=False, **how)
        self.most_s = 0.0
        self._rng = random.Random(f"{how.get('seed', 0)} starved")
        self._until = dict.fromkeys(self.names, 0)
        self._mail: dict[str, list[Packet]] = {name: [] for name in self.names}

    def arrive(self, packet: Packet) -> None:
        if self._until[packet.target] > self.steps:
            self._mail[packet.target].append(packet)
        else:
            super().arrive(packet)

    def round(self, name: str) -> None:
        if self._until[name] > self.steps:
            return
        mail, self._mail[name] = self._mail[name], []
        for packet in mail:
            super().arrive(packet)
        super().round(name)
        if self.most_s and self._rng.random() < 0.2:
            self._until[name] = self.steps + self._rng.randrange(1, round(self.most_s / STEP_S))


@contextlib.contextmanager
def starved(**how: Any) -> Iterator[Starved]:
    """Create three level members, which run normally at first."""
    with library_clock() as networks:
        group = Starved(**how)
        networks.append(group)
        for name in group.names:
            group.start(name)
        group.until(group.is_level)
        yield group


def busy(group: Group, number: int) -> None:
    """Queue a payload at the leader, if there is one."""
    leader = group.leader
    if leader is not None and len(group.machine(leader).queue) < 3:
        group.propose(leader, *numbered(3, f"{number}-"))


@pytest.mark.parametrize("most_s", [0.1, 0.4, 0.9])
@pytest.mark.parametrize("seed", range(3))
def test_members_that_stop_for_as_long_as_elections_take_keep_their_leader(
    most_s: float, seed: int
) -> None:
    """Members are suspended in turn and at once; entries are committed all the time, but more and
    more slowly.
    """
    with starved(seed=seed, settings=EngineSettings(snapshot_entries=100)) as group:
        leader, term = group.leader, group.engine("a").term
        group.most_s = most_s
        last, at = group.engine("a").commit_index, group.steps
        for number in range(round(20.0 / STEP_S)):
            busy(group, number)
            group.step()
            commit = max(group.engine(name).commit_index for name in group.names)
            if commit > last:
                last, at = commit, group.steps
            assert (group.steps - at) * STEP_S < 4 * most_s + 0.2, group.describe()
        assert (group.leader, group.engine("a").term) == (leader, term)


@pytest.mark.parametrize("pause_s", [0.05, 0.3])
def test_a_follower_that_is_always_late_is_there_when_it_is_needed(pause_s: float) -> None:
    """It receives messages rarely, and the entries that it needs may be compacted each time. It
    stays about one delivery behind, and is part of the majority as soon as the other follower
    stops.
    """
    # The window limits the rate: the state of this group grows with each entry, and must not outgrow the transfer.
    settings = EngineSettings(
        window=1, snapshot_entries=20, snapshot_chunk_bytes=1_000, snapshot_window_bytes=4_000
    )
    with starved(settings=settings) as group:
        leader = group.elect("a")
        group.isolate("c", noticed=True)
        group.propose("a", *numbered(100))
        group.until(lambda: not group.machine("a").queue)
        group.heal()
        late = group.hold(carries(PeerMessage, target="c"))

        def deliver(times: int) -> None:
            for number in range(times):
                for step in range(round(pause_s / STEP_S)):
                    busy(group, number * 1_000 + step)
                    group.step()
                caught = list(late.caught)
                late.caught.clear()
                for packet in caught:
                    group.send_again(packet)

        deliver(40)
        assert group.engine("c").snapshots_installed >= 1
        behind = leader.last_index - group.engine("c").applied_index
        # One and a half deliveries of what a leader can append, which is an entry in two or more
        # steps.
        assert behind < 1.5 * pause_s / STEP_S
        group.crash("b")
        commit = leader.commit_index
        deliver(6)
        assert leader.is_leader
        assert leader.commit_index > commit
