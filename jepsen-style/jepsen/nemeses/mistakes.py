"""Mistakes of operators: copies of running nodes, wrong settings, moved nodes, and `init` at the wrong time.

Each of them affects one node, so no acknowledged write may be lost. Those that affect a majority are in
`disasters`. The facts are described in `checkers.operators`.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from coterie.client.aio import AsyncClient
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import Policy
from coterie.errors import CoterieError
from coterie.node.recovery import SavedFolder
from jepsen.nemeses.base import Fault, FaultContext, Make, Touched, meanwhile
from jepsen.nemeses.members import change, check_refused
from jepsen.ports import HOST, claimed_ports
from jepsen.testbed import UNUSABLE, NoLeaderError, Testbed

FAMILY = "mistakes"

_ELECTION_S = 30.0
"""Time for a node to start, and for more than twenty elections."""

_EVIDENCE_S = 5.0
_CLONE_S = 8.0
_UNREACHABLE = f"{HOST}:9"


@asynccontextmanager
async def live_copy(context: FaultContext) -> AsyncIterator[Touched]:
    """Copy the data of a running node, and put it back later. It is refused until it is replaced."""
    bed = context.bed
    async with _copied(context) as (name, copy):
        yield {"nodes": [name]}
        async with context.nodes:
            if not await _is_known_as_old(bed, name, copy):
                return
            await bed.kill9(name, children=True)
            bed.wipe(name)
            copy.rename(bed.folder / name)
            await check_refused(context, name, UNUSABLE)
            await bed.kill9(name, children=True)
            bed.wipe(name)
            await bed.start(name)
    await change(context, "replace", name)


@asynccontextmanager
async def clone(context: FaultContext) -> AsyncIterator[Touched]:
    """Copy the data of a running node, and start it later beside the original, which must continue."""
    bed = context.bed
    async with _copied(context) as (name, copy):
        yield {"nodes": [name]}
        async with context.nodes:
            if await _is_known_as_old(bed, name, copy):
                await _run_clone(context, name, copy)


@asynccontextmanager
async def wrong_peers(context: FaultContext) -> AsyncIterator[Touched]:
    """Restart a node whose `peers` are missing, incomplete, swapped or out of date."""
    bed = context.bed
    name, one, other = context.rng.sample(bed.names, 3)
    at = {node: str(member.listen) for node, member in bed.members.items()}
    peers = context.rng.choice(
        [
            {},
            {one: at[one]},
            {one: at[other], other: at[one]},
            {one: _UNREACHABLE, other: _UNREACHABLE, "gone": _UNREACHABLE},
        ]
    )
    before = await _restart(context, name, peers=peers)
    await _elect_with(context, name)
    yield {"nodes": [name], "peers": peers}
    bed.configure(name, **before)


@asynccontextmanager
async def moved(context: FaultContext) -> AsyncIterator[Touched]:
    """Move a node to another address and back, each time before or after `members update`."""
    bed = context.bed
    (name,) = context.some_nodes(1)

    async def move(address: str) -> None:
        is_announced = context.rng.random() < 0.5
        if is_announced:
            await change(context, "update", name, address)
        await _restart(context, name, listen=address)
        await _elect_with(context, name)
        if not is_announced:
            await change(context, "update", name, address)

    with contextlib.ExitStack() as claims:
        (port,) = claimed_ports(1, claims)
        bed.network.moved.add(name)
        await move(f"{HOST}:{port}")
        yield {"nodes": [name]}
        await move(str(bed.members[name].listen))
        bed.network.moved.remove(name)


@asynccontextmanager
async def init_again(context: FaultContext) -> AsyncIterator[Touched]:
    """Request a new cluster at a member."""
    (name,) = context.some_nodes(1)
    yield {"nodes": [name]}
    await init_in_vain(context, name)


@asynccontextmanager
async def init_beside(context: FaultContext) -> AsyncIterator[Touched]:
    """Request a new cluster at a node that has lost its data, while the others have theirs."""
    (name,) = context.some_nodes(1)
    await _restart(context, name, is_wiped=True)
    yield {"nodes": [name]}
    await init_in_vain(context, name)
    await change(context, "replace", name)


@asynccontextmanager
async def settings_again(context: FaultContext) -> AsyncIterator[Touched]:
    """Start a node without its data, and with the settings of a single node."""
    (name,) = context.some_nodes(1)
    before = await _restart(context, name, is_wiped=True, peers={})
    async with context.nodes:
        await check_refused(context, name)
    yield {"nodes": [name]}
    await change(context, "replace", name)
    context.bed.configure(name, **before)


async def init_in_vain(context: FaultContext, name: str) -> None:
    """Request a new cluster at a node that must refuse it; wait for a node that is starting."""
    url, policy = context.bed.members[name].url, Policy(attempt_ms=20_000, attempts_max=1)
    while await context.bed.view(name) is None:
        if not await context.rest(0.1):
            return
    try:
        async with AsyncClient(url, policy=policy, timeout_ms=20_000) as client:
            await client.call(Request("POST", "/v1/cluster/init", {}))
    except CoterieError as error:
        context.fact("init.refused", name, code=error.code)
    else:
        context.fact("init.accepted", name)


async def _restart(
    context: FaultContext, name: str, *, is_wiped: bool = False, **settings: object
) -> dict[str, object]:
    """Restart a node with other settings, and return the previous ones."""
    bed = context.bed
    async with context.nodes:
        await bed.kill9(name, children=True)
        if is_wiped:
            bed.wipe(name)
        before = bed.configure(name, **settings)
        await bed.start(name)
    return before


async def _elect_with(context: FaultContext, name: str) -> None:
    """Kill as many other nodes as possible, first the leader, and record whether the rest elects one."""
    bed = context.bed
    async with context.nodes:
        leader, others = await bed.roles()
        killed = [node for node in (leader, *others) if node != name][: -bed.majority + 1]
        await bed.kill9(*killed)
        since_ns = time.monotonic_ns() - context.recorder.began_ns
        try:
            elected = await bed.until_leader(within_s=_ELECTION_S)
        except NoLeaderError:
            elected = None
        context.fact("majority.left", name, killed=killed, since_ns=since_ns, leader=elected)
        await bed.start(*killed)


@asynccontextmanager
async def _copied(context: FaultContext) -> AsyncIterator[tuple[str, Path]]:
    """Yield a node and a copy of its data, like a snapshot of its volume. The node is not restarted."""
    bed = context.bed
    (name,) = context.some_nodes(1)
    with tempfile.TemporaryDirectory(dir=bed.root) as folder:
        async with context.nodes:
            while not ((view := await bed.view(name)) and view.ready) and await context.rest(0.1):
                pass
            bed.pause(name)
            copy = shutil.copytree(bed.folder / name, Path(folder) / name)
            bed.resume(name)
        yield name, copy


async def _is_known_as_old(bed: Testbed, name: str, copy: Path) -> bool:
    """Return whether all other nodes know that this one has more entries than the copy.

    No node can refuse a copy without this evidence; the manual names this limit.
    """
    _, last = SavedFolder(copy).end
    ends_s = time.monotonic() + _EVIDENCE_S
    while time.monotonic() < ends_s:
        witnesses = {
            view.node
            for view in (await bed.views()).values()
            if any(node.id == name and (node.applied or 0) > last for node in view.nodes)
        }
        if witnesses >= set(bed.names):
            return True
        await asyncio.sleep(0.1)
    return False


async def _run_clone(context: FaultContext, name: str, copy: Path) -> None:
    """Run a copy at other addresses until it stops, and check that it serves no reads."""
    bed = context.bed

    async def read(url: str) -> None:
        while await bed.read(name, url) != "ok":  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        context.fact("node.served", f"the clone of {name}")

    with contextlib.ExitStack() as claims:
        http, listen = (f"{HOST}:{port}" for port in claimed_ports(2, claims))
        arguments = ("--config", str(bed.folder / f"{name}.toml"), "--data", str(copy))
        try:
            async with meanwhile(read(f"http://{http}")), asyncio.timeout(_CLONE_S):
                await bed.tool("serve", *arguments, "--http", http, "--listen", listen)
        except TimeoutError:
            pass  # Other faults may have kept it from reaching any node.
        except RuntimeError as error:
            if f"exit code {UNUSABLE}:" not in str(error):
                raise
            context.fact("clone.stopped", name)


def _fault(name: str, make: Make, hold_s: tuple[float, float] = (0.5, 4.0)) -> Fault:
    # With spare nodes, the settings also name former members.
    return Fault(name, FAMILY, make, hold_s, needs=frozenset({"spares"}), weight=1)


FAULTS = (
    _fault("live-copy", live_copy),
    _fault("clone", clone),
    _fault("wrong-peers", wrong_peers),
    _fault("moved", moved),
    _fault("init-again", init_again, (0.0, 0.0)),
    _fault("init-beside", init_beside, (0.0, 2.0)),
    _fault("settings-again", settings_again),
)
