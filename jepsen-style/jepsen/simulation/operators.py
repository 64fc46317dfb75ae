"""What operators do, right and wrong: found a cluster, change and move members, put back copies, restore.

Two laws hold whatever they do. A second cluster comes into being only by `init`, and never in contact
with a member of the first one. A running, connected majority elects a leader.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Sequence
from typing import Any, Final

from coterie.errors import CoterieError
from coterie.node.node import Node
from coterie.node.pending import Reply, RequestAnswered, RequestFailed
from coterie.node.recovery import RestoreOptions
from coterie.wire.frames import MembersRequest
from coterie.wire.members import Members
from jepsen.simulation.backups import take_backup
from jepsen.simulation.faults import Fault, Nemesis, down_us, victim
from jepsen.simulation.invariants import LIVENESS, Violation
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.world import Host, World

ELECTED_US: Final = 10 * SECOND
"""Time in which a majority must have a working leader."""

_POLL_US: Final = 10 * MS


# ---- founding -------------------------------------------------------------------------------


def found(world: World) -> Nemesis:
    """Run `init` until there is a cluster, often on several machines at once."""
    rng = world.rng_for("init")
    founders = [world.hosts[name] for name in world.names[: world.plan.nodes]]
    rng.choice(founders).disk.stop_at = world.plan.founding_stop
    while not world.cluster_id:
        for host in rng.sample(founders, min(rng.choice((1, 1, 2, 5)), len(founders))):
            host.may_found = True
            post_init(host, [])
        yield rng.randrange(1 * MS, 500 * MS)


def add_learner(world: World) -> Nemesis:
    """Add the first spare node as a learner."""
    rng, host = world.rng_for("learner"), world.hosts[world.names[world.plan.nodes]]
    while not any(host.name in members.nodes for members in world.committed):
        if world.serving() is not None and not host.is_apart:
            _ask_for(world, rng, "add", host.name, address=host.address, voter=False)
        yield 100 * MS


def post_init(host: Host, replies: list[Reply], backup: bytes = b"", above: int = 0) -> None:
    """Send `init` to a node, and collect its reply."""

    def init(node: Node) -> None:
        try:
            if backup:
                node.receive_backup("backup", 0, backup)
            node.init(RestoreOptions("backup", above, ["*"]) if backup else None, replies.append)
        except CoterieError as error:
            replies.append(RequestFailed(error))

    host.post("do", init)


def _init_beside(
    world: World, hosts: Sequence[Host], backup: bytes = b"", above: int = 0
) -> Generator[int, None, bool]:
    """Start empty nodes that name only each other, and run `init`; return whether it succeeded."""
    for host in hosts:
        host.stop()
        host.wipe()
        host.named_peers = {other.name: other.address for other in hosts if other is not host}
        host.is_apart = host.may_be_added = True
        host.start()
    replies: list[Reply] = []
    boots = [host.boot for host in hosts]
    contacts = _in_contact(world, hosts)
    world.log(hosts[0].name, "is asked to init")
    post_init(hosts[0], replies, backup, above)
    while not replies and boots == [host.boot for host in hosts] and hosts[0].is_up:
        contacts &= _in_contact(world, hosts)
        yield _POLL_US
    is_founded = bool(replies) and isinstance(replies[0], RequestAnswered)
    if is_founded and contacts:
        world.complain("one cluster", f"init succeeded in contact with {sorted(contacts)}")
    world.count("second clusters" if is_founded else "inits refused")
    return is_founded


def _in_contact(world: World, hosts: Sequence[Host]) -> set[tuple[str, int, str]]:
    """Return the running members that dial one of these hosts and can reach it, with their starts."""
    return {
        (member.name, member.boot, host.name)
        for member in world.up()
        if member.replica is not None and member.replica.voters
        for host in hosts
        if host.address in member.addresses.get(host.name, ())
        and not world.network.is_cut(member.name, host.name)
    }


def init_again(world: World, rng: random.Random) -> Nemesis:
    """Run `init` at a member, which must refuse it."""
    host = victim(world, rng)
    if host.replica is not None and host.replica.voters:
        replies: list[Reply] = []
        boot = host.boot
        post_init(host, replies)
        yield 5 * SECOND
        if boot == host.boot and replies and isinstance(replies[0], RequestAnswered):
            world.complain("one cluster", f"{host.name} has data, and accepted init")


def restore_twice(world: World, rng: random.Random) -> Nemesis:
    """Restore a backup on spare nodes, and again with clocks that are ten minutes behind."""
    members = world.committed_members()
    if members is None or world.disks_at_risk:
        return
    hosts = [host for host in world.hosts.values() if host.name not in members.nodes]
    if not hosts or any(host.is_refused for host in hosts):
        return
    world.disks_at_risk += 1
    backup = yield from take_backup(world, victim(world, rng))
    members = world.committed_members()
    if not backup or members is None or any(host.name in members.nodes for host in hosts):
        world.disks_at_risk -= 1
        return
    machine = world.timeline.machine
    highest, above = max(machine.index, machine.tokens.last), 0
    for behind_ms in (0, 600_000):
        for host in hosts:
            host.wall_ahead_ms = -behind_ms
        if not (yield from _init_beside(world, hosts, backup, above)):
            break
        for wait_us in (0, rng.randrange(2 * SECOND)):
            yield wait_us
            nodes = [host.subject for host in hosts if host.subject is not None]
            tokens = [node.machine.tokens.last for node in nodes if node.engine.members]
            if any(token <= highest for token in tokens):
                world.complain("tokens increase", f"restored {tokens} after {highest}")
            above = max([above, *tokens])
        highest = max(highest, above)
        world.count("restores")
    for host in hosts:
        # An earlier request may have added it meanwhile.
        world.spawn_fault(_replace(world, rng, host))
    world.disks_at_risk -= 1


# ---- members --------------------------------------------------------------------------------


def _ask_for(world: World, rng: random.Random, action: str, name: str, **more: Any) -> None:
    """Ask a random node for a change of the members, and check that only a committed one is confirmed."""
    host = victim(world, rng)
    if not host.is_up or host.is_copy or host.is_apart:
        return
    world.count("changes of members asked")
    world.log(host.name, f"is asked to {action} {name} {more or ''}")
    request, first = MembersRequest(0, action, name, **more), len(world.committed) - 1
    if action == "add":
        # Until then, the cluster cannot be expected to wait for this version.
        world.hosts[name].installed_us = world.now_us

    def check() -> None:
        if not any(_is_done(request, members) for members in world.committed[max(first, 0) :]):
            world.complain("only committed changes are confirmed", f"{host.name}: {request}")

    def on_reply(reply: Reply) -> None:
        if isinstance(reply, RequestAnswered):
            world.count("changes of members")
            world.after(1, check)

    host.post("do", lambda node: node.change_members(request, on_reply))


def _is_done(request: MembersRequest, members: Members) -> bool:
    member = members.nodes.get(request.name)
    if member is None or request.action == "remove":
        return member is None and request.action == "remove"
    return {
        "update": member.address == request.address,
        "demote": not member.is_voter,
        "promote": member.is_voter or member.promote,
    }.get(request.action, True)


def reshape(world: World, rng: random.Random) -> Nemesis:
    """Add, remove, demote or promote a node.

    A node that was removed gets an empty disk, and can be added again.
    """
    members = world.members()
    if members is None:
        return
    voters = members.voters
    for name in sorted(set(world.names) - members.nodes.keys()):
        host = world.hosts[name]
        if host.identity in members.removed and not host.is_up:
            host.wipe()
            host.start()
        elif host.identity in members.removed:
            host.kill(power=False)
    spare = [
        name
        for name in world.names
        if name not in members.nodes
        and world.hosts[name].identity not in members.removed
        and not world.hosts[name].is_apart
    ]
    learners = [name for name in members.nodes if name not in voters]
    if learners and rng.random() < 0.5:
        _ask_for(world, rng, "promote", rng.choice(learners))
    elif spare and rng.random() < 0.6:
        name = rng.choice(spare)
        _ask_for(world, rng, "add", name, address=world.hosts[name].address)
    elif len(voters) > 3 and not world.disks_at_risk:
        _ask_for(world, rng, rng.choice(("remove", "remove", "demote")), rng.choice(voters))
    yield 0


def _voter_to_lose(world: World, rng: random.Random) -> Host | None:
    """Return a voter without which a majority of the disks remains intact."""
    members = world.committed_members()
    if members is None or world.disks_at_risk or len(members.voters) < 3:
        return None
    host = world.hosts[rng.choice(members.voters)]
    is_intact = not host.is_refused and host.identity == members.nodes[host.name].identity
    return host if is_intact and host is not world.moving else None


def _replace(world: World, rng: random.Random, host: Host) -> Nemesis:
    """Start a node with an empty disk, and replace it."""
    host.stop()
    host.wipe()
    host.named_peers = _random_peers(world, rng, host)
    host.start()
    while True:
        yield rng.randrange(100 * MS, SECOND)
        members = world.committed_members()
        member = None if members is None else members.nodes.get(host.name)
        if members is not None and (member is None or member.identity == host.identity):
            if member is None or not member.promote:
                break
        elif member is not None and member.identity:
            _ask_for(world, rng, "replace", host.name)


def wipe(world: World, rng: random.Random) -> Nemesis:
    """Lose the disk of a voter, and replace it. Before that, a script may run `init` there."""
    if (host := _voter_to_lose(world, rng)) is None:
        return
    world.disks_at_risk += 1
    host.stop()
    yield down_us(rng)
    world.count("wiped")
    if rng.random() < 0.4 and (yield from _init_beside(world, [host])):
        yield rng.randrange(2 * SECOND)
    yield from _replace(world, rng, host)
    world.disks_at_risk -= 1


def set_back(world: World, rng: random.Random) -> Nemesis:
    """Take a snapshot of the volume of a running voter, put it back later, and then replace the node.

    Sometimes the copy is started only when the members no longer name its folder.
    """
    host = _voter_to_lose(world, rng)
    if host is None or host.replica is None:
        return
    world.disks_at_risk += 1
    world.copies[host.identity] = host.take_copy()
    world.log(host.name, "has its disk copied")
    yield rng.randrange(SECOND, 3 * SECOND)
    host.kill(power=False)
    yield down_us(rng)
    world.copies.clear()
    if host.copy is not None:
        host.stop()
        host.set_back()
        if rng.random() < 0.3:
            _ask_for(world, rng, "replace", host.name)
            yield rng.randrange(SECOND)
        host.start()
        yield rng.randrange(SECOND, 2 * SECOND)
        yield from _replace(world, rng, host)
    world.disks_at_risk -= 1


# ---- addresses ------------------------------------------------------------------------------


def _right_peers(world: World, host: Host) -> dict[str, str]:
    return {name: other.address for name, other in world.hosts.items() if other is not host}


def _random_peers(world: World, rng: random.Random, host: Host) -> dict[str, str]:
    """Return some of the other nodes, at their addresses, their first ones, or those of others."""
    right = _right_peers(world, host)
    return {
        name: rng.choice(
            (address, address, f"{name}:7201", world.hosts[rng.choice(world.names)].address)
        )
        for name, address in rng.sample(sorted(right.items()), rng.randrange(len(right) + 1))
    }


def edit_peers(world: World, rng: random.Random) -> Nemesis:
    """Restart a node with a setting `peers` that is old, wrong or empty."""
    host = victim(world, rng)
    if world.committed and not host.is_apart:
        host.kill(power=False)
        host.named_peers = _random_peers(world, rng, host)
        world.log(host.name, f"gets the peers {host.named_peers}")
        yield down_us(rng)
        host.start()


def move(world: World, rng: random.Random) -> Nemesis:
    """Move a member with its disk to a new address, and run `members update` before or after that."""
    host, members = victim(world, rng), world.committed_members()
    if members is None or host.name not in members.nodes or world.moving or world.disks_at_risk:
        return
    world.moving, address = host, f"{host.name}-{world.now_us}:7201"
    if rng.random() < 0.5:
        _ask_for(world, rng, "update", host.name, address=address)
        yield rng.randrange(SECOND)
    host.stop()
    host.address = address
    world.count("moved")
    world.log(host.name, f"moves to {address}")
    yield down_us(rng)
    host.start()
    while True:
        yield rng.randrange(100 * MS, 2 * SECOND)
        members = world.committed_members()
        member = None if members is None else members.nodes.get(host.name)
        if members is not None and (member is None or member.address == address):
            break
        _ask_for(world, rng, "update", host.name, address=address)
    world.moving = None


def finish_move(world: World) -> None:
    """Do what the manual says if a move is not in the log: give the node the present addresses."""
    if (host := world.moving) is not None:
        host.stop()
        host.named_peers = _right_peers(world, host)
        host.start()


# ---- after the faults -----------------------------------------------------------------------


def needs_repair(world: World) -> list[tuple[Host, str]]:
    """Return the members that are not complete, each with the next step of an operator."""
    members = world.committed_members()
    steps = []
    for name, member in () if members is None else members.nodes.items():
        host = world.hosts[name]
        assert members is not None
        if host.is_refused:
            continue
        if host.is_copy or host.is_apart or host.identity in members.removed:
            steps.append((host, "wipe"))
        elif member.address != host.address:
            steps.append((host, "update"))
        elif member.identity != host.identity:
            steps.append((host, "replace" if member.identity else "wait"))
    return steps


def repair(world: World) -> Nemesis:
    """Complete the replacements and moves that the end of the faults has interrupted."""
    rng = world.rng_for("repair")
    while True:
        for host, step in needs_repair(world):
            if step == "wipe":
                host.stop()
                host.wipe()
                host.start()
            elif step == "update":
                _ask_for(world, rng, step, host.name, address=host.address)
            elif step == "replace":
                _ask_for(world, rng, step, host.name)
        yield 300 * MS


def _possible_members(world: World) -> list[Members | None]:
    """Return the committed members, and those of changes that may still be committed."""
    engines = [h.subject.engine for h in world.up() if h.subject is not None and h.replica]
    # A change that is not committed can have the same result as an earlier one.
    changing = [
        engine.members
        for engine in engines
        if engine.members_index > world.raft.top or engine.members not in world.committed
    ]
    return [world.committed[-1], *changing]


def check_majority(world: World) -> None:
    """Stop as many nodes as a majority allows, the leader first, and check that the others elect one.

    During a change of the members, it is a majority of the old and of the new voters.
    """
    if not world.committed:
        return
    rng, committed = world.rng_for("majority"), world.committed[-1]
    possible = _possible_members(world)

    def has_majority(hosts: Sequence[Host]) -> bool:
        disks = {host.identity for host in hosts if host.replica is not None}
        return all(
            2 * sum(members.nodes[name].identity in disks for name in members.voters)
            > len(members.voters)
            for members in possible
            if members is not None
        )

    running = sorted(world.up(), key=lambda host: (host is not world.leader(), rng.random()))
    if not has_majority(running) or len(running) < sum(
        not h.is_refused for h in world.hosts.values()
    ):
        return
    stopped = []
    for host in list(running):
        if has_majority([other for other in running if other is not host]):
            running.remove(host)
            stopped.append(host)
            host.stop()
    world.count("bare majorities")
    is_elected = world.run_until(world.now_us + ELECTED_US, lambda: world.serving() is not None)
    # The leader may have promoted a learner before it could notice that this has stopped.
    possible += _possible_members(world)
    if not is_elected and has_majority(running):
        names = [host.name for host in running]
        raise Violation(LIVENESS, f"the majority {names} of {committed.voters} elects no leader")
    for host in stopped:
        host.start()


FAULTS: Final[dict[str, Fault]] = {
    "reshape": reshape,
    "wipe": wipe,
    "set_back": set_back,
    "move": move,
    "edit_peers": edit_peers,
    "init_again": init_again,
    "restore_twice": restore_twice,
}
