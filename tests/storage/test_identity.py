"""The identity of a data folder: created once, updated at every start, and checked."""

from __future__ import annotations

import random
import zlib

import pytest

from coterie.storage.identity import Identity, IdentityMismatch
from jepsen.simulation.disk import SimDisk, Stopped


def folder(seed: int = 0) -> SimDisk:
    """Create an empty data folder."""
    return SimDisk(random.Random(seed))


def start(
    disk: SimDisk, *, cluster: str = "north", node: str = "n1", fresh: str = "drawn"
) -> Identity:
    """Start a node with its folder."""
    return Identity.open(disk, cluster=cluster, node=node, fresh_unique=fresh)


def test_a_new_folder_takes_the_name_drawn_for_it_and_keeps_it() -> None:
    """Later random ids are ignored."""
    disk = folder()
    first = start(disk, fresh="first")
    assert (first.cluster, first.node, first.unique, first.boot) == ("north", "n1", "first", 1)
    again = start(disk, fresh="second")
    assert (again.unique, again.boot) == ("first", 2)


def test_identity_and_boot_survive_a_power_loss_right_after_the_start() -> None:
    """They are durable before the start continues."""
    disk = folder()
    for boot in range(1, 6):
        assert start(disk).boot == boot
        disk.crash(power=True)


def test_no_boot_number_is_ever_used_twice() -> None:
    """After a power loss at any disk operation, request ids of two starts are still different."""
    for seed in range(40):
        disk, used = folder(seed), [0]
        lots = random.Random(seed)
        for _ in range(30):
            disk.stop_at = disk.operations + lots.randrange(12)
            try:
                used.append(start(disk).boot)
            except Stopped:
                pass
            disk.stop_at = None
            disk.crash(power=True)
        assert used == sorted(set(used)), f"seed {seed}"
        assert len(used) > 5


def test_a_folder_of_an_older_format_is_refused_with_a_remedy() -> None:
    """Version 0.1.0 wrote no format."""
    disk = folder()
    body = b'{"cluster":"north","node":"n1","unique":"x","boot":1,"peers":{},"members":["n1"]}'
    disk.put("identity", b"%08x %s\n" % (zlib.crc32(body), body))
    with pytest.raises(IdentityMismatch, match="has format 1, but this version reads"):
        start(disk)


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"cluster": "south"}, 'cluster "north", but this is "south"'),
        ({"node": "n2"}, 'node "n1", but this is "n2"'),
    ],
)
def test_the_folder_of_another_node_is_refused(change: dict[str, str], says: str) -> None:
    """Two nodes with one folder, or a folder of another cluster, would violate all guarantees."""
    disk = folder()
    start(disk)
    with pytest.raises(IdentityMismatch, match=says):
        start(disk, **change)
    assert start(disk).boot == 2


@pytest.mark.parametrize("name", ["journal-00000001.seg", "snapshot-9-2.snap"])
def test_a_folder_with_a_log_but_without_identity_is_refused(name: str) -> None:
    """A lost identity must not be replaced by a new one, because peers would treat the node as
    another one.
    """
    disk = folder()
    disk.put(name, b"x")
    with pytest.raises(IdentityMismatch, match="no identity"):
        start(disk)


def test_any_flipped_bit_is_refused() -> None:
    """A damaged identity is not accepted."""
    for seed in range(60):
        disk = folder(seed)
        start(disk).learn_start("two", "7-x")
        disk.flip(random.Random(seed), prefix="identity")
        with pytest.raises(IdentityMismatch, match="damaged"):
            start(disk)


@pytest.mark.parametrize("body", [b"", b"{}", b'{"cluster": 1}', b"\x80\x04."])
def test_an_invalid_identity_file_is_refused(body: bytes) -> None:
    """With a correct or a wrong checksum."""
    for data in (body, b"%08x %s\n" % (zlib.crc32(body), body)):
        disk = folder()
        disk.put("identity", data)
        with pytest.raises(IdentityMismatch):
            start(disk)


def test_a_peer_is_known_once_it_was_learnt() -> None:
    """It is stored, and survives a power loss."""
    disk = folder()
    identity = start(disk)
    assert identity.latest_start("two") == ""
    identity.learn_start("two", "7-x")
    assert identity.latest_start("two") == "7-x"
    disk.crash(power=True)
    again = start(disk)
    assert (again.latest_start("two"), again.latest_start("three")) == ("7-x", "")


def test_a_known_peer_causes_no_write() -> None:
    """Peers reconnect often."""
    disk = folder()
    identity = start(disk)
    identity.learn_start("two", "7-x")
    operations = disk.operations
    identity.learn_start("two", "7-x")
    assert disk.operations == operations


def test_a_power_loss_while_a_peer_is_learnt_leaves_the_old_or_the_new() -> None:
    """The file is never incomplete."""
    for stop_at in range(12):
        disk = folder(stop_at)
        identity = start(disk)
        identity.learn_start("two", "7-x")
        disk.operations, disk.stop_at = 0, stop_at
        try:
            identity.learn_start("three", "8-x")
        except Stopped:
            pass
        disk.stop_at = None
        disk.crash(power=True)
        again = start(disk)
        assert again.latest_start("two") == "7-x"
        assert again.latest_start("three") in ("", "8-x")
