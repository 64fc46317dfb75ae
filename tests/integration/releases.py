"""Earlier releases, for tests.

`python -m tests.integration.releases` keeps the present version for later ones: it writes the wheel and the
data folders of a cluster to `tests/data`. Run it on the code of the release, with its version number.
"""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path
from typing import Any

import coterie
from tests.integration.cluster import NAMES, Cluster, started

DATA = Path(__file__).parents[1] / "data"

# These reads depend on the node, the client or the time.
NOT_STATE = {
    "channel",
    "cluster",
    "events",
    "explain",
    "trends",
    "usage",
    "warnings",
    "watch",
    "whoami",
}

# Requests for each of several names. "S" is the session.
WRITES: tuple[tuple[str, str, dict[str, object]], ...] = (
    ("POST", "/v1/locks/NAME/acquire", {"session": "S"}),
    ("PUT", "/v1/semaphores/NAME", {"limit": 3}),
    ("POST", "/v1/semaphores/NAME/acquire", {"session": "S", "units": 2}),
    ("POST", "/v1/resources/NAME/tickets", {"session": "S", "ticket": "seat", "data": "12A"}),
    ("POST", "/v1/resources/NAME/claim", {"session": "S"}),
    ("POST", "/v1/fifos", {"name": "NAME"}),
    ("POST", "/v1/fifos/NAME/tickets", {}),
    ("PUT", "/v1/rooms/NAME", {"window_size": 5, "window_interval": "1h", "active_windows": 2}),
    ("POST", "/v1/rooms/NAME/join", {}),
    ("POST", "/v1/tubes/NAME/jobs", {"body": "now"}),
    ("POST", "/v1/tubes/NAME/jobs", {"body": "later", "delay": "30d", "priority": 7}),
    ("POST", "/v1/tubes/NAME/reserve", {"session": "S"}),
    ("PUT", "/v1/pools/NAME/tasks", {"tasks": [{"id": "nightly", "schedule": "0 3 * * *"}]}),
    # Feature level 2.
    ("POST", "/v1/locks/NAME-ttl/acquire", {"ttl": "24h", "note": "maintenance"}),
    ("POST", "/v1/resources/NAME/tickets", {"ticket": "permanent", "labels": {"os": "linux"}}),
    ("POST", "/v1/resources/NAME/tickets/seat/drain", {}),
    ("PUT", "/v1/tubes/NAME", {"group_limit": 1, "keep": "24h"}),
    ("POST", "/v1/tubes/NAME/jobs", {"body": "first", "group": "ann", "key": "k"}),
    ("POST", "/v1/tubes/NAME/jobs", {"body": "again", "group": "ann", "key": "k", "replace": True}),
    ("PUT", "/v1/roles/NAME", {"rights": ["use jobs/mail"]}),
    ("PUT", "/v1/tokens/NAME", {"digest": "ab" * 32, "principal": "ann", "roles": ["reader"]}),
)


def install_release(version: str, folder: Path) -> Path:
    """Unpack a release, and return the folder, to be used as PYTHONPATH."""
    with zipfile.ZipFile(DATA / f"coterie-{version}-py3-none-any.whl") as files:
        files.extractall(folder)
    return folder


async def fill(cluster: Cluster) -> None:
    """Write some of everything, so that each folder has a snapshot and a log after it."""
    for number in range(12):
        session = await cluster.open_session("n1", ttl="24h")
        names = {"S": session, "NAME": f"thing-{number}"}
        for method, path, body in WRITES:
            path = path.replace("NAME", names["NAME"])
            body = {key: names.get(str(value), value) for key, value in body.items()}
            reply = await cluster.ask("n1", method, path, body)
            assert reply.status < 300, (path, reply)


async def contents(cluster: Cluster, node: str) -> dict[str, Any]:
    """Return what all lists of the HTTP API show, without times."""
    described = await cluster.get(node, "/openapi.json")
    lists = [
        path
        for path, methods in described.body["paths"].items()
        if "get" in methods and re.fullmatch(r"/v1/\w+", path) and path[4:] not in NOT_STATE
    ]
    found = {path: (await cluster.get(node, path)).body for path in lists}
    return {path: without_times(body) for path, body in found.items()}


def without_times(value: Any) -> Any:
    """Remove durations, which change while the cluster runs."""
    if isinstance(value, dict):
        return {key: without_times(one) for key, one in value.items() if not key.endswith("_ms")}
    return [without_times(one) for one in value] if isinstance(value, list) else value


async def record() -> None:
    """Write the files of this version."""
    version = coterie.__version__
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(DATA)], check=True
    )
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name) / "cluster"
        async with started(folder, snapshot_entries=50) as cluster:
            await fill(cluster)
            await cluster.agree()
            found = await contents(cluster, "n1")
            await cluster.stop()
            for file in folder.iterdir():
                if file.name not in NAMES:
                    file.unlink()
            shutil.make_archive(str(DATA / f"cluster-{version}"), "zip", folder)
        (DATA / f"cluster-{version}.json").write_text(json.dumps(found) + "\n")


if __name__ == "__main__":
    asyncio.run(record())
