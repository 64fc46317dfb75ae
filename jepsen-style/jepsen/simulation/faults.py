"""Faults: one generator for each kind.

Each generator yields the time to wait in µs. `heal` ends it at any of these points, and repairs what
it has broken.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Generator, Mapping
from typing import Any

from coterie.api.sessions import OpenSession
from coterie.errors import CoterieError
from coterie.node.pending import RequestAnswered, RequestFailed
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.plan import QUIET, Injection
from jepsen.simulation.world import Call, Host, World

Nemesis = Generator[int, None, None]
Fault = Callable[[World, random.Random], Nemesis]


def run(world: World, until_us: int, faults: Mapping[str, Fault]) -> Nemesis:
    """Run the faults of the plan until the time is over."""
    fixed = world.plan.injections
    rng, weights = world.rng_for("faults"), world.plan.faults

    def inject(number: int, name: str) -> None:
        world.injected.append(Injection(number, name, world.now_us))
        world.spawn_fault(faults[name](world, world.rng_for(f"fault {number}")))

    for number, name, at_us in fixed or ():
        yield max(0, at_us - world.now_us)
        inject(number, name)
    while fixed is None and weights:
        top = world.raft.top
        yield rng.randrange(*world.plan.gap_us)
        # A cluster that never gets to work has nothing to lose, so most faults wait for progress.
        for _ in range(100 if rng.random() < 0.6 else 0):
            if world.raft.top > top + 2 and world.leader():
                break
            yield 20 * MS
        if world.now_us >= until_us:
            return
        inject(len(world.injected), rng.choices([*weights], [*weights.values()])[0])


def heal(world: World) -> None:
    """End all faults, and start all nodes that can start."""
    world.end_faults()
    world.log("world", "all faults have ended")
    world.network.link_quality = QUIET
    world.network.repair_all()
    world.copies.clear()
    for host in world.hosts.values():
        disk = host.disk
        disk.fail_before = 0.0
        disk.cut_installs, disk.stop_at = 0.0, None
        disk.full = disk.write_fails = disk.sync_fails = False
        host.sync_us = (20, 400)
        host.wall_ahead_ms = 0
        host.resume()
        if host.copy is not None and not host.is_copy:
            host.copy = None
        if host.newest == 1 and world.timeline.raised_us is not None:
            # The others refuse its version.
            host.upgrade()
        host.start()


# ---- selection ------------------------------------------------------------------------------


def victim(world: World, rng: random.Random) -> Host:
    """Return a random node, and in half of the cases the leader."""
    leader = world.leader()
    if leader is not None and rng.random() < 0.5:
        return leader
    return world.hosts[rng.choice(world.names)]


def _power(world: World, rng: random.Random) -> bool:
    return not world.plan.kill_only and rng.random() < 0.6


def down_us(rng: random.Random) -> int:
    """Return how long a node is down. In half of the cases, it restarts before others notice."""
    return rng.randrange(1 * MS, rng.choice((60 * MS, 3 * SECOND)))


def _candidate(world: World) -> Host | None:
    for host in world.up():
        if host.replica is not None and host.replica.role == "candidate":
            return host
    return None


def _pairs(world: World) -> list[tuple[str, str]]:
    return [(a, b) for a in world.names for b in world.names if a != b]


# ---- nodes ----------------------------------------------------------------------------------


def crash(world: World, rng: random.Random) -> Nemesis:
    """Kill a process, with or without a power loss."""
    host = victim(world, rng)
    host.kill(power=_power(world, rng))
    yield down_us(rng)
    host.start()


def crash_most(world: World, rng: random.Random) -> Nemesis:
    """Kill a majority or all nodes almost at the same time."""
    count = rng.choice((len(world.names) // 2 + 1, len(world.names)))
    hosts = rng.sample([world.hosts[name] for name in world.names], count)
    power = _power(world, rng)
    for host in hosts:
        host.kill(power=power)
        if rng.random() < 0.5:
            yield rng.randrange(1, 30 * MS)
    rng.shuffle(hosts)
    for host in hosts:
        yield down_us(rng) // 2
        host.start()


def crash_in_election(world: World, rng: random.Random) -> Nemesis:
    """Kill the leader, and the nodes that vote for its successor immediately after their votes."""
    leader = world.leader()
    if leader is not None:
        leader.kill(power=_power(world, rng))
    yield from _await(world, 1_500, lambda: _candidate(world) is not None)
    for _ in range(rng.randrange(1, 6)):
        yield rng.randrange(100, 4 * MS)
        host = world.hosts[rng.choice(world.names)]
        host.kill(power=_power(world, rng))
        yield rng.randrange(100, 2 * MS)
        host.start()
    yield down_us(rng)
    for host in world.hosts.values():
        host.start()


def swap_version(world: World, rng: random.Random) -> Nemesis:
    """Restart a node with the other version."""
    host = world.hosts[rng.choice(world.names)]
    host.kill(power=_power(world, rng))
    yield down_us(rng)
    if not host.is_up:
        host.install(3 - host.newest)
        host.start()


def finish_upgrade(world: World, rng: random.Random) -> Nemesis:
    """Upgrade most nodes, or all, and finish the upgrade at one of them."""
    for host in world.hosts.values():
        if host.newest == 1 and rng.random() < 0.8:
            host.kill(power=False)
            yield down_us(rng)
            if not host.is_up:
                host.install(2)
                host.start()
    yield rng.randrange(100 * MS, 2 * SECOND)

    def finish(node: Any) -> None:
        with contextlib.suppress(CoterieError):
            node.finish_upgrade(lambda _reply: world.count("upgrades finished"))

    world.hosts[rng.choice(world.names)].post("do", finish)


def pause(world: World, rng: random.Random) -> Nemesis:
    """Pause a process for a while, as garbage collectors and hypervisors do."""
    host = victim(world, rng)
    if host.is_up:
        host.pause(rng.randrange(300 * MS, 3 * SECOND))
    yield 0


def pause_in_round(world: World, rng: random.Random) -> Nemesis:
    """Pause a process inside a round, just after it has read its clock."""
    for_us = rng.randrange(50 * MS, rng.choice((800 * MS, 3 * SECOND)))
    victim(world, rng).pause_in_round = rng.randrange(rng.choice((3, 20))), for_us
    yield 0


def slow_disk(world: World, rng: random.Random) -> Nemesis:
    """Make the syncs of a node slow."""
    host = victim(world, rng)
    most_us = rng.choice((20 * MS, 200 * MS, 700 * MS))
    host.sync_us = (most_us // 4, most_us)
    world.log(host.name, f"has a slow disk, up to {most_us // 1000} ms per sync")
    yield rng.randrange(200 * MS, 3 * SECOND)
    host.sync_us = (20, 400)


def wrong_clock(world: World, rng: random.Random) -> Nemesis:
    """Set a wrong wall clock on one or all nodes for a while."""
    hosts = list(world.hosts.values()) if rng.random() < 0.5 else [victim(world, rng)]
    ahead_ms = rng.choice((90_000, 3_600_000, 366 * 86_400_000)) * rng.choice((1, -1))
    for host in hosts:
        host.wall_ahead_ms = ahead_ms
    names = ", ".join(host.name for host in hosts)
    world.log("clocks", f"{names}: off by {ahead_ms / 1000:+.0f} s")
    yield rng.randrange(100 * MS, 3 * SECOND)
    for host in hosts:
        host.wall_ahead_ms = 0
    world.log("clocks", f"{names}: correct again")


def absence(world: World, rng: random.Random) -> Nemesis:
    """Stop a node, whose clock may be wrong. Meanwhile, another clock becomes as wrong, and a node may restart.

    At any time, at most one running node has a wrong clock.
    """
    if world.has_absence:
        return
    world.has_absence = True
    gone, other = rng.sample([*world.hosts.values()], 2)
    ahead_ms = 366 * 86_400_000 * rng.choice((1, 1, -1))
    first = rng.choice((gone, other, None))
    if first is not None:
        first.wall_ahead_ms = ahead_ms
        world.log("clocks", f"{first.name}: off by {ahead_ms / 1000:+.0f} s")
    yield rng.randrange(SECOND)
    # A node that is restarting to load a snapshot cannot be killed. It would start again, beside a second wrong clock.
    while gone.subject is None:
        yield 20 * MS
    gone.kill(power=_power(world, rng))
    names = [name for name in world.names if name != gone.name]
    yield SECOND  # Until the next status is due, its last report may count.
    other.wall_ahead_ms = ahead_ms
    world.log("clocks", f"{other.name}: off by {ahead_ms / 1000:+.0f} s")
    for _ in range(rng.randrange(3)):
        yield rng.randrange(SECOND)
        host = world.hosts[rng.choice(names)]
        host.kill(power=_power(world, rng))
        yield down_us(rng) // 4
        host.start()
    yield rng.randrange(SECOND, 3 * SECOND)
    gone.wall_ahead_ms = other.wall_ahead_ms = 0
    world.log("clocks", "all are correct again")
    gone.start()
    yield 2 * SECOND  # Until all nodes have reported their corrected clocks.
    world.has_absence = False


def stall(world: World, rng: random.Random) -> Nemesis:
    """Stall the disk of a leader during a round, and then kill it."""
    leader = world.leader()
    if leader is None:
        return
    stall_us = rng.randrange(SECOND, 4 * SECOND)
    leader.sync_us = (stall_us, stall_us)
    world.log(leader.name, f"has a disk that takes {stall_us / 1e6:.3f} s")
    yield rng.randrange(50 * MS, stall_us)
    leader.sync_us = (20, 400)
    leader.kill(power=_power(world, rng))
    yield down_us(rng)
    leader.start()


def pause_all(world: World, rng: random.Random) -> Nemesis:
    """Pause all processes, like a computer in standby."""
    for_us = rng.randrange(SECOND, 4 * SECOND)
    for host in world.up():
        host.pause(for_us)
    yield 0


def cut_install(world: World, rng: random.Random) -> Nemesis:
    """Disconnect a follower until it needs a snapshot; `CUT_INSTALLS` interrupts the installation."""
    leader = world.leader()
    if leader is None or world.plan.snapshot_entries is None:
        return
    host = world.hosts[rng.choice([name for name in world.names if name != leader.name])]
    cuts = [(a, b) for a, b in _pairs(world) if host.name in (a, b)]
    world.log("network", f"{host.name} is disconnected until it needs a snapshot")
    for a, b in cuts:
        world.network.cut(a, b)

    def is_behind() -> bool:
        leader = world.leader()
        if leader is None or leader.replica is None or host.replica is None:
            return False
        return host.replica.log[-1][1] < leader.replica.log[0][1]

    yield from _await(world, 5_000, is_behind)
    for a, b in cuts:
        world.network.repair(a, b)


def sick_disk(world: World, rng: random.Random) -> Nemesis:
    """Let the next writes or syncs of a node fail. It must stop, and start after the repair."""
    host = victim(world, rng)
    if not host.is_up:
        return
    kind = rng.choice(("full", "write_fails", "sync_fails"))
    setattr(host.disk, kind, True)
    world.log(host.name, f"has a failing disk: {kind}")
    yield rng.randrange(100 * MS, SECOND)
    setattr(host.disk, kind, False)


def flip(world: World, rng: random.Random, prefix: str = "") -> Nemesis:
    """Flip a synced bit of a node. It must refuse to start, and remains down.

    At least a majority of the disks remains intact.

    Args:
        prefix: only the newest file whose name has this prefix; by default, any file.
    """
    members = world.committed_members()
    if members is None and world.plan.spares:
        return
    voters = world.plan.nodes if members is None else len(members.voters)
    if world.disks_at_risk >= (voters - 1) // 2:
        return
    world.disks_at_risk += 1
    host = world.hosts[rng.choice(world.names)]
    host.kill(power=_power(world, rng))
    yield rng.randrange(10 * MS, 100 * MS)
    is_lost_anyway = host.is_refused or host.is_apart or host.copy is not None
    if host.is_up or host.flipped is not None or is_lost_anyway:
        world.disks_at_risk -= 1
        return
    try:
        names = [name for name in host.disk.names() if prefix and name.startswith(prefix)]
        host.flipped = host.disk.flip(rng, prefix=max(names, default=prefix))
    except LookupError:
        world.disks_at_risk -= 1
        host.start()
        return
    host.is_flip_at_end = host.disk.is_of_last_write(*host.flipped)
    world.count("flips")
    world.log(host.name, f"has a bit flipped in {host.flipped[0]} at byte {host.flipped[1]}")
    yield down_us(rng)
    host.start()


def flip_journal(world: World, rng: random.Random) -> Nemesis:
    """Flip a bit in the current segment of the journal, which may end with an incomplete write."""
    yield from flip(world, rng, "journal-")


def transfer(world: World, rng: random.Random) -> Nemesis:
    """Request a leadership transfer from any node to any node, which may be unreachable."""
    leader = world.leader()
    host = leader if leader is not None and rng.random() < 0.7 else victim(world, rng)
    to = rng.choice([*world.names, None])

    def on_reply(reply: RequestAnswered | RequestFailed) -> None:
        if isinstance(reply, RequestAnswered):
            world.count("hand-overs")

    if host.is_up:
        world.count("hand-overs asked")
        world.log(host.name, f"is asked to transfer leadership to {to}")
        host.post("transfer", to, on_reply)
    yield 0


def hand_over(world: World, rng: random.Random) -> Nemesis:
    """Request a leadership transfer between healthy nodes, which must succeed."""
    leader = world.leader()
    if leader is None:
        return
    to = rng.choice([name for name in world.names if name != leader.name])
    world.count("hand-overs asked")
    world.log(leader.name, f"is asked to transfer leadership to {to}")

    def on_reply(reply: RequestAnswered | RequestFailed) -> None:
        if isinstance(reply, RequestAnswered):
            world.count("hand-overs")
        elif "a hand-over works" in world.plan.laws:
            world.complain("a hand-over works", f"{leader.name} to {to}: {reply.error!r}")

    leader.post("transfer", to, on_reply)
    yield 0


# ---- network --------------------------------------------------------------------------------


def partition(world: World, rng: random.Random) -> Nemesis:
    """Partition the network: without the leader, in halves, as a ring with majorities, or as a bridge."""
    names = list(world.names)
    rng.shuffle(names)
    leader = world.leader()
    kind = rng.choice(("leader", "halves", "ring", "bridge"))
    if kind == "leader" and leader is not None:
        alone = leader.name
        cuts = [(a, b) for a, b in _pairs(world) if alone in (a, b)]
    elif kind == "ring" and len(names) > 3:
        # Each node is connected to two neighbours on each side.
        place = {name: number for number, name in enumerate(names)}
        count = len(names)
        cuts = [
            (a, b) for a, b in _pairs(world) if (place[a] - place[b]) % count not in (1, count - 1)
        ]
    elif kind == "bridge":
        half = len(names) // 2
        left, right = set(names[:half]), set(names[half + 1 :])
        cuts = [
            (a, b)
            for a, b in _pairs(world)
            if (a in left and b in right) or (a in right and b in left)
        ]
    else:
        left = set(names[: rng.randrange(1, len(names))])
        cuts = [(a, b) for a, b in _pairs(world) if (a in left) != (b in left)]
    world.log("network", f"partition ({kind}): {_show(cuts)}")
    yield from _cut_for_a_while(world, rng, cuts)


def cut_with_learners(world: World, rng: random.Random) -> Nemesis:
    """Cut off the leader together with all nodes that do not vote. They must not count as a majority."""
    leader = world.leader()
    if leader is None or leader.replica is None:
        return
    others = set(leader.replica.voters) - {leader.name}
    cuts = [(a, b) for a, b in _pairs(world) if (a in others) != (b in others)]
    world.log("network", f"the leader is alone with its learners: {_show(cuts)}")
    yield from _cut_for_a_while(world, rng, cuts)


def _cut_for_a_while(world: World, rng: random.Random, cuts: list[tuple[str, str]]) -> Nemesis:
    """Cut these links, and restore them after up to four seconds."""
    for a, b in cuts:
        world.network.cut(a, b)
    yield rng.randrange(200 * MS, 4 * SECOND)
    world.log("network", f"restored: {_show(cuts)}")
    for a, b in cuts:
        world.network.repair(a, b)


def one_way(world: World, rng: random.Random) -> Nemesis:
    """Block single directions: the leader receives but cannot send, or the other way round."""
    leader = world.leader()
    if leader is not None and rng.random() < 0.5:
        is_deaf = rng.random() < 0.5
        cuts = [(a, b) for a, b in _pairs(world) if (b if is_deaf else a) == leader.name]
        if rng.random() < 0.5:
            cuts.pop(rng.randrange(len(cuts)))
    else:
        pairs = _pairs(world)
        cuts = rng.sample(pairs, rng.randrange(1, len(pairs) // 2 + 1))
    world.log("network", f"one-way cut: {_show(cuts)}")
    yield from _cut_for_a_while(world, rng, cuts)


def away(world: World, rng: random.Random) -> Nemesis:
    """Disconnect a follower, and let it catch up afterwards."""
    leader = world.leader()
    if leader is None or leader.replica is None:
        return
    # A follower that was disconnected earlier may still have to restart to load a snapshot.
    # If another one is disconnected meanwhile, the leader loses its majority.
    replicas = [host.replica for host in world.hosts.values()]
    if any(one is None or one.applied_index < leader.replica.log[0][1] for one in replicas):
        return
    gone = rng.choice([name for name in world.names if name != leader.name])
    cuts = [(a, b) for a, b in _pairs(world) if gone in (a, b)]
    world.log("network", f"{gone} is disconnected")
    for a, b in cuts:
        world.network.cut(a, b)
    yield rng.randrange(SECOND, 2_500 * MS)
    world.log("network", f"{gone} is connected again")
    for a, b in cuts:
        world.network.repair(a, b)


def see_saw(world: World, rng: random.Random) -> Nemesis:
    """Depose a leader that has entries of its own, elect it again, and block its messages.

    Responses to its first entries then arrive when it is the leader again.
    """
    first = world.leader()
    if first is None:
        return
    others = [name for name in world.names if name != first.name]
    rng.shuffle(others)
    half = len(others) // 2
    friends, rest = others[: half - 1], others[half - 1 :]
    side = {first.name, *friends}
    cuts = [(a, b) for a, b in _pairs(world) if (a in side) != (b in side)]
    world.log("network", f"see-saw: {_show(cuts)}")
    for a, b in cuts:
        world.network.cut(a, b)
    yield from _await(world, 1_500, lambda: world.leader() not in (None, first))
    yield rng.choice((1, 100, 400)) * MS
    for a, b in cuts:
        world.network.repair(a, b)
    yield rng.randrange(30 * MS, 300 * MS)
    second = world.leader()
    if second is not None and second is not first:
        second.post("transfer", first.name, lambda _: None)
    yield from _await(world, 300, lambda: world.leader() is first)
    mute = [(first.name, name) for name in (*friends, *rest[1:])]
    world.log("network", f"see-saw, the other end: {_show(mute)}")
    for a, b in mute:
        world.network.cut(a, b)
    yield rng.randrange(300 * MS, 1_500 * MS)
    for a, b in mute:
        world.network.repair(a, b)


def two_tails(world: World, rng: random.Random) -> Nemesis:
    """Create two leaders with different entries, and connect only these two.

    One of them restarts before that, and does not know the commit index.
    """
    first = world.leader()
    if first is None:
        return
    away = [(a, b) for a, b in _pairs(world) if first.name in (a, b)]
    world.log("network", f"two tails: {_show(away)}")
    for a, b in away:
        world.network.cut(a, b)
    yield from _await(world, 1_500, lambda: world.leader() not in (None, first))
    second = world.leader()
    yield rng.randrange(1, 60) * MS
    if second is None or second is first:
        for a, b in away:
            world.network.repair(a, b)
        return
    apart = [pair for pair in _pairs(world) if second.name in pair and first.name not in pair]
    world.log("network", f"two tails, the other: {_show(apart)}")
    for a, b in apart:
        world.network.cut(a, b)
    yield rng.randrange(10, 300) * MS
    first.kill(power=False)
    yield rng.randrange(1, 30) * MS
    first.start()
    for a, b in away:
        if second.name in (a, b):
            world.network.repair(a, b)
    yield rng.randrange(300, 900) * MS
    for a, b in (*away, *apart):
        world.network.repair(a, b)


def _await(world: World, most_ms: int, is_so: Callable[[], bool]) -> Nemesis:
    """Wait until a condition is true, checking every millisecond, up to a maximum time."""
    for _ in range(most_ms):
        if is_so():
            return
        yield 1 * MS


def overtake(world: World, rng: random.Random) -> Nemesis:
    """Pause a leader until another node starts an election, and block the messages of this node.

    The candidate then has a higher term than the leader, which continues.
    """
    leader = world.leader()
    if leader is None:
        return
    leader.pause(1_200 * MS)
    yield from _await(world, 1_150, lambda: _candidate(world) is not None)
    candidate = _candidate(world)
    if candidate is None:
        return
    cuts = [(candidate.name, name) for name in world.names if name != candidate.name]
    world.log("network", f"no node receives messages from {candidate.name}")
    for a, b in cuts:
        world.network.reset(a, b)
        world.network.cut(a, b)
    # Resume the leader before other nodes start an election.
    leader.resume()
    yield rng.randrange(100 * MS, 400 * MS)
    for a, b in cuts:
        world.network.repair(a, b)


def idle_restart(world: World, rng: random.Random) -> Nemesis:
    """Restart an idle cluster, or kill several leaders.

    Clients send no requests for seconds before this. One session expires meanwhile.
    """
    lull_us = world.plan.lull_us
    if world.lull_us():
        return
    if lull_us:
        yield from _await(world, 15_000, lambda: world.lull_us() > 0)
        _open_session(world, rng, ttl_ms=lull_us * 4 // 5 // MS)
        yield from _await(world, 30_000, lambda: world.lull_us() < lull_us // 4)
        world.count("idle restarts")
    if rng.random() < 0.5:
        for host in world.hosts.values():
            host.kill(power=_power(world, rng))
        yield rng.randrange(1 * MS, 200 * MS)
        for host in world.hosts.values():
            host.start()
        return
    for _ in range(2):
        leader = world.leader()
        if leader is not None:
            leader.kill(power=_power(world, rng))
            yield rng.randrange(1 * MS, 200 * MS)
            leader.start()
        yield from _await(world, 2_000, lambda: world.serving() is not None)


def _open_session(world: World, rng: random.Random, ttl_ms: int) -> None:
    """Open a session that is not renewed."""
    host = world.serving()
    if host is not None:
        host.ask(
            Call(
                what=OpenSession(f"{rng.getrandbits(64):x}", ttl_ms, name="idle"),
                key=None,
                timeout_ms=1_000,
                on_done=lambda _: None,
                began_us=world.now_us,
                due_us=world.now_us + 10 * SECOND,
            )
        )


def clog(world: World, rng: random.Random) -> Nemesis:
    """Make some connections slow."""
    pairs = _pairs(world)
    slow = rng.sample(pairs, rng.randrange(1, len(pairs)))
    most_us = rng.choice((30 * MS, 300 * MS, 1_500 * MS))
    world.log("network", f"slow by up to {most_us // 1000} ms: {_show(slow)}")
    for a, b in slow:
        world.network.clog(a, b, most_us)
    yield rng.randrange(200 * MS, 3 * SECOND)
    for a, b in slow:
        world.network.clog(a, b, 0)


def reset(world: World, rng: random.Random) -> Nemesis:
    """Reset some connections several times."""
    for _ in range(rng.randrange(1, 5)):
        pairs = _pairs(world)
        broken = rng.sample(pairs, rng.randrange(1, len(pairs)))
        world.log("network", f"reset: {_show(broken)}")
        for a, b in broken:
            world.network.reset(a, b)
        yield rng.randrange(1 * MS, 300 * MS)


def _show(pairs: list[tuple[str, str]]) -> str:
    return " ".join(f"{a}>{b}" for a, b in pairs)


FAULTS: dict[str, Fault] = {
    "crash": crash,
    "crash_most": crash_most,
    "crash_in_election": crash_in_election,
    "swap_version": swap_version,
    "finish_upgrade": finish_upgrade,
    "pause": pause,
    "pause_in_round": pause_in_round,
    "slow_disk": slow_disk,
    "wrong_clock": wrong_clock,
    "absence": absence,
    "stall": stall,
    "pause_all": pause_all,
    "cut_install": cut_install,
    "sick_disk": sick_disk,
    "flip": flip,
    "flip_journal": flip_journal,
    "transfer": transfer,
    "hand_over": hand_over,
    "away": away,
    "partition": partition,
    "cut_with_learners": cut_with_learners,
    "one_way": one_way,
    "see_saw": see_saw,
    "two_tails": two_tails,
    "overtake": overtake,
    "idle_restart": idle_restart,
    "clog": clog,
    "reset": reset,
}
