"""Faults of disks: power loss, failed writes and syncs, full disks, slow syncs, and kills at a
given point.

They use the shim in every node (`jepsen.preload.disk`). A node with a failing disk must stop or
refuse requests, and must not acknowledge anything that it cannot keep; with a good disk it must
work again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from jepsen.nemeses.base import Fault, FaultContext, Make, Touched
from jepsen.preload.disk import Moment, NodeDisk, Operation
from jepsen.testbed import FATAL, KILLED, UNUSABLE

FAMILY = "disks"
SHIM = frozenset({"shim"})


class Point(NamedTuple):
    """A point at which a node is killed: see `NodeDisk.end_at`; up to `most` such operations may
    come before.
    """

    operation: Operation
    moment: Moment
    letter: str = ""
    most: int = 0


_JOURNAL, _SNAPSHOT, _FOLDER = "j", "s", "/"
_POLL_EVERY_S: Final = 0.05
_POLLS_MAX: Final = 160
"""Time limit for reaching the point."""

# Terms and votes are records of the journal. After a sync and before a message, entries are applied
# but not acknowledged.
POINTS: Final[dict[str, Point]] = {
    "before a log write": Point(Operation.WRITE, Moment.BEFORE, _JOURNAL, 30),
    "during a log write": Point(Operation.WRITE, Moment.HALF, _JOURNAL, 30),
    "before a log sync": Point(Operation.SYNC, Moment.BEFORE, _JOURNAL, 30),
    "after a log sync": Point(Operation.SYNC, Moment.AFTER, _JOURNAL, 30),
    "before a message": Point(Operation.SEND, Moment.BEFORE, "", 200),
    "during a message": Point(Operation.SEND, Moment.HALF, "", 200),
    "after a message": Point(Operation.SEND, Moment.AFTER, "", 200),
    "before a segment is created": Point(Operation.CREATE, Moment.BEFORE, _JOURNAL),
    "after a segment is created": Point(Operation.CREATE, Moment.AFTER, _JOURNAL),
    "before the log is truncated": Point(Operation.UNLINK, Moment.BEFORE, _JOURNAL, 1),
    "after the log is truncated": Point(Operation.UNLINK, Moment.AFTER, _JOURNAL, 1),
    "during a snapshot write": Point(Operation.WRITE, Moment.HALF, _SNAPSHOT, 1),
    "before a snapshot's sync": Point(Operation.SYNC, Moment.BEFORE, _SNAPSHOT),
    "before a snapshot is renamed": Point(Operation.RENAME, Moment.BEFORE, _SNAPSHOT),
    "after a snapshot is renamed": Point(Operation.RENAME, Moment.AFTER, _SNAPSHOT),
    "before a snapshot is removed": Point(Operation.UNLINK, Moment.BEFORE, _SNAPSHOT),
    "after a snapshot is removed": Point(Operation.UNLINK, Moment.AFTER, _SNAPSHOT),
    "before names are synced": Point(Operation.SYNC, Moment.BEFORE, _FOLDER, 2),
    "after names are synced": Point(Operation.SYNC, Moment.AFTER, _FOLDER, 2),
}
VOTES: Final = tuple(name for name in POINTS if "a log write" in name or "a log sync" in name)


def power_lost(who: str, *, everything: bool) -> Make:
    """Kill one node, the leader, a majority or all, and lose the data that was not synced.

    Args:
        everything: lose all unsynced data, instead of a random part.
    """

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        async with context.nodes:
            leader, _ = await bed.roles()
            match who:
                case "leader":
                    nodes = [leader]
                case "majority":
                    nodes = context.some_nodes(bed.majority)
                case "all":
                    nodes = list(bed.names)
                case _:
                    nodes = context.some_nodes(1)
            try:
                # Data is unsynced only for a moment; slow syncs extend this time.
                for name in nodes:
                    bed.disks[name].slow_syncs(context.rng.choice([0, 20, 100, 300]))
                await context.rest(context.seconds(0.3, 1.0))
                await bed.kill9(*nodes, children=True)
                for name in nodes:
                    bed.disks[name].reset_faults()
                    loss = bed.disks[name].lose_power(None if everything else context.rng)
                    context.fact(
                        "power.lost",
                        name,
                        names=loss.names,
                        writes=loss.writes,
                        bytes_torn=loss.bytes_torn,
                    )
                yield {"nodes": nodes, "leader": leader in nodes}
            finally:
                await bed.start(*nodes)

    return fault


def failing(what: str, *, of_leader: bool, lose_power: bool = False) -> Make:
    """Let writes (EIO, ENOSPC), syncs or directory operations of a disk fail.

    The node may stop with its exit code for a failed disk; it is then started again with a good
    disk at the end of the fault.

    Args:
        lose_power: the data of the failed sync is lost before the node starts again.
    """

    def order(disk: NodeDisk, after: int) -> None:
        match what:
            case "write":
                disk.fail_writes(after=after)
            case "full":
                disk.fail_writes(after=after, full=True)
            case "sync":
                disk.fail_syncs(after=after)
            case _:
                disk.fail_names(full=True)

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        async with context.nodes:
            leader, others = await bed.roles()
            name = leader if of_leader else context.rng.choice(others)
            disk, after = bed.disks[name], context.rng.randint(0, 20)
            bed.excuse(name, FATAL)
            before = disk.counts
            try:
                order(disk, after)
                yield {"nodes": [name], "what": what, "after": after}
            finally:
                ended = name not in bed.running
                counts = {key: count - before[key] for key, count in disk.counts.items()}
                context.fact("disk.failed", name, ended=ended, **counts)
                # After a failed write, a node that continues may have a gap in its log: it must
                # have stopped, unless no operation failed.
                if not ended:
                    await bed.kill9(name, children=True)
                disk.reset_faults()
                if lose_power:
                    disk.lose_power(context.rng)
                await bed.start(name)

    return fault


def ended_at_a_point(who: str) -> Make:
    """Kill a node at a random point of its operation. In half of the cases, the data that was not
    synced is lost as well. If the node does not reach the point, it continues.

    Args:
        who: "leader"; "follower"; "voter": a follower at its first writes and syncs after its
            leader was killed, which contain term and vote.
    """

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        async with context.nodes:
            leader, others = await bed.roles()
            name = leader if who == "leader" else context.rng.choice(others)
            where = context.rng.choice(VOTES if who == "voter" else tuple(POINTS))
            point = POINTS[where]
            after = context.rng.randint(0, 1 if who == "voter" else point.most)
            disk, with_power = bed.disks[name], context.rng.random() < 0.5
            faults = disk.counts["faults"]
            try:
                if who == "voter":
                    await bed.kill9(leader, children=True)
                bed.excuse(name, KILLED)
                disk.end_at(point.operation, point.moment, letter=point.letter, after=after)
                for _ in range(_POLLS_MAX):
                    if not disk.end_is_near or not await context.rest(_POLL_EVERY_S):
                        break
                disk.end_nowhere()
                is_reached = disk.counts["faults"] > faults
                if is_reached:
                    await bed.ended(name)
                    if with_power:
                        disk.lose_power(context.rng)
                yield {"nodes": [name], "where": where, "after": after, "reached": is_reached}
            finally:
                disk.end_nowhere()
                await bed.start(name, leader)

    return fault


def slow(least_ms: int, most_ms: int, *, of_leader: bool) -> Make:
    """Delay every sync of one node."""

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        leader, others = await bed.roles()
        name = leader if of_leader else context.rng.choice(others)
        delay_ms = context.rng.randint(least_ms, most_ms)
        async with context.nodes:
            try:
                bed.disks[name].slow_syncs(delay_ms)
                yield {"nodes": [name], "delay_ms": delay_ms}
            finally:
                bed.disks[name].reset_faults()

    return fault


@asynccontextmanager
async def stalled_leader(context: FaultContext) -> AsyncIterator[Touched]:
    """Let one sync of the leader take longer than any TTL; afterwards it is no longer leader, but
    does not know this yet.
    """
    async with slow(8_000, 15_000, of_leader=True)(context) as touched:
        yield touched


@asynccontextmanager
async def full_while_starting(context: FaultContext) -> AsyncIterator[Touched]:
    """Restart a node with a full disk, and again with free space."""
    bed = context.bed
    async with context.nodes:
        name = context.some_nodes(1)[0]
        try:
            await bed.kill9(name, children=True)
            bed.disks[name].fail_writes(full=True)
            await bed.start(name)
            bed.excuse(name, FATAL, UNUSABLE)
            yield {"nodes": [name]}
        finally:
            await bed.kill9(name, children=True)
            bed.disks[name].reset_faults()
            await bed.start(name)


def _fault(
    name: str, make: Make, hold_s: tuple[float, float] = (0.2, 3.0), *, weight: int = 1
) -> Fault:
    return Fault(name, FAMILY, make, hold_s, needs=SHIM, weight=weight)


FAULTS = (
    _fault("power-one", power_lost("one", everything=True)),
    _fault("power-leader", power_lost("leader", everything=True), weight=2),
    _fault("power-majority", power_lost("majority", everything=True)),
    _fault("power-all", power_lost("all", everything=True), weight=2),
    _fault("power-torn-one", power_lost("one", everything=False)),
    _fault("power-torn-majority", power_lost("majority", everything=False)),
    _fault("power-torn-all", power_lost("all", everything=False), weight=2),
    _fault("write-error", failing("write", of_leader=False), (1.0, 4.0)),
    _fault("write-error-leader", failing("write", of_leader=True), (1.0, 4.0)),
    _fault("sync-error", failing("sync", of_leader=False, lose_power=True), (1.0, 4.0)),
    _fault("sync-error-leader", failing("sync", of_leader=True, lose_power=True), (1.0, 4.0)),
    _fault("disk-full", failing("full", of_leader=False), (1.0, 4.0)),
    _fault("disk-full-leader", failing("full", of_leader=True), (1.0, 4.0)),
    _fault("no-new-names", failing("names", of_leader=True), (2.0, 6.0)),
    _fault("full-at-start", full_while_starting, (1.0, 3.0)),
    _fault("end-leader-at-point", ended_at_a_point("leader"), (0.1, 2.0), weight=3),
    _fault("end-follower-at-point", ended_at_a_point("follower"), (0.1, 2.0), weight=3),
    _fault("end-voter-at-point", ended_at_a_point("voter"), (0.1, 2.0), weight=2),
    _fault("slow-sync", slow(100, 300, of_leader=False), (2.0, 6.0)),
    _fault("slow-sync-leader", slow(100, 1_000, of_leader=True), (2.0, 8.0), weight=2),
    _fault("stalled-leader", stalled_leader, (4.0, 10.0)),
)
