"""`coterie jobs`: put jobs into tubes, reserve and delete them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from coterie.api.jobs import OPERATIONS, STATES
from coterie.api.schema.operations import BODY_BYTES_LIMIT
from coterie.cli.primitives import job_parts
from coterie.cli.primitives.job_selection import FAILURES, LIST, PURGE, RETRY
from coterie.cli.support import inputs
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import (
    SESSION_IF_ANY,
    CliParameter,
    PrimitiveCommand,
    Verb,
    option,
    parse_json,
    part,
    with_json_data,
)
from coterie.client.rpc import operations
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

LINES_BYTES_MAX = 256 << 20
"""All input of `put --lines`, which is read and checked before the first job is put."""

TUBES = NameSource(operations.list_tubes.path, "tubes", "tube")
_JOBS = part("job", is_many=True)
_STATE = option("state", "State of the jobs.", location="query", kind=STATES, default="ready")
ERROR = option("error", "Why the attempt failed. Without this option, it does not count as failed.")
_COLUMNS = ("job", "tube", "state")
_CANCEL_COLUMNS = ("job", "cancelled", "state", "expires_in_ms", "cancel_requested")
_RUNNING = option(
    "running",
    "If the job is reserved, ask its worker to stop. This does not wait for the worker.",
    location="query",
    kind="switch",
)
RETRY_OPTIONS = (
    CliParameter(
        name="retry",
        flag="--max-failures",
        help="Failed attempts after which a job is given up; 0: no limit.",
        kind="number",
    ),
    option("retry_delay", "Backoff after the first error; it doubles with each one.", kind="time"),
    option("retry_delay_max", "Longest backoff.", kind="time"),
)


def with_retry(values: dict[str, Any]) -> dict[str, Any]:
    """Make `--max-failures`, `--retry-delay` and `--retry-delay-max` the `retry` of the API."""
    retry = {} if values["retry"] is None else {"max_failures": values["retry"]}
    for name in ("delay", "delay_max"):
        if (length_ms := values.pop(f"retry_{name}")) is not None:
            retry[name] = f"{length_ms}ms"
    return values | {"retry": retry or None}


def with_bodies(values: dict[str, Any]) -> dict[str, Any]:
    """Complete the parameters of `put`: read bodies from files or standard input.

    Raises:
        click.UsageError: no body, or contradictory options.
    """
    lines, files, is_json = values.pop("lines"), values.pop("files"), values.pop("json")
    bodies: list[Any] = list(values["body"] or files or [inputs.STANDARD_INPUT])
    # Without --json or --lines, a body can be binary, so it keeps all its bytes.
    read = inputs.read_text if is_json else inputs.read_bytes
    if values["body"] and files:
        raise click.UsageError("use BODY arguments or --file, not both")
    if lines and (files or inputs.STANDARD_INPUT not in bodies):
        raise click.UsageError("--lines needs standard input")
    if files:
        bodies = [read(file, "--file", BODY_BYTES_LIMIT) for file in files]
    elif inputs.STANDARD_INPUT in bodies:
        at = bodies.index(inputs.STANDARD_INPUT)
        bodies[at : at + 1] = (
            _read_lines() if lines else [read(bodies[at], "body", BODY_BYTES_LIMIT)]
        )
    if values["key"] is not None and len(bodies) > 1:
        raise click.UsageError("--job-key is unique; use it with one body")
    return with_retry(values) | {"body": tuple(_parsed(bodies) if is_json else bodies)}


def _parsed(bodies: list[str]) -> Iterator[object]:
    for number, body in enumerate(bodies, 1):
        try:
            yield parse_json(body)
        except click.BadParameter as error:
            which = f"body {number}: " * (len(bodies) > 1)
            raise click.BadParameter(which + error.message, param_hint="--json") from None


def _read_lines() -> list[str]:
    """Return the lines of standard input, if each of them can fit into a request."""
    lines = inputs.lines_of(inputs.read_text(inputs.STANDARD_INPUT, "body", LINES_BYTES_MAX))
    for number, line in enumerate(lines, 1):
        if len(line) > BODY_BYTES_LIMIT:
            message = f"line {number} is larger than {BODY_BYTES_LIMIT} bytes"
            raise click.BadParameter(message, param_hint="body")
    return lines


def with_error(values: dict[str, Any]) -> dict[str, Any]:
    """Make `--error TEXT` the error of the API."""
    error = values["error"]
    return values if error is None else values | {"error": {"type": "Error", "message": error}}


def with_rate(values: dict[str, Any]) -> dict[str, Any]:
    """Make `--rate` and `--per` the rate of the API."""
    limit, per_ms = values["rate"], values.pop("per")
    per = {} if per_ms is None else {"per": f"{per_ms}ms"}
    return with_retry(values) | {
        "rate": (per or None) if limit is None else {"limit": limit, **per}
    }


def _awaiting_success(verb: Verb, values: dict[str, Any]) -> Verb:
    """Return the verb for `show`. A script that waits for a job must not continue without its result."""
    if values["wait"] is None:
        return verb
    return replace(verb, success=lambda job: job["state"] == "done")


def _is_cancel_accepted(response: dict[str, Any]) -> bool:
    return bool(response["cancelled"] or response["cancel_requested"])


def _note_running_job(_: BlockingClient, __: object, response: dict[str, Any]) -> str:
    """Return the next step after a cancel of a reserved job."""
    if response["state"] != "reserved":
        return ""
    job = response["job"]
    if response["expires_in_ms"] is None:
        if response["cancel_requested"]:
            return f"Job {job} ends when its running parts have stopped. To wait for that, run: coterie jobs show {job} --wait 1m"
        return f"Job {job} waits for its parts. To cancel it with them, add --running."
    if response["cancel_requested"]:
        return f"Job {job} runs until its worker has stopped it. To wait for that, run: coterie jobs show {job} --wait 1m"
    return f"A worker has job {job}. To ask that worker to stop, add --running."


def _note_empty_tube(client: BlockingClient, values: dict[str, Any], _: object) -> str:
    """Return a hint at a typo. It cannot be an error, because every name is a tube."""
    with suppress(CoterieError):
        tube = client.call(operations.get_tube(values["tube"])).body
        if not any(tube[name] for name in (*STATES, "waiting")):
            return f'Tube "{values["tube"]}" has no jobs or workers. For the names of tubes, run: coterie jobs tubes'
    return ""


_RESERVE = "set -- $(coterie jobs reserve mail --wait 5s)"

GROUP = PrimitiveCommand(
    name="jobs",
    summary="Put jobs into tubes, reserve and delete them.",
    details="A worker that reserves a job has to delete it within its time-to-run; otherwise, another "
    "worker gets it. With --session, the job also returns when the session ends. In a pipe, reserve "
    "prints the id of the job, its token and its body, separated by tabs.\n\n"
    "After an error, a job is retrying until its next attempt, and failed when it is given up. To find "
    "and retry such jobs, use failures, list --search, show and retry.",
    verbs=derived(
        OPERATIONS,
        Verb(
            name="put",
            summary="Put jobs into a tube: one for each BODY, or one from standard input.",
            operation=operations.put_job,
            parameters=(
                CliParameter(name="body", kind="payload", is_many=True, metavar="[BODY]..."),
                CliParameter(
                    name="files",
                    flag="--file",
                    help="Read a body from this file; can be repeated.",
                    is_many=True,
                    metavar="FILE",
                ),
                option("lines", "Put one job for each line of standard input.", kind="switch"),
                option("json", "Each body is a JSON value, not text.", kind="switch"),
                CliParameter(
                    name="key",
                    flag="--job-key",
                    help="Unique key: refused while the tube has a job with the same key.",
                ),
                *RETRY_OPTIONS,
                *job_parts.OPTIONS,
            ),
            variant=job_parts.as_parts,
            prepare=with_bodies,
            one_request_per="body",
            is_batched=True,
            details="Up to 100 jobs are put at once, all or none. The command ends at the first "
            "refusal; the jobs that it has printed are those of the first bodies.\n\n"
            "With --lines or --json, the input must be UTF-8, and a byte-order mark is dropped. --lines reads up to "
            "256 MiB, and ignores blank lines at the end. Any other body keeps all its bytes.\n\n"
            "With --part-of, the command prints how many parts the attempt has added. If it fails, some of the parts "
            'may be missing, so do not delete the job; in a script of "coterie jobs work", exit with an error.',
            columns=_COLUMNS,
            id_field="job",
            examples=(
                'JOB=$(coterie jobs put mail "welcome ann" --job-key ann -o name)',
                'coterie jobs put mail "welcome bob" "welcome eve" --delay 1h',
                "coterie jobs put mail report --at 2038-01-19T03:14:07Z",
                "seq 3 | coterie jobs put numbers --lines --max-failures 5",
            ),
        ),
        Verb(
            name="peek",
            operation=operations.peek_job,
            parameters=(_STATE,),
            items="job",
            id_field="job",
            success="job",
            examples=("coterie jobs peek mail --state delayed",),
        ),
        Verb(
            name="reserve",
            summary="Reserve ready jobs, or wait for one; exit code 1 if there is none.",
            operation=operations.reserve_from_tubes,
            parameters=(
                CliParameter(
                    name="tubes",
                    is_required=True,
                    is_many=True,
                    completion=TUBES,
                    metavar="TUBE...",
                ),
                SESSION_IF_ANY,
            ),
            items="jobs",
            id_field="job",
            columns=("job", "token", "body", "tube", "ttr_ms", "attempt"),
            success="jobs",
            examples=(_RESERVE,),
        ),
        Verb(
            name="touch",
            operation=operations.touch_job,
            columns=("job", "tube", "state", "expires_in_ms"),
            id_field="job",
            examples=("coterie jobs touch $1 --token $2",),
        ),
        Verb(
            name="release",
            operation=operations.release_job,
            parameters=(ERROR,),
            prepare=with_error,
            columns=_COLUMNS,
            id_field="job",
            examples=('coterie jobs release $1 --token $2 --error "no such address"',),
        ),
        Verb(
            name="fail",
            operation=operations.fail_job,
            parameters=(ERROR,),
            prepare=with_error,
            columns=_COLUMNS,
            id_field="job",
            examples=(_RESERVE, "coterie jobs fail $1 --token $2", "coterie jobs fail $1 --force"),
        ),
        FAILURES,
        LIST,
        job_parts.PARTS,
        job_parts.RESULTS,
        RETRY,
        PURGE,
        Verb(
            name="show",
            summary="Show a job: its state, its body, its traceback, its result.",
            details="JOB is the id of the job, or the result id of a Django task.",
            operation=operations.get_job,
            parameters=(
                option(
                    "wait",
                    "Wait at most this long until the job is done, cancelled or failed; exit code 1 unless it is done.",
                    kind="time",
                    location="query",
                ),
            ),
            id_field="job",
            examples=("coterie jobs show $JOB",),
            variant=_awaiting_success,
        ),
        Verb(
            name="tubes",
            summary="List the tubes in use, with their jobs by state.",
            operation=operations.list_tubes,
            items="tubes",
            id_field="tube",
            columns=("tube", *STATES, "waiting", "paused"),
            examples=("coterie jobs tubes",),
        ),
        Verb(
            name="tube",
            operation=operations.get_tube,
            id_field="tube",
            examples=("coterie jobs tube mail",),
        ),
        Verb(
            name="set",
            operation=operations.set_tube,
            parameters=(
                option("rate", "Maximum number of reservations per period.", kind="number"),
                option("per", "The period of --rate; 1s for a new rate.", kind="time"),
                CliParameter(
                    name="failed_blocks_group",
                    flag="--failed-blocks-group/--no-failed-blocks-group",
                    help="Whether a failed job stops its group, with --group-limit 1; by default, it does.",
                    kind="boolean",
                ),
                *RETRY_OPTIONS,
            ),
            prepare=with_rate,
            columns=(
                "tube",
                "group_limit",
                "rate.limit",
                "rate.per_ms",
                "keep_ms",
                "retry.max_failures",
                "failed_blocks_group",
            ),
            id_field="tube",
            examples=(
                "coterie jobs set reports --group-limit 1 --rate 100 --per 1m --keep 1h",
                "coterie jobs set reports --max-failures 5 --retry-delay 10s --retry-delay-max 10m",
                "coterie jobs set reports --unset rate",
            ),
        ),
        Verb(
            name="pause",
            operation=operations.pause_tube,
            parameters=(CliParameter(name="for", kind="time", is_required=True, metavar="TIME"),),
            columns=("tube", "paused", "resumes_in_ms"),
            footer=_note_empty_tube,
            examples=("coterie jobs pause mail 10m",),
        ),
        Verb(
            name="resume",
            summary="End the pause of a tube.",
            operation=operations.pause_tube,
            parameters=(part("tube", TUBES),),
            make_body=lambda _: {"for": 0},
            columns=("tube", "paused"),
            footer=_note_empty_tube,
            examples=("coterie jobs resume mail",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_job,
            parameters=(
                option(
                    "token",
                    "Token of the reservation; required if the job is reserved.",
                    kind="number",
                ),
                option(
                    "result",
                    "Result of the job; stored only if the job is kept, or is a part.",
                    kind="payload",
                ),
                option("json", "--result is a JSON value, not text.", kind="switch"),
            ),
            prepare=partial(with_json_data, name="result"),
            summary="Delete a job, usually after processing it.",
            columns=_COLUMNS,
            id_field="job",
            examples=(_RESERVE, "coterie jobs delete $1 --token $2"),
        ),
        Verb(
            name="cancel",
            summary="Cancel jobs; exit code 1 if one is gone, or is reserved and --running is not given.",
            details="JOB is the id of a job, or the result id of a Django task. With --running, a "
            "reserved job stays reserved until its function has ended. It is then cancelled, unless "
            "the function has still succeeded.",
            operation=operations.cancel_job,
            parameters=(_JOBS, _RUNNING),
            one_request_per="job",
            success=_is_cancel_accepted,
            columns=_CANCEL_COLUMNS,
            footer=_note_running_job,
            id_field="job",
            examples=(
                "LATER=$(coterie jobs put mail soon --delay 1h -o name)",
                "coterie jobs cancel $LATER",
            ),
        ),
        Verb(
            name="cancel-key",
            operation=operations.cancel_job_by_key,
            parameters=(CliParameter(name="key", location="query", is_required=True), _RUNNING),
            success=_is_cancel_accepted,
            columns=_CANCEL_COLUMNS,
            footer=_note_running_job,
            id_field="job",
            examples=(
                'coterie jobs put mail "welcome kim" --job-key kim',
                "coterie jobs cancel-key mail kim",
            ),
        ),
    ),
)
