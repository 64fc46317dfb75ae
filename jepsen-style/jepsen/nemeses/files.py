"""Faults of files of a stopped node: incomplete, truncated, filled with zeros, or with a flipped
bit.

Only a minority of the nodes is damaged. Such a node may refuse to start (exit code 65), remove an
end that is provably incomplete, or start normally if it does not need the damaged data. It must not
return wrong data; the checkers verify this.

A node that refused to start gets its undamaged files back. One that has started without entries that it
had acknowledged stops as an old copy when a peer proves this, and is replaced.
"""

from __future__ import annotations

import asyncio
import os
import random
import shutil
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from pathlib import Path

from jepsen.nemeses.base import Fault, FaultContext, Make, Touched
from jepsen.nemeses.members import change
from jepsen.testbed import UNUSABLE, Testbed

FAMILY = "files"
_START_S = 60.0
_LEVEL_S = 5.0

Damage = Callable[[Path, random.Random], dict[str, object] | None]


def newest(data: Path, pattern: str) -> Path | None:
    """Return the file with the highest number in its name."""
    return max(data.glob(pattern), default=None)


def end_of_data(file: Path) -> int:
    """Return the offset at which the reserved zeros begin."""
    return len(file.read_bytes().rstrip(b"\0"))


def torn_tail(data: Path, rng: random.Random) -> dict[str, object] | None:
    """Replace the last few bytes of the journal by zeros."""
    file = newest(data, "journal-*.seg")
    if file is None or (end := end_of_data(file)) < 64:
        return None
    count = rng.randint(1, 40)
    with file.open("r+b") as opened:
        opened.seek(end - count)
        opened.write(bytes(count))
    return {"file": file.name, "zeros_from": end - count, "to": end}


def garbage_tail(data: Path, rng: random.Random) -> dict[str, object] | None:
    """Add random bytes after the last record."""
    file = newest(data, "journal-*.seg")
    if file is None:
        return None
    end = end_of_data(file)
    with file.open("r+b") as opened:
        opened.seek(end + rng.randint(0, 8))
        opened.write(rng.randbytes(rng.randint(1, 400)))
    return {"file": file.name, "garbage_from": end}


def cut_short(pattern: str) -> Damage:
    """Truncate the newest file of a type at a random position."""

    def damage(data: Path, rng: random.Random) -> dict[str, object] | None:
        file = newest(data, pattern)
        if file is None or (end := end_of_data(file)) < 64:
            return None
        keep = rng.randint(end // 2, end - 1)
        os.truncate(file, keep)
        return {"file": file.name, "kept": keep, "of": end}

    return damage


def bit_in(pattern: str) -> Damage:
    """Flip one bit in the written part of a file."""

    def damage(data: Path, rng: random.Random) -> dict[str, object] | None:
        file = newest(data, pattern)
        if file is None or (end := end_of_data(file)) < 1:
            return None
        at, bit = rng.randrange(end), rng.randrange(8)
        with file.open("r+b") as opened:
            opened.seek(at)
            (byte,) = opened.read(1)
            opened.seek(at)
            opened.write(bytes([byte ^ 1 << bit]))
        return {"file": file.name, "at": at, "bit": bit, "of": end}

    return damage


def lost(pattern: str) -> Damage:
    """Remove the newest file of a type."""

    def damage(data: Path, _rng: random.Random) -> dict[str, object] | None:
        file = newest(data, pattern)
        if file is None:
            return None
        file.unlink()
        return {"file": file.name, "removed": True}

    return damage


def damaged(damage: Damage) -> Make:
    """Stop, damage and start one node or a minority.

    Meanwhile, no other fault affects the nodes, and all other nodes have all committed entries.
    No Raft system can guarantee anything if a node loses synced data while the others are stopped
    or behind. If the others do not get there soon (because of a network fault), nothing is damaged.
    """

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        async with context.nodes:
            minority = len(bed.names) - bed.majority
            nodes = context.some_nodes(context.rng.randint(1, minority))
            whole = {name: bed.root / "whole" / name for name in nodes}
            bed.held |= set(nodes)
            try:
                await bed.kill9(*nodes, children=True)
                done = {}
                for name in nodes if await others_have_all(bed, nodes) else ():
                    data = bed.folder / name
                    # A later power loss would apply the old undo log, and undo the damage.
                    bed.disks[name].lose_power()
                    shutil.copytree(data, whole[name], dirs_exist_ok=True)
                    done[name] = damage(data, context.rng)
                await bed.start(*nodes)
                for name in nodes:
                    bed.excuse(name, UNUSABLE)
                yield {"nodes": nodes, "done": done}
            finally:
                for name in nodes:
                    if whole[name].exists():
                        await _recovered(context, name, whole[name])
                bed.held -= set(nodes)

    return fault


async def others_have_all(bed: Testbed, nodes: Collection[str]) -> bool:
    """Wait until the other nodes are ready with one leader, and have all entries committed before
    these nodes stopped.

    Returns:
        whether this is the case: then the lost data is in every majority.
    """
    others = [name for name in bed.names if name not in nodes]
    for _ in range(round(_LEVEL_S / 0.1)):
        # Acknowledgements of these nodes may be counted late.
        if not bed.network.is_late:
            before = await asyncio.gather(*map(bed.view, others))
            after = await asyncio.gather(*map(bed.view, others))
            commits = [view.commit for view in before if view is not None and view.leads]
            leaders = {None if view is None else view.leader for view in (*before, *after)}
            if (
                len(leaders) == len(commits) == 1
                and all(view is not None and view.applied >= commits[0] for view in after)
                and not bed.network.is_late
            ):
                return True
        await asyncio.sleep(0.1)
    return False


async def _recovered(context: FaultContext, name: str, whole: Path) -> None:
    """Wait for the result; if the node refused its files, restore them."""
    bed = context.bed
    refused = await _refuses(bed, name)
    if refused:
        await bed.ended(name)  # Its last lines.
    context.fact(
        "files.refused" if refused else "files.accepted", name, words=list(bed.output(name)[-2:])
    )
    if refused and "is an old copy" in "".join(bed.output(name)[-3:]):
        # Peers may have seen this start, and would refuse the undamaged files too.
        shutil.rmtree(whole)
        bed.wipe(name)
        await bed.start(name)
        await change(context, "replace", name)
    elif refused or name not in bed.running:
        data = bed.folder / name
        await bed.kill9(name, children=True)
        shutil.rmtree(data)
        shutil.move(whole, data)
    else:
        shutil.rmtree(whole)
    await bed.start(name)


async def _refuses(bed: Testbed, name: str) -> bool:
    """Return whether the node stops, instead of becoming ready with reports of all its peers."""
    for _ in range(round(_START_S / 0.1)):
        if name not in bed.running:
            return True
        view = await bed.view(name)
        if view is not None and view.ready and all(node.applied for node in view.nodes):
            return False
        await asyncio.sleep(0.1)
    return name not in bed.running


def _fault(name: str, damage: Damage) -> Fault:
    return Fault(name, FAMILY, damaged(damage), (1.0, 3.0), needs=frozenset({"shim"}), weight=1)


FAULTS = (
    _fault("torn-tail", torn_tail),
    _fault("garbage-tail", garbage_tail),
    _fault("cut-short", cut_short("journal-*.seg")),
    _fault("cut-snapshot", cut_short("snapshot-*.snap")),
    _fault("cut-identity", cut_short("identity")),
    _fault("bit-in-journal", bit_in("journal-*.seg")),
    _fault("bit-in-snapshot", bit_in("snapshot-*.snap")),
    _fault("bit-in-identity", bit_in("identity")),
    _fault("lost-segment", lost("journal-*.seg")),
    _fault("lost-snapshot", lost("snapshot-*.snap")),
)
