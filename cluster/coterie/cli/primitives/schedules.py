"""`coterie schedules`: put jobs at fixed times or intervals."""

from __future__ import annotations

import time
from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from coterie.api.schedules import OPERATIONS, OVERLAP_RULES, Timing
from coterie.api.schema.durations import spell
from coterie.cli.primitives.jobs import RETRY_OPTIONS, TUBES, with_retry
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.options import echo_err
from coterie.cli.support.verbs import (
    PrimitiveCommand,
    Verb,
    option,
    part,
    unset_option,
    with_json_data,
)
from coterie.client.rpc import operations
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

NEXT_RUNS_SHOWN = 3
_NAME = part("name", NameSource(operations.list_schedules.path, "schedules"))
_COLUMNS = ("name", "result", "paused")
_TIMING = (
    option("timezone", 'Time zone of --cron, such as "Europe/Berlin"; default: UTC.'),
    option("start", 'Time of the first run of --every, such as "2027-01-01T08:00:00Z".'),
    option(
        "overlap", "What to do if the last job is not finished; default: skip.", kind=OVERLAP_RULES
    ),
    option(
        "catchup_window",
        "How late a run may still start, for example after an outage.",
        kind="time",
    ),
    option("jitter", "Start each run up to this much later.", kind="time"),
)
# Two of these have a prefix, because NAME is that of the schedule, and --key is the Idempotency-Key.
_JOB = (
    option("body", "Body of the job; default: NAME.", kind="payload"),
    option("job_name", "Name of the job; default: NAME."),
    option("job_key", "Key of the job: a run is skipped while another job has it."),
    option("group", "Group of the job."),
    option("priority", "Priority of the job; smaller numbers are served first.", kind="number"),
    option("ttr", "How long a reservation of the job lasts; default: 60s.", kind="time"),
    option("keep", "How long the job stays after it is done; default: as its tube.", kind="time"),
)


def with_job(body: dict[str, Any]) -> dict[str, Any]:
    """Move the options of the job into `job`.

    Raises:
        click.UsageError: both --every and --cron are given.
    """
    if "every" in body and "cron" in body:
        raise click.UsageError("give either --every or --cron")
    names = ("tube", "retry", *(each.name for each in _JOB))
    job = {name.removeprefix("job_"): body.pop(name) for name in names if name in body}
    return body | ({"job": job} if job else {})


def next_runs(client: BlockingClient, values: dict[str, Any], response: Any) -> str:
    """Return the next runs of a schedule in its time zone, and the jobs that a change does not affect."""
    from coterie.api.time_zones import zone_named
    from coterie.node.schedules import following

    try:
        view = client.send(operations.get_schedule(values["name"]))
        if view.paused:
            return ""
        zone = view.timezone or "UTC"
        timing = Timing(view.every_ms or 0, view.start_ms or 0, view.cron or "", zone)
        after_ms, runs = int(time.time() * 1_000), []
        for _ in range(NEXT_RUNS_SHOWN):
            if (due_at_ms := following(timing, after_ms, after_ms).due_at_ms) is not None:
                at = datetime.fromtimestamp(due_at_ms / 1_000, zone_named(zone))
                runs.append(f"{at:%a %Y-%m-%d %H:%M:%S %Z}")
                after_ms = due_at_ms
    except (CoterieError, ValueError, KeyError):
        # The user may lack the right to read, or this machine may not know the time zone.
        return ""
    lines = [f"next runs: {', '.join(runs) or 'none'}"]
    if response["result"] == "changed" and (values.get("tube") or values.get("body")):
        lines += (
            f"job {run.job} was put earlier, and keeps its settings; to drop it: coterie jobs cancel {run.job}"
            for run in view.runs
            if run.state != "reserved"
        )
    return "\n".join(lines)


def names_to_pause(client: BlockingClient, values: dict[str, Any]) -> dict[str, Any]:
    """Return a list with NAME, or with the schedules of --principal that are not paused.

    Raises:
        click.UsageError: both or neither are given.
    """
    name, principal = values["name"], values["principal"]
    if bool(name) == bool(principal):
        raise click.UsageError("give either NAME or --principal")
    if name:
        return {"name": [name]}
    page = client.send(operations.list_schedules())
    schedules = [*page.schedules]
    while page.next is not None:
        page = client.send(operations.list_schedules(after=page.next))
        schedules += page.schedules
    names = [one.name for one in schedules if one.principal == principal and not one.paused]
    if not names:
        # After a theft, a wrong name such as "ann" for "cert:ann" must not look like a success.
        owners = ", ".join(sorted({f'"{one.principal}"' for one in schedules if one.principal}))
        hint = owners and f"; their owners are {owners}"
        echo_err(f'"{principal}" has no schedule to pause among those that you may read{hint}')
    return {"name": names}


def overview(page: dict[str, Any]) -> list[dict[str, Any]]:
    """Return a row for each schedule of a list."""
    return [
        {
            "name": each["name"],
            "when": f"{each['cron']} {each['timezone']}"
            if each["cron"]
            else f"every {spell(each['every_ms'])}",
            "tube": each["job"]["tube"],
            "state": each["state"],
            "next_run_ms": each["next_run_at_ms"],
            "last_result": each["last_run"] and each["last_run"]["result"],
        }
        for each in page["schedules"]
    ]


def brief_schedule(schedule: dict[str, Any]) -> dict[str, Any]:
    """Return a schedule without `last_run`, which is also the first row of its history."""
    return {name: value for name, value in schedule.items() if name != "last_run"}


GROUP = PrimitiveCommand(
    name="schedules",
    summary="Put jobs at fixed times or intervals, as cron does.",
    details="Whenever a schedule is due, the cluster puts one job into its tube. To run these jobs, start "
    'workers for that tube, such as "coterie jobs work cron -- sh".',
    verbs=derived(
        OPERATIONS,
        Verb(
            name="set",
            summary="Create a schedule or change it, and show its next runs.",
            details="A new schedule needs --tube, and either --cron or --every. A paused schedule stays paused.",
            operation=operations.set_schedule,
            parameters=(
                _NAME,
                option("cron", "Cron expression with five fields, or six with seconds first."),
                option("every", "Interval between runs.", kind="time"),
                *_TIMING,
                option("paused", "Also pause the schedule.", kind="switch"),
                option("tube", "Tube into which the jobs are put.", completion=TUBES),
                *_JOB,
                option("json", "--body is a JSON value, not text.", kind="switch"),
                *RETRY_OPTIONS,
                unset_option(*(each.name for each in (*_TIMING, *_JOB)), "retry"),
            ),
            prepare=lambda values: with_retry(with_json_data(values, name="body")),
            make_body=with_job,
            footer=next_runs,
            columns=_COLUMNS,
            id_field="name",
            examples=(
                'coterie schedules set backup --cron "0 3 * * *" --tube cron --body "pg_dump shop"',
                "coterie schedules set backup --timezone Asia/Tokyo --max-failures 3",
                "coterie schedules set refresh --every 30s --tube caches",
            ),
        ),
        Verb(
            name="list",
            summary="List the schedules, with their next runs and last results.",
            operation=operations.list_schedules,
            items="schedules",
            view=overview,
            id_field="name",
            columns=("name", "when", "tube", "state", "next_run_ms", "last_result"),
            examples=("coterie schedules list",),
        ),
        Verb(
            name="show",
            operation=operations.get_schedule,
            brief=brief_schedule,
            id_field="name",
            examples=("coterie schedules show backup",),
        ),
        Verb(
            name="pause",
            summary="Pause a schedule, or all of a principal. The jobs that they have put still run.",
            details='With access control, this needs the right "admin schedules/NAME".',
            operation=operations.set_schedule,
            parameters=(
                replace(_NAME, is_required=False),
                option(
                    "principal",
                    "Instead of NAME: all schedules that this principal owns, and that you may read.",
                ),
            ),
            select=names_to_pause,
            # Not in batches: a cluster that is short of memory or disk space refuses these.
            one_request_per="name",
            make_body=lambda _: {"paused": True},
            columns=_COLUMNS,
            id_field="name",
            examples=(
                "coterie schedules pause backup",
                "coterie schedules pause --principal mailer",
            ),
        ),
        Verb(
            name="resume",
            summary="End the pause of a schedule. The runs of the pause are not caught up.",
            details='With access control, this needs the rights "admin schedules/NAME" and "use jobs/TUBE".',
            operation=operations.set_schedule,
            parameters=(_NAME,),
            make_body=lambda _: {"paused": False},
            footer=next_runs,
            columns=_COLUMNS,
            id_field="name",
            examples=("coterie schedules resume backup",),
        ),
        Verb(
            name="run",
            summary="Put the job of a schedule now; exit code 1 if the run is skipped.",
            details="This also works while the schedule is paused. Its --overlap applies, so by default the run "
            "is skipped if the last job is not finished. If that job waits for a retry, it becomes ready instead.",
            operation=operations.run_schedule,
            success=lambda response: response["run"] != "skipped",
            columns=("run", "job", "reason"),
            id_field="job",
            examples=("coterie schedules run backup",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_schedule,
            done_text="deleted",
            examples=("coterie schedules delete refresh",),
        ),
    ),
)
