"""The methods of the client that return what its own session holds."""

from __future__ import annotations

from coterie.api.schema.durations import Length
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import OnState
from coterie.client.locks import Lock
from coterie.client.semaphores import Semaphore
from coterie.client.tickets import Claim


class BaseClient:
    """Locks, semaphores and claims for programs that do not open sessions."""

    _managed: ManagedSession

    def lock(
        self,
        name: str,
        *,
        wait: Length = "30s",
        shared: bool = False,
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ) -> Lock:
        """Return a lock, to be acquired by `async with` or `acquire`, or to be read by `show`.

        It is held by a session with a TTL of 10 s, which the client opens, renews and replaces. Tasks and
        threads exclude each other like different clients. The arguments are those of `Session.lock`.

        Examples:
            >>> async with client.lock("orders", wait="1m") as lock:
            ...     print(lock.state)
            held
        """
        return Lock(
            self._managed,
            name,
            wait=wait,
            is_shared=shared,
            priority=priority,
            note=note,
            on_state=on_state,
        )

    def semaphore(
        self,
        name: str,
        *,
        units: int = 1,
        wait: Length = "30s",
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ) -> Semaphore:
        """Return a semaphore, to set or read its limit, or to acquire units like a `lock`.

        The arguments are those of `Session.semaphore`.

        Examples:
            >>> await client.semaphore("gpus").set_limit(4)
            SemaphoreSet(name='gpus', limit=4, ...)
            >>> async with client.semaphore("gpus", units=2) as gpus:
            ...     gpus.units
            2
        """
        return Semaphore(
            self._managed, name, units, wait=wait, priority=priority, note=note, on_state=on_state
        )

    def claim(
        self,
        resource: str,
        *,
        ticket: str | None = None,
        wait: Length = "30s",
        on_state: OnState | None = None,
    ) -> Claim:
        """Return a claim on a ticket, to be acquired like a `lock`.

        The arguments are those of `Session.claim`.

        Examples:
            >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
            >>> async with client.claim("printers") as claim:
            ...     print(claim.ticket, claim.data)
            floor-1 10.0.0.7
        """
        return Claim(self._managed, resource, ticket, wait=wait, on_state=on_state)
