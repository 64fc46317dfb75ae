"""The simulated disk loses what a real one can lose, and nothing else."""

from __future__ import annotations

import random

import pytest

from coterie.storage.disk import Disk, DiskFailed, File
from jepsen.simulation.disk import SimDisk, Stopped

SEEDS = range(300)


def written(seed: int) -> tuple[SimDisk, File]:
    """Return a disk with a file of 100 synced bytes and 50 others."""
    disk = SimDisk(random.Random(seed))
    file = disk.create("a")
    disk.sync_directory()
    file.append(b"s" * 100)
    file.sync()
    file.append(b"u" * 50)
    return disk, file


def outcomes() -> set[bytes]:
    """Return the remains of `written` after several power losses."""
    found = set()
    for seed in SEEDS:
        disk, _ = written(seed)
        disk.crash(power=True)
        data = disk.read("a")
        assert data[:100] == b"s" * 100, f"synced bytes lost with seed {seed}"
        found.add(data[100:])
    return found


def test_it_implements_the_protocol() -> None:
    disk: Disk = SimDisk(random.Random(0))
    assert disk.names() == []


def test_a_killed_process_loses_no_written_data() -> None:
    disk, _ = written(0)
    disk.crash(power=False)
    assert disk.read("a") == b"s" * 100 + b"u" * 50


def test_a_power_loss_after_a_restart_loses_unsynced_data() -> None:
    lost = 0
    for seed in SEEDS:
        disk, _ = written(seed)
        disk.crash(power=False)
        disk.crash(power=True)
        lost += disk.read("a") != b"s" * 100 + b"u" * 50
    assert lost > len(SEEDS) // 2


def test_a_power_loss_damages_unsynced_data_in_all_ways() -> None:
    """Nothing, everything, a part, zeros, garbage, and holes."""
    found = outcomes()
    assert b"" in found
    assert b"u" * 50 in found
    assert any(0 < len(tail) < 50 and not tail.strip(b"u") for tail in found)
    assert any(tail[:1] == b"u" and not tail.lstrip(b"u").strip(b"\0") for tail in found)
    assert any(set(tail) - {0, ord("u")} for tail in found)
    assert any(tail.startswith(b"u") and tail.endswith(b"u") and 0 in tail for tail in found)


def test_the_same_seed_has_the_same_result() -> None:
    assert outcomes() == outcomes()


def test_unsynced_directory_operations_are_lost_in_order() -> None:
    """The first ones may remain."""
    found = set()
    for seed in SEEDS:
        disk = SimDisk(random.Random(seed))
        disk.create("a")
        disk.sync_directory()
        disk.create("b.tmp")
        disk.rename("b.tmp", "b")
        disk.unlink("a")
        disk.crash(power=True)
        found.add(tuple(disk.names()))
    assert found == {("a",), ("a", "b.tmp"), ("a", "b"), ("b",)}


def test_synced_names_remain() -> None:
    for seed in SEEDS:
        disk = SimDisk(random.Random(seed))
        disk.create("a.tmp")
        disk.rename("a.tmp", "a")
        disk.sync_directory()
        disk.crash(power=True)
        assert disk.names() == ["a"]


def test_a_process_stops_at_a_given_operation() -> None:
    """With stop_at and stop_part, tests can reach every byte of a write."""
    disk = SimDisk(random.Random(0))
    file = disk.create("a")
    disk.stop_at, disk.stop_part = disk.operations, 3
    with pytest.raises(Stopped):
        file.append(b"abcdef")
    disk.crash(power=False)
    assert disk.read("a") == b"abc"


def test_files_are_unusable_after_a_crash() -> None:
    disk, file = written(0)
    disk.crash(power=False)
    with pytest.raises(AssertionError):
        file.append(b"x")


def test_an_unsynced_truncation_can_revert() -> None:
    """A reopen is durable when it returns."""
    found = set()
    for seed in SEEDS:
        disk, _ = written(seed)
        disk.stop_at = disk.operations + 1
        with pytest.raises(Stopped):
            disk.reopen("a", 40)
        disk.crash(power=True)
        found.add(len(disk.read("a")))
        disk.stop_at = None
        disk.reopen("a", 40)
        disk.crash(power=True)
        assert disk.read("a") == b"s" * 40
    assert found == {40, 100}


def test_data_of_a_failed_sync_is_lost_in_a_power_loss() -> None:
    """It can be read before. Another sync succeeds without effect."""
    disk, file = written(0)
    disk.sync_fails = True
    with pytest.raises(DiskFailed):
        file.sync()
    disk.sync_fails = False
    file.sync()
    again = disk.copy(random.Random(1))
    disk.crash(power=True)
    assert disk.read("a") == b"s" * 100 + bytes(50)
    again.crash(power=False)
    again.reopen("a", 150, rewrite_from=100)
    again.crash(power=True)
    assert again.read("a") == b"s" * 100 + b"u" * 50


def test_a_full_disk_writes_a_part() -> None:
    disk, file = written(0)
    disk.full = True
    with pytest.raises(DiskFailed):
        file.append(b"v" * 50)
    assert disk.free_bytes() == 0
    assert 150 <= len(disk.read("a")) <= 200


def test_preallocated_space_is_zeros_after_a_power_loss() -> None:
    for seed in SEEDS:
        disk = SimDisk(random.Random(seed))
        file = disk.create("a", reserve=64)
        disk.sync_directory()
        file.append(b"u" * 10)
        disk.crash(power=True)
        assert disk.size("a") == 64
        assert disk.read("a")[10:] == bytes(54)
        assert disk.read_at("a", 60, 10) == bytes(4)


def test_flip_changes_one_synced_bit() -> None:
    disk, _ = written(0)
    name, offset = disk.flip(random.Random(5))
    changed = [at for at, byte in enumerate(disk.read("a")[:100]) if byte != ord("s")]
    assert (name, [offset]) == ("a", changed)
    assert (disk.read("a")[offset] ^ ord("s")).bit_count() == 1


def test_a_slow_disk_reports_the_duration_of_a_sync() -> None:
    disk, file = written(0)
    taken: list[float] = []
    disk.on_sync = taken.append
    disk.sync_ms = 80.0
    file.sync()
    disk.sync_directory()
    assert taken == [80.0, 80.0]
