"""Use the SDK without a node, or with the node at the URL in the first argument.

The GitHub workflow also runs this program on Windows, where no node can run.
"""

from __future__ import annotations

import asyncio
import importlib
import pkgutil
import sys

import pytest

import coterie.client
import coterie.fencing
import coterie.testing.plugin
from coterie import AsyncClient, Client, CoterieError


async def lock(url: str) -> None:
    async with AsyncClient(url) as client, client.lock("async") as held:
        assert held.token


for module in pkgutil.walk_packages(coterie.client.__path__, "coterie.client."):
    importlib.import_module(module.name)

with Client("127.0.0.1:1", timeout_ms=100) as client, pytest.raises(CoterieError):
    client.cluster()

for url in sys.argv[1:]:
    asyncio.run(lock(url))
    with Client(url) as client, client.lock("sync") as held:
        assert held.token
