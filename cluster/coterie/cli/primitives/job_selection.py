"""The commands of `coterie jobs` that find jobs, and retry or purge them."""

from __future__ import annotations

import shlex
import sys
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Literal, TypeVar, cast

import click

from coterie.api.jobs import LISTED_STATES, RETRIED_STATES, SELECTED_STATES, SELECTOR_IDS_MAX
from coterie.api.schema.durations import roughly
from coterie.api.schema.operations import PAGE_MAX
from coterie.cli.support import exact_json, exits, rendering
from coterie.cli.support.options import echo_err, exit_with
from coterie.cli.support.progress import progress_bar
from coterie.cli.support.rendering import user_text
from coterie.cli.support.session_names import name_or_id
from coterie.cli.support.verbs import LIMIT, CliParameter, FieldValues, Verb, option
from coterie.client.rpc import operations
from coterie.client.rpc.job_selection import (
    ANY,
    Selector,
    Steps,
    change_jobs,
    describe_blocked,
    find_ids,
    purge_jobs,
)
from coterie.client.rpc.result_ids import KeyedJob, job_in

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient
    from coterie.client.rpc.responses import BlockedJob

T = TypeVar("T")

_ROWS_IN_TERMINAL = 100
_YES = option("yes", "Do not ask for confirmation in a terminal.", kind="switch")


def _selector_options(states: tuple[str, ...], default: str) -> tuple[CliParameter, ...]:
    """Return the options that select jobs in some of these states."""
    query = partial(option, location="query")
    state_help = (
        f"Only jobs in this state; can be repeated: {', '.join(states)}. Default: {default}."
    )
    return (
        query(
            "id",
            "Only the job with this id, or this result id of Django; can be repeated.",
            kind="job",
            is_many=True,
            metavar="JOB",
        ),
        replace(query("key", "Only the job with this key."), flag="--job-key"),
        query("state", state_help, kind=states, is_many=True, metavar="STATE"),
        query("name", "Only jobs with this name; '', together with --error: without a name."),
        query(
            "error",
            "Only jobs whose last error has this type; '': failed jobs without an error.",
            metavar="TYPE",
        ),
        query(
            "search",
            "Only jobs with this text, or this whole number, in their name, key, body or error; ignores case.",
        ),
    )


def _selector(values: FieldValues) -> Selector:
    texts = {
        name: values[name]
        for name in ("key", "name", "error", "search")
        if values[name] is not None
    }
    # The result id of a Django task is not in its job, but its key is.
    if isinstance(job := job_in(texts.get("search", "")), KeyedJob) and job.tube == values["tube"]:
        texts["search"] = job.key
    try:
        return Selector(values["tube"], values["id"] or ANY, values["state"] or ANY, **texts)
    except ValueError as error:
        raise click.UsageError(f"--{error}") from None


def _with_query(values: FieldValues) -> FieldValues:
    """Make the options of the selector the query of the API."""
    query, *more = _selector(values).queries()
    if more:
        raise click.UsageError(f"--id is given too often; list at most {SELECTOR_IDS_MAX} at once")
    if values["limit"] is None and sys.stdout.isatty():
        return values | query | {"limit": _ROWS_IN_TERMINAL}
    return values | query


def _with_workers(response: FieldValues) -> list[FieldValues]:
    """Return the jobs; a worker without a name is shown by its session, and a body as text, also for grep."""
    return [
        job
        | {
            "worker": job.get("worker") or name_or_id(job, "session"),
            "body": user_text("body", job["body"]),
            "arguments": _arguments(job),
        }
        for job in response["jobs"]
    ]


def _row(job: FieldValues) -> FieldValues:
    """Return a job with few columns, so that its arguments and its error fit into a terminal."""
    state, error = job["state"], job["last_error"]
    if state in {"delayed", "retrying"}:
        state += f" {'for' if state == 'delayed' else 'in'} {roughly(job['time_left_ms'])}"
    elif state == "reserved" and (parts := job.get("parts")):
        state = f"waiting for parts, {parts['done']:,} of {parts['total']:,}"
    elif state == "reserved" and job["worker"]:
        state += f" by {job['worker']}"
    elif job["blocked_by"]:
        state += f", blocked by {job['blocked_by']}"
    if job.get("parent"):
        state += f", part of {job['parent']}"
    if job["suspect"]:
        state += ", suspect"
    if job["cancel_requested"]:
        state += ", cancel requested"
    text = error and _error_text(error["type"], error["message"])
    return job | {"state": state, "error": text}


def _error_text(kind: str, message: str) -> str | None:
    return f"{kind}: {message}" if message else kind or None


def _arguments(job: FieldValues) -> str | None:
    """Return the body of a job; for a task of Django, only the arguments of its call."""
    match job["body"]:
        case {"task": task, "args": list(args), "kwargs": dict(kwargs)} if task == job["name"]:
            named = (f"{name}={exact_json.dumps(value)}" for name, value in kwargs.items())
            return ", ".join([*map(exact_json.dumps, args), *named]) or None
    return user_text("body", job["body"])


def _next_steps(_: BlockingClient, values: FieldValues, response: FieldValues) -> str:
    """Return the commands for the first group of failures."""
    if not response["failures"]:
        return f'Tube "{values["tube"]}" has no failed or retrying jobs.'
    first = response["failures"][0]
    words = shlex.join([values["tube"], "--name", first["name"], "--error", first["error"]])
    # A worker chooses the type of its error, which may have control characters.
    words = rendering.cell(words, sys.maxsize)
    return (
        ("" if response["complete"] else "There are more groups than these.\n")
        + "\nTo see the example of the first group, list its jobs, or retry them:\n"
        f"  coterie jobs show {first['example']}\n"
        f"  coterie jobs list {words}\n"
        f"  coterie jobs retry {words}"
    )


def _send_all(client: BlockingClient, steps: Steps[T]) -> T:
    response = None
    try:
        while True:
            response = client.send(steps.send(response))
    except StopIteration as end:
        return cast("T", end.value)


def _by_state(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{counts[state]:,} {state}" for state in LISTED_STATES if counts[state])


def _change(
    client: BlockingClient,
    action: Literal["retry", "purge"],
    tube: str,
    found: Mapping[int, str],
    asks: bool,
) -> int:
    """Retry or purge the jobs that were found, and return how many were still in their state."""
    if asks and found:
        jobs = "1 job" if len(found) == 1 else f"{len(found):,} jobs"
        question = (
            f'{action.title()} {jobs} of tube "{tube}" ({_by_state(Counter(found.values()))})?'
        )
        if not click.confirm(question, err=True):
            exit_with(exits.REFUSED)
    blocked: list[BlockedJob] = []
    with progress_bar(action) as progress:
        changed = _send_all(client, change_jobs(action, tube, found, progress, blocked.append))
    if blocked:
        echo_err(
            f"Not retried: {describe_blocked(blocked)}.\n"
            f"If the other job replaces it, run: coterie jobs cancel {blocked[0].job}"
        )
    if skipped := len(found) - changed - len(blocked):
        echo_err(
            f"Skipped {skipped:,} of {len(found):,} selected jobs, whose state has changed. To include them, run the command again."
        )
    return changed


def _retry(client: BlockingClient, selector: Selector, asks: bool) -> FieldValues:
    tube = selector.tube
    selector.restrict_to_retry()
    found = _send_all(client, find_ids(selector))
    states = " or ".join(selector.states or ())
    if not found:
        counts = _by_state(client.call(operations.get_tube(tube)).body)
        echo_err(
            f'No {states} job matches. Tube "{tube}" has {counts}.\n'
            f"For the names and error types, run: coterie jobs failures {shlex.quote(tube)}"
            if counts
            else f'Tube "{tube}" has no jobs. For the names of tubes, run: coterie jobs tubes'
        )
    elif others := [str(id) for id in selector.ids or () if id not in found]:
        echo_err(f"These jobs do not match, or are not {states}: {', '.join(others)}")
    return {"tube": tube, "retried": _change(client, "retry", tube, found, asks)}


def _purge(client: BlockingClient, selector: Selector, asks: bool) -> FieldValues:
    if selector.has_only_states and not asks:
        with progress_bar("purge") as progress:
            purged = _send_all(client, purge_jobs(selector, progress))
    else:
        purged = _change(
            client, "purge", selector.tube, _send_all(client, find_ids(selector)), asks
        )
    return {"tube": selector.tube, "purged": purged}


def _running(run: Callable[..., FieldValues], verb: Verb, values: FieldValues) -> Verb:
    """Return the verb that calls `run` with the selector."""
    selector, asks = _selector(values), not values["yes"] and sys.stdin.isatty()
    return replace(verb, run=lambda client, _: run(client, selector, asks))


_ANY_JOBS = _selector_options(
    SELECTED_STATES, "all except done and cancelled; all with --id or --job-key"
)
_CONFIRMS = "A job must match all options. In a terminal, the command shows the number of jobs, and asks first."

LIST = Verb(
    name="list",
    summary="List or search the jobs of a tube, failed ones first.",
    details='A job must match all options. "coterie jobs show JOB" has its traceback.',
    operation=operations.list_jobs,
    parameters=(
        *_ANY_JOBS,
        replace(
            LIMIT,
            help=f"Maximum number of jobs; default: {_ROWS_IN_TERMINAL} in a terminal, else all.",
        ),
    ),
    prepare=_with_query,
    items="jobs",
    view=_with_workers,
    brief=_row,
    id_field="job",
    table_columns=("job", "state", "name", "arguments", "error"),
    columns=(
        "job",
        "name",
        "state",
        "priority",
        "created_at_ms",
        "due_at_ms",
        "time_left_ms",
        "failures",
        "last_error.type",
        "body",
        "worker",
        "blocked_by",
        "last_error.message",
    ),
    examples=(
        "coterie jobs list mail --state failed --limit 20",
        "coterie jobs list mail --search ann",
    ),
)
FAILURES = Verb(
    name="failures",
    summary="Count failed and retrying jobs by name and error type.",
    operation=operations.list_failures,
    parameters=(replace(LIMIT, help="Maximum number of groups.", default=PAGE_MAX),),
    items="failures",
    id_field="example",
    brief=lambda group: (
        group
        | {"name": group["name"] or None, "error": _error_text(group["error"], group["message"])}
    ),
    table_columns=("count", "retrying", "name", "error", "example"),
    columns=("count", "failed", "retrying", "name", "error", "example", "message"),
    footer=_next_steps,
    examples=("coterie jobs failures mail",),
)
RETRY = Verb(
    name="retry",
    summary="Make failed and retrying jobs ready now; exit code 1 if none matches.",
    details=f'Suspects become ordinary jobs again. {_CONFIRMS} "coterie jobs failures TUBE" shows the names and error types.',
    operation=operations.retry_jobs,
    parameters=(
        *_selector_options(RETRIED_STATES, "failed, retrying and suspect; with --id, also delayed"),
        _YES,
    ),
    variant=partial(_running, _retry),
    is_repeatable=True,
    success="retried",
    columns=("tube", "retried"),
    examples=(
        "coterie jobs retry mail --error Error",
        "coterie jobs retry mail --state delayed --search bob",
    ),
)
PURGE = Verb(
    name="purge",
    summary="Delete jobs of a tube, including reserved ones: their workers lose them.",
    details=_CONFIRMS,
    operation=operations.purge_tube,
    parameters=(*_ANY_JOBS, _YES),
    variant=partial(_running, _purge),
    is_repeatable=True,
    columns=("tube", "purged"),
    examples=("coterie jobs purge mail --state failed",),
)
