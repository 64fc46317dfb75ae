"""A cluster without faults for workloads: one production node on a real disk, behind three
gateways.

It runs in this process in real time. Violations are either errors that a test has simulated, or
errors in a workload.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from coterie.gateway.server import Gateway, GatewaySettings
from coterie.node.driver import Driver
from coterie.node.settings import NodeSettings
from coterie.replication.engine import EngineSettings
from coterie.storage.disk import OsDisk
from coterie.storage.identity import Identity
from coterie.storage.snapshots import InlineDumper
from jepsen.history import Recorder
from jepsen.workloads import Arena
from tests.node.drivers import found

SLOTS = 4
GATEWAYS = ("n1", "n2", "n3")


@asynccontextmanager
async def calm_cluster(folder: Path) -> AsyncIterator[dict[str, str]]:
    """Run the gateways until the end of the block; return their URLs by name."""
    disk = OsDisk(folder)
    identity = Identity.open(disk, cluster="calm", node="n1", fresh_unique="0" * 32)
    driver = Driver(
        NodeSettings(
            node="n1",
            listen_first=0.0,
            engine=EngineSettings(heartbeat=0.05, election_min=0.2, election_max=0.3),
        ),
        identity=identity,
        disk=disk,
        dumper=InlineDumper,
        listen=("127.0.0.1", 0),
        secrets=(b"calm",),
        on_fatal=_fail,
        rng=random.Random(7),
    )
    settings = GatewaySettings(heartbeat_ms=250)
    gateways = [Gateway(driver.node, settings) for _ in GATEWAYS]
    try:
        for gateway in gateways:
            await gateway.start("127.0.0.1", 0)
        await driver.start()
        await found(driver)
        addresses = [gateway.addresses[0] for gateway in gateways]
        yield {
            name: f"http://{host}:{port}"
            for name, (host, port) in zip(GATEWAYS, addresses, strict=True)
        }
    finally:
        await driver.stop()
        for gateway in gateways:
            await gateway.stop(grace_s=0.1)
        disk.close()


def arena_at(urls: dict[str, str], seed: int = 7) -> Arena:
    """Create an environment whose slots are connected to the gateways without links."""
    endpoints = {name: (url,) * SLOTS for name, url in urls.items()}
    return Arena(Recorder(), random.Random(seed), endpoints)


def _fail(error: BaseException) -> None:
    raise error
