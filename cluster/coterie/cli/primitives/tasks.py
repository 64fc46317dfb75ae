"""`coterie tasks`: put tasks into pools, distribute them to workers, run them on a schedule."""

from __future__ import annotations

import time
from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import click

from coterie.api.schema.durations import spell
from coterie.api.tasks import OPERATIONS, OVERLAP_RULES, SKIP, Schedule
from coterie.cli.primitives.jobs import ERROR, with_error
from coterie.cli.primitives.revoking import revoke_verb
from coterie.cli.support import exact_json
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.session_names import name_or_id
from coterie.cli.support.strict import refuse_option
from coterie.cli.support.verbs import (
    JSON_DATA,
    OPEN_SESSION,
    CliParameter,
    PrimitiveCommand,
    Verb,
    option,
    part,
    payload,
    read_input,
    token_pairs,
    unset_option,
    with_json_data,
)
from coterie.client.rpc import operations
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

POOLS = NameSource(operations.list_pools.path, "pools", "pool")
_HELD = CliParameter(name="tasks", is_required=True, is_many=True, metavar="TASK=TOKEN...")
NEXT_RUNS_SHOWN = 3
_COUNTS = ("pool", "added", "updated", "unchanged", "removed", "total")
_SCHEDULE = (
    option("every", "Interval between runs.", kind="time"),
    option("cron", "Cron expression with five fields, or six with seconds first."),
    option("timezone", 'Time zone of --cron, such as "Europe/Berlin"; default: UTC.'),
    option("start", 'Time of the first run of --every, such as "2027-01-01T08:00:00Z".'),
    option("overlap", "What to do if the last run is still in progress.", kind=OVERLAP_RULES),
    option(
        "catchup_window",
        "How late a run may still start, for example after an outage.",
        kind="time",
    ),
    option("jitter", "Spread the runs over this time.", kind="time"),
)
_JOB_FIELDS = ("key", "group", "keep", "ttr", "name")
_JOB = (
    option("tube", "Each run is a job in this tube; its body is --data, or else TASK."),
    option("job_key", "Key of that job: a run is skipped while another job has it."),
    option("job_name", "Name of that job; default: TASK."),
    option("job_group", "Group of that job."),
    option("job_keep", "How long that job stays after it is done.", kind="time"),
    option("job_ttr", "How long a reservation of that job lasts; default: 60s.", kind="time"),
)


def with_tasks(values: dict[str, Any]) -> dict[str, Any]:
    """Make the tasks of the API from ids, or read them from a file.

    Raises:
        click.UsageError: no tasks, both ids and a file, or an invalid file.
    """
    values = with_json_data(values)
    ids, data, file = values["tasks"], values.pop("data"), values.pop("file")
    changes_pool = values["cap"] is not None or values["give_back"] or values["unset"]
    if changes_pool and not ids and file is None and data is None:
        return values
    if (file is None) == (not ids):
        raise click.UsageError("missing tasks; give their ids, or --file")
    if file is not None:
        refuse_option("--data", "cannot be used together with --file")
    more = {} if data is None else {"data": payload(data)}
    tasks = [{"id": each, **more} for each in ids] if file is None else _read(file)
    return values | {"tasks": tasks}


def _read(file: str) -> list[Any]:
    try:
        found = exact_json.loads(read_input(file, "--file"))
    except ValueError as error:
        raise click.BadParameter(
            f"{file}: is not valid JSON ({error})", param_hint="--file"
        ) from None
    tasks = found.get("tasks") if isinstance(found, dict) else found
    if not isinstance(tasks, list):
        raise click.BadParameter(f"{file}: is not a list of tasks", param_hint="--file")
    return tasks


def with_schedule(body: dict[str, Any]) -> dict[str, Any]:
    """Make the body that puts one task with a schedule.

    Raises:
        click.UsageError: options contradict each other.
    """
    task: dict[str, Any] = {"id": body.pop("task")}
    task |= {name: body.pop(name) for name in ("data", "max_failures") if name in body}
    job = {name: body.pop(f"job_{name}") for name in _JOB_FIELDS if f"job_{name}" in body}
    if body.get("tube") is not None:
        job["tube"] = body.pop("tube")
    if "tube" in body:
        if job:
            raise click.UsageError(
                f"--job-{next(iter(job)).replace('_', '-')} cannot be used with --unset tube"
            )
        task["job"] = body.pop("tube")
    elif job:
        task["job"] = job
    if "every" in body and "cron" in body:
        raise click.UsageError("give either --every or --cron")
    return {"tasks": [task | {"schedule": body}]}


def next_runs(client: BlockingClient, values: dict[str, Any], _: object) -> str:
    """Return the next runs of a task in its time zone; nothing if they cannot be read."""
    from coterie.node.schedules import following

    try:
        view = client.send(operations.get_task(values["pool"], values["task"])).schedule
        if view is None or view.paused:
            return ""
        zone = view.timezone or "UTC"
        schedule = Schedule(
            view.every_ms or 0, view.start_ms or 0, view.cron or "", zone, SKIP, 1, 0
        )
        after_ms, runs = int(time.time() * 1_000), []
        for _ in range(NEXT_RUNS_SHOWN):
            if (slot_ms := following(schedule, after_ms, after_ms).slot_ms) is not None:
                at = datetime.fromtimestamp(slot_ms / 1_000, ZoneInfo(zone))
                runs.append(f"{at:%a %Y-%m-%d %H:%M:%S %Z}")
                after_ms = slot_ms
    except (CoterieError, ValueError, KeyError):
        # The user may lack the right to read, or this machine may not know the time zone.
        return ""
    return f"next runs: {', '.join(runs) or 'none'}"


def brief_pool(pool: dict[str, Any]) -> dict[str, Any]:
    """Return a pool with the main fields of its tasks."""
    has_owners = any("principal" in task for task in pool["tasks"])

    def brief(task: dict[str, Any]) -> dict[str, Any]:
        when = task["schedule"]
        return {
            "id": task["id"],
            "state": task["state"],
            "schedule": when and (when["cron"] or f"every {spell(when['every_ms'])}"),
            "next_slot_ms": task["next_slot_ms"],
            "failures": task["failures"],
            "worker": name_or_id(task, "holder"),
        } | ({"principal": task.get("principal")} if has_owners else {})

    return pool | {"tasks": [brief(task) for task in pool["tasks"]]}


def with_tokens(values: dict[str, Any]) -> dict[str, Any]:
    """Make the tasks of the API from `TASK=TOKEN`."""
    pairs = token_pairs(values["tasks"], "TASK=TOKEN")
    return values | {"tasks": [{"id": task, "token": token} for task, token in pairs]}


def outcome(field: str) -> Any:
    """Return a view with one row for each task: accepted as `field`, or refused."""

    def view(response: dict[str, Any]) -> list[dict[str, Any]]:
        accepted = [{"id": task, "outcome": field} for task in response[field]]
        return accepted + [{"outcome": "refused", **each} for each in response["refused"]]

    return view


def _all_accepted(response: dict[str, Any]) -> bool:
    return not response["refused"]


_WORK = "set -- $(coterie tasks work reports)"

GROUP = PrimitiveCommand(
    name="tasks",
    summary="Put tasks into pools, distribute them to workers, run them on a schedule.",
    details="A task runs once, or on a schedule. Each worker of a pool gets a fair share of its tasks, "
    "and loses them when its session ends.",
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="put",
            summary="Put tasks into a pool: one-time tasks by id, or any tasks from a file.",
            operation=operations.put_tasks,
            parameters=(
                CliParameter(name="tasks", is_many=True, metavar="[TASK]..."),
                option("data", "Data for the workers."),
                JSON_DATA,
                option("file", "JSON list of tasks in the format of the API; - is standard input."),
            ),
            prepare=with_tasks,
            columns=_COUNTS,
            id_field="pool",
            examples=(
                "coterie tasks put reports import-7 import-8 --data s3://in",
                'echo \'[{"id": "weekly", "schedule": {"cron": "0 6 * * 1"}}]\' > weekly.json',
                "coterie tasks put reports --file weekly.json",
            ),
        ),
        Verb(
            name="schedule",
            summary="Put one task with a schedule or change it, and show its next runs.",
            operation=operations.put_tasks,
            parameters=(
                part("pool", POOLS),
                CliParameter(name="task", is_required=True),
                option("data", "Data for the worker.", kind="payload"),
                JSON_DATA,
                *_SCHEDULE,
                option(
                    "max_failures", "Failed attempts after which a run is given up.", kind="number"
                ),
                *_JOB,
                unset_option(
                    "data", "max_failures", *(each.name for each in (*_SCHEDULE[2:], *_JOB))
                ),
            ),
            prepare=with_json_data,
            make_body=with_schedule,
            footer=next_runs,
            columns=_COUNTS,
            id_field="pool",
            examples=(
                'coterie tasks schedule reports nightly --cron "30 2 * * *" --timezone Asia/Tokyo',
                "coterie tasks schedule reports beat --every 30s --overlap skip",
            ),
        ),
        Verb(
            name="work",
            operation=operations.take_tasks,
            items="tasks",
            id_field="id",
            columns=("id", "token", "data", "slot_ms"),
            examples=(_WORK,),
        ),
        Verb(
            name="finish",
            summary="Report finished tasks; exit code 1 if another session holds one of them.",
            operation=operations.finish_tasks,
            parameters=(_HELD,),
            prepare=with_tokens,
            view=outcome("finished"),
            success=_all_accepted,
            id_field="id",
            columns=("id", "outcome"),
            examples=("coterie tasks finish reports $1=$2",),
        ),
        Verb(
            name="release",
            operation=operations.release_tasks,
            parameters=(_HELD, ERROR),
            prepare=lambda values: with_error(with_tokens(values)),
            view=outcome("released"),
            success=_all_accepted,
            id_field="id",
            columns=("id", "outcome"),
            examples=(_WORK, "coterie tasks release reports $1=$2"),
        ),
        Verb(
            name="leave",
            operation=operations.leave_pool,
            columns=("left", "freed"),
            examples=("coterie tasks leave reports",),
        ),
        revoke_verb(
            "pool",
            replace(part("name", POOLS), metavar="POOL"),
            operation=operations.revoke_tasks,
            examples=('coterie tasks revoke reports --task import-8 --reason "it hangs"',),
        ),
        Verb(
            name="pause",
            operation=operations.pause_task,
            columns=("paused",),
            examples=("coterie tasks pause reports weekly",),
        ),
        Verb(
            name="resume",
            operation=operations.resume_task,
            columns=("paused",),
            examples=("coterie tasks resume reports weekly",),
        ),
        Verb(
            name="run",
            operation=operations.run_task,
            details="The exit code is 1 if the run is skipped, because an earlier one has not ended.",
            success=lambda response: response["run"] != "skipped",
            columns=("run",),
            examples=("coterie tasks run reports weekly",),
        ),
        Verb(
            name="task",
            operation=operations.get_task,
            id_field="id",
            examples=("coterie tasks task reports weekly",),
        ),
        Verb(
            name="show",
            summary="Show a pool: its workers with their shares, and its tasks.",
            operation=operations.get_pool,
            brief=brief_pool,
            details='"coterie tasks task" shows all fields of one task.',
            id_field="pool",
            examples=("coterie tasks show reports --limit 20",),
        ),
        Verb(
            name="list",
            summary="List the pools.",
            operation=operations.list_pools,
            items="pools",
            id_field="pool",
            columns=("pool", "task_count", "run_count", "free_count", "session_count", "share"),
            examples=("coterie tasks list",),
        ),
        Verb(
            name="remove",
            operation=operations.delete_task,
            columns=("removed", "holders"),
            examples=("coterie tasks remove reports weekly",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_pool,
            columns=("removed", "tasks"),
            examples=("coterie tasks delete reports",),
        ),
    ),
)
