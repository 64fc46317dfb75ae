"""Write the files of a new release, once: `python -m tests.integration.releases.record 0.7.0`.

`stored.py` describes them.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import sqlite3
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import msgspec

from coterie.gateway.openapi.document import document
from coterie.gateway.server import NATIVE_ROUTES
from coterie.machine.machine import Machine
from coterie.node.recovery import SavedFolder, read_backup
from tests.integration.cluster import CALL_S
from tests.integration.releases.objects import Objects
from tests.integration.releases.only_node import OnlyNode, only_node
from tests.integration.releases.programs import Programs
from tests.integration.releases.stored import DATA, write_json
from tests.integration.releases.views import views_of
from tests.wire.level_logs import state_of

PREFIXES = "snapshot", "journal"
"""The node has each object twice: in its snapshot, and only in its journal."""

SETTINGS = """\
cluster = "production"
node = "n1"
data = "/var/lib/coterie"
http = "10.0.0.1:7101"
advertise_http = "https://n1.example.com:7101"
access = true
audit_writes = true
front_role = "fronts"
jwt_audience = "locks"
allowed_hosts = ["coterie.example.com"]
trusted_proxies = ["10.0.1.0/24"]
listen = "10.0.0.1:7201"
advertise_listen = "n1.example.com:7201"
replace_lost = true
secret = "a secret of this example, and of no cluster"
metrics_objects_max = 500
front_tls = false
front_ticketd = "10.0.0.1:7311"
front_ticketd_sweep_ms = "1s"
front_sync = "10.0.0.1:7321"
front_sync_strict = true
front_session_queue = "10.0.0.1:7331"
front_session_queue_size = 20
front_session_queue_interval_ms = 10000
front_session_queue_active = 3
front_goyaad = "10.0.0.1:7341"
front_beanstalkd = "10.0.0.1:11300"
front_beanstalkd_job_bytes_max = "128KiB"
front_postgres = "10.0.0.1:7351"
front_postgres_columns = "id bigint, name text"
front_gate = "10.0.0.1:7361"
round_trip_ms = "20ms"
leader_priority = 2
idempotency_key_min_age_ms = "1h"
requests_max = 2000
memory_max = "2GiB"
finish_upgrade_after_ms = "1d"
log_format = "json"
log_level = "warning"

[peers]
n2 = "10.0.0.2:7201"
n3 = "10.0.0.3:7201"
"""


async def contents_of(machine: Machine) -> dict[str, Any]:
    """Return what a version reads from a state: the views, and the number and a digest of the records of each table."""
    tables: dict[str, list[Any]] = {}
    head, records = state_of(machine)
    for kind, record in [("machine", head), *records]:
        tables.setdefault(kind, []).append(record)
    digests = {
        kind: [len(records), hashlib.sha256(msgspec.msgpack.encode(records)).hexdigest()]
        for kind, records in tables.items()
    }
    return {"tables": digests, "views": await views_of(machine)}


async def settings_in(file: Path) -> dict[str, str]:
    """Return each setting with its value and its source, as a node with this file has them."""
    command = "coterie", "serve", "--config", file.name, "--print-config"
    rows = [line.split() for line in await Programs(file.parent, []).run(*command)]
    return {key: " ".join(rest) for key, *rest in rows}


async def _snapshot(node: OnlyNode) -> set[Path]:
    """Write to the log until the node has a snapshot of all earlier entries; return its snapshots."""
    index = (await node.ask("GET /v1/cluster"))["applied"]
    while True:
        snapshots = {*node.folder.glob("n1/snapshot-*-*.snap")}
        if any(int(file.name.split("-")[1]) > index for file in snapshots):
            return snapshots
        await node.ask("PUT /v1/semaphores/filler", {"limit": 1})


async def _run_node(folder: Path, target: Path) -> dict[str, Any]:
    """Fill a node, back it up, and kill it. Return the secrets of its clients."""
    async with only_node(folder, snapshot_entries=500) as node:
        await node.start()
        await node.init(within_s=CALL_S)
        await node.until_ready(within_s=CALL_S)
        programs = Programs(folder, node.endpoints, node.root_token)
        await programs.run("django", "migrate")
        await programs.run("django", "coterie_apply")
        await programs.run("coterie", "schedules", "apply", "shop.jobs:app")
        made = {prefix: Objects(node, prefix) for prefix in PREFIXES}
        for prefix, objects in made.items():
            await objects.create()
            await programs.run("shop.produce", "app", stdin=prefix)
            [objects.secrets["result"]] = await programs.run("shop.produce", "django", stdin=prefix)
            if prefix == "snapshot":
                snapshots = await _snapshot(node)
        await programs.run("coterie", "backup", str(target / "cluster.backup"))
        await node.kill()
        assert {*folder.glob("n1/snapshot-*-*.snap")} <= snapshots, "the journal has no objects"
        waits = (wait for objects in made.values() for wait in objects.waits)
        await asyncio.gather(*waits, return_exceptions=True)
        await programs.run("shop.produce", "django", stdin="outbox-1\noutbox-2")
    return {prefix: objects.secrets for prefix, objects in made.items()}


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


async def record(release: str, folder: Path) -> None:
    target = DATA / release
    target.mkdir()  # This fails for a release that has its files.
    secrets = await _run_node(folder, target)
    with tarfile.open(target / "folder.tar.xz", "w:xz") as archive:
        for name in "secret", "n1":
            archive.add(folder / name, name, filter=_without_owner)
    with contextlib.closing(sqlite3.connect(folder / "shop.sqlite3")) as database:
        (target / "outbox.sql").write_text("\n".join([*database.iterdump(), ""]), encoding="utf-8")
    (target / "coterie.toml").write_text(SETTINGS)
    write_json(release, "openapi", json.loads(document(NATIVE_ROUTES, release)))
    expected = {
        "secrets": secrets,
        "settings": await settings_in(target / "coterie.toml"),
        "folder": await contents_of(SavedFolder(folder / "n1").replay()[1]),
        "backup": await contents_of(read_backup(target / "cluster.backup")[1]),
    }
    write_json(release, "expected", expected)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(record(sys.argv[1], Path(scratch)))
