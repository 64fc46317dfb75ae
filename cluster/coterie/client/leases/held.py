"""What all held objects have in common: a state, a fencing token, and the end of a lost one.

`Held` is the base of locks, turns, jobs and tasks. `Acquirable` adds acquire and release, for any number of
tasks and threads that share one object:

    printers = session.semaphore("printers")

    async def work(page):
        async with printers:        # as with one `asyncio.Semaphore` for all tasks
            await print(page)

The first caller uses the object itself. While it does, other callers get copies, which wait in the
cluster's queue independently. `token` and `state` are those of the caller.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import weakref
from collections.abc import Mapping
from typing import Any, ClassVar, Literal, Self, TypeAlias

import msgspec

from coterie.api.schema.durations import Length
from coterie.client.leases.lease import Lease, LeaseState
from coterie.client.leases.renewer import (
    LOG,
    CancelScope,
    LeaseRenewer,
    OnState,
    call_safely,
    caller,
)
from coterie.errors import CoterieError, LockLost

State: TypeAlias = Literal["free"] | LeaseState
"""The state of a lease, or `free`: not acquired, or released."""


class Grant(msgspec.Struct, frozen=True):
    """A grant of the cluster.

    Attributes:
        token: its fencing token; the newest one if there are several.
        body: the whole response.
    """

    token: int
    body: dict[str, Any]


class Revocation(msgspec.Struct, frozen=True):
    """A grant or a session that was revoked. With `force`, the cluster has already taken it."""

    kind: str
    name: str
    token: int
    reason: str | None = None
    part: str = ""
    force: bool = False

    def describe(self, subject: str) -> str:
        """Return the reason for the loss."""
        how = " by force" if self.force else ""
        return f"{subject} was revoked{how}" + (f" ({self.reason})" if self.reason else "")


class Held:
    """Something that can be held.

    Attributes:
        name: name of the lock, semaphore, job, and so on.
    """

    kind: ClassVar[str]

    def __init__(self, name: str, *, on_state: OnState | None = None):
        self.name = name
        self._on_state = on_state
        self._clear()

    def _clear(self) -> None:
        """Set the initial state: nothing is held."""
        self._grant: Grant | None = None
        self._why_lost: str | None = None
        self._why_interrupted: str | None = None
        # It is lost, but the cluster keeps it until it is released.
        self._is_revoked = False
        # Key of the listener. The renewer must not refer to this object, whose end it has to notice.
        self._key = object()
        self._scope: CancelScope | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}: {self.state}>"

    @property
    def _renewer(self) -> LeaseRenewer:
        """The renewer of the lease that this depends on."""
        raise NotImplementedError

    # For the program.

    @property
    def token(self) -> int:
        """The fencing token.

        Raises:
            LockLost: it is not held, or may be held by another client.
        """
        return self._current_grant().token

    @property
    def state(self) -> State:
        """`held`, `grace`, `lost` or `free`, by the local clock."""
        return self._own()._state

    @property
    def lease(self) -> Lease:
        """The lease: when the state changes without a renewal."""
        return self._own()._renewer.lease

    @property
    def left_ms(self) -> int:
        """Time until it is lost without a renewal."""
        own = self._own()
        return own._renewer.left_ms if own._state in {"held", "grace"} else 0

    def demand(self) -> None:
        """Return if it is held.

        Raises:
            LockLost: it is not held, or may be held by another client.

        Examples:
            >>> async with session.lock("orders") as lock:
            ...     for row in range(1000):
            ...         lock.demand()  # sends no request
        """
        self._current_grant()

    # For the client.

    def _own(self) -> Self:
        """Return the object that has the caller's grant."""
        return self

    @property
    def _state(self) -> State:
        if self._grant is None:
            return "free"
        return "lost" if self._why_lost is not None else self._renewer.state

    @property
    def is_exclusive(self) -> bool:
        """Whether no other client can get it before it is released, also if it is `lost` by a revocation."""
        own = self._own()
        if own._grant is None:
            return True
        return (own._why_lost is None or own._is_revoked) and own._renewer.is_exclusive

    def _is_used_by_others(self, user: object) -> bool:
        """Return whether a task or thread other than this one may still work under it."""
        return self._grant is not None

    def _current_grant(self) -> Grant:
        """Return the grant. It is read only once, because another thread may release it.

        Raises:
            LockLost: it is not held, or may be held by another client.
        """
        own = self._own()
        grant = own._grant
        why = own._why_lost or own._why_interrupted
        if grant is None or why is not None or own._renewer.state == "lost":
            raise own._loss()
        return grant

    def _interrupt(self, reason: str) -> None:
        """Let `demand` and `token` raise `LockLost` in a thread that should end.

        It is still held, and has to be released.
        """
        self._why_interrupted = reason

    def _loss(self) -> LockLost:
        """Return an error with the reason for the loss."""
        grant = self._grant
        token = None if grant is None else grant.token
        if self._why_lost is not None:
            why = self._why_lost
        elif grant is None:
            why = "it is not held"
        elif self._why_interrupted is not None and self._renewer.state != "lost":
            why = self._why_interrupted
        else:
            why = str(self._renewer.loss())
        token_ = "" if token is None else f" (token {token})"
        detail = f'{self.kind} "{self.name}"{token_} is lost: {why}'
        return LockLost(detail, kind=self.kind, name=self.name, token=token)

    def _lose(self, reason: str) -> None:
        """Mark it as lost although its lease is not, and cancel the task that uses it."""
        if self._why_lost is not None:
            return
        self._why_lost = reason
        LOG.warning("%s", self._loss())
        # `on_state` is called for this loss, and not again when the session is lost.
        self._renewer.unlisten(self._key)
        if self._on_state is not None:
            loop = asyncio.get_running_loop()
            call_safely(loop, f"on_state of {self.name}: lost", self._on_state, "lost")
        if self._scope is not None:
            self._scope.cancel(self._loss(), may_wait=self._is_revoked)

    def _revoke(self, revoked: Mapping[int, Revocation]) -> None:
        """Mark it as lost if one of its tokens is among these."""
        tokens = () if self._grant is None else sorted(self._tokens(self._grant) & revoked.keys())
        if found := [revoked[token] for token in tokens]:
            was_taken = self._why_lost is not None and not self._is_revoked
            self._is_revoked = not was_taken and not any(each.force for each in found)
            self._lose(found[0].describe("it"))

    def _forget(self) -> None:
        """Set the state to `free` after a loss."""
        if self._grant is not None:
            # A use may have noticed the loss before the timer; report it now.
            self._renewer.check()
            self._grant = None
            self._renewer.unlisten(self._key)
            self._forgotten()

    def _forgotten(self) -> None:
        """Clean up after `_forget`."""

    def _raise_if_lost(self) -> None:
        """Forget it and raise `LockLost` if it is lost."""
        if self._state == "lost":
            loss = self._loss()
            self._forget()
            raise loss

    def _compare(self, grant: Grant, units: Mapping[int, int]) -> None:
        """Mark a grant as lost if the session does not hold all of it any more.

        Args:
            units: units by token of everything the session holds; 0 for objects without units.
        """
        if grant is self._grant and not self._tokens(grant) <= units.keys():
            self._is_revoked = False
            self._lose("it was taken away")

    def _tokens(self, grant: Grant) -> set[int]:
        return {grant.token}

    def _enter_scope(self) -> None:
        """Cancel the current task if this is lost from now on."""
        scope = CancelScope(self._renewer, loss=self._loss)
        try:
            scope.enter()
        except LockLost:
            self._forget()
            raise
        self._scope = scope

    def _exit_scope(self, error: BaseException | None) -> None:
        """End the scope.

        Raises:
            LockLost: it was lost.
        """
        scope, self._scope = self._scope, None
        assert scope is not None
        try:
            scope.exit(error)
        except LockLost:
            self._forget()
            raise


class Acquirable(Held):
    """Something to acquire and release, or to use with `async with`.

    Inside `async with`, the task is cancelled if it is lost, and `LockLost` is raised at the end.
    """

    def __init__(self, name: str, *, on_state: OnState | None = None):
        super().__init__(name, on_state=on_state)
        self._user: weakref.ref[Any] | None = None
        self._is_acquiring = False
        self._copies: list[Self] = []

    async def acquire(self, wait: Length | None = None) -> int:
        """Acquire it, waiting at most `wait`, and return the fencing token.

        Raises:
            Refused: it was not free in time; the error has the holder.
            LockLost: it was lost before it could be used.

        Examples:
            >>> lock = session.lock("orders")
            >>> token = await lock.acquire(wait="5s")
            >>> lock.state
            'held'
        """
        own = self._unused()
        own._user = weakref.ref(caller())
        own._is_acquiring = True
        try:
            return await own._acquire(wait)
        finally:
            own._is_acquiring = False

    async def release(self) -> None:
        """Release it. If the cluster cannot be reached in time, this continues in the background.

        Raises:
            LockLost: it was not held any more.

        Examples:
            >>> lock = session.lock("orders")
            >>> token = await lock.acquire()
            >>> await lock.release()
            >>> lock.state
            'free'
        """
        await self._own()._release()

    async def __aenter__(self) -> Self:
        own = self._with_token(await self.acquire())
        assert own is not None
        own._enter_scope()
        return own

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        own = self._last([each for each in self._all() if each._scope is not None])
        own._exit_scope(error)
        await own._leave(error)

    # For the sync client, whose `with` blocks may end in another thread.

    def _with_token(self, token: int | None) -> Self | None:
        """Return the object or copy that has the grant with this token; None: the caller's grant."""
        if token is None:
            return self._own()
        for each in self._all():
            if each._grant is not None and each._grant.token == token:
                return each
        return None

    async def _release_token(self, token: int) -> None:
        """Release the grant with this token, unless it was released or lost."""
        if (own := self._with_token(token)) is not None:
            with contextlib.suppress(CoterieError):
                await own._release()

    async def _leave_token(self, token: int | None, error: BaseException | None) -> None:
        """Release the grant of a `with` block that has ended with this error, unless it was released."""
        if (own := self._with_token(token)) is not None:
            await own._leave(error)

    async def _leave(self, error: BaseException | None) -> None:
        if self._grant is None:
            return
        # An error of the block is more specific than a loss noticed by the release.
        reports_loss = error is None or self._state == "lost"
        try:
            await self._release()
        except LockLost:
            if reports_loss:
                raise

    def _is_used_by_others(self, user: object) -> bool:
        return (
            self._grant is not None and self._user is not None and self._user() not in {user, None}
        )

    async def _acquire(self, wait: Length | None) -> int:
        raise NotImplementedError

    async def _release(self) -> None:
        raise NotImplementedError

    # Copies for several callers.

    def _unused(self) -> Self:
        """Return this object if it is not in use, or a new copy."""
        self._copies = [each for each in self._copies if each._is_used]
        if not self._is_used and not self._copies:
            return self
        own = copy.copy(self)
        own._clear()
        own._copies = []
        self._copies.append(own)
        return own

    def _own(self) -> Self:
        if not self._copies:
            return self
        return self._last([each for each in self._all() if each._grant is not None])

    def _all(self) -> list[Self]:
        return [self, *self._copies]

    def _last(self, found: list[Self]) -> Self:
        """Return the caller's newest object; if the caller has none, the newest one."""
        if len(found) > 1:
            user = caller()
            found = [each for each in found if each._user and each._user() is user] or found
        return found[-1] if found else self

    @property
    def _is_used(self) -> bool:
        return self._is_acquiring or self._grant is not None or self._scope is not None
