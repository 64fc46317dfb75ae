"""What all held objects have in common: a state, a fencing token, and the end of a lost one.

`Held` is the base of locks, turns, jobs and tasks. Its public members are for programs; the rest of the
client uses `HeldObjects` and the functions of this module.

`Acquirable` adds acquire and release, for any number of tasks and threads that share one object:

    printers = session.semaphore("printers")

    async def work(page):
        async with printers:        # as with one `asyncio.Semaphore` for all tasks
            await print(page)

The first caller uses the object itself. While it does, other callers get copies, which wait in the
cluster's queue independently. A `with` statement always ends its own copy (`blocks.py`). All other calls use the
copy of the calling task or thread; `Acquirable._own` and `_choose` have the rules for callers without one.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import weakref
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, ClassVar, Generic, Literal, Self, TypeAlias, TypeVar

import msgspec

from coterie.api.schema.durations import Length
from coterie.client.leases.blocks import Block, leaving, set_exit_arguments, starting_block
from coterie.client.leases.lease import Lease, LeaseState
from coterie.client.leases.renewer import (
    CancelScope,
    LeaseRenewer,
    OnState,
    call_safely,
    caller,
    check_callbacks,
)
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.responses import RevokedGrant
from coterie.errors import CoterieError, LockLost, NotReentrant, Occupied

State: TypeAlias = Literal["free"] | LeaseState
"""The state of a lease, or `free`: not acquired, or released."""

A = TypeVar("A", bound="Acquirable")


# The `async with` blocks around the current code: the key of each copy by that of its object. Tasks and
# `asyncio.to_thread` inherit it, and keep it after the end of the block.
_BLOCKS: ContextVar[Mapping[object, object]] = ContextVar("blocks")

# The errors for which `acquire(blocking=False)` returns False.
NOT_FREE = (Occupied, NotReentrant)


def wait_of(wait: Length | None, blocking: bool) -> Length | None:
    """Return the wait for these arguments of `acquire`."""
    if isinstance(wait, bool):
        raise TypeError(f"wait: {wait} is not a duration; use blocking={wait}")
    if not blocking and wait is not None:
        raise ValueError("wait has no effect with blocking=False; pass only one of them")
    return wait if blocking else 0


class Grant(msgspec.Struct, frozen=True):
    """A grant of the cluster.

    Attributes:
        token: its fencing token; the newest one if there are several.
        details: what its class needs besides the token, such as the name of a ticket.
    """

    token: int
    details: Any = None


def describe(revoked: RevokedGrant, subject: str) -> str:
    """Return the reason for the loss of a revoked grant or session."""
    how = " by force" if revoked.force else ""
    return f"{subject} was revoked{how}" + (f" ({revoked.reason})" if revoked.reason else "")


class Held:
    """Something that can be held.

    Attributes:
        name: name of the lock, semaphore, job, and so on.
    """

    kind: ClassVar[str]

    def __init__(self, name: str, *, on_state: OnState | None = None):
        self.name = name
        check_callbacks(on_state=on_state)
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

    def ensure_held(self) -> None:
        """Return if it is held.

        Raises:
            LockLost: it is not held, or may be held by another client.

        Examples:
            >>> async with session.lock("orders") as lock:
            ...     for row in range(1000):
            ...         lock.ensure_held()  # sends no request
        """
        self._current_grant()

    # For subclasses, and the rest of this module.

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

    def _revoke(self, revoked: Mapping[int, RevokedGrant]) -> None:
        """Mark it as lost if one of its tokens is among these."""
        tokens = () if self._grant is None else sorted(self._tokens(self._grant) & revoked.keys())
        if found := [revoked[token] for token in tokens]:
            was_taken = self._why_lost is not None and not self._is_revoked
            self._is_revoked = not was_taken and not any(each.force for each in found)
            self._lose(describe(found[0], "it"))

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

    # Its simultaneous grants stand for different things, so one must never be taken for another.
    _has_distinct_grants: ClassVar[bool] = False
    # One caller often acquires many grants, and passes them to workers that release them.
    _is_counter: ClassVar[bool] = False

    def __init__(self, name: str, *, on_state: OnState | None = None):
        super().__init__(name, on_state=on_state)
        self._user: weakref.ref[Any] | None = None
        self._uses = 0
        self._is_acquiring = self._is_in_block = False
        # The exit method of its block refers to it.
        self._has_own_exit = False
        self._copies: list[Self] = []

    def __repr__(self) -> str:
        states = ", ".join(each._state for each in self._all() if each._grant is not None)
        return f"<{type(self).__name__} {self.name!r}: {states or 'free'}>"

    async def acquire(self, wait: Length | None = None, *, blocking: bool = True) -> int:
        """Acquire it, waiting at most `wait`, and return the fencing token.

        With `blocking=False`, do not wait, and return False if it is not free, as `threading.Lock` does.

        Raises:
            Refused: it was not free in time; the error has the holder.
            LockLost: it was lost before it could be used.

        Examples:
            >>> lock = session.lock("orders")
            >>> token = await lock.acquire(wait="5s")
            >>> lock.state
            'held'
        """
        with contextlib.suppress(*(() if blocking else NOT_FREE)):
            return (await Use.acquire(self, wait_of(wait, blocking))).token
        return False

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
        await self._own(to_release=True)._release()

    async def __aenter__(self) -> Self:
        block = starting_block(self)
        own = (await Use.acquire(self, is_block=True, block=block)).own
        own._enter_scope()
        own._is_in_block = True
        set_exit_arguments(block, own=own)
        _BLOCKS.set({**_BLOCKS.get({}), self._key: own._key})
        return own

    @leaving
    async def __aexit__(
        self,
        kind: object,
        error: BaseException | None,
        traceback: object,
        *,
        own: Self | None = None,
    ) -> None:
        own = own or self._own_block()
        own._is_in_block = False
        _BLOCKS.set({key: its for key, its in _BLOCKS.get({}).items() if its is not own._key})
        own._exit_scope(error)
        await own._leave(error)

    def _own_block(self) -> Self:
        """Return the copy of the caller's block, for a program that calls the exit method itself."""
        return self._choose(
            [each for each in self._all() if each._is_in_block and not each._has_own_exit]
        )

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

    def _unused(self, is_block: bool, has_own_exit: bool) -> Self:
        """Return this object if it is not in use, or a copy.

        A `with` block always gets a copy: this object may stand for the grant of another caller later.

        Raises:
            RuntimeError: with a further grant, a release would be ambiguous.
        """
        for each in _of_caller(self._all()):
            if each._is_in_block:
                if not is_block and each._grant is None and not each._is_acquiring:
                    # The block has released its grant, and its end must release the new one.
                    return each
            elif not self._is_counter and each._grant is not None and each._renewer.state == "lost":
                each._forget()
        self._copies = [each for each in self._copies if each._is_used]
        if (
            self._has_distinct_grants
            and not has_own_exit
            and any(each._is_used and not each._has_own_exit for each in self._all())
        ):
            raise RuntimeError(
                f'this object for {self.kind} "{self.name}" is in use; release it first, use it '
                "directly in `with` statements, or create one object for each grant"
            )
        if not (is_block or self._is_used or self._copies):
            self._has_own_exit = False
            return self
        own = self._copy()
        own._has_own_exit = has_own_exit
        self._copies.append(own)
        return own

    def _copy(self) -> Self:
        own = copy.copy(self)
        own._clear()
        own._copies, own._is_in_block = [], False
        return own

    def _own(self, *, to_release: bool = False) -> Self:
        inherited = _BLOCKS.get({}).get(self._key)
        if not self._copies and inherited is None:
            return self
        granted = [each for each in self._all() if each._grant is not None]
        blocks = [each for each in self._all() if each._is_in_block]
        # A block that has released its grant must not see that of the next holder.
        own = _of_caller(granted) or _of_caller(blocks)[-1:]
        found = own or granted
        if to_release and (plain := [each for each in found if not each._is_in_block]):
            found = plain
        elif not own and inherited is not None:
            # Nor must its helpers, which can outlive it.
            found = [each for each in self._copies if each._key is inherited] or [self._copy()]
        # Without a grant, the last copy knows why it was lost.
        return self._choose(found) if found else (_of_caller(self._copies) or self._copies)[-1]

    def _all(self) -> list[Self]:
        return [self, *self._copies]

    def _choose(self, found: list[Self]) -> Self:
        """Return the caller's newest copy. If it has none, prefer a lost one.

        Such a caller works for one of the holders. If that holder has lost its grant, the caller must not
        use or release the grant of its successor.

        Raises:
            RuntimeError: the choice is between distinct grants.
        """
        if len(found) < 2:
            return found[0] if found else self
        if self._has_distinct_grants:
            raise RuntimeError(
                f'this object for {self.kind} "{self.name}" has {len(found)} grants, so the call '
                "is ambiguous; use the object after `as`, or one object for each grant"
            )
        return (_of_caller(found) or [each for each in found if each._state == "lost"] or found)[-1]

    @property
    def _is_used(self) -> bool:
        return self._is_acquiring or self._is_in_block or self._grant is not None


def _of_caller(copies: list[A]) -> list[A]:
    """Return the copies that the current task or thread has acquired."""
    user = caller()
    return [each for each in copies if each._user and each._user() is user]


class Attempt(Held):
    """An attempt at a job or a task. `async with` finishes it, or releases it with an error.

    Attributes:
        attempt: number of this attempt, starting at 1.
        failures: number of earlier attempts that failed.
    """

    attempt: int
    failures: int

    async def __aenter__(self) -> Self:
        self.ensure_held()
        self._enter_scope()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._exit_scope(error)
        if self._grant is None:
            return
        if error is None:
            await self.done()
            return
        try:
            # A cancelled attempt has not failed.
            await self.release(error=error if isinstance(error, Exception) else None)
        except CoterieError:
            # The error of the block is more important. The cluster releases it later.
            return

    async def done(self) -> None:
        """Finish it."""
        raise NotImplementedError

    async def release(self, *, delay: Length = 0, error: BaseException | None = None) -> None:
        """Release it for another attempt.

        Args:
            delay: time until the next attempt.
            error: the error if the attempt has failed. It is counted and shown.
        """
        raise NotImplementedError


class HeldObjects:
    """The objects that one session holds, as long as the program refers to them."""

    def __init__(self) -> None:
        self._objects: weakref.WeakSet[Held] = weakref.WeakSet()

    def add(self, held: Held) -> None:
        """Add an object that has a grant."""
        self._objects.add(held)

    def discard(self, held: Held) -> None:
        """Remove an object that continues with another session."""
        self._objects.discard(held)

    def grants(self) -> list[tuple[Held, Grant]]:
        """Return the objects that have a grant now, each with its grant."""
        return [(each, grant) for each in self._objects if (grant := each._grant)]

    def has_any(self, tokens: set[int]) -> bool:
        """Return whether an object has one of these tokens."""
        return any(tokens & each._tokens(grant) for each, grant in self.grants())

    def are_used_by_others(self, user: object) -> bool:
        """Return whether a task or thread other than this one may still work under an object."""
        return any(each._is_used_by_others(user) for each in self._objects)

    def revoke(self, revoked: Mapping[int, RevokedGrant]) -> None:
        """Mark the objects with these tokens as lost."""
        for each in list(self._objects):
            each._revoke(revoked)

    def lose(self, grant: Grant, reason: str) -> None:
        """Mark all users of a grant as lost."""
        for each, used in self.grants():
            if used is grant:
                each._lose(reason)

    def compare(self, earlier: list[tuple[Held, Grant]], units: Mapping[int, int]) -> bool:
        """Mark grants as lost that the cluster does not have; return whether all objects were compared.

        Args:
            earlier: `grants` before the request. Its response may not contain later ones.
            units: units by token of everything the session holds; 0 for objects without units.
        """
        for each, grant in earlier:
            each._compare(grant, units)
        compared = {grant.token for _, grant in earlier}
        return all(grant.token in compared for _, grant in self.grants())


def interrupt(held: Held, reason: str) -> None:
    """Let `ensure_held` and `token` raise `LockLost` in a thread that should end.

    The object is still held, and has to be released.
    """
    held._why_interrupted = reason


# For the sync client, whose `with` blocks may end in another thread.


class Use(Generic[A]):
    """One acquisition of an object. The token cannot identify it, because readers have the same one.

    Attributes:
        own: the object or copy that has the grant.
    """

    def __init__(self, own: A, token: int, is_block: bool):
        self.own, self.token, self._number = own, token, own._uses
        self._is_open_block = is_block

    @classmethod
    async def acquire(
        cls,
        shared: A,
        wait: Length | None = None,
        *,
        is_block: bool = False,
        block: Block | None = None,
    ) -> Use[A]:
        """Acquire an object, or a copy of it."""
        own = shared._unused(is_block, has_own_exit=block is not None)
        own._user = weakref.ref(caller())
        own._uses += 1
        own._is_acquiring = True
        try:
            token = await own._acquire(wait)
        finally:
            own._is_acquiring = False
        if own._scope is not None:
            # An `async with` block has acquired it again.
            own._scope.disarm()
            own._enter_scope()
        return cls(own, token, is_block)

    @classmethod
    async def enter(cls, shared: A, block: Block | None) -> Use[A]:
        """Acquire a copy of an object for a `with` block."""
        use = await cls.acquire(shared, is_block=True, block=block)
        use.own._is_in_block = True
        return use

    async def leave(self, error: BaseException | None) -> None:
        """Release the grant of a `with` block that has ended with this error, unless it was released."""
        if self._is_open_block:
            self._is_open_block = self.own._is_in_block = False
            self._number = self.own._uses
        # Before a late `undo`, another thread may have released the object and acquired it again.
        if self.own._uses == self._number:
            await self.own._leave(error)

    async def undo(self) -> None:
        """Release the grant, unless it was released or lost."""
        with contextlib.suppress(CoterieError):
            await self.leave(None)


async def leave_own(shared: Acquirable, error: BaseException | None) -> None:
    """Do the same as `Use.leave` for the caller's block."""
    own = shared._own_block()
    own._is_in_block = False
    await own._leave(error)


def loss_of(held: Held) -> LockLost:
    """Return an error with the reason for the loss."""
    return held._own()._loss()
