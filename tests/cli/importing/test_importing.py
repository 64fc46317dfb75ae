"""`coterie import` with files of the original systems, into a real gateway and state machine.

jobs.snapshot was written with Go (`tests/foreign/goyaad`), with
goleveldb's journal and Go's gob; the binlogs by beanstalkd 1.12.
"""

from __future__ import annotations

import asyncio
import shutil
import socket
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.api.jobs import DeleteJob, JobView
from coterie.cli import main
from coterie.cli.importing import beanstalkd, goyaad, writer
from coterie.cli.importing import sync as fifo_sync
from coterie.cli.importing.items import ImportItem, JobFound, SourceError, job_item
from coterie.cli.importing.journal import BLOCK_BYTES, masked_crc, records
from coterie.client.aio import AsyncClient
from coterie.fronts.goyaad import names
from coterie.fronts.shared.node_client import NodeClient
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.testing.local_node import LocalNode
from tests.cli.running import finish, runner

GOLDEN = Path(__file__).parents[2] / "transcripts" / "imports"
SNAPSHOT = GOLDEN / "goyaad" / "jobs.snapshot"
SNAPSHOT_MS = 1_577_836_800_000
# The time at which beanstalkd wrote the binlogs: one of the jobs is due an hour later.
GOLDEN_MS = 1_795_281_462_380


class Place:
    """A cluster with one node."""

    def __init__(self) -> None:
        self.node = LocalNode(wall_ms=GOLDEN_MS)
        self.gateway = Gateway(
            self.node, GatewaySettings(slow_ms=600_000)
        )  # Its log would be in the output.

    async def run(self, *arguments: str | Path) -> tuple[int, str, str]:
        host, port = self.gateway.addresses[0]
        words = ["import", *map(str, arguments), "--endpoints", f"{host}:{port}"]
        # In another event loop, like a separate process, but faster.
        ended = await asyncio.to_thread(runner().invoke, main, words)
        assert ended.exception is None or isinstance(ended.exception, SystemExit)
        return ended.exit_code, ended.stdout, ended.stderr

    def jobs(self, tube: str, state: str) -> list[JobView]:
        return self.node.machine.jobs.views.jobs(tube, [state], self.node.now_ms(), limit=100)


@pytest.fixture
async def place() -> AsyncIterator[Place]:
    """Yield a running gateway at the time of the golden files."""
    place = Place()
    await place.gateway.start("127.0.0.1", 0)
    yield place
    await place.gateway.stop(grace_s=0.1)


async def test_jobs_of_goyaad(place: Place) -> None:
    """With their ids as keys, in the order in which they were due."""
    code, out, _ = await place.run("goyaad", SNAPSHOT)
    assert code == 1
    assert out.splitlines()[:2] == [
        "KIND  IMPORTED  EXISTING  FAILED",
        "job   39        0         1",
    ]
    words = " ".join(out.split())
    assert "job 7 its body has 66000 bytes; the limit is 65536" in words
    ready = place.jobs("default", "ready")
    by_key = {job.key: job for job in ready}
    # goyaad's front uses the same keys for these ids.
    assert {names.id_of(key, 0) for key in by_key} == {
        f"\x00{number}" if number % 10 == 3 else f"job {number}" for number in range(40)
    } - {"job 7"}
    # In the order in which they were due; goyaad ignores the priority.
    assert [job.key for job in ready[:3]] == ["job 0", "job 1", "job 2"]
    five = by_key["job 5"]
    assert (five.body, five.priority, five.ttr_ms) == (b"\x05" * 185, 0, 5_000)


async def test_a_repeated_import_adds_nothing(place: Place) -> None:
    """Even years later, when the jobs are finished."""
    sources = {"goyaad": (SNAPSHOT, "39"), "beanstalkd": (GOLDEN / "beanstalkd", "14")}
    for system, (source, count) in sources.items():
        await place.run(system, source)
        place.node.advance(1_000 * 86_400_000)
        await NodeClient(place.node).execute(DeleteJob(place.jobs("default", "ready")[0].job))
        before = place.node.machine.jobs.views.totals().put
        _, out, _ = await place.run(system, source)
        assert out.splitlines()[1].split()[:3] == ["job", "0", count]
        assert place.node.machine.jobs.views.totals().put == before


async def test_jobs_are_imported_in_batches(place: Place) -> None:
    """In their order; a refused job does not affect the others."""
    wishes = [
        job_item(JobFound("x", "mail", str(number), None, b"%d" % number, 0, 0, 1_000))
        for number in range(1_200)
    ]
    assert all(isinstance(wish, ImportItem) for wish in wishes)
    twice = job_item(JobFound("x", "mail", "a", "same", b"", 0, 0, 1_000))
    again = job_item(JobFound("x", "mail", "b", "same", b"", 0, 0, 1_000))
    host, port = place.gateway.addresses[0]
    async with AsyncClient(f"{host}:{port}") as client:
        carrier = writer.Importer(client, lambda done, expected: None)
        await carrier.write_all([*wishes[:600], twice, *wishes[600:], again])  # type: ignore[list-item]
    assert carrier.counts.rows() == [("job", 1_201, 1, 0)]
    bodies = [job.body for job in place.jobs("mail", "ready")]
    assert bodies == [b"%d" % number for number in range(100)]
    assert len(place.node.taken) < 20


async def test_a_dry_run_writes_nothing(place: Place) -> None:
    """The output is the same."""
    code, out, _ = await place.run("goyaad", "--dry-run", SNAPSHOT)
    assert code == 1
    assert "WOULD IMPORT" in out
    assert "job   39" in out
    assert place.node.taken == []


async def test_jobs_of_beanstalkd(place: Place) -> None:
    """With their tubes, order and states, but without deleted ones."""
    code, out, err = await place.run("beanstalkd", GOLDEN / "beanstalkd")
    assert (code, out.splitlines()[1].split()) == (0, ["job", "14", "0", "0"])
    assert "new ids" in err
    assert [job.body for job in place.jobs("default", "ready")] == [b"second", b"first", b""]
    assert [job.body for job in place.jobs("mails", "ready")] == [
        b"kicked",
        b"released",
        b"reserved",
    ]
    assert [job.body[:1] for job in place.jobs("big", "ready")] == [
        bytes([97 + number]) for number in range(4, 10)
    ]
    (buried,) = place.jobs("mails", "failed")
    assert (buried.body, buried.priority, buried.ttr_ms) == (b"buried", 7, 30_000)
    assert [job.body for job in place.jobs("mails", "delayed")] == [b"\x00\xff\r\n"]


def _sync_file(file: Path) -> None:
    """Create the tables that gorm creates for sync."""
    with closing(sqlite3.connect(file)) as base:
        base.executescript(
            """
            CREATE TABLE `fifos` (`uuid` text, `created_at` datetime, `updated_at` datetime,
                `wait_timeout` integer, `accept_timeout` integer, `done_timeout` integer,
                `unused_destroy_timeout` integer, `allow_overrides` numeric, PRIMARY KEY (`uuid`));
            CREATE TABLE `tickets` (`uuid` text, `created_at` datetime, `notified_at` datetime,
                `accepted_at` datetime, `wait_timeout` integer, `accept_timeout` integer,
                `done_timeout` integer, `fifo_uuid` text, PRIMARY KEY (`uuid`));
            INSERT INTO fifos VALUES ('8f14e45f-ceea-467f-a0e6-1d0f6b1a2c3d', '2026-01-01', '',
                21600000000000, 60000000000, 1200000000000, 2592000000000000, 0);
            INSERT INTO fifos VALUES ('9f14e45f-ceea-467f-a0e6-1d0f6b1a2c3d', '2026-01-02', '',
                1, 0, -5, 1500000, 1);
            INSERT INTO tickets VALUES ('af14e45f-ceea-467f-a0e6-1d0f6b1a2c3d', '2026-01-01', NULL,
                NULL, 1, 1, 1, '8f14e45f-ceea-467f-a0e6-1d0f6b1a2c3d');
            """
        )


async def test_fifos_of_sync(place: Place, tmp_path: Path) -> None:
    """With their UUIDs and timeouts, but without their tickets."""
    _sync_file(tmp_path / "state")
    for row in ("fifo    2         0         0", "fifo    0         2         0"):
        code, out, _ = await place.run("sync", tmp_path / "state")
        assert code == 1
        assert row in out
        assert "ticket  0         0         1" in out
    found = await asyncio.to_thread(fifo_sync.read, tmp_path / "state")
    assert [item.request.body for item in found.items] == [
        {
            "name": "8f14e45f-ceea-467f-a0e6-1d0f6b1a2c3d",
            "wait_timeout": "21600000ms",
            "accept_timeout": "60000ms",
            "done_timeout": "1200000ms",
            "unused_destroy_timeout": "2592000000ms",
            "allow_overrides": False,
        },
        {
            "name": "9f14e45f-ceea-467f-a0e6-1d0f6b1a2c3d",
            "wait_timeout": "1ms",
            "accept_timeout": "0ms",
            "done_timeout": "0ms",
            "unused_destroy_timeout": "2ms",
            "allow_overrides": True,
        },
    ]


async def test_an_import_into_an_unreachable_cluster_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """It can be repeated."""
    monkeypatch.setattr(writer, "TIMEOUT_MS", 50)
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        words = ["import", "goyaad", str(SNAPSHOT), "--endpoints"]
        words.append(f"127.0.0.1:{nobody.getsockname()[1]}")
        ended = await asyncio.to_thread(runner().invoke, main, words)
    assert (ended.exit_code, ended.stdout) == (2, "")
    assert "repeat the import, nothing is added twice" in ended.stderr


async def test_the_command_runs() -> None:
    """In a separate process."""
    code, out, err = await finish("import", "goyaad", "--dry-run", str(SNAPSHOT))
    assert (code, "WOULD IMPORT" in out, err) == (1, True, "")


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["goyaad", "no-such-file"], "does not exist"),
        (["beanstalkd", "EMPTY"], "no files binlog.N"),
        (["sync", "TEXT"], "not a database"),
    ],
)
async def test_unreadable_data_is_reported(
    place: Place, tmp_path: Path, arguments: list[str], why: str
) -> None:
    """With exit code 2; nothing is written."""
    (tmp_path / "empty").mkdir()
    (tmp_path / "text").write_text("no database, and long enough for a header of one\n" * 9)
    paths = {"EMPTY": tmp_path / "empty", "TEXT": tmp_path / "text"}
    code, _, err = await place.run(*(paths.get(word, word) for word in arguments))
    assert code == 2
    assert why in err
    assert place.node.taken == []


# Damaged files.


def test_the_checksum_of_leveldb() -> None:
    """The CRC-32C of nine digits is e3069283, before it is masked."""
    assert masked_crc(b"123456789") == ((0xE3069283 >> 15 | 0xE3069283 << 17) + 0xA282EAD8) % 2**32


def test_a_truncated_snapshot_is_imported_in_part() -> None:
    """And the rest is reported."""
    data = SNAPSHOT.read_bytes()
    whole = list(records(data))
    assert len(whole) == 40
    assert max(map(len, whole)) > 2 * BLOCK_BYTES
    found = goyaad.read(data[: len(data) // 2])
    assert 0 < len(found.items) < 39
    assert "incomplete record" in found.failed[0].why


@given(st.integers(0, SNAPSHOT.stat().st_size - 1), st.integers(1, 255))
def test_a_damaged_snapshot_is_reported(at: int, change: int) -> None:
    """The imported jobs are not damaged."""
    data = bytearray(SNAPSHOT.read_bytes()[: 3 * BLOCK_BYTES // 4])
    intact = list(_until_error(bytes(data)))
    data[at % len(data)] ^= change
    kept = list(_until_error(bytes(data)))
    assert kept == intact[: len(kept)]


def _until_error(data: bytes) -> list[bytes]:
    found = []
    try:
        for record in records(data):
            found.append(record)  # noqa: PERF402  (what came before the error counts)
    except SourceError:
        pass
    return found


def test_jobs_keep_their_time() -> None:
    """Rounded up, and in the order in which they were due."""
    found = goyaad.read(SNAPSHOT.read_bytes())
    dates = {item.name: item.request.body["at"] for item in found.items}
    assert dates["job 19"] == SNAPSHOT_MS / 1_000 + 19.001
    assert [wish.name for wish in found.items][:4] == [
        "job 0",
        "job 1",
        "job 2",
        "goyaad-hex:0033",
    ]


@given(st.binary(max_size=300), st.sampled_from(sorted((GOLDEN / "beanstalkd").glob("binlog.*"))))
def test_random_data_is_refused(garbage: bytes, binlog: Path) -> None:
    """Or has no items."""
    data = binlog.read_bytes()
    for one in (garbage, b"\x07\x00\x00\x00" + garbage, data[: len(garbage) * 9] + garbage):
        beanstalkd.read([("binlog.1", one)])
        goyaad.read(one)


def test_a_binlog_of_another_version_is_reported(tmp_path: Path) -> None:
    """The other files are imported."""
    files = sorted((GOLDEN / "beanstalkd").glob("binlog.*"))
    shutil.copy(files[0], tmp_path / "binlog.1")
    found = beanstalkd.read(
        [("binlog.0", b"\x05\x00\x00\x00"), *((file.name, file.read_bytes()) for file in files)]
    )
    assert len(found.items) == 14
    assert found.failed[0].why == "unsupported binlog version 5; expected 7"
