"""Backups over HTTP."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable

import aiohttp
import pytest
from structlog.testing import capture_logs

from coterie.storage.backups import BackupReader, BackupStream
from coterie.wire import snapshot
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.solo_node import SoloNode
from tests.machine.snapshots import load_checked
from tests.polling import until

MANY_JOBS = 250


async def fill(api: Api) -> None:
    """Write more than the buffers between the node and a client contain."""
    for _ in range(MANY_JOBS):
        put = await api.post("/v1/tubes/mail/jobs", {"body": os.urandom(30_000).hex()})
        assert put.status == 201


async def test_download_the_state(any_api: Api) -> None:
    """It can be loaded, and is equal to the state of the node."""
    ann = await any_api.open()
    granted = await any_api.acquire("orders", ann)
    await fill(any_api)
    got = await any_api.get("/v1/cluster/backup")
    assert got.status == 200
    reader = BackupReader("a backup")
    machine = load_checked(snapshot.decode(reader.feed(got.raw)))
    info = reader.finish()
    now = any_api.node.machine
    assert (info.index, info.last_token) == (machine.index, now.tokens.last)
    assert info.index == int(got.headers["Coterie-Index"])
    assert got.headers["Coterie-Cluster"] == any_api.node.cluster_id
    assert info.last_token >= granted.body["token"]
    assert list(machine.dump()) == list(now.dump())
    assert (await any_api.call("HEAD", "/v1/cluster/backup")).raw == b""


async def test_a_client_that_disconnects_ends_its_backup(
    make_api: MakeApi, solo: Callable[[], SoloNode]
) -> None:
    """Meanwhile, the node responds, and refuses another backup."""
    api = await make_api(solo().node)
    await fill(api)
    reading, writing = await asyncio.open_connection(api.host, api.port, limit=1000)
    writing.write(b"GET /v1/cluster/backup HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"200" in await reading.readline()
    assert (await api.get("/v1/cluster")).status == 200
    refused = await api.get("/v1/cluster/backup")
    assert (refused.status, refused.code) == (503, "overloaded")
    assert api.node.status().nodes[0].backup_at_ms is None
    writing.transport.abort()

    async def is_free() -> bool:
        assert api.node.status().nodes[0].backup_at_ms is None
        return (await api.get("/v1/cluster/backup")).status == 200

    await until(is_free)
    assert api.node.status().nodes[0].backup_at_ms is not None


async def test_the_process_is_reaped_if_a_write_notices_the_disconnect_first(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request is then cancelled while it waits for the end of the process."""
    backups: list[BackupStream] = []
    read = BackupStream.read

    def read_and_disconnect(backup: BackupStream) -> bytes | None:
        if backups:
            return read(backup)
        backups.append(backup)
        for connection in api.gateway._limits:
            connection.force_close()
        return b"data"

    monkeypatch.setattr(snapshot, "save", lambda _: signal.pause())
    monkeypatch.setattr(BackupStream, "read", read_and_disconnect)
    with pytest.raises(aiohttp.ClientError):
        await api.get("/v1/cluster/backup")
    await until(lambda: not backups[0].is_open)
    with pytest.raises(ChildProcessError):
        os.waitpid(backups[0]._pid, 0)


async def restored(api: Api) -> None:
    """Load a backup, and compare it with the state."""
    chunks = BackupReader("a backup").feed((await api.get("/v1/cluster/backup")).raw)
    assert [*load_checked(snapshot.decode(chunks)).dump()] == [*api.node.machine.dump()]


async def test_the_stored_response_of_a_batch_with_labels_can_be_loaded(any_api: Api) -> None:
    """It is the most deeply nested record."""
    session = await any_api.open()
    ticket = {"session": session, "ticket": "a", "labels": {"os": "ios"}}
    assert (await any_api.post("/v1/resources/phones/tickets", ticket)).status == 201
    claim = {"call": "POST /v1/resources/phones/claim", "session": session, "count": 1}
    got = await any_api.post("/v1/batch", {"commands": [claim]}, headers={"Idempotency-Key": "k"})
    assert b"ios" in got.raw
    await restored(any_api)


async def test_a_session_that_overtakes_its_own_wait_can_be_loaded(any_api: Api) -> None:
    """Its waiting request stays in the queue."""
    reader, writer, session = [await any_api.open() for _ in range(3)]
    await any_api.acquire("a", reader, mode="shared")
    any_api.start(any_api.acquire("a", writer, wait="10m"))
    await any_api.until_queued("a", 1)
    waiting = any_api.start(any_api.acquire("a", session, mode="shared", wait="10m"))
    await any_api.until_queued("a", 2)
    body = {"session": session, "locks": [{"name": "a", "mode": "shared"}], "priority": -1}
    got = await any_api.post("/v1/locks/acquire", body)
    assert got.status == 200, got.body
    await restored(any_api)
    assert not waiting.done()


async def test_an_unreadable_backup_is_not_completed(
    make_api: MakeApi, solo: Callable[[], SoloNode]
) -> None:
    """It does not count as the last backup, and the log has the reason."""
    api = await make_api(solo().node)
    await api.post("/v1/tubes/mail/jobs", {"body": "x"})
    api.node.machine.jobs.store.jobs[1].ttr_ms = None
    with capture_logs() as lines, pytest.raises(aiohttp.ClientPayloadError):
        await api.get("/v1/cluster/backup")
    assert any('row "jobs": Expected `int`' in line.get("reason", "") for line in lines)
    assert api.node.status().nodes[0].backup_at_ms is None
