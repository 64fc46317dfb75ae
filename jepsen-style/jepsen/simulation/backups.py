"""Backups from running nodes and from data folders, and their checks.

Both are reads. They must contain every acknowledged write, and be the state of the log at their position.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Final

from coterie.machine.machine import Machine
from coterie.node import recovery
from coterie.node.node import Node
from coterie.node.pending import Reply, RequestAnswered
from coterie.storage.backups import BackupInfo, BackupReader, write_backup
from coterie.storage.snapshots import Dump
from coterie.wire import snapshot
from jepsen.simulation.faults import Fault, Nemesis, victim
from jepsen.simulation.network import MS
from jepsen.simulation.world import Host, World

LAW: Final = "backups are complete"


class InlineBackup:
    """Replaces `BackupStream`, whose child process would make a run depend on real time."""

    is_running = is_open = False

    def __init__(
        self, info: BackupInfo, dump: Dump, on_sent: Callable[[], None], spool: None
    ) -> None:
        self.on_sent = on_sent
        self._data = written(lambda descriptor: write_backup(descriptor, info, dump))

    def read(self) -> bytes:
        """Return the whole backup, and then nothing."""
        data, self._data = self._data, b""
        return data

    def kill(self) -> None:
        """Do nothing."""

    def close(self) -> None:
        """Do nothing."""


def written(write: Callable[[int], object]) -> bytes:
    """Return the bytes that a function writes to a file descriptor."""
    with tempfile.TemporaryFile() as file:
        write(file.fileno())
        file.seek(0)
        return file.read()


def check_backup(world: World, data: bytes, floor: int, source: str) -> None:
    """Check a backup that must contain the log up to `floor`."""
    reader = BackupReader(source)
    machine = Machine.load(snapshot.decode(reader.feed(data)))
    info = reader.finish()
    if info.index < floor:
        world.complain(LAW, f"{source} ends at {info.index}, but {floor} was acknowledged")
    elif (info.index, info.last_token) != (machine.index, machine.tokens.last):
        world.complain(LAW, f"{source} has the state of {machine.index}, but the head {info}")
    world.spawn(_compare(world, info, machine.digest, source))


def _compare(world: World, info: BackupInfo, digest: str, source: str) -> Nemesis:
    """Compare a state with the log. Data folders can end with entries that are committed later, or never."""
    while world.raft.top < info.index:
        yield 50 * MS
    if world.raft.committed[info.index].term == info.term:
        world.count("backups checked")
        if digest != world.timeline.digest_at(info.index):
            world.complain(LAW, f"{source} differs from the log at {info.index}")


def take_backup(world: World, host: Host) -> Generator[int, None, bytes]:
    """Return a checked backup of a node; nothing if the node cannot serve a read in time."""
    floor, taken = world.timeline.acknowledged, []

    def ask(node: Node) -> None:
        def on_ready(reply: Reply) -> None:
            if not isinstance(reply, RequestAnswered):
                return
            if (backup := node.backup()) is None:
                world.count("backups that waited")
                world.after(50 * MS, host.post, "do", ask)
            else:
                taken.append(backup.read())

        node.read(on_ready, timeout_ms=1_000)

    if host.replica is not None:
        host.post("do", ask)
        for _ in range(100):
            yield 10 * MS
            if taken and taken[0]:
                check_backup(world, taken[0], floor, f"the backup of {host.name}")
                return taken[0]
    return b""


def back_up(world: World, rng: random.Random) -> Nemesis:
    """Take a backup of any node."""
    yield from take_backup(world, victim(world, rng))


def recover(world: World, rng: random.Random) -> Nemesis:
    """Run `recover` on the folders of a bare majority and of learners, as a power loss would leave them."""
    members = world.committed_members()
    if members is None or world.disks_at_risk or world.raft.top < 3:
        return
    names = rng.sample(members.voters, len(members.voters) // 2 + 1)
    names += [name for name in members.nodes if name not in members.voters]
    rng.shuffle(names)
    with tempfile.TemporaryDirectory() as parent:
        folders = []
        for host in (world.hosts[name] for name in names):
            # `recover` refuses a folder without data, and the manual says to leave it out.
            if (
                host.identity == members.nodes[host.name].identity
                and world.raft.durable(host.name) > 1
            ):
                disk = host.disk.copy(rng)
                disk.crash(power=True)
                folders.append(Path(parent, host.name))
                folders[-1].mkdir()
                for name in disk.names():
                    (folders[-1] / name).write_bytes(disk.read(name))
        try:
            data = written(lambda descriptor: recovery.back_up_newest(folders, descriptor))
        except recovery.FolderUnusable as error:
            world.complain(LAW, str(error).replace(parent, ""))
            return
    world.log("world", f"recovers from {names}")
    check_backup(world, data, world.raft.top, f"the backup from the folders {names}")
    yield 0


FAULTS: Final[dict[str, Fault]] = {"back_up": back_up, "recover": recover}
