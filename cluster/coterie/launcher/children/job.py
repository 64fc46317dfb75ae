"""A job as its child process sees it. The parent has the reservation, and sends all requests to the cluster."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from typing import Any, TypeAlias, cast

import msgspec

from coterie.client.jobs import AsyncJob
from coterie.client.leases.holds import Grant, Hold, Interruption, State, lock_lost
from coterie.client.leases.lease import Lease
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Operation
from coterie.errors import LockLost
from coterie.launcher.children.messages import (
    End,
    GetStatus,
    HasRetry,
    Question,
    Status,
    Touch,
    Work,
)

Ask: TypeAlias = Callable[["ChildHold", Question], Any]
"""Returns the parent's answer, or raises its error."""


class ChildHold(Hold):
    """A copy of the parent's hold. It is read again when it may be out of date.

    Attributes:
        is_signalled: this process has received the signal of an interruption.
    """

    is_signalled = False

    def __init__(self, work: Work, ask: Ask):
        # It has no renewer, so this class replaces all methods that use one.
        super().__init__(AsyncJob.kind, str(work.reservation.job), cast("Any", None))
        self.grant = Grant(work.reservation.token)
        self._ask, self._pid = ask, os.getpid()
        self._status, self._lease = work.status, work.status.lease

    @property
    def state(self) -> State:
        if self.grant is None:
            return "free"
        return "lost" if self._updated().why_lost else self._lease.state(now_ms())

    @property
    def lease(self) -> Lease:
        self._updated()
        return self._lease

    @property
    def is_exclusive(self) -> bool:
        return self._updated().is_exclusive and now_ms() < self._lease.lost_at_ms

    @property
    def interruption(self) -> Interruption | None:  # type: ignore[override]
        return self._updated().interruption if self.is_signalled else None

    def current(self) -> Grant:
        grant = self.grant
        if grant is None or self.state == "lost":
            raise self.loss()
        return grant

    def loss(self) -> LockLost:
        if (grant := self.grant) is None:
            return lock_lost(self.kind, self.name, None, "it is not held")
        if (detail := self._status.why_lost) is not None:
            return LockLost(detail, kind=self.kind, name=self.name, token=grant.token)
        interruption = self._status.interruption
        why = self._lease.why_lost() if interruption is None else interruption.why
        return lock_lost(self.kind, self.name, grant.token, why)

    def end(self) -> None:
        self.grant = None

    def enter_scope(self) -> None:
        """Do nothing: after a loss, the signal interrupts the function."""

    def ask(self, question: Question) -> Any:
        """Return the parent's answer.

        Raises:
            LockLost: the function has ended, the parent is dead, or this is a fork of the child.
        """
        if os.getpid() != self._pid:
            why = f"it belongs to process {self._pid}, and this is a fork of that process"
            raise lock_lost(self.kind, self.name, None, why)
        question.is_signalled = self.is_signalled
        return self._ask(self, question)

    def _updated(self) -> Status:
        lacks_reason = self.is_signalled and self._status.interruption is None
        if lacks_reason or now_ms() >= self._lease.renew_at_ms or os.getpid() != self._pid:
            try:
                status = msgspec.convert(self.ask(GetStatus()), Status)
            except LockLost as loss:
                status = Status(
                    lease_fields=self._status.lease_fields,
                    why_lost=loss.detail,
                    is_exclusive=False,
                    interruption=Interruption("loss", loss.detail),
                )
            self._status, self._lease = status, status.lease
        return self._status


class ChildJob(AsyncJob):
    """The result of `current_job` in a child."""

    _hold: ChildHold

    def __init__(self, work: Work, hold: ChildHold):
        body = msgspec.Raw(work.body)
        reserved = msgspec.structs.replace(work.reservation, body=msgspec.json.decode(body))
        # It has no connection, so this class replaces all methods that use one.
        super().__init__(
            cast("Any", None), reserved, work.status.lease, lambda: {reserved.job: body}
        )
        self._hold = hold

    @property
    def left_ms(self) -> int:
        hold = self._hold
        return max(0, hold.lease.lost_at_ms - now_ms()) if hold.state in {"held", "grace"} else 0

    def keep(self, owner: asyncio.Task[Any] | threading.Thread | None = None) -> None:
        """Do nothing: the parent renews the reservation until the function has ended."""

    async def touch(self) -> None:
        self.ensure_held()
        await asyncio.to_thread(self._hold.ask, Touch())

    def _begin(self, *_: object) -> None:
        """Do nothing: the parent has begun the hold."""

    async def _has_retry(self) -> bool:
        return self._hold.grant is None or await asyncio.to_thread(self._hold.ask, HasRetry())

    async def _end_with(self, operation: Operation[Any], **fields: object) -> Any:
        self._check_not_ended()
        body = await asyncio.to_thread(self._hold.ask, End(operation=operation.id, fields=fields))
        self._hold.end()
        return body
