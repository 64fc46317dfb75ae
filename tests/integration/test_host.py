"""A node and its host: a log that is not read, signals, and files that change under it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import shutil
import signal
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path

import pytest

from coterie import AsyncClient
from coterie.config.values import Address
from jepsen.ports import claimed_ports
from jepsen.progress import until
from tests.cli.running import clean_environ, coterie, finish
from tests.integration.cluster import NAMES, Cluster, started
from tests.integration.crowds import opened

SECRET = "a secret that is long enough"
# Far more than a pipe can buffer.
AUDITED_WRITES = 2_000
FEW_FILES = 256


@pytest.fixture
def environ(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Return the environment of a single node with access control, as in a container."""
    with contextlib.ExitStack() as claims:
        http, listen = (f"127.0.0.1:{port}" for port in claimed_ports(2, claims))
        yield clean_environ(
            COTERIE_NODE="n1",
            COTERIE_DATA=str(tmp_path / "data"),
            COTERIE_HTTP=http,
            COTERIE_ENDPOINTS=http,
            COTERIE_LISTEN=listen,
            COTERIE_ACCESS="on",
            COTERIE_SECRET=SECRET,
        )


@pytest.fixture
async def own(tmp_path: Path) -> AsyncIterator[Cluster]:
    """Return a cluster for one test."""
    async with started(tmp_path / "cluster", snapshot_entries=20) as cluster:
        yield cluster


async def found(environ: dict[str, str]) -> str:
    """Found the cluster of a single node, and return its root token."""
    token = (await finish("tokens", "root", environ=environ))[1].strip()
    given = environ | {"COTERIE_ACCESS_TOKEN": token}
    code, _, error = await finish("init", "--wait", "1m", environ=given)
    assert code == 0, error
    return token


async def test_a_node_serves_and_stops_while_its_log_is_not_read(environ: dict[str, str]) -> None:
    reading, writing = os.pipe()
    with open(reading, "rb"), open(writing, "wb") as log:  # noqa: PTH123 - descriptors
        async with coterie("serve", "--audit-writes", "on", environ=environ, stderr=log) as node:
            token = await found(environ)
            async with AsyncClient(environ["COTERIE_HTTP"], token=token) as client:
                for _ in range(AUDITED_WRITES):
                    await client.tube("mail").put("")
            node.terminate()
            assert await asyncio.wait_for(node.wait(), 60) == 0


async def test_closed_standard_streams_do_no_harm(environ: dict[str, str]) -> None:
    """The journal would get the number of standard error."""
    async with coterie("serve", environ=environ, preexec_fn=lambda: os.closerange(1, 3)) as node:
        await found(environ)
        node.terminate()
        assert await node.wait() == 0
    async with coterie("serve", environ=environ):
        assert (await finish("status", "--wait", "1m", environ=environ))[0] == 0


async def test_refused_connections_are_a_warning(environ: dict[str, str]) -> None:
    """With few open files, a node refuses connections before they have sent a request."""
    environ |= {"COTERIE_ACCESS": "off"}
    host, port = environ["COTERIE_HTTP"].split(":")
    few_files = partial(resource.setrlimit, resource.RLIMIT_NOFILE, (FEW_FILES, FEW_FILES))
    async with coterie("serve", environ=environ, preexec_fn=few_files):
        assert (await finish("init", "--wait", "1m", environ=environ))[0] == 0
        async with contextlib.AsyncExitStack() as connections:
            # A waiting watch keeps its connection busy, so that no new one can replace it.
            for _ in range(FEW_FILES):
                reader, writer = await connections.enter_async_context(
                    opened(Address(host, int(port)))
                )
                writer.write(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n")
                if b" 503 " in await reader.readline():
                    break

        async def is_reported() -> bool:
            return "HTTP connections has refused" in (await finish("status", environ=environ))[1]

        await until(is_reported, "status shows the limit")


async def test_sighup_is_ignored_from_the_start(environ: dict[str, str], tmp_path: Path) -> None:
    """The node waits for its settings in a named pipe."""
    os.mkfifo(file := tmp_path / "coterie.toml")
    async with coterie("serve", "--config", str(file), environ=environ) as node:
        with await asyncio.to_thread(file.open, "w"):
            node.send_signal(signal.SIGHUP)
        await found(environ)
        node.send_signal(signal.SIGHUP)
        await finish("whoami", environ=environ)
        assert node.returncode is None


async def test_status_needs_no_token_in_the_environment_of_a_node(environ: dict[str, str]) -> None:
    """Elsewhere, it does not blame the cluster for the missing token."""
    async with coterie("serve", environ=environ):
        await found(environ)
        code, out, _ = await finish("status", "--wait", "1m", environ=environ)
        assert (code, "healthy" in out) == (0, True), out
        outside = clean_environ(COTERIE_ENDPOINTS=environ["COTERIE_HTTP"], COTERIE_SECRET=SECRET)
        code, out, error = await finish("status", "--timeout", "1m", environ=outside)
        assert (code, out.split()[0]) == (2, "unknown")
        assert "COTERIE_ACCESS_TOKEN" in error
        code, out, _ = await finish("doctor", "--timeout", "1m", environ=outside)
        assert (code, "COTERIE_ACCESS_TOKEN" in out, "start the nodes" in out) == (1, True, False)


async def test_status_reports_different_secrets_while_the_nodes_are_connected(own: Cluster) -> None:
    file = Path(shutil.copy(own.folder / "secret", own.folder / "secret-of-n1"))
    await own.kill("n1")
    own.configure("n1", secret_file=file.name)
    await own.repair()
    file.write_text(SECRET)
    out = await own.until_status(1, "n1: it could not connect to n2 again")
    assert "another cluster secret" in out
    shutil.copy(own.folder / "secret", file)
    await own.until_status(0, "healthy")


@pytest.mark.parametrize("deleted", ["files", "folders"])
async def test_deleted_data_is_reported_while_a_backup_can_save_it(
    own: Cluster, tmp_path: Path, deleted: str
) -> None:
    """The nodes continue when a snapshot is due, and when a connection closes."""
    await own.until_status(0, "healthy")
    for name in NAMES:
        if deleted == "folders":
            shutil.rmtree(own.folder / name)
        else:
            for file in (own.folder / name).iterdir():
                file.unlink()
    for name in NAMES:
        out = await own.until_status(1, f"of {name} was deleted or replaced")
    assert "run coterie backup now" in out and "tolerates no failure" in out
    await own.kill("n3")
    async with AsyncClient(own.endpoints, timeout_ms=60_000) as client:
        for _ in range(100):
            await client.tube("mail").put("")
    await own.succeeds("backup", backup := str(tmp_path / "saved.backup"))
    await own.kill(*own.running)
    for name in NAMES:
        shutil.rmtree(own.folder / name, ignore_errors=True)
    await own.start()
    await own.succeeds("init", "--from-backup", backup)
    assert (await own.get("n1", "/v1/tubes/mail")).body["ready"] == 100


async def test_the_last_backup_is_known_after_a_rolling_restart(
    own: Cluster, tmp_path: Path
) -> None:
    await own.succeeds("backup", str(tmp_path / "saved.backup"), at=["n3"])
    for name in NAMES:
        await own.swap(name, None)
    assert " ago" in await own.until_status(0, "last backup: ")
