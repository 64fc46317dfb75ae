"""Free memory without long pauses."""

from __future__ import annotations

import gc
import random
import sys
import weakref

import pytest

from coterie.host.memory import resident_bytes
from coterie.machine.machine import Machine
from coterie.node.garbage import Collector, dismantle
from tests.machine.all_walk import AllWalk
from tests.machine.drive import Drive
from tests.machine.kernel.test_accounts import FLOODS, Client, prepare_floods


class Cycle:
    """Garbage that only the collector can free."""

    def __init__(self, blocks: int) -> None:
        self.parts = [self, *(object() for _ in range(blocks))]


def test_old_garbage_is_collected_if_the_state_does_not_explain_it() -> None:
    collector, cycle = Collector(), Cycle(1_000_000)
    garbage = weakref.ref(cycle)
    collector.collect_young()
    del cycle
    collector.collect_old(objects=1_000_000)
    assert garbage() is not None
    collector.collect_old(objects=0)
    assert garbage() is None


def test_few_blocks_are_collected_once_when_the_process_exceeds_its_limit() -> None:
    collector, below = Collector(), resident_bytes() // 2
    for memory_max, is_collected in (1 << 50, False), (below, True), (below, False):
        garbage = weakref.ref(cycle := Cycle(1))
        collector.collect_young()
        del cycle
        collector.collect_large(memory_max)
        assert (garbage() is None) == is_collected


@pytest.mark.long
@pytest.mark.parametrize("flood", FLOODS)
def test_nothing_remains_of_a_replaced_state(flood: str) -> None:
    """Not even a cycle through records that the collector does not track."""
    drive = Drive()
    prepare_floods(drive, pools=500)
    client = Client(drive, "ann")
    for number in range(500):
        client.send(FLOODS[flood](client, number))
    blocks = []
    for _ in range(2):  # The first one fills caches.
        dismantle(Machine.load(drive.machine.dump()))
        gc.collect()
        blocks.append(sys.getallocatedblocks())
    assert blocks[1] - blocks[0] < 400


def test_dismantling_changes_no_other_state_and_no_events(rng: random.Random) -> None:
    walk, machine, copy = AllWalk(rng), Machine(), Machine()
    for index in range(1, 100):
        walk.pass_time(machine)
        entry = walk.batch(machine)
        answers = machine.apply(index, entry)
        assert copy.apply(index, entry) == answers
        walk.read(answers)
        old, copy = copy, Machine.load(copy.dump())
        dismantle(old)
        assert list(old.history.after(index - 1)) == list(machine.history.after(index - 1))
