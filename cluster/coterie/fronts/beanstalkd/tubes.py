"""Keep empty tubes in the cluster while a client uses or watches them.

Each node counts its connections by tube, and updates the cluster in the background, only when the
first connection starts to use a tube, or the last one stops.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable
from typing import Final

from coterie.api import limits
from coterie.api.jobs import KeepTubes
from coterie.api.schema.base import QueueFull
from coterie.errors import CoterieError
from coterie.fronts.shared.node_client import NodeClient
from coterie.fronts.shared.sessions import ConnectionSession, SessionKeeper, SessionRefused
from coterie.net.senders import SENDER

DEFAULT: Final = "default"


class TubesInUse:
    """Tubes in use on this node, and `default` after the first connection.

    Attributes:
        using, watching: number of this node's connections by tube.
    """

    def __init__(self, client: NodeClient, sessions: SessionKeeper) -> None:
        self._client = client
        self._session = ConnectionSession(sessions, "beanstalkd tubes", self._on_lost)
        self.using: Counter[str] = Counter()
        self.watching: Counter[str] = Counter()
        # Tubes that the cluster keeps for this node, and those that may have changed since.
        self._kept: dict[str, None] = {}
        self._changed: dict[str, None] = {}
        self._updating: asyncio.Task[None] | None = None
        self._updates = 0
        # Futures with the number of the update after which they are resolved.
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []

    def use(self, name: str, *, instead_of: str | None) -> None:
        """Count a connection that uses a tube."""
        self._count(self.using, name, 1)
        if instead_of is not None:
            self._count(self.using, instead_of, -1)

    def watch(self, name: str) -> None:
        """Count a connection that watches a tube."""
        self._count(self.watching, name, 1)

    def ignore(self, name: str) -> None:
        """Count a connection that stops watching a tube."""
        self._count(self.watching, name, -1)

    def leave(self, used: str, watched: Iterable[str]) -> None:
        """Remove a closed connection from the counts."""
        self._count(self.using, used, -1)
        for name in watched:
            self._count(self.watching, name, -1)

    def names(self) -> Iterable[str]:
        """Return the tubes in use."""
        return dict.fromkeys((DEFAULT, *self.using, *self.watching))

    async def updated(self) -> None:
        """Wait until the cluster has all changes before this call, or could not be reached."""
        if self._updating is not None:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            # Changes during an update are part of the next one.
            self._waiters.append((self._updates + (1 if self._changed else 0), future))
            await future

    async def stop(self) -> None:
        """Stop updating the cluster."""
        if self._updating is not None:
            self._updating.cancel()
            await asyncio.wait((self._updating,))

    def _count(self, counter: Counter[str], name: str, by: int) -> None:
        counter[name] += by
        if not counter[name]:
            del counter[name]
        # An update in progress may contain an older state.
        if self._updating is not None or self.contains(name) != (name in self._kept):
            self._changed[name] = None
            if self._updating is None:
                self._updating = asyncio.create_task(self._update())

    def contains(self, name: str) -> bool:
        """Return whether a tube is in use on this node."""
        return name == DEFAULT or name in self.using or name in self.watching

    async def _update(self) -> None:
        SENDER.set(("beanstalkd", ""))  # An update is for all connections.
        try:
            while self._changed:
                changed, self._changed = tuple(self._changed), {}
                self._updates += 1
                for first in range(0, len(changed), limits.TUBES_PER_KEEP_MAX):
                    await self._update_batch(changed[first : first + limits.TUBES_PER_KEEP_MAX])
                self._resolve(self._updates)
        except CoterieError:
            # The next change starts a new update.
            self._session.close()
            self._forget()
        finally:
            self._updating = None
            self._resolve(self._updates + 1)

    async def _update_batch(self, changed: tuple[str, ...]) -> None:
        keep = tuple(name for name in changed if self.contains(name) and name not in self._kept)
        drop = tuple(name for name in changed if not self.contains(name) and name in self._kept)
        if not keep and not drop:
            return
        try:
            session = await self._session.open()
        except SessionRefused:
            return
        outcome = await self._client.execute(KeepTubes(session, keep, drop))
        if isinstance(outcome, QueueFull) and drop:
            # A limit is reached: at least drop the others.
            outcome = await self._client.execute(KeepTubes(session, (), drop))
        if not self._session.has_ended(session, outcome) and session == self._session.id:
            self._kept |= dict.fromkeys(keep)
            for name in drop:
                self._kept.pop(name, None)

    def _on_lost(self) -> None:
        """Send everything again in a new session."""
        self._forget()
        if self._updating is None:
            self._updating = asyncio.create_task(self._update())

    def _forget(self) -> None:
        self._kept.clear()
        self._changed |= dict.fromkeys(self.names())

    def _resolve(self, updates: int) -> None:
        """Resolve the futures that have waited for this number of updates."""
        waiters, self._waiters = self._waiters, []
        for needed, future in waiters:
            if needed > updates:
                self._waiters.append((needed, future))
            elif not future.done():
                future.set_result(None)
