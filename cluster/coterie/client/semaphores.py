"""Semaphores and resources, without holding them.

Sessions acquire units and claim tickets: see `holdings.py`.
"""

from __future__ import annotations

from typing import Any, ClassVar

from coterie.client.objects import BaseObject


class Semaphore(BaseObject):
    """A semaphore: its limit, holders and waiters.

    Examples:
        >>> await client.semaphore("gpus").set_limit(4)
        {'name': 'gpus', 'limit': 4, ...}
    """

    collection: ClassVar[str] = "semaphores"

    async def set_limit(self, limit: int) -> dict[str, Any]:
        """Create the semaphore, or change its limit. Current holders keep their units.

        Examples:
            >>> await client.semaphore("gpus").set_limit(4)
            {'name': 'gpus', 'limit': 4, ...}
        """
        return await self._call("PUT", {"limit": limit})

    async def show(self) -> dict[str, Any]:
        """Return the limit, holders and waiters.

        Raises:
            SemaphoreNotFound: its limit was never set.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> await client.semaphore("gpus").show()
            {'name': 'gpus', 'limit': 4, ...'holders': [], ...}
        """
        return await self._call("GET")

    async def delete(self) -> None:
        """Delete the semaphore.

        Raises:
            SemaphoreInUse: it has holders or waiters.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> await client.semaphore("gpus").delete()
        """
        await self._call("DELETE")


class Resource(BaseObject):
    """A resource: its tickets, and the sessions that hold them.

    Examples:
        >>> offer = await session.issue("printers", "floor-1")
        >>> await client.resource("printers").show()
        {...'floor-1'...}
    """

    collection: ClassVar[str] = "resources"

    async def show(self) -> dict[str, Any]:
        """Return the tickets, their holders, and the waiters.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await client.resource("printers").show()
            {...'floor-1'...}
        """
        return await self._call("GET")
