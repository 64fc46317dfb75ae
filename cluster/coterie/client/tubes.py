"""Tubes: put jobs into them, find and change their jobs, and configure them. `jobs.py` has the reserved jobs.

tube = client.tube("mail")
await tube.put("welcome ann@example.com", delay="10m", key="welcome ann")
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from collections.abc import Set as AbstractSet
from functools import partial
from typing import TypeVar, cast

import msgspec

from coterie.api.schema.durations import Length, delay_ms_of, ms_of, wait_ms_of
from coterie.api.schema.operations import PAGE_MAX
from coterie.api.schema.settings import KEEP
from coterie.client.jobs import AsyncJob, add_parts_by_token
from coterie.client.leases.renewer import OnState
from coterie.client.objects import BaseObject, Moment
from coterie.client.reserving import reserve
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.job_selection import (
    ANY,
    Selector,
    Steps,
    change_jobs,
    checked_id,
    checked_text,
    describe_blocked,
    find_ids,
    find_jobs,
    purge_jobs,
)
from coterie.client.rpc.parts import NewParts, PartsEncoder, check_number_of_parts
from coterie.client.rpc.payloads import (
    Default,
    Payload,
    payload_in,
    payload_of,
)
from coterie.client.rpc.puts import put_all
from coterie.client.rpc.requests import (
    ApiRequest,
    rate_setting,
    setting,
)
from coterie.client.rpc.responses import (
    BlockedJob,
    FailureGroup,
    JobPut,
    JobView,
    PartResult,
    TubeView,
)
from coterie.errors import (
    JobNotFound,
)

T = TypeVar("T")


def _retry(
    max_failures: int | None, delay: Length | None, delay_max: Length | None, absent: object
) -> dict[str, object] | None:
    """Return `retry` of a request without the members that are `absent`; None if all are."""
    members: dict[str, object] = {} if max_failures is absent else {"max_failures": max_failures}
    for name, length in (("delay", delay), ("delay_max", delay_max)):
        if length is not absent:
            members[name] = None if length is None else f"{ms_of(length, f'retry_{name}')}ms"
    return members or None


def _put_request(
    tube: str,
    priority: int,
    delay: Length,
    ttr: Length | None,
    at: Moment | None,
    group: str | None,
    keep: Length | None,
    name: str | None,
    retry: dict[str, object] | None,
) -> Callable[..., ApiRequest[JobPut]]:
    """Return a function that makes the request for a job from its `body` and `key`."""
    return partial(
        operations.put_job,
        tube,
        priority=priority,
        delay_ms=delay_ms_of(delay) or None,
        ttr_ms=None if ttr is None else ms_of(ttr, "ttr"),
        at=at,
        group=group,
        keep_ms=None if keep is None else ms_of(keep, "keep"),
        name=name,
        retry=retry,
    )


def part_options(
    name: str | None,
    *,
    priority: int,
    ttr: Length | None,
    keep: Length | None,
    max_failures: int | None,
    retry_delay: Length | None,
    retry_delay_max: Length | None,
    delay: Length = 0,
    group: str | None = None,
) -> Mapping[str, object]:
    """Return these arguments of `AsyncTube.put` as the members of a part in a request."""
    retry = _retry(max_failures, retry_delay, retry_delay_max, None)
    put = _put_request("", priority, delay, ttr, None, group, keep, name, retry)
    return put(priority=priority or None).body or {}


def _for_each(
    bodies: Sequence[Payload], values: Sequence[T] | None, name: str
) -> Sequence[T | None]:
    """Return an argument of `put_many` that has a value for each body."""
    if values is None:
        return [None] * len(bodies)
    if isinstance(values, str | AbstractSet | Mapping) or not isinstance(values, Sized):
        raise TypeError(
            f"{name}: {type(values).__name__}; pass a list with one value for each body"
        )
    if len(values) != len(bodies):
        raise ValueError(f"{name}: {len(values)} for {len(bodies)} bodies; pass one for each body")
    return values


class AsyncTube(BaseObject):
    """A tube of jobs.

    Examples:
        >>> await client.tube("mail").put("welcome")
        JobPut(job=..., tube='mail', state='ready')
    """

    async def put(
        self,
        body: Payload,
        *,
        priority: int = 0,
        delay: Length = 0,
        ttr: Length | None = None,
        key: str | None = None,
        at: Moment | None = None,
        group: str | None = None,
        keep: Length | None = None,
        replace: bool = False,
        name: str | None = None,
        max_failures: int | None = None,
        retry_delay: Length | None = None,
        retry_delay_max: Length | None = None,
        default: Default | None = None,
    ) -> JobPut:
        """Put a job.

        Args:
            body: text, bytes or a JSON value. Workers get the same value.
            priority: jobs with smaller numbers come first.
            delay: time until the job is ready; a negative one is 0. Time without a leader does not
                count.
            ttr: length of a reservation without renewals; by default, a minute.
            key: a unique key. The tube accepts no other job with this key until the job is finished or
                failed.
            at: the time when the job is ready, instead of `delay`.
            group: such as a tenant or an account. The groups of a tube take turns; see `configure`.
            keep: how long the job stays after it is done or cancelled, for `job`; by default, as
                set for the tube.
            replace: cancel the job that has the same `key`, also a failed one. If that job is reserved, it continues
                without the key.
            name: what the job does, such as a function. Lists show it, and filter by it.
            max_failures: overrides this setting of the tube; see `configure`.
            retry_delay: likewise.
            retry_delay_max: likewise.
            default: converts objects that JSON does not support, such as a UUID, Decimal or datetime:
                `default=str`. Readers get the converted value.

        Raises:
            DuplicateKey: the tube has a job with this key.

        Examples:
            >>> await client.tube("mail").put({"to": "ann"}, delay="10m", key="welcome/ann")
            JobPut(job=..., tube='mail', state='delayed')
        """
        retry = _retry(max_failures, retry_delay, retry_delay_max, None)
        put = _put_request(self.name, priority, delay, ttr, at, group, keep, name, retry)
        request = put(body=payload_of(body, default), key=key, replace=replace or None)
        return await self._connection.send(request)

    async def put_many(
        self,
        bodies: Sequence[Payload],
        *,
        priority: int = 0,
        delay: Length = 0,
        ttr: Length | None = None,
        keys: Sequence[str | None] | None = None,
        at: Moment | None = None,
        dates: Sequence[Moment | None] | None = None,
        group: str | None = None,
        groups: Sequence[str | None] | None = None,
        keep: Length | None = None,
        replace: bool = False,
        name: str | None = None,
        max_failures: int | None = None,
        retry_delay: Length | None = None,
        retry_delay_max: Length | None = None,
        default: Default | None = None,
    ) -> list[JobPut]:
        """Put a job for each body, with one request for up to 1,000 jobs, and return the jobs in order.

        This is not atomic: if a job is invalid or refused, the others are put. If a whole request fails, no
        further one is sent. A request whose response is lost is repeated with its Idempotency-Key, so one call
        puts no job twice. A second call does, unless the jobs have `keys` and still exist.

        The other arguments are those of `put`, and apply to all jobs.

        Args:
            keys: the unique key of each job, or None for a job without one.
            dates: the time when each job is ready, or None for a job that follows `at` or `delay`.
            groups: the group of each job, or None for a job that follows `group`.

        Raises:
            PutIncomplete: not all jobs were put. Its `results` have the job or the error for each body.

        Examples:
            >>> await client.tube("mail").put_many(["ann", "bob"])
            [JobPut(job=..., tube='mail', state='ready'), JobPut(job=..., tube='mail', state='ready')]
        """
        if isinstance(bodies, str | bytes | Mapping):
            raise TypeError(f"bodies: {type(bodies).__name__}; pass a list, or use put for one job")
        lists = {"keys": keys, "dates": dates, "groups": groups}
        own = [_for_each(bodies, values, option) for option, values in lists.items()]
        retry = _retry(max_failures, retry_delay, retry_delay_max, None)
        put = _put_request(self.name, priority, delay, ttr, at, group, keep, name, retry)
        shared = put(priority=priority or None, replace=replace or None).body or {}
        jobs = []
        # All bodies are converted first, so that a TypeError means that no job was put.
        for body, key, date, own_group in zip(bodies, *own, strict=True):
            job = {"body": payload_of(body, default), **shared}
            if key is not None:
                job["key"] = key
            if date is not None:
                job.pop("delay", None)
                job["at"] = date
            if own_group is not None:
                job["group"] = own_group
            jobs.append(msgspec.json.encode(job))
            if not len(jobs) % 100:
                await asyncio.sleep(0)  # Leases have to be renewed in the meantime.
        return await put_all(self._connection.call, self.name, jobs)

    async def put_parts(
        self,
        bodies: Sequence[Payload],
        *,
        job: int,
        token: int,
        step: int = 0,
        always: bool = False,
        name: str | None = None,
        priority: int = 0,
        delay: Length = 0,
        ttr: Length | None = None,
        group: str | None = None,
        keep: Length | None = None,
        max_failures: int | None = None,
        retry_delay: Length | None = None,
        retry_delay_max: Length | None = None,
    ) -> None:
        """Add parts in this tube to a reserved job. They start when its attempt succeeds, and it is done when they are.

        This waits for the `rate` of a role. In an outage, it tries for as long as this client holds the job; for the job of
        another client, until its timeout. No part is added twice.

        If it raises an error, some of the job's parts are missing, so do not call `job.done()`. If this client
        holds the job, its `with` block or its worker then releases it, even if you catch the error.

        The other arguments are those of `put`, and apply to all parts. `delay` begins with their step.

        Args:
            job: the id of the job.
            token: the token of its reservation.
            step: these parts start when all those of lower steps are done.
            always: they also start if an earlier part has failed or was cancelled.

        Raises:
            TypeError, ValueError: a body is invalid or too large, or there are more than 200,000. Nothing was sent.
            NestedGroup: both the job and the parts have a group.
            TooManyParts: together with earlier calls, there are too many.
            UpgradeNotFinished: the cluster does not have feature level 2 yet.

        Examples:
            >>> put = await client.tube("albums").put("holiday")
            >>> [job] = await client.tube("albums").reserve()
            >>> await client.tube("photos").put_parts(["a.jpg", "b.jpg"], job=job.id, token=job.token)
            >>> await job.done()
            >>> (await client.tube("albums").job(put.job)).parts.total
            2
        """
        checked_id(job)

        async def encode() -> NewParts:
            if isinstance(bodies, str | bytes | Mapping):
                raise TypeError(f"bodies: {type(bodies).__name__}; pass a list, also for one part")
            check_number_of_parts(len(bodies))
            options = part_options(
                name, priority=priority, delay=delay, ttr=ttr, group=group, keep=keep,
                max_failures=max_failures, retry_delay=retry_delay, retry_delay_max=retry_delay_max,
            )  # fmt: skip
            encoder = PartsEncoder()
            encoder.begin_step(step, always=always)
            for number, body in enumerate(bodies, 1):
                encoder.add(self.name, body, options)
                if not number % 100:
                    await asyncio.sleep(0)  # Leases have to be renewed in the meantime.
            return encoder.finish()

        await add_parts_by_token(self._connection, job, token, encode)

    async def job(
        self, job: int | None = None, *, key: str | None = None, wait: Length = 0
    ) -> JobView:
        """Return a job of this tube by its id or its key, with its `state` and its `result`.

        Args:
            job: the id that `put` has returned.
            key: its key instead. If no job has it now, the newest failed or kept job that had it.
            wait: wait at most this long until the job is done, cancelled or failed. After this time, the
                job is returned in its current state.

        Raises:
            JobNotFound: the tube has no such job, or it has finished and is not kept.

        Examples:
            >>> put = await client.tube("sums").put([1, 2], keep="1h")
            >>> [job] = await client.tube("sums").reserve()
            >>> await job.done(sum(job.body))
            >>> (await client.tube("sums").job(put.job, wait="30s")).result
            3
        """
        _check_id_or_key(job, key)
        wait_ms = wait_ms_of(wait) or None
        if job is None:
            assert key is not None
            if not (found := await self.jobs(key=key)):
                raise JobNotFound(f'tube "{self.name}" has no job with key "{key}"', status=404)
            if wait_ms is None:
                return found[0]
            job = found[0].job
        request = operations.get_job(job, tube=self.name, wait_ms=wait_ms)
        return with_payloads(await self._connection.send(request))

    async def jobs(
        self,
        *,
        ids: Iterable[int] = ANY,
        key: str = ANY,
        state: str | Iterable[str] = ANY,
        name: str = ANY,
        error: str = ANY,
        search: str = ANY,
        limit: int | None = None,
    ) -> list[JobView]:
        """Return the jobs that match all given arguments. `retry` and `purge` select jobs in the same way.

        Args:
            ids: the jobs with these ids. An empty list selects no job.
            key: the job with this key, or else the newest failed or kept job that had it.
            state: one or several of "ready", "delayed", "reserved", "retrying", "failed", "done" and
                "cancelled". By default, the last two are selected only by `ids` or `key`. "suspect" selects the
                retrying and ready jobs whose workers keep dying.
            name: jobs with this name; "", together with `error`: without a name.
            error: jobs whose last error has this type, such as "TimeoutError"; "": failed jobs without an error.
            search: jobs with this text, or this whole number, in their name, key, body or error; ignores case.
            limit: maximum number of jobs; by default, all.

        Raises:
            JobNotFound: one of the `ids` is not a job of this tube.

        Examples:
            >>> puts = await client.tube("mail").put_many([{"order": 4711}, {"order": 4712}])
            >>> [job.body for job in await client.tube("mail").jobs(search="4711")]
            [{'order': 4711}]
        """
        selector = Selector(self.name, ids, state, key=key, name=name, error=error, search=search)
        return [*map(with_payloads, await self._send_all(find_jobs(selector, limit)))]

    async def results(self, job: int, *, name: str | None = None) -> list[PartResult]:
        """Return the results of the parts of a job that are done, in the order of the parts.

        Args:
            job: the id of the job. Its parts have that as their `parent`.
            name: only the results of the parts with this name.

        Raises:
            JobNotFound: the job has ended, or has no parts.
            ResultsNotStored: they exceed 16 MiB, or the memory was full.

        Examples:
            >>> tube = client.tube("squares")
            >>> put = await tube.put("all")
            >>> [job] = await tube.reserve()
            >>> await tube.put_parts([2, 3], job=job.id, token=job.token, name="square")
            >>> await job.done()
            >>> [part] = await tube.reserve()
            >>> await part.done(part.body**2)
            >>> await tube.results(job.id)
            [PartResult(name='square', result=4)]
        """
        checked_id(job)
        found: list[PartResult] = []
        after = None
        while True:
            page = await self._connection.send(operations.list_results(job, name=name, after=after))
            found += [PartResult(name=r.name, result=payload_in(r.result)) for r in page.results]
            if (after := page.next) is None:
                return found

    async def failures(self) -> list[FailureGroup]:
        """Count the failed and retrying jobs by name and error type; return up to 1,000 groups, largest first.

        Examples:
            >>> put = await client.tube("mail").put("ann", name="welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> moved = await job.fail(error=TimeoutError("mail server"))
            >>> await client.tube("mail").failures()
            [FailureGroup(name='welcome', error='TimeoutError', count=1, ...)]
        """
        request = operations.list_failures(self.name, limit=PAGE_MAX)
        return (await self._connection.send(request)).failures

    async def cancel(
        self, job: int | None = None, *, key: str | None = None, running: bool = False
    ) -> bool:
        """Cancel a job of this tube by its id or its key.

        Args:
            running: if a worker has the job, ask it to stop. It interrupts the function within about 5 s.
                The job is cancelled when the function has ended, or done if it still succeeds. This call
                does not wait for that, and returns False; `job` with `wait` does.

        Returns:
            True if no function runs or will run; False if a worker has the job, or it does not exist any more.

        Raises:
            JobNotFound: the job with this id belongs to another tube.

        Examples:
            >>> put = await client.tube("mail").put("reminder", delay="1h", key="order/7")
            >>> await client.tube("mail").cancel(key="order/7")
            True
        """
        _check_id_or_key(job, key)
        if job is None:
            request = operations.cancel_job_by_key(self.name, key=key, running=running or None)
        else:
            request = operations.cancel_job(job, tube=self.name, running=running or None)
        return (await self._connection.send(request)).cancelled

    async def reserve(
        self, *, wait: Length = 0, limit: int = 1, on_state: OnState | None = None
    ) -> list[AsyncJob]:
        """Reserve up to `limit` jobs. The list is empty if there was none within `wait`.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> for job in await client.tube("mail").reserve(wait="10s"):
            ...     async with job:
            ...         print(job.body, job.attempt)
            welcome 1
        """
        return await reserve(
            self._connection, (self.name,), wait=wait, limit=limit, on_state=on_state
        )

    async def show(self) -> TubeView:
        """Return the number of jobs in each state.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").show()
            TubeView(tube='mail', ready=1, ...)
        """
        return await self._connection.send(operations.get_tube(self.name))

    async def configure(
        self,
        *,
        group_limit: int | None = KEEP,
        rate: int | None = KEEP,
        per: Length = KEEP,
        keep: Length | None = KEEP,
        max_failures: int | None = KEEP,
        retry_delay: Length | None = KEEP,
        retry_delay_max: Length | None = KEEP,
        failed_blocks_group: bool | None = KEEP,
    ) -> None:
        """Change the given settings of the tube. None removes one.

        Args:
            group_limit: maximum number of reserved jobs per group. With 1, each group runs in order.
            rate: maximum number of reservations in any period of the length `per`, by all workers.
            per: the period of `rate`; a second for a new rate.
            keep: how long new jobs stay after they are done or cancelled.
            max_failures: failed attempts after which a job is given up; 0: no limit. By default, 25.
            retry_delay: backoff after the first error; it doubles with each one. By default, a second.
            retry_delay_max: longest backoff, unless `retry_delay` is longer. By default, an hour.
            failed_blocks_group: with a `group_limit` of 1, whether a failed job stops its group until it is
                retried or deleted. By default, it does.

        Examples:
            >>> await client.tube("mail").configure(group_limit=1, rate=100, per="1m", keep="1h")
        """
        await self._connection.call(
            operations.set_tube(
                self.name,
                group_limit=setting(group_limit),
                rate=rate_setting(rate, per),
                keep_ms=setting(keep, lambda length: ms_of(length, "keep")),
                retry=_retry(max_failures, retry_delay, retry_delay_max, KEEP),
                failed_blocks_group=setting(failed_blocks_group),
            )
        )

    async def pause(self, length: Length) -> None:
        """Hand out no jobs for this time; 0 ends a pause.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").pause("10m")
            >>> await client.tube("mail").reserve()
            []
        """
        await self._connection.call(
            operations.pause_tube(self.name, for_ms=ms_of(length, "length"))
        )

    async def resume(self) -> None:
        """End a pause.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").pause("10m")
            >>> await client.tube("mail").resume()
            >>> (await client.tube("mail").show()).paused
            False
        """
        await self.pause(0)

    async def purge(
        self,
        *,
        ids: Iterable[int] = ANY,
        key: str = ANY,
        state: str | Iterable[str] = ANY,
        name: str = ANY,
        error: str = ANY,
        search: str = ANY,
    ) -> int:
        """Delete the jobs that `jobs` returns for these arguments, and return how many.

        Without arguments, these are all unfinished jobs. Workers lose their reservations. Jobs that are put
        or change their state in the meantime may remain.

        Raises:
            JobNotFound: one of the `ids` is not a job of this tube. No job was deleted.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> await client.tube("mail").purge(state="ready")
            1
        """
        selector = Selector(self.name, ids, state, key=key, name=name, error=error, search=search)
        return await self._send_all(purge_jobs(selector))

    async def retry(
        self,
        *,
        ids: Iterable[int] = ANY,
        key: str = ANY,
        state: str | Iterable[str] = ANY,
        name: str = ANY,
        error: str = ANY,
        search: str = ANY,
    ) -> int:
        """Make failed and retrying jobs ready now, and return how many. The arguments are those of `jobs`.

        Ready suspects become ordinary jobs again, and count too.
        A delayed job is included only if `ids` or `state` names it. Jobs that change their state in the
        meantime are skipped. A failed job stays failed while another unfinished job has its key. This is logged as a
        warning, and `jobs` shows the other job as `blocked_by`.

        Raises:
            JobNotFound: one of the `ids` is not a job of this tube. No job was retried.

        Examples:
            >>> put = await client.tube("mail").put("welcome")
            >>> [job] = await client.tube("mail").reserve()
            >>> moved = await job.fail(error=TimeoutError("mail server"))
            >>> await client.tube("mail").retry(error="TimeoutError")
            1
        """
        selector = Selector(self.name, ids, state, key=key, name=name, error=error, search=search)
        selector.restrict_to_retry()
        found = await self._send_all(find_ids(selector))
        blocked: list[BlockedJob] = []
        steps = change_jobs("retry", self.name, found, on_blocked=blocked.append)
        retried = await self._send_all(steps)
        if blocked:
            LOG.warning('tube "%s": %s', self.name, describe_blocked(blocked))
        return retried

    async def _send_all(self, steps: Steps[T]) -> T:
        response = None
        try:
            while True:
                response = await self._connection.send(steps.send(response))
        except StopIteration as end:
            return cast("T", end.value)


def _check_id_or_key(job: object, key: object) -> None:
    if (job is None) == (checked_text("key", key) is None):
        raise TypeError("pass either the id of a job, or key=")
    if job is not None:
        checked_id(job)


def with_payloads(view: JobView) -> JobView:
    """Return a job whose body and result are the values that were sent."""
    return msgspec.structs.replace(view, body=payload_in(view.body), result=payload_in(view.result))
