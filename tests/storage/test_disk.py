"""The real and the simulated disk have the same behaviour."""

from __future__ import annotations

import errno
import fcntl
import os
import pathlib
import resource
import subprocess
import sys
from unittest import mock

import pytest

from coterie.storage.disk import RESERVE_STEP_BYTES, Disk, DiskFailed, DiskLocked, OsDisk, sync


def test_appended_data_is_read_back(disk: Disk) -> None:
    """A file contains the appended data in order."""
    file = disk.create("a")
    file.append(b"one ")
    file.append(b"two")
    file.sync()
    assert file.size == disk.size("a") == 7
    assert disk.read("a") == b"one two"
    assert disk.read_at("a", 4, 100) == b"two"
    assert disk.read_at("a", 0, 3) == b"one"
    assert disk.read_at("a", 7, 1) == b""
    file.close()


def test_a_file_is_created_once(disk: Disk) -> None:
    """An existing file is not overwritten by mistake."""
    disk.create("a").close()
    with pytest.raises(DiskFailed, match="exists"):
        disk.create("a")


def test_names_are_sorted_and_the_lock_is_not_among_them(disk: Disk) -> None:
    """The list is the same on every machine."""
    for name in ("c", "a", "b"):
        disk.create(name).close()
    assert disk.names() == ["a", "b", "c"]


def test_rename_replaces_and_unlink_removes(disk: Disk) -> None:
    """Each operation is atomic."""
    for name in ("a", "b"):
        file = disk.create(name)
        file.append(name.encode())
        file.close()
    disk.rename("a", "b")
    disk.sync_directory()
    assert disk.names() == ["b"]
    assert disk.read("b") == b"a"
    disk.unlink("b")
    assert disk.names() == []


def test_reopen_cuts_and_appends_from_there(disk: Disk) -> None:
    """The removed data does not reappear after new data."""
    file = disk.create("a")
    file.append(b"keep, drop, drop, drop")
    file.close()
    file = disk.reopen("a", 5, rewrite_from=2)
    assert file.size == 5
    file.append(b" new")
    file.sync()
    file.close()
    assert disk.read("a") == b"keep, new"


def test_reopen_zeroes_the_rest_of_the_reserved_space(disk: Disk) -> None:
    """Old records after the new end are read as zeros."""
    file = disk.create("a", reserve=64)
    file.append(b"x" * 40)
    file.close()
    file = disk.reopen("a", 10, reserve=64)
    file.append(b"y")
    file.close()
    assert disk.read("a") == b"x" * 10 + b"y" + bytes(53)


def test_reopen_refuses_a_file_that_is_too_short(disk: Disk) -> None:
    """Data that was read before must still exist."""
    disk.create("a").close()
    with pytest.raises(DiskFailed, match="shorter"):
        disk.reopen("a", 5)


def test_reserved_space_reads_as_zeros(disk: Disk) -> None:
    """There are zeros after the records."""
    file = disk.create("a", reserve=100)
    file.append(b"abc")
    assert file.size == 3
    assert disk.read("a") == b"abc" + bytes(97)
    file.append(b"z" * 200)
    assert disk.read("a") == b"abc" + b"z" * 200
    file.close()


def test_a_missing_file_is_reported(disk: Disk) -> None:
    """The message contains the name of the file."""
    with pytest.raises(DiskFailed, match="gone"):
        disk.read("gone")


def test_there_is_room(disk: Disk) -> None:
    """The free space is positive on a disk that is not full."""
    assert disk.free_bytes() > 0


def test_space_is_reserved_in_steps(tmp_path: pathlib.Path) -> None:
    """A segment is filled with zeros in parts, up to its reserved size."""
    disk = OsDisk(tmp_path)
    file = disk.create("a", reserve=3 * RESERVE_STEP_BYTES)
    assert disk.size("a") == RESERVE_STEP_BYTES
    file.append(bytes([1]) * RESERVE_STEP_BYTES)
    assert disk.size("a") == RESERVE_STEP_BYTES
    file.append(b"\2")
    assert disk.size("a") == 2 * RESERVE_STEP_BYTES + 1
    file.append(bytes([3]) * (2 * RESERVE_STEP_BYTES))
    assert disk.size("a") == 3 * RESERVE_STEP_BYTES + 1
    assert disk.read("a").count(3) == 2 * RESERVE_STEP_BYTES
    file.close()
    disk.close()


def test_two_processes_never_share_a_directory(tmp_path: pathlib.Path) -> None:
    """The second process is refused, and the message contains the first one."""
    disk = OsDisk(tmp_path)
    script = (
        "import pathlib, sys\n"
        "from coterie.storage.disk import DiskLocked, OsDisk\n"
        "try:\n"
        "    OsDisk(pathlib.Path(sys.argv[1]))\n"
        "except DiskLocked as error:\n"
        "    print(error)\n"
    )
    command = [sys.executable, "-c", script, str(tmp_path)]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert f"used by process {os.getpid()}" in said
    for content, holder in ((b"", "unknown"), (b"\xff", "\ufffd")):
        (tmp_path / "lock").write_bytes(content)
        with pytest.raises(DiskLocked, match=f"used by process {holder};"):
            OsDisk(tmp_path)
    disk.close()
    assert not subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_a_lock_dies_with_its_process(tmp_path: pathlib.Path) -> None:
    """The lock of a killed node does not block the next one."""
    script = (
        "import os, pathlib, signal, sys\n"
        "from coterie.storage.disk import OsDisk\n"
        "disk = OsDisk(pathlib.Path(sys.argv[1]))\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    died = subprocess.run([sys.executable, "-c", script, str(tmp_path)], check=False)
    assert died.returncode == -9
    OsDisk(tmp_path).close()


def test_macos_uses_fsync_only_if_a_full_sync_is_not_supported() -> None:
    errors = [None, OSError(errno.EIO, "failed"), OSError(errno.ENOTSUP, "not supported")]
    with (
        mock.patch.object(sys, "platform", "darwin"),
        mock.patch.object(fcntl, "F_FULLFSYNC", 51, create=True),
        mock.patch.object(fcntl, "fcntl", side_effect=errors),
        mock.patch.object(os, "fsync") as fsync,
    ):
        sync(1)
        with pytest.raises(OSError, match="failed"):
            sync(2)
        sync(3)
    fsync.assert_called_once_with(3)


def test_nothing_is_written_after_a_failure(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed sync is not repeated, because a successful second one would prove nothing."""
    disk = OsDisk(tmp_path)
    file = disk.create("a")
    file.append(b"x")
    with monkeypatch.context() as patch:
        patch.setattr("coterie.storage.disk.sync", lambda descriptor, **_: failing(descriptor))
        with pytest.raises(DiskFailed, match=r"sync of a .*Input/output error"):
            file.sync()
    for write in (file.sync, disk.sync_directory, lambda: file.append(b"y")):
        with pytest.raises(DiskFailed, match="earlier"):
            write()
    with pytest.raises(DiskFailed, match="earlier"):
        disk.create("b")
    assert disk.read("a") == b"x"
    file.close()
    disk.close()


def failing(descriptor: int) -> None:
    """A failing disk."""
    raise OSError(5, os.strerror(5))


def test_the_disk_works_when_clients_have_taken_all_descriptors(tmp_path: pathlib.Path) -> None:
    """A new segment, or a chunk for a follower, must not stop the node in this case."""
    disk = OsDisk(tmp_path)
    journal = disk.create("journal")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = os.open(os.devnull, os.O_RDONLY)
    os.close(free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (free, limits[1]))
    try:
        with pytest.raises(OSError, match="Too many open files"):
            os.open(os.devnull, os.O_RDONLY)
        for number in range(20):
            journal.append(b"entry")
            journal.sync()
            journal.close()
            journal = disk.create(f"journal-{number}")
            disk.sync_directory()
            assert disk.read_at("journal", 0, 100) == b"entry"
        assert len(disk.names()) == 21
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        journal.close()
        disk.close()


def test_a_closed_disk_keeps_no_descriptor(tmp_path: pathlib.Path) -> None:
    """Neither after use, nor after a refusal."""
    before = sorted(pathlib.Path("/dev/fd").iterdir())
    disk = OsDisk(tmp_path)
    disk.names()
    with pytest.raises(DiskLocked):
        OsDisk(tmp_path)
    disk.close()
    assert sorted(pathlib.Path("/dev/fd").iterdir()) == before


def test_the_space_of_a_large_file_is_freed_by_another_thread(tmp_path: pathlib.Path) -> None:
    """The system needs 200 ms to free a large snapshot. A file with another link must stay whole."""
    disk, works = OsDisk(tmp_path), []
    for name, size in ("small", 100), ("large", 20 << 20), ("linked", 20 << 20):
        (tmp_path / name).write_bytes(bytes(size))
    (tmp_path / "copy").hardlink_to(tmp_path / "linked")
    with (tmp_path / "large").open("rb") as large:
        with mock.patch("coterie.storage.disk.in_thread", works.append):
            for name in "small", "large", "linked":
                disk.unlink(name, frees_later=True)
        assert (disk.names(), os.fstat(large.fileno()).st_size) == (["copy"], 20 << 20)
        assert disk.unfreed_bytes() == 20 << 20
        [free] = works
        free()
        assert os.fstat(large.fileno()).st_size <= 8 << 20
    assert (disk.size("copy"), disk.unfreed_bytes()) == (20 << 20, 0)
    disk.close()


def test_a_path_is_not_a_valid_name(tmp_path: pathlib.Path) -> None:
    """Files outside the directory, and the lock, are never accessed."""
    disk = OsDisk(tmp_path)
    for name in ("../a", "", "..", "a/b", "lock"):
        with pytest.raises(ValueError, match="plain file name"):
            disk.create(name)
    disk.close()


def test_an_overwritten_file_stays_damaged_until_it_is_made_again(tmp_path: pathlib.Path) -> None:
    """Also if it is closed before the next check, as a full segment is."""
    disk = OsDisk(tmp_path)
    for is_overwritten in (True, False):
        file = disk.create("a")
        file.append(b"new")
        assert disk.find("a") is not None
        if is_overwritten:
            (tmp_path / "a").write_bytes(b"old")
        file.close()
        assert (disk.find("a") is None) == is_overwritten
        disk.unlink("a")
    disk.close()
