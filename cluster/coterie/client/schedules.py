"""Schedules. Each one puts a job when it is due, and `workers/worker.py` processes that like any other job.

await client.schedule("backup").set(cron="0 3 * * *", tube="cron", body="pg_dump shop")
"""

from __future__ import annotations

from typing import Any, Literal, TypeVar

from msgspec.structs import replace

from coterie.api.schema.durations import Length, ms_of
from coterie.api.schema.settings import KEEP
from coterie.client.objects import BaseObject, Moment
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.payloads import Default, Payload, payload_in, payload_of
from coterie.client.rpc.requests import setting
from coterie.client.rpc.responses import ScheduleRan, ScheduleSet, ScheduleSummary, ScheduleView

S = TypeVar("S", ScheduleSummary, ScheduleView)


class AsyncSchedule(BaseObject):
    """A schedule, which puts a job into a tube whenever it is due.

    Examples:
        >>> await client.schedule("backup").set(cron="0 3 * * *", tube="cron")
        ScheduleSet(name='backup', result='created', paused=False)
    """

    async def set(
        self,
        *,
        cron: str | None = KEEP,
        timezone: str | None = KEEP,
        every: Length | None = KEEP,
        start: Moment | None = KEEP,
        overlap: Literal["skip", "buffer", "allow"] | None = KEEP,
        catchup_window: Length | None = KEEP,
        jitter: Length | None = KEEP,
        paused: bool | None = KEEP,
        tube: str = KEEP,
        body: Payload | None = KEEP,
        priority: int | None = KEEP,
        ttr: Length | None = KEEP,
        key: str | None = KEEP,
        group: str | None = KEEP,
        keep: Length | None = KEEP,
        name: str | None = KEEP,
        max_failures: int | None = KEEP,
        retry_delay: Length | None = KEEP,
        retry_delay_max: Length | None = KEEP,
        default: Default | None = None,
    ) -> ScheduleSet:
        """Create the schedule, or change the given settings. None gives a setting its default.

        A new schedule needs `tube`, and either `cron` or `every`. You can call this at each start of your
        program: with the same settings, the schedule keeps its next run, and a paused one stays paused.

        Args:
            cron: five fields, six with seconds first, or a name such as "@daily". It replaces `every`.
            timezone: the time zone of `cron`, such as "Europe/Berlin"; by default, UTC.
            every: the interval between runs, at least a second. It replaces `cron`.
            start: the first run of `every`. By default, the runs are at multiples of `every` since 1970.
            overlap: what happens if a run is due while the last job is not finished. "skip" (the default)
                leaves the run out, "buffer" starts it after that job, and "allow" starts it at once.
            catchup_window: how late a run may still start after an outage. By default, this is the time to
                the next run, but at least a minute and at most a day.
            jitter: each run starts up to this much later.
            paused: whether the schedule is paused; see `pause`.
            tube: the tube into which the jobs are put.
            body: text, bytes or a JSON value; by default, the name of the schedule.
            priority: jobs with smaller numbers come first.
            ttr: length of a reservation without renewals; by default, a minute.
            key: the unique key of the job. A run is skipped while another job has this key.
            group: the group of the job.
            keep: how long a job stays after it is done or cancelled; by default, as set for the tube.
            name: the name of the job; by default, the name of the schedule.
            max_failures: overrides this setting of the tube.
            retry_delay: likewise.
            retry_delay_max: likewise.
            default: converts objects in `body` that JSON does not support, such as a UUID: `default=str`.

        Raises:
            ScheduleNotFound: the schedule does not exist, and the call has none of `tube`, `cron` and `every`.
            BadRequest: a setting is invalid, or a new schedule lacks one.

        Examples:
            >>> weekly = client.schedule("weekly")
            >>> await weekly.set(cron="0 6 * * MON", timezone="Europe/Berlin", tube="reports")
            ScheduleSet(name='weekly', result='created', paused=False)
            >>> await weekly.set(body={"format": "pdf"}, max_failures=3)
            ScheduleSet(name='weekly', result='changed', paused=False)
        """
        retry = _given(
            max_failures=max_failures,
            delay=_duration(retry_delay, "retry_delay"),
            delay_max=_duration(retry_delay_max, "retry_delay_max"),
        )
        job = _given(
            tube=tube,
            body=body if body is KEEP else payload_of(body, default),
            priority=priority,
            ttr=_duration(ttr, "ttr"),
            key=key,
            group=group,
            keep=_duration(keep, "keep"),
            name=name,
            retry=retry or KEEP,
        )
        request = operations.set_schedule(
            self.name,
            cron=setting(cron),
            timezone=setting(timezone),
            every=setting(_duration(every, "every")),
            start=setting(start),
            overlap=setting(overlap),
            catchup_window=setting(_duration(catchup_window, "catchup_window")),
            jitter=setting(_duration(jitter, "jitter")),
            paused=setting(paused),
            job=job or None,
        )
        return await self._connection.send(request)

    async def show(self) -> ScheduleView:
        """Return the settings and the state of the schedule, and the `history` of its last attempts.

        Raises:
            ScheduleNotFound: the schedule does not exist.

        Examples:
            >>> created = await client.schedule("backup").set(cron="0 3 * * *", tube="cron")
            >>> await client.schedule("backup").show()
            ScheduleView(name='backup', state='scheduled', ...)
        """
        return _with_body(await self._connection.send(operations.get_schedule(self.name)))

    async def pause(self) -> None:
        """Put no jobs until `resume`. Jobs that were put already still run.

        With access control, `pause` and `resume` need the right `admin`.

        Raises:
            ScheduleNotFound: the schedule does not exist.

        Examples:
            >>> created = await client.schedule("backup").set(cron="0 3 * * *", tube="cron")
            >>> await client.schedule("backup").pause()
        """
        await self.set(paused=True)

    async def resume(self) -> None:
        """End a pause. The runs that were due during the pause are not caught up.

        Raises:
            ScheduleNotFound: the schedule does not exist.

        Examples:
            >>> created = await client.schedule("backup").set(every="1h", tube="cron", paused=True)
            >>> await client.schedule("backup").resume()
        """
        await self.set(paused=False)

    async def run(self) -> ScheduleRan:
        """Put the job now, even if the schedule is paused. The time of the next run does not change.

        `overlap` applies, so `run` of the result is "started", "buffered" or "skipped". If the last job waits
        for a retry, that job becomes ready instead.

        Raises:
            ScheduleNotFound: the schedule does not exist.

        Examples:
            >>> created = await client.schedule("backup").set(cron="0 3 * * *", tube="cron")
            >>> await client.schedule("backup").run()
            ScheduleRan(name='backup', run='started', job=..., reason=None)
        """
        return await self._connection.send(operations.run_schedule(self.name))

    async def delete(self) -> None:
        """Delete the schedule. The jobs that it has put stay in their tube.

        Raises:
            ScheduleNotFound: the schedule does not exist.

        Examples:
            >>> created = await client.schedule("backup").set(cron="0 3 * * *", tube="cron")
            >>> await client.schedule("backup").delete()
        """
        await self._connection.call(operations.delete_schedule(self.name))


async def list_schedules(connection: Connection, prefix: str) -> list[ScheduleSummary]:
    """Return the schedules whose names start with a prefix, from all pages."""
    found: list[ScheduleSummary] = []
    after = None
    while True:
        page = await connection.send(operations.list_schedules(prefix=prefix or None, after=after))
        found += map(_with_body, page.schedules)
        if (after := page.next) is None:
            return found


def _given(**settings: object) -> dict[str, object]:
    """Return the settings that a call names. None stays, and is sent as null."""
    return {name: value for name, value in settings.items() if value is not KEEP}


def _duration(length: Length | None, name: str) -> Any:
    """Return a duration in the format of the API; `KEEP` and None stay as they are."""
    return length if length is KEEP or length is None else f"{ms_of(length, name)}ms"


def _with_body(view: S) -> S:
    """Return a schedule whose job has the body as the value that was sent."""
    return replace(view, job=replace(view.job, body=payload_in(view.job.body)))
