"""What a session can hold: locks, units of semaphores, tickets and leaderships.

`HeldBySession` has the protocol: acquire with retries, keep the grant while the session is renewed, and
release. The classes after it define the requests.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine, Mapping
from typing import Any, ClassVar, TypeVar, cast

from msgspec.structs import replace

from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import Acquirable, Grant, Held
from coterie.client.leases.renewer import LOG, CancelScope, LeaseRenewer, OnState, call_safely
from coterie.client.leases.session import SESSION_ENDED, BaseSession, LocalLock
from coterie.client.refusals import GrantEnded, LockHeld, Occupied, Withdrawn
from coterie.client.rpc.payloads import Payload, payload_in, payload_of
from coterie.client.rpc.retry import (
    POLL_MS_MOST,
    ClientClosed,
    Request,
    is_refused,
    new_key,
    path_of,
)
from coterie.client.semaphores import Semaphore
from coterie.errors import CoterieError, Indefinite, LockLost, Refused

T = TypeVar("T")

# Refusals that mean that the session does not hold the grant any more.
NOT_HELD = SESSION_ENDED | {"not_holder", "stale_token", "ticket_not_found"}
# How long a release may delay the caller; it continues in the background.
RELEASE_TIMEOUT_MS = 3_000
RETRY_PAUSE_MS = 100
# Prefix of a claimed ticket among the objects that a session holds; offered tickets do not have it.
CLAIMED = "claimed:"
# How often a session checks whether it has got back a ticket that another session took over.
OFFER_CHECK_MS = 2_000
# Prefix of the locks behind elections.
ELECTION = "election/"


class HeldBySession(Acquirable):
    """Something held under a session.

    The cluster does not distinguish the tasks and threads of a session: it grants a lock again to the
    session that holds it. They therefore take turns, and the next one has to wait until the outcome of the
    previous request is known.
    """

    def __init__(self, session: BaseSession, name: str, *, wait: Length, on_state: OnState | None):
        super().__init__(name, on_state=on_state)
        self.session = session
        self._wait_ms = ms_of(wait, "wait")

    def _clear(self) -> None:
        super()._clear()
        # Held together with the present grant.
        self._local_locks: list[LocalLock] = []
        # Of an acquire that has its grant, and waits for a renewal.
        self._acquire_scope: CancelScope | None = None

    @property
    def _renewer(self) -> LeaseRenewer:
        return self.session._renewer

    async def check(self) -> bool:
        """Ask the cluster whether it is still held. If it is not, the state changes to `lost`.

        A revoked grant is held until it is released; the result is False once the client knows of it.

        Examples:
            >>> async with session.lock("orders") as lock:
            ...     await lock.check()
            True
        """
        grant, own = self._current_grant(), self._own()
        is_valid = await self._is_valid(grant)
        if not is_valid and grant is own._grant:
            own._lose(f"token {grant.token} is not valid any more")
        return is_valid and own._why_lost is None

    # What subclasses define.

    def _acquire_request(self) -> tuple[str, dict[str, object]]:
        """Return the path and the body, without `session` and `wait`."""
        raise NotImplementedError

    def _release_request(self, grant: Grant) -> Request:
        raise NotImplementedError

    def _request(self, path: str, **fields: object) -> Request:
        """Return a request of the session."""
        return Request("POST", path, {"session": self.session.id, **fields}, key=new_key())

    async def _is_valid(self, grant: Grant) -> bool:
        """Return whether the cluster still has this grant."""
        raise NotImplementedError

    def _grant_in(self, body: dict[str, Any]) -> Grant:
        return Grant(body["token"], body)

    async def _resumed_grant(self) -> Grant | None:
        """Return a grant of the resumed session, if another request would get a second grant."""
        return None

    @property
    def _queue_name(self) -> str:
        """The name that the cluster shows while the session waits."""
        return self.name

    def _exclusive_names(self) -> tuple[str, ...]:
        """Return the names that a session can hold only once, in an order that avoids deadlocks."""
        return ()

    # Acquire.

    async def _acquire(self, wait: Length | None) -> int:
        clock = self.session.client.clock
        until_ms = clock() + (self._wait_ms if wait is None else ms_of(wait, "wait"))
        renewer = self._renewer
        if renewer.state == "lost":
            # Let the loop run: a program that retries in a loop could otherwise never be cancelled.
            await asyncio.sleep(0)
            renewer.demand()
        with CancelScope(renewer) as scope:
            grant = None
            while grant is None:
                local_locks = await self._acquire_locally(until_ms)
                grant = await self._resumed_grant() or await self._request_grant(
                    until_ms, local_locks
                )
            self._grant, self._local_locks, self._why_lost = grant, local_locks, None
            self._is_revoked = False
            self.session._held.add(self)
            # A comparison before the response arrived may have missed the end of the grant.
            self.session._holds_revision = -1
            self._acquire_scope = scope
            try:
                self._revoke(self.session._revoked)
                if self._why_lost is not None:
                    raise self._loss()
                # Renewals may have failed during the wait: do not start work in the grace time.
                await renewer.until_held()
            except (asyncio.CancelledError, LockLost):
                if self._grant is grant:
                    self._release_in_background(grant)
                raise
            finally:
                self._acquire_scope = None
        if self._on_state is not None:
            renewer.listen(self._key, self._on_state)
        return grant.token

    def _lose(self, reason: str) -> None:
        super()._lose(reason)
        if self._acquire_scope is not None:
            self._acquire_scope.cancel(self._loss())

    async def _acquire_locally(self, until_ms: int) -> list[LocalLock]:
        """Wait for other tasks of this session."""
        session = self.session
        acquired: list[LocalLock] = []
        try:
            for name in self._exclusive_names():
                lock = session._local_lock(name)
                if not await lock.acquire(until_ms - session.client.clock()):
                    raise LockHeld(
                        f'{self.kind} "{self.name}" is held by another task of session {session.id}',
                        reason={"name": self.name, "holder": session.id},
                    )
                acquired.append(lock)
        except BaseException:
            _release_locally(acquired)
            raise
        return acquired

    async def _request_grant(self, until_ms: int, local_locks: list[LocalLock]) -> Grant | None:
        """Repeat the request until it is granted; return None if the grant ended before its response.

        Without a grant, the local locks are released.
        """
        client = self.session.client
        path, fields = self._acquire_request()
        while True:
            all_left_ms = max(0, until_ms - client.clock())
            left_ms = min(all_left_ms, POLL_MS_MOST)
            body = {"session": self.session.id, **fields, "wait": f"{left_ms}ms"}
            key = new_key()
            request = Request("POST", path, body, key=key, wait_ms=left_ms)
            self.session._acquiring[key] = self._queue_name
            try:
                return self._grant_in((await client.call(request)).body)
            except (asyncio.CancelledError, Indefinite):
                if self._renewer.is_stopped or self._renewer.was_refused:
                    # The session has ended, and a possible grant ends with it.
                    _release_locally(local_locks)
                else:
                    # Other tasks wait until the outcome of the request is known.
                    self._in_background(self._release_unused(request), local_locks)
                raise
            except GrantEnded as error:
                await asyncio.wait({self._in_background(self._release_rest(error), local_locks)})
                return None
            except BaseException as error:
                # A node has noticed a broken connection and removed the request from the queue, before the
                # repeated request arrived.
                if isinstance(error, Withdrawn) and left_ms > 0:
                    continue
                # One request cannot wait longer; the next one keeps the queue position.
                if isinstance(error, Occupied) and all_left_ms > left_ms:
                    continue
                _release_locally(local_locks)
                if (
                    isinstance(error, CoterieError)
                    and is_refused(error)
                    and error.code in SESSION_ENDED
                ):
                    # Do not wait until the next renewal reports it.
                    self._renewer.lose(error.detail)
                    self._renewer.demand()
                raise
            finally:
                del self.session._acquiring[key]

    async def _release_rest(self, ended: GrantEnded) -> None:
        """Release the rest of a grant that ended before its response arrived.

        If it was taken by force, the session cannot be renewed without this release.
        """
        # Only the token counts, so the unknown name of a ticket does not matter.
        await self._send_release(Grant(ended.token, {"ticket": ended.name}))

    async def _release_unused(self, request: Request) -> None:
        """Release what an abandoned request may have been granted.

        It would be held until the end of the session otherwise.
        """
        # After these errors, the response is invalid, or everything ends with the session.
        with contextlib.suppress(Indefinite, ClientClosed):
            try:
                response = await self.session.client._outcome(request)
            except GrantEnded as error:
                await self._release_rest(error)
                return
            if response is not None:
                await self._send_release(self._grant_in(response.body))

    # Release.

    async def _release(self) -> None:
        grant = self._grant
        if grant is None:
            raise RuntimeError(f'{self.kind} "{self.name}" is not held')
        self._raise_if_lost()
        self._renewer.unlisten(self._key)
        if self._scope is not None:
            self._scope.disarm()
        releasing = self._release_in_background(grant)
        await self.session.client._transport().wait(releasing, RELEASE_TIMEOUT_MS / 1_000)
        if releasing.done() and not releasing.cancelled() and (refusal := releasing.result()):
            detail = f'{self.kind} "{self.name}" (token {grant.token}) was lost: {refusal.detail}'
            raise LockLost(detail, kind=self.kind, name=self.name, token=grant.token)

    def _release_in_background(self, grant: Grant) -> asyncio.Task[Refused | None]:
        local_locks, self._local_locks = self._local_locks, []
        self._grant = None
        return self._in_background(self._send_release(grant), local_locks)

    async def _send_release(self, grant: Grant) -> Refused | None:
        """Release a grant, and retry until the session ends. Return a refusal that means a loss."""
        renewer = self._renewer
        request = self._release_request(grant)
        while left_ms := renewer.left_ms:
            try:
                await self.session.client.call(request, timeout_ms=max(1_000, left_ms))
            except CoterieError as error:
                if is_refused(error):
                    return error if error.code in NOT_HELD else None
                await asyncio.sleep(RETRY_PAUSE_MS / 1_000)
                continue
            return None
        return None

    def _in_background(
        self, coroutine: Coroutine[Any, Any, T], local_locks: list[LocalLock]
    ) -> asyncio.Task[T]:
        """Run a coroutine in a task, and release the local locks when it ends."""
        for lock in local_locks:
            lock.disown()
        task = asyncio.get_running_loop().create_task(coroutine)
        # Not in a `finally` of the coroutine: a task that is cancelled early never starts it.
        task.add_done_callback(lambda _: _release_locally(local_locks))
        self.session._in_background(task)
        return task

    def _forget(self) -> None:
        """Release the rest of a lost grant, now that its holder has stopped."""
        grant = self._grant
        super()._forget()
        if grant is not None:
            self._release_in_background(grant)


def _release_locally(locks: list[LocalLock]) -> None:
    while locks:
        locks.pop().release()


class Lock(HeldBySession):
    """A lock, held exclusively or shared with other sessions.

    Tasks and threads of one session that acquire the same lock take turns, even if they want to share it.
    To share a lock between them, use one session for each.

    Examples:
        >>> async with session.lock("prices", shared=True) as lock:
        ...     print(lock.name, lock.state)
        prices held
    """

    kind: ClassVar[str] = "lock"

    def __init__(
        self,
        session: BaseSession,
        name: str,
        *,
        wait: Length = "30s",
        is_shared: bool = False,
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self.is_shared = is_shared
        self._priority = priority
        self._note = note

    def _acquire_request(self) -> tuple[str, dict[str, object]]:
        body: dict[str, object] = {"mode": "shared"} if self.is_shared else {}
        if self._priority:
            body["priority"] = self._priority
        if self._note is not None:
            body["note"] = self._note
        return path_of("locks", self.name, "acquire"), body

    def _release_request(self, grant: Grant) -> Request:
        return self._request(path_of("locks", self.name, "release"), token=grant.token)

    async def _is_valid(self, grant: Grant) -> bool:
        return (await self.session.client.check(self.name, grant.token)).valid

    def _exclusive_names(self) -> tuple[str, ...]:
        return (self.name,)


class Locks(HeldBySession):
    """Several locks, acquired in one step. `token` is the newest of their `tokens`.

    Examples:
        >>> async with session.locks("account/1", "account/2", shared=("rates",)) as locks:
        ...     sorted(locks.tokens)
        ['account/1', 'account/2', 'rates']
    """

    kind: ClassVar[str] = "lock"

    def __init__(
        self,
        session: BaseSession,
        names: tuple[str, ...],
        shared: tuple[str, ...] = (),
        *,
        wait: Length = "30s",
        priority: int = 0,
        on_state: OnState | None = None,
    ):
        self._modes = dict.fromkeys(names, "exclusive") | dict.fromkeys(shared, "shared")
        if not self._modes or len(self._modes) < len(names) + len(shared):
            raise ValueError("name at least one lock, and each lock only once")
        super().__init__(session, ", ".join(self._modes), wait=wait, on_state=on_state)
        self._priority = priority

    @property
    def tokens(self) -> Mapping[str, int]:
        """The fencing token of each lock.

        Raises:
            LockLost: the locks are not held, or may be held by another client.
        """
        return _tokens_in(self._current_grant())

    def _acquire_request(self) -> tuple[str, dict[str, object]]:
        locks = [{"name": name, "mode": mode} for name, mode in self._modes.items()]
        body: dict[str, object] = {"locks": locks}
        if self._priority:
            body["priority"] = self._priority
        return path_of("locks", "acquire"), body

    def _grant_in(self, body: dict[str, Any]) -> Grant:
        return Grant(max(lock["token"] for lock in body["locks"]), body)

    def _tokens(self, grant: Grant) -> set[int]:
        return set(_tokens_in(grant).values())

    @property
    def _queue_name(self) -> str:
        return next(iter(self._modes))

    def _release_request(self, grant: Grant) -> Request:
        locks = [{"name": name, "token": token} for name, token in _tokens_in(grant).items()]
        return self._request(path_of("locks", "release"), locks=locks)

    async def _send_release(self, grant: Grant) -> Refused | None:
        refusal = await super()._send_release(grant)
        if refusal is not None:
            # The cluster releases all or none. Release those that are still held one by one.
            for lock in grant.body["locks"]:
                await super()._send_release(Grant(lock["token"], {"locks": [lock]}))
        return refusal

    async def _release_rest(self, ended: GrantEnded) -> None:
        # The refusal names only one lock, and the session may still hold the others.
        while self._renewer.left_ms:
            try:
                view = (await self.session._read(self.session.id)).body
            except CoterieError:
                await asyncio.sleep(RETRY_PAUSE_MS / 1_000)
                continue
            for lock in (*view["holds"], *view.get("revoked", ())):
                if lock["kind"] == "lock" and lock["name"] in self._modes:
                    await super()._send_release(Grant(lock["token"], {"locks": [lock]}))
            return

    async def _is_valid(self, grant: Grant) -> bool:
        for name, token in _tokens_in(grant).items():
            if not (await self.session.client.check(name, token)).valid:
                return False
        return True

    def _exclusive_names(self) -> tuple[str, ...]:
        return tuple(sorted(self._modes))


def _tokens_in(grant: Grant) -> dict[str, int]:
    return {lock["name"]: lock["token"] for lock in grant.body["locks"]}


class Candidacy(Lock):
    """A candidate for the leadership of a group; it is the leader once `acquire` returns.

    Attributes:
        group: name of the group.

    Examples:
        >>> async with session.candidate("scheduler") as leadership:
        ...     print("leading", leadership.group)
        leading scheduler
    """

    kind: ClassVar[str] = "leadership"

    def __init__(self, session: BaseSession, group: str, *, wait: Length = "1h"):
        super().__init__(session, ELECTION + group, wait=wait)
        self.group = group

    async def resign(self) -> None:
        """End the leadership. The next candidate is elected.

        Examples:
            >>> leadership = session.candidate("scheduler")
            >>> token = await leadership.acquire()
            >>> await leadership.resign()
        """
        await self.release()


class Units(HeldBySession):
    """Units of a semaphore. Each grant has its own fencing token.

    Examples:
        >>> settings = await client.semaphore("gpus").set_limit(4)
        >>> async with session.semaphore("gpus", units=2) as gpus:
        ...     gpus.units
        2
    """

    kind: ClassVar[str] = "semaphore"

    def __init__(
        self,
        session: BaseSession,
        name: str,
        units: int = 1,
        *,
        wait: Length = "30s",
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._requested = self._left = units
        self._priority = priority
        self._note = note

    @property
    def units(self) -> int:
        """Number of units that are held, or will be requested."""
        own = self._own()
        return own._requested if own._grant is None else own._left

    async def release(self, units: int | None = None) -> None:
        """Release all units, or only some of them.

        Raises:
            LockLost: they were not held any more.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> async with session.semaphore("gpus", units=3) as gpus:
            ...     await gpus.release(1)
            ...     gpus.units
            2
        """
        own = self._own()
        if units is None or units >= own._left:
            await own._release()
            return
        if units < 1:
            raise ValueError(f"units: {units}; use 1 or more")
        request = own._release_request(own._current_grant())
        body = {**cast(dict[str, Any], request.body), "units": units}
        # Before the request: if the cluster has fewer units than these, another client released them.
        own._left -= units
        try:
            await self.session.client.call(replace(request, body=body))
        except Refused as error:
            if error.code in NOT_HELD:
                own._lose(error.detail)
                raise own._loss() from error
            own._left += units
            raise

    def _compare(self, grant: Grant, units: Mapping[int, int]) -> None:
        super()._compare(grant, units)
        # Nodes of an earlier version do not send the number.
        if grant is self._grant and 0 < units.get(grant.token, 0) < self._left:
            self._lose("some of its units were released")

    async def _resumed_grant(self) -> Grant | None:
        self._left = self._requested
        while (held := self.session._take_resumed("semaphore", self.name)) is not None:
            grant = Grant(held["token"], held)
            holders = [held]
            if "units" not in held:  # Nodes of an earlier version do not send the number.
                holders = (await Semaphore(self.session.client, self.name).show())["holders"]
            units = [holder["units"] for holder in holders if holder["token"] == grant.token]
            if units == [self._requested]:
                return grant
            await self._send_release(grant)
        return None

    def _acquire_request(self) -> tuple[str, dict[str, object]]:
        body: dict[str, object] = {"units": self._requested}
        if self._priority:
            body["priority"] = self._priority
        if self._note is not None:
            body["note"] = self._note
        return path_of("semaphores", self.name, "acquire"), body

    def _release_request(self, grant: Grant) -> Request:
        return self._request(path_of("semaphores", self.name, "release"), token=grant.token)

    async def _is_valid(self, grant: Grant) -> bool:
        return await _check(self.session, path_of("semaphores", self.name, "check"), grant.token)


class Claim(HeldBySession):
    """A ticket issued by another session.

    The claim is lost when the issuer revokes the ticket, or ends. Release it then, as `async with` does:
    until that, no other session gets the ticket, and this session cannot be renewed.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> async with client.session() as other, other.claim("printers") as claim:
        ...     print(claim.ticket, claim.data)
        floor-1 10.0.0.7
    """

    kind: ClassVar[str] = "ticket"

    def __init__(
        self,
        session: BaseSession,
        name: str,
        ticket: str | None = None,
        *,
        wait: Length = "30s",
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._requested = ticket

    @property
    def ticket(self) -> str:
        """Name of the ticket.

        Raises:
            LockLost: the ticket is not held.
        """
        name: str = self._current_grant().body["ticket"]
        return name

    @property
    def issuer(self) -> str:
        """Id of the session that issued the ticket.

        Raises:
            LockLost: the ticket is not held.
        """
        issuer: str = self._current_grant().body["issuer"]
        return issuer

    @property
    def data(self) -> Payload | None:
        """Data that the issuer has attached to the ticket.

        Raises:
            LockLost: the ticket is not held.
        """
        data: Payload | None = payload_in(self._current_grant().body["data"])
        return data

    def _acquire_request(self) -> tuple[str, dict[str, object]]:
        # A session can hold several tickets: each claim gets another one.
        body: dict[str, object] = {"another": True}
        if self._requested is not None:
            body["ticket"] = self._requested
        if (held := self.session._take_resumed("ticket", self.name, self._is_wanted)) is not None:
            body = {"ticket": held["part"].removeprefix(CLAIMED)}
        return path_of("resources", self.name, "claim"), body

    def _is_wanted(self, part: str) -> bool:
        return part.startswith(CLAIMED) and self._requested in {None, part.removeprefix(CLAIMED)}

    def _release_request(self, grant: Grant) -> Request:
        path = path_of("resources", self.name, "release")
        return self._request(path, ticket=grant.body["ticket"], token=grant.token)

    async def _is_valid(self, grant: Grant) -> bool:
        path = path_of("resources", self.name, "tickets", grant.body["ticket"], "check")
        return await _check(self.session, path, grant.token)

    def _exclusive_names(self) -> tuple[str, ...]:
        # At feature level 1, a ticket requested by name is granted again to the session that holds it.
        return () if self._requested is None else (f"{self.name}\0{self._requested}",)


async def _check(session: BaseSession, path: str, token: int) -> bool:
    request = Request("POST", path, {"token": token}, is_repeatable=True)
    response = await session.client.call(request)
    return response.body["valid"] is True


class Offer(Held):
    """A ticket issued by this session. It exists until the session ends or revokes it.

    If another session issues the same ticket, it takes the ticket over. The state is then `lost`, and
    `held` again when that session has ended.

    Attributes:
        resource: name of the resource.
        ticket: name of the ticket.

    Examples:
        >>> offer = await session.issue("printers", "floor-1", "10.0.0.7")
        >>> offer.state
        'held'
    """

    kind: ClassVar[str] = "offer"

    def __init__(
        self,
        session: BaseSession,
        resource: str,
        ticket: str,
        data: Payload | None = None,
        *,
        on_state: OnState | None = None,
    ):
        super().__init__(f"{resource}/{ticket}", on_state=on_state)
        self.session = session
        self.resource = resource
        self.ticket = ticket
        self._data = data

    @property
    def _renewer(self) -> LeaseRenewer:
        return self.session._renewer

    def _is_used_by_others(self, user: object) -> bool:
        # No work depends on it.
        return False

    async def _issue(self) -> None:
        """Issue the ticket, or issue it again."""
        body: dict[str, object] = {"session": self.session.id, "ticket": self.ticket}
        if self._data is not None:
            body["data"] = payload_of(self._data)
        self._renewer.demand()
        path = path_of("resources", self.resource, "tickets")
        response = await self.session.client.call(Request("POST", path, body, key=new_key()))
        self._grant, self._why_lost = Grant(response.body["token"], response.body), None
        self.session._held.add(self)
        self.session._offers[self.name] = self

    async def revoke(self) -> None:
        """Revoke the ticket. A session that has claimed it must stop and release it.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await offer.revoke()
        """
        self._grant = None
        self.session._offers.pop(self.name, None)
        request = Request("DELETE", f"{self._path}?session={self.session.id}", key=new_key())
        await self.session.client.call(request)

    @property
    def _path(self) -> str:
        return path_of("resources", self.resource, "tickets", self.ticket)

    def _lose(self, reason: str) -> None:
        if self._why_lost is None:
            super()._lose(reason)
            regaining = asyncio.get_running_loop().create_task(self._regain())
            self.session._in_background(regaining)

    async def _regain(self) -> None:
        """Issue the ticket again when the cluster has returned it; end if it was revoked."""
        while self.session._offers.get(self.name) is self:
            try:
                found = await self.session.client.call(Request("GET", self._path))
                if found.body["issuer"] == self.session.id:
                    await self._issue()
                    LOG.warning('offer "%s" is held again', self.name)
                    if self._on_state is not None:
                        loop = self._renewer.loop
                        call_safely(loop, f"on_state of {self.name}: held", self._on_state, "held")
                    return
            except CoterieError as error:
                if error.code in {"ticket_not_found", "resource_not_found"}:
                    return
            await asyncio.sleep(OFFER_CHECK_MS / 1_000)
