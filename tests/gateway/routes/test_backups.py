"""Backups over HTTP."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable

from coterie.machine.machine import Machine
from coterie.storage.backups import BackupReader
from coterie.wire import snapshot
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.solo_node import SoloNode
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
    machine = Machine.load(snapshot.decode(reader.feed(got.raw)))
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
