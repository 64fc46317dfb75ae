"""Schedules over HTTP: the request that sets one, and reads."""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from coterie.api.cron import parse_cron
from coterie.api.jobs import HTTP_BODY_BYTES_MAX
from coterie.api.schedules import (
    CATCHUP_MS_MIN,
    EVERY_MS_MIN,
    JITTER_MS_MAX,
    OPERATIONS,
    OVERLAP_RULES,
    YEAR_MS,
    JobTemplate,
    ScheduleJob,
    ScheduleNotFound,
    SchedulePage,
    SetSchedule,
    SetScheduleBody,
    Timing,
)
from coterie.api.schema.settings import KEEP
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import page, requested
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_name,
    length_ms,
    wall_ms,
)
from coterie.gateway.operations.payloads import to_optional_bytes
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import name_in, one
from coterie.gateway.routes.jobs import job_options

CRON_LENGTH_MAX: Final = 4 * 1024
"""Of all different cron expressions in one batch, because a node parses them in one step."""


class _Parts(Struct):
    """A request in the form of `SetSchedule.settings`."""

    paused: bool | None
    timing: SetScheduleBody
    job: ScheduleJob


def set_schedule(request: ParsedRequest) -> SetSchedule:
    """Return the command that sets a schedule."""
    body = _with_implied(request.body)
    given = _Parts(body.paused, body, ScheduleJob() if body.job is KEEP else body.job)
    parts, named = SetSchedule.settings.split(given)
    data, is_text = to_optional_bytes(parts.job.body, "job.body", HTTP_BODY_BYTES_MAX)
    tube = check_name(parts.job.tube, "job.tube") if parts.job.tube else ""
    job = JobTemplate(tube, data, is_text, **job_options(parts.job, "job."))
    timing = _timing(parts.timing)
    return SetSchedule(name_in(request, "name"), timing, job, bool(parts.paused), named)


def check_cron_length(crons: set[str]) -> None:
    """Refuse a batch whose cron expressions together have more than `CRON_LENGTH_MAX` characters."""
    if sum(map(len, crons)) > CRON_LENGTH_MAX:
        raise bad_request(
            "commands",
            f"have more than {CRON_LENGTH_MAX:,} characters of cron; divide them into several requests",
        )


def _with_implied(body: SetScheduleBody) -> SetScheduleBody:
    """Return a body with null for the settings that its `every` or `cron` replaces."""
    names = ["cron", "timezone"] if body.every else ["every", "start"] if body.cron else []
    if body.cron and "TZ=" in body.cron:
        names.append("timezone")
    return replace(body, **{name: None for name in names if getattr(body, name) is KEEP})


def _timing(body: SetScheduleBody) -> Timing:
    """Check each setting by itself; the state machine checks their combination."""

    def ms(name: str, least_ms: int, most_ms: int) -> int:
        value = getattr(body, name)
        return 0 if value is None else length_ms(value, name, least_ms, most_ms)

    cron = timezone = ""
    if body.cron or body.timezone:
        try:
            parsed = parse_cron(body.cron or "@daily", body.timezone)
        except ValueError as error:
            field, _, detail = str(error).partition(": ")
            raise bad_request(field, detail) from None
        cron, timezone = parsed.cron if body.cron else "", parsed.timezone
    return Timing(
        every_ms=ms("every", EVERY_MS_MIN, YEAR_MS),
        start_ms=0 if body.start is None else wall_ms(body.start, "start"),
        cron=cron,
        timezone=timezone,
        overlap=OVERLAP_RULES.index(body.overlap or "skip"),
        catchup_ms=ms("catchup_window", CATCHUP_MS_MIN, YEAR_MS),
        jitter_ms=ms("jitter", 0, JITTER_MS_MAX),
    )


def show_all(context: ReadContext, request: ParsedRequest) -> SchedulePage:
    """Return a page of schedules."""
    schedules, query = context.machine.schedules, request.query
    names = requested(schedules.names, query)
    rows = ((name, schedules.summary(name, context.now_ms)) for name in names)
    return SchedulePage(*page(rows, query["limit"], lambda row: 4 + len(row.runs)))


ROUTES = routes(
    "schedules",
    OPERATIONS,
    views={
        "GET /v1/schedules/{name}": one("schedules", ScheduleNotFound),
        "GET /v1/schedules": show_all,
    },
    makers={"PUT /v1/schedules/{name}": set_schedule},
)
