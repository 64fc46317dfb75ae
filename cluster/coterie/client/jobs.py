"""Jobs: put them into a tube, and process them.

    tube = client.tube("mail")
    await tube.put("welcome ann@example.com", delay="10m", key="welcome ann")

    async def send(job):
        mail(job.body)                       # returns: done; raises: retried later

    worker = client.worker("mail", handle=send, concurrency=4)
    await worker.run()                       # until cancelled or `stop`

A reservation is renewed while its handler runs. It therefore lasts as long as the work takes, and ends when
the process dies. Jobs are delivered at least once; `job.token` is a fencing token.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, ClassVar, Literal, Self, TypeAlias, TypedDict
from urllib.parse import quote

import msgspec

from coterie.api.schema.durations import Length, ms_of, spell
from coterie.client.failures import failure_of
from coterie.client.leases.held import Grant
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.renewer import LOG, LeaseRenewer, OnState, Owner, call_safely
from coterie.client.objects import BaseObject
from coterie.client.refusals import GrantEnded, Withdrawn
from coterie.client.rpc.connection import BaseClient
from coterie.client.rpc.payloads import Payload, payload_in, payload_of
from coterie.client.rpc.retry import ClientClosed, Request, new_key, path_of, value_of
from coterie.client.workers.attempts import MAX_FAILURES, Attempt, AttemptService
from coterie.client.workers.service import GRACE, Handler, first_of
from coterie.errors import CoterieError, LockLost, Refused

# Refusals that mean that the reservation has ended.
RESERVATION_ENDED = frozenset({"stale_token", "not_reserved", "job_not_found"})
MARGIN_MS_MAX = 5_000
# Time limit for releasing jobs that no handler will get.
RELEASE_TIMEOUT_MS = 5_000
# How long one request of a worker waits for jobs. The next one may go to another node.
RESERVE_WAIT_MS = 10_000
PAUSE_MS = 500
RETRY_MS_MAX = 3_600_000


Moment: TypeAlias = datetime | str | float
"""A point in time: a datetime or ISO 8601 text with a time zone, or seconds since 1970."""


class DeadLetter(TypedDict):
    """The tube to which a job is moved after `after` failed attempts."""

    tube: str
    after: int


class PutJob(msgspec.Struct, frozen=True):
    """A new job. `state` is ready or delayed."""

    job: int
    tube: str
    state: str


def _checked(letter: DeadLetter) -> DeadLetter:
    if not isinstance(letter, Mapping) or letter.keys() != {"tube", "after"}:
        raise ValueError(
            f'dead_letter: {letter!r}; expected a dict such as {{"tube": "failed", "after": 5}}'
        )
    return letter


class Tube(BaseObject):
    """A tube of jobs.

    Examples:
        >>> await client.tube("mail").put("welcome")
        PutJob(job=..., tube='mail', state='ready')
    """

    collection: ClassVar[str] = "tubes"

    async def put(
        self,
        body: Payload,
        *,
        priority: int = 0,
        delay: Length = 0,
        ttr: Length | None = None,
        key: str | None = None,
        dead_letter: DeadLetter | None = None,
        at: Moment | None = None,
    ) -> PutJob:
        """Put a job.

        Args:
            body: text, bytes or a JSON value. Workers get the same value.
            priority: jobs with smaller numbers come first.
            delay: time until the job is ready. Time without a leader does not count.
            ttr: length of a reservation without renewals; by default, a minute.
            key: a unique key. The tube accepts no other job with this key while the job exists.
            dead_letter: where to move the job after too many failed attempts, such as
                `{"tube": "failed", "after": 5}`.
            at: the time when the job is ready, instead of `delay`.

        Raises:
            DuplicateKey: the tube has a job with this key.

        Examples:
            >>> await client.tube("mail").put({"to": "ann"}, delay="10m", key="welcome/ann")
            PutJob(job=..., tube='mail', state='delayed')
        """
        fields: dict[str, object] = {"body": payload_of(body)}
        if priority:
            fields["priority"] = priority
        if (delay_ms := ms_of(delay, "delay")) > 0:
            fields["delay"] = f"{delay_ms}ms"
        if ttr is not None:
            fields["ttr"] = f"{ms_of(ttr, 'ttr')}ms"
        if key is not None:
            fields["key"] = key
        if dead_letter is not None:
            fields["dead_letter"] = _checked(dead_letter)
        if at is not None:
            fields["at"] = at
        request = Request("POST", path_of("tubes", self.name, "jobs"), fields, key=new_key())
        return value_of(await self.client.call(request), PutJob)

    async def cancel(self, job: int | str) -> bool:
        """Cancel a job by its id or its key.

        Returns:
            True if no worker will get the job; False if one has it, or had it.

        Examples:
            >>> put = await client.tube("mail").put("reminder", delay="1h", key="order/7")
            >>> await client.tube("mail").cancel("order/7")
            True
        """
        if isinstance(job, int):
            path = path_of("jobs", str(job))
        else:
            path = f"{path_of('tubes', self.name, 'jobs')}?key={quote(job, safe='')}"
        response = await self.client.call(Request("DELETE", path, key=new_key()))
        return response.body["cancelled"] is True

    async def reserve(
        self, *, wait: Length = 0, limit: int = 1, on_state: OnState | None = None
    ) -> list[Job]:
        """Reserve up to `limit` jobs. The list is empty if there was none within `wait`.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> for job in await client.tube("mail").reserve(wait="10s"):
            ...     async with job:
            ...         print(job.body, job.attempt)
            welcome 1
        """
        return await reserve(self.client, (self.name,), wait=wait, limit=limit, on_state=on_state)

    async def show(self) -> dict[str, Any]:
        """Return the number of jobs in each state.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").show()
            {...'ready': 1, ...}
        """
        return await self._call("GET")

    async def pause(self, length: Length) -> None:
        """Hand out no jobs for this time; 0 ends a pause.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").pause("10m")
            >>> await client.tube("mail").reserve()
            []
        """
        await self._call("PUT", {"for": f"{ms_of(length, 'length')}ms"}, "pause")

    async def purge(self, state: str | None = None) -> int:
        """Delete the jobs of the tube, and return how many.

        Workers lose their reservations. Jobs that are put in the meantime may remain.

        Args:
            state: delete only jobs that are "ready", "delayed", "reserved" or "buried".

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").purge("ready")
            1
        """
        body = {} if state is None else {"state": state}
        purged: int = 0
        total: int | None = None
        while True:
            # One request deletes a few thousand jobs.
            found = await self._call("POST", body, "purge")
            purged += int(found["purged"])
            if total is None:
                total = purged + found["left"]
            if purged >= total or not found["left"]:
                return purged

    async def kick(self, most: int = 1) -> int:
        """Make up to `most` buried jobs ready, or delayed ones if none is buried; return how many.

        Examples:
            >>> put = await client.tube("mail").put("reminder", delay="1h")
            >>> await client.tube("mail").kick(100)
            1
        """
        kicked: int = (await self._call("POST", {"bound": most}, "kick"))["kicked"]
        return kicked


class Job(Attempt):
    """A reserved job.

    `async with` renews the reservation. At the end, the job is done, or released if there was an error.

    Attributes:
        id: number of the job.
        tube: name of its tube.
        body: payload of the job.
        key: unique key within the tube, or None.
        priority: jobs with smaller numbers come first.
        dead_letter: where the job is moved after too many failed attempts, or None.

    Examples:
        >>> put = await client.tube("mail").put("welcome")
        >>> for job in await client.tube("mail").reserve(wait="10s"):
        ...     async with job:
        ...         print(job.body, job.attempt)
        welcome 1
    """

    kind: ClassVar[str] = "job"

    def __init__(
        self,
        client: BaseClient,
        body: dict[str, Any],
        lease: Lease,
        on_state: OnState | None = None,
    ):
        super().__init__(str(body["job"]), on_state=on_state)
        self.client = client
        self.id: int = body["job"]
        self.tube: str = body["tube"]
        self.key: str | None = body.get("key")
        self.priority: int = body.get("priority", 0)
        self.attempt: int = body.get("attempt", 1)
        self.failures: int = body.get("failures", 0)
        self.dead_letter: DeadLetter | None = body.get("dead_letter")
        self.body: Any = payload_in(body["body"])
        self._grant = Grant(body["token"], body)
        self._own_renewer = LeaseRenewer(
            lease,
            kind=self.kind,
            name=self.name,
            token=body["token"],
            owner=Owner(None, self),
            clock=client.clock,
            renew=_touching(client, self.id, body["token"]),
            lost_codes=RESERVATION_ENDED,
            on_state=on_state,
        )
        client._lose_with_cluster(self._own_renewer)

    @property
    def _renewer(self) -> LeaseRenewer:
        return self._own_renewer

    async def __aenter__(self) -> Self:
        self.demand()
        self.keep(asyncio.current_task())
        return await super().__aenter__()

    def __str__(self) -> str:
        return f"job {self.id} of {self.tube}"

    def keep(self, owner: asyncio.Task[Any] | threading.Thread | None = None) -> None:
        """Renew the reservation until the job ends, its owner ends, or this object is not used any more.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> job.keep()
            >>> await job.done()
        """
        self._renewer.owner = Owner(owner, self)
        self._renewer.start()

    async def touch(self) -> None:
        """Renew the reservation once.

        Raises:
            LockLost: the job is not reserved any more.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> await job.touch()
        """
        self.demand()
        await self._lost_if_refused(self._renewer.renew_now())

    async def done(self) -> None:
        """Delete the job, because it is done.

        Raises:
            LockLost: the job is not reserved any more.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> await job.done()
        """
        await self._end("delete", {})

    async def release(
        self,
        *,
        delay: Length = 0,
        priority: int | None = None,
        error: BaseException | None = None,
        at: Moment | None = None,
    ) -> None:
        """Release the job for another attempt.

        Args:
            delay: time until the job is ready again.
            at: the time when the job is ready again, instead of `delay`.
            priority: new priority.
            error: the error if the attempt has failed. It is counted and shown.

        Raises:
            LockLost: the job is not reserved any more.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> await job.release(delay="5m", error=TimeoutError("mail server"))
        """
        body = _with_error(error)
        if at is not None:
            body["at"] = at
        if (delay_ms := ms_of(delay, "delay")) > 0:
            body["delay"] = f"{delay_ms}ms"
        await self._end("release", _with_priority(body, priority))

    async def bury(
        self, *, priority: int | None = None, error: BaseException | None = None
    ) -> None:
        """Put the job aside until it is kicked.

        Args:
            priority: new priority.
            error: the error if the attempt has failed. It is counted and shown.

        Raises:
            LockLost: the job is not reserved any more.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> await job.bury(error=ValueError("invalid address"))
        """
        await self._end("bury", _with_priority(_with_error(error), priority))

    async def _release_token(self, token: int) -> None:
        """Release the job for the sync client, unless it has ended."""
        if self._grant is not None and self._grant.token == token:
            with contextlib.suppress(CoterieError):
                await self.release()

    async def _end(self, verb: str, body: dict[str, object]) -> None:
        grant = self._grant
        if grant is None:
            raise RuntimeError(f"job {self.id} is not reserved any more")
        self._raise_if_lost()
        body = {"token": grant.token, **body}
        request = Request("POST", path_of("jobs", self.name, verb), body, key=new_key())
        # As long as the reservation may last; the response says whether it did.
        limit_ms = max(1_000, self._renewer.left_ms)
        with self._renewer.paused():
            await self._lost_if_refused(self.client.call(request, timeout_ms=limit_ms))
            self._grant = None
            if self._scope is not None:
                self._scope.disarm()
            self._renewer.stop()

    async def _lost_if_refused(self, request: Awaitable[Any]) -> None:
        try:
            await request
        except Refused as error:
            if error.code not in RESERVATION_ENDED:
                raise
            self._lose(error.detail)
            loss = self._loss()
            self._forget()
            raise loss from error

    def _forgotten(self) -> None:
        self._renewer.stop()


def _with_error(error: BaseException | None) -> dict[str, object]:
    return {} if error is None else {"error": failure_of(error)}


def _with_priority(body: dict[str, object], priority: int | None) -> dict[str, object]:
    return body if priority is None else {**body, "priority": priority}


def _touching(client: BaseClient, job: int, token: int) -> Callable[[int], Awaitable[Renewal]]:
    """Return a function that renews a reservation, without a reference to the job."""

    async def touch(timeout_ms: int) -> Renewal:
        request = Request(
            "POST", path_of("jobs", str(job), "touch"), {"token": token}, is_repeatable=True
        )
        response = await client.call(request, timeout_ms=timeout_ms)
        return Renewal(response.body["expires_in_ms"], response.last_sent_ms)

    return touch


async def reserve(
    client: BaseClient,
    tubes: Sequence[str],
    *,
    wait: Length = 0,
    limit: int = 1,
    on_state: OnState | None = None,
) -> list[Job]:
    """Reserve up to `limit` jobs of several tubes. The list is empty if there was none within `wait`."""
    wait_ms = ms_of(wait, "wait")
    body: dict[str, object] = {"tubes": list(tubes), "limit": limit, "wait": f"{wait_ms}ms"}
    request = Request("POST", path_of("reserve"), body, key=new_key(), wait_ms=wait_ms)
    try:
        response = await client._long_poll(
            request, on_unknown=lambda sent: client._in_background(_release_unknown(client, sent))
        )
    except (Withdrawn, GrantEnded):
        return []
    bodies = response.body["jobs"]
    try:
        jobs = [await _reserved(client, body, response.first_sent_ms, on_state) for body in bodies]
    except asyncio.CancelledError:
        client._in_background(_release_all(client, bodies))
        raise
    return [job for job in jobs if job is not None]


async def _reserved(
    client: BaseClient, body: dict[str, Any], sent_ms: int, on_state: OnState | None
) -> Job | None:
    """Return a reserved job, or None if it may not be reserved any more."""
    lease = Lease(body["ttr_ms"], sent_ms=sent_ms, margin_ms_max=MARGIN_MS_MAX)
    if client.clock() >= lease.renew_at_ms:
        # The request has waited, and it is unknown when the job was reserved. Renew it to be sure.
        try:
            renewal = await _touching(client, body["job"], body["token"])(lease.interval_ms)
        except CoterieError:
            # It is released after its TTR. That is better than two workers with the same job.
            return None
        # Not `ttr_ms`: in the response to a repeated request, it is only the remaining time.
        lease = Lease(renewal.expires_in_ms, sent_ms=renewal.sent_ms, margin_ms_max=MARGIN_MS_MAX)
    return Job(client, body, lease, on_state)


async def _release_unknown(client: BaseClient, request: Request) -> None:
    """Release the jobs of an abandoned reserve request, whose outcome is unknown."""
    try:
        async with asyncio.timeout(RELEASE_TIMEOUT_MS / 1_000):
            response = await client._outcome(request)
    except (TimeoutError, CoterieError, ClientClosed):
        # They are released after their TTR.
        return
    if response is not None:
        await _release_all(client, response.body.get("jobs", []))


async def _release_all(client: BaseClient, bodies: list[dict[str, Any]]) -> None:
    """Release jobs that no handler will get."""
    try:
        async with asyncio.timeout(RELEASE_TIMEOUT_MS / 1_000):
            for body in bodies:
                path = path_of("jobs", str(body["job"]), "release")
                request = Request("POST", path, {"token": body["token"]}, key=new_key())
                # One that is not reserved any more does not concern the others.
                with contextlib.suppress(Refused):
                    await client.call(request)
    except (TimeoutError, CoterieError, ClientClosed):
        # They are released after their TTR.
        return


Verdict: TypeAlias = Literal["release", "bury"]
OnError: TypeAlias = Verdict | Callable[[Job, Exception], Verdict]


class Worker(AttemptService):
    """Reserves jobs, and calls a handler with each.

    Examples:
        >>> async def send(job):
        ...     print(job.body)
        ...     worker.stop()
        >>> put = await client.tube("mail").put("welcome")
        >>> worker = client.worker("mail", handle=send, concurrency=4)
        >>> await worker.run()
        welcome
    """

    def __init__(
        self,
        client: BaseClient,
        *tubes: str,
        handle: Handler[Job],
        concurrency: int = 1,
        on_error: OnError = "release",
        retry: Length = "1s",
        max_failures: int | None = MAX_FAILURES,
        max_run_time: Length | None = None,
        on_lost: Callable[[Job], object] | None = None,
    ):
        if not tubes:
            raise ValueError("name at least one tube")
        super().__init__(
            f"worker of {', '.join(tubes)}",
            concurrency=concurrency,
            retry=retry,
            retry_ms_max=RETRY_MS_MAX,
            max_failures=max_failures,
            max_run_time=max_run_time,
        )
        self._client = client
        self._tubes = tubes
        self._handle = handle
        self._on_error = on_error
        self._on_lost = on_lost

    async def run(self, *, signals: bool = True, grace: Length = GRACE) -> None:
        """Process jobs until `stop`, SIGTERM or SIGINT, then finish the jobs in progress.

        If this task is cancelled, the handlers are cancelled as well, and their jobs are released.

        Args:
            signals: stop on SIGTERM and SIGINT, unless the program handles them itself. A second signal
                ends the grace time.
            grace: time that handlers have after a signal, before their jobs are released.

        Raises:
            Refused: the cluster has refused a request for good.

        Examples:
            >>> async def send(job):
            ...     print(job.body)
            ...     worker.stop()
            >>> put = await client.tube("mail").put("welcome")
            >>> worker = client.worker("mail", handle=send, concurrency=4)
            >>> await worker.run()
            welcome
        """
        async with self._running(signals, grace):
            while not self._stopping.is_set():
                if (free := self._concurrency - len(self._busy)) > 0:
                    await self._unless_stopping(self._reserve(free))
                else:
                    await self._unless_stopping(first_of(self._busy))
            await self._finish_calls()

    async def _reserve(self, limit: int) -> None:
        """Wait for jobs, and start their handlers."""
        try:
            jobs = await reserve(
                self._client, self._tubes, wait=RESERVE_WAIT_MS / 1_000, limit=limit
            )
        except CoterieError as error:
            if isinstance(error, Refused) and not error.retryable:
                raise
            self._log_trouble(error)
            await asyncio.sleep(PAUSE_MS / 1_000)
            return
        self._log_recovery()
        for job in jobs:
            task = self._start_call(self._attempt(job, self._handle))
            task.add_done_callback(partial(self._release_unstarted, job))

    def _release_unstarted(self, job: Job, task: asyncio.Task[None]) -> None:
        """Release the job of a task that was cancelled before it started."""
        if task.cancelled() and job.state in {"held", "grace"}:
            body = {"job": job.id, "token": job.token}
            self._client._in_background(_release_all(self._client, [body]))

    def _is_over(self, held: Any) -> bool:
        # The cluster moves a job with a dead letter in time.
        return held.dead_letter is None and super()._is_over(held)

    def _lost(self, held: Job, loss: LockLost) -> None:
        if self._on_lost is not None:
            loop = asyncio.get_running_loop()
            call_safely(loop, f"on_lost of {held}", self._on_lost, held)

    async def _failed(self, held: Job, error: Exception) -> None:
        verdict, letter = self._verdict(held, error), held.dead_letter
        failures, pause_ms = held.failures + 1, self._retry_pause_ms(held)
        if held.state == "free":
            self._log_failure(held, error, "its handler had ended the job")
        elif verdict == "bury" or (letter is None and self._is_last(held)):
            result = "buried" if verdict == "bury" else f"buried after {failures} failures"
            self._log_failure(held, error, result)
            await held.bury(error=error)
        else:
            result = f"retried in {spell(pause_ms)}"
            if letter is not None and failures >= letter["after"]:
                result = f"moved to {letter['tube']} after {failures} failures"
            self._log_failure(held, error, result)
            await held.release(delay=pause_ms / 1_000, error=error)

    def _verdict(self, job: Job, error: Exception) -> Verdict:
        if isinstance(self._on_error, str):
            return self._on_error
        try:
            return self._on_error(job, error)
        except Exception as raised:  # noqa: BLE001 - callbacks may raise anything
            LOG.error("on_error raised for job %s", job.id, exc_info=raised)
            return "release"
