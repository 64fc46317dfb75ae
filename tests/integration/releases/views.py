"""Read all objects of a state through the HTTP API, and compare them with those of an earlier version."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import aiohttp

from coterie.gateway.server import Gateway, GatewaySettings
from coterie.machine.machine import Machine
from coterie.testing.local_node import LocalNode

LISTS = {
    "sessions": "session",
    "locks": "name",
    "semaphores": "name",
    "resources": "name",
    "fifos": "fifo",
    "rooms": "room",
    "tubes": "tube",
    "schedules": "name",
    "pools": "pool",
    "roles": None,
    "tokens": None,
}
"""The lists of the API, with the member that names an object; None if an object has no view of its own."""

STATES = "ready", "delayed", "reserved", "retrying", "failed", "done", "cancelled"


async def views_of(machine: Machine) -> dict[str, Any]:
    """Return the responses by their paths. The time stands still at the last entry of the state."""
    node = LocalNode()
    node.machine, node._time_ms = machine, machine.now_ms
    node._wall_ahead_ms = machine.core.wall_ms - machine.now_ms
    gateway, views = Gateway(node, GatewaySettings()), {}
    await gateway.start("127.0.0.1", 0)

    async def read(path: str) -> Any:
        async with http.get(path) as response:
            views[path] = await response.json()
        assert response.status == 200, views[path]
        return views[path]

    async def read_all(path: str, items: str) -> list[Any]:
        pages = [await read(path)]
        while after := pages[-1].get("next"):
            pages.append(await read(f"{path}&after={quote(str(after), safe='')}"))
        return [item for page in pages for item in page[items]]

    async def read_job(path: str) -> None:
        if (await read(path)).get("parts"):
            await read(f"{path}/parts")
            await read(f"{path}/results")

    try:
        async with aiohttp.ClientSession("http://{}:{}".format(*gateway.addresses[0])) as http:
            for kind, member in LISTS.items():
                listed = await read_all(f"/v1/{kind}?limit=100", kind)
                for one in listed if member else ():
                    await read(path := f"/v1/{kind}/{quote(one[member], safe='')}")
                    if kind == "rooms":
                        await read(f"{path}/key")
                    for state in STATES if kind == "tubes" else ():
                        jobs = await read_all(f"{path}/jobs?state={state}&limit=100", "jobs")
                        # A list leaves out some members, such as the traceback.
                        for job in jobs[:10]:
                            await read_job(f"/v1/jobs/{job['job']}")
    finally:
        await gateway.stop(grace_s=0.1)
    return views


def without_new_members(new: Any, old: Any) -> Any:
    """Return a response without the members that a later version has added."""
    if isinstance(new, dict) and isinstance(old, dict):
        return {name: without_new_members(new[name], old[name]) for name in old if name in new}
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return [*map(without_new_members, new, old)]
    return new
