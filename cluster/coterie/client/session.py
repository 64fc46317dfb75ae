"""Sessions: everything that a client holds belongs to one.

    async with client.session(ttl="10s") as session:
        async with session.lock("orders", wait="30s") as lock:
            write(order, lock.token)

A session is renewed until its owner ends: the task that opened it, unless another one is set. If renewals
fail for so long that the cluster may end the session soon, `token` raises `LockLost`, and the task inside
`async with` is cancelled.
"""

from __future__ import annotations

from typing import Any

from coterie.api.schema.durations import Length
from coterie.client.barriers import Barrier
from coterie.client.holdings import Candidacy, Claim, Lock, Locks, Offer, Units
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import BaseSession
from coterie.client.rpc.payloads import Payload


class Session(BaseSession):
    """A session. Use it as a context manager, or call `open` and `close`.

    Inside `async with`, the task is cancelled if the session is lost, and `LockLost` is raised at the end.

    Attributes:
        ttl_ms: the cluster ends the session this long after its last renewal.

    Examples:
        >>> async with client.session(ttl="30s") as session:
        ...     print(session.state, session.ttl_ms)
        held 30000
    """

    ttl_ms: int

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
        """Return a lock, to be acquired by `async with` or `acquire`.

        Args:
            name: name of the lock.
            wait: maximum time to wait for it.
            shared: hold it together with other sessions that share it.
            priority: waiters with smaller numbers come first.
            note: what the lock is held for, such as "deploy 812"; other clients see it.
            on_state: called with "grace", "held" or "lost" when the state changes.

        Examples:
            >>> async with session.lock("orders", wait="1m", note="deploy 812") as lock:
            ...     print(lock.state)
            held
        """
        return Lock(
            self,
            name,
            wait=wait,
            is_shared=shared,
            priority=priority,
            note=note,
            on_state=on_state,
        )

    def locks(
        self,
        *names: str,
        shared: tuple[str, ...] = (),
        wait: Length = "30s",
        priority: int = 0,
        on_state: OnState | None = None,
    ) -> Locks:
        """Return several locks, which are acquired in one step.

        Args:
            names: locks to hold exclusively.
            shared: locks to share with other sessions.
            wait: maximum time to wait.
            priority: waiters with smaller numbers come first.
            on_state: called with "grace", "held" or "lost" when the state changes.

        Examples:
            >>> async with session.locks("account/1", "account/2", shared=("rates",)) as locks:
            ...     sorted(locks.tokens)
            ['account/1', 'account/2', 'rates']
        """
        return Locks(self, names, shared, wait=wait, priority=priority, on_state=on_state)

    def semaphore(
        self,
        name: str,
        *,
        units: int = 1,
        wait: Length = "30s",
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ) -> Units:
        """Return units of a semaphore, to be acquired by `async with` or `acquire`.

        Set the limit of the semaphore first, with `client.semaphore(name).set_limit`.

        Args:
            name: name of the semaphore.
            units: number of units.
            wait: maximum time to wait.
            priority: waiters with smaller numbers come first.
            note: what they are held for; other clients see it.
            on_state: called with "grace", "held" or "lost" when the state changes.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> async with session.semaphore("gpus", units=2) as gpus:
            ...     gpus.units
            2
        """
        return Units(self, name, units, wait=wait, priority=priority, note=note, on_state=on_state)

    def barrier(
        self, name: str, size: int, *, wait: Length = "1h", on_state: OnState | None = None
    ) -> Barrier:
        """Return a barrier, which `size` sessions enter together by `async with`.

        Args:
            name: name of the barrier.
            size: number of sessions that have to be there.
            wait: maximum time to wait for the others.
            on_state: called with "grace", "held" or "lost" when the state changes.

        Examples:
            >>> async with session.barrier("load-test", size=1):
            ...     print("all are here")
            all are here
        """
        return Barrier(self, name, size, wait=wait, on_state=on_state)

    def claim(
        self,
        resource: str,
        *,
        ticket: str | None = None,
        wait: Length = "30s",
        on_state: OnState | None = None,
    ) -> Claim:
        """Return a claim on a ticket, to be acquired by `async with` or `acquire`.

        Args:
            resource: name of the resource.
            ticket: name of the ticket; by default, the free one that was issued first.
            wait: maximum time to wait.
            on_state: called with "grace", "held" or "lost" when the state changes.

        Examples:
            >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
            >>> async with client.session() as other, other.claim("printers") as claim:
            ...     print(claim.ticket, claim.data)
            floor-1 10.0.0.7
        """
        return Claim(self, resource, ticket, wait=wait, on_state=on_state)

    async def issue(
        self,
        resource: str,
        ticket: str,
        data: Payload | None = None,
        *,
        on_state: OnState | None = None,
    ) -> Offer:
        """Issue a ticket, which exists until this session ends or revokes it.

        Issuing it again replaces the data and keeps the claim.

        Examples:
            >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
            >>> offer.state
            'held'
        """
        offer = Offer(self, resource, ticket, data, on_state=on_state)
        await offer._issue()
        return offer

    def candidate(self, group: str, *, wait: Length = "1h") -> Candidacy:
        """Return a candidate for the leadership of a group; `async with` waits until it is elected.

        Examples:
            >>> async with session.candidate("scheduler") as leadership:
            ...     print("leading", leadership.group)
            leading scheduler
        """
        return Candidacy(self, group, wait=wait)

    async def explain(self, want: str | None = None) -> dict[str, Any]:
        """Explain why this session has to wait: who blocks it, since when, and what would help.

        Examples:
            >>> async with client.session(name="importer") as other, other.lock("orders"):
            ...     await session.explain("/locks/orders")
            {...'position': 1, ...'holders': [{'session': ...}], ...}
        """
        return await self.client.explain(self.id, want)
