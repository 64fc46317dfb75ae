"""The base of objects that a client uses by name: semaphores, tubes, pools and so on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from coterie.client.rpc.connection import BaseClient
from coterie.client.rpc.retry import Request, new_key, path_of


class BaseObject:
    """An object of the cluster.

    Attributes:
        name: its name.
    """

    # The first part of its path.
    collection: ClassVar[str]

    def __init__(self, client: BaseClient, name: str):
        self.client = client
        self.name = name

    async def _call(
        self, method: str, body: Mapping[str, object] | None = None, *parts: str
    ) -> dict[str, Any]:
        """Send a request for the object, or for a part of it; return the body of the response."""
        key = None if method == "GET" else new_key()
        path = path_of(self.collection, self.name, *parts)
        return (await self.client.call(Request(method, path, body, key=key))).body
