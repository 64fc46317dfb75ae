"""The progress of a node that loads its snapshot."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import socket

from structlog.testing import capture_logs

from coterie.cli.admin.status import request_states
from coterie.gateway.loading import LoadingProgress
from coterie.launcher.cluster import members_on_free_ports
from coterie.storage.snapshots import SnapshotStore
from coterie.wire.frames import SnapshotHead
from jepsen.simulation.disk import SimDisk
from tests.polling import until


async def test_status_shows_it_and_the_address_is_free_afterwards() -> None:
    (member,) = members_on_free_ports(1)
    address = member.http.host, member.http.port

    async def is_shown() -> bool:
        _, failures = await asyncio.to_thread(request_states, [member.url], 30_000)
        return "loading its snapshot: 49 %" in failures[member.url]

    loading = LoadingProgress(*address, None, clock=itertools.count(step=5).__next__)
    with contextlib.closing(loading):
        store = SnapshotStore(SimDisk(random.Random(0)), loading.report)
        next(store.chunks(store.write(SnapshotHead(5, 1), [bytes(1 << 20), bytes((1 << 20) + 9)])))
        await until(is_shown)
    socket.create_server(address).close()


def test_a_snapshot_that_a_running_node_loads_is_not_reported() -> None:
    loading = LoadingProgress("127.0.0.1", 0, None, clock=itertools.count(step=5).__next__)
    loading.close()
    with capture_logs() as lines:
        loading.report(0.5)
    assert lines == []
