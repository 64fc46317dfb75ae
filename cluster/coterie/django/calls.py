"""The job for a call of a task: its body and its settings."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec
from django.utils import timezone

from coterie.api.jobs import HTTP_BODY_BYTES_MAX
from coterie.api.limits import NAME_BYTES_MAX, WALL_MS_MAX
from coterie.api.schema.converting import convert
from coterie.api.schema.durations import ms_of, optional_ms
from coterie.api.schema.fields import is_printable_name
from coterie.client.functions.declarations import as_request
from coterie.client.functions.flows import check_flow_size
from coterie.client.rpc import operations
from coterie.client.rpc.payloads import payload_of
from coterie.client.rpc.requests import ApiRequest
from coterie.client.rpc.responses import JobPut
from coterie.client.rpc.result_ids import KeyedJob
from coterie.client.rpc.signatures import signature_of
from coterie.django.compat import InvalidTask, normalize_json
from coterie.django.discovery import HINT
from coterie.django.keys import job_with
from coterie.django.options import TUBE_HINT, Config, is_tube_name
from coterie.django.task import FlowTask, key_of, replaces

# The death of a worker or a lost lock can count as a failure, and the task must run again even without RETRIES.
WORKER_DEATHS_MAX = 25
# The cluster refuses JSON with more levels.
JSON_DEPTH_MAX = 100


class Call(msgspec.Struct, frozen=True, omit_defaults=True):
    """The body of a job.

    Attributes:
        task: the path of the function.
        fits_signature: the function accepted the arguments in the process that made the call. If it does
            not in a worker, that has another version of the function.
        key: the key of the task, as given to `using`.
        replace: likewise.
        row: if the task has a key, the random key of its row in the outbox. It tells this job from others with the key.
        is_part: it is a part of a flow.
        in_group: it is a part, and a job above it has a group.
    """

    task: str
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    run_after: datetime | None = None
    enqueued_at: datetime | None = None
    fits_signature: bool = True
    key: str | None = None
    replace: bool = False
    row: str | None = None
    is_part: bool = False
    in_group: bool = False


def call_in(body: object) -> Call:
    """Return the call in the body of a job, or raise `ValueError`. A text is the path of a task."""
    return Call(body) if isinstance(body, str) else convert(body, Call)


def bind(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of a call by name, with default values.

    Raises:
        TypeError: the function does not accept them.
    """
    context = [None] if task.takes_context else []
    bound = signature_of(task.func).bind(*context, *args, **kwargs)
    bound.apply_defaults()
    return {**bound.arguments, **kwargs}


def checked_tube(config: Config, task: Any) -> str:
    """Return the tube of a task, or raise `InvalidTask` if no worker could run the task."""
    if task.module_path not in config.tasks and not isinstance(task, FlowTask):
        raise InvalidTask(f'workers cannot find the task "{task.module_path}"; {HINT}')
    if not config.allows(queue := task.queue_name):
        raise InvalidTask(f'unknown queue "{queue}"; {config.queue_hint(queue)}')
    if not is_tube_name(tube := config.tube(queue)):
        raise InvalidTask(f"invalid name of a tube: {tube!r}; {TUBE_HINT}")
    return tube


def _group_name(value: str) -> str:
    """Return a value, or its digest if it is not a valid name."""
    data = value.encode(errors="surrogatepass")
    return value if is_printable_name(value) else hashlib.sha256(data).hexdigest()


def job_for(config: Config, task: Any, call: Call) -> tuple[Any, dict[str, Any]]:
    """Return the body of the job for a call, as a copy, and its settings as views have them.

    Raises:
        TypeError, ValueError: an argument is not a JSON value, or the cluster would refuse the job.
    """
    if not is_printable_name(call.task):
        raise ValueError(f'the path "{call.task}" is too long; use at most {NAME_BYTES_MAX} bytes')
    options, key = config.options_of(task.queue_name, task.module_path), key_of(task)
    if replaces(task) and key is None:
        raise ValueError("replace needs a key; write using(key=…, replace=True)")
    # The client converts subclasses of str, such as rendered templates; msgspec does not.
    body = msgspec.to_builtins(msgspec.structs.replace(call, args=[], kwargs={}))
    if key is not None:
        body |= {"key": key, "replace": replaces(task)}
    body |= {"args": normalize_json(call.args), "kwargs": normalize_json(call.kwargs)}
    try:
        arguments = bind(task, body["args"], body["kwargs"])
    except TypeError:
        # Django does not refuse such a call, and a decorator may supply the missing arguments.
        arguments, body["fits_signature"] = body["kwargs"], False
    group = arguments.get(options.group_argument or "")
    if depth_of(body) > JSON_DEPTH_MAX:
        raise ValueError(f"the arguments are too deep; a job has at most {JSON_DEPTH_MAX} levels")
    return payload_of(body), {
        "name": task.module_path,
        "key": None if key is None else job_with(config.tube(task.queue_name), key).key,
        "priority": -int(task.priority),
        "group": None if group is None else _group_name(str(group)),
        "ttr_ms": ms_of(options.ttr),
        "keep_ms": ms_of(options.keep),
        "retry": {
            "max_failures": options.retries + WORKER_DEATHS_MAX,
            "delay_ms": optional_ms(options.retry_delay),
            "delay_max_ms": optional_ms(options.retry_delay_max),
        },
    }


def check_size(body: object) -> None:
    """Raise `ValueError` if the body of a job is too large."""
    if (size := len(msgspec.json.encode(body))) > HTTP_BODY_BYTES_MAX:
        raise ValueError(
            f"the arguments are too large: the job has {size} bytes, and at most "
            f"{HTTP_BODY_BYTES_MAX} fit; store them elsewhere, and pass their key"
        )


def put_request(config: Config, task: Any, call: Call, job: KeyedJob) -> ApiRequest[JobPut]:
    """Return the request that puts the job for a call.

    Raises:
        TypeError, ValueError: the cluster would refuse it, and it would stay in the outbox.
    """
    body, settings = job_for(config, task, call)
    (check_flow_size if isinstance(task, FlowTask) else check_size)(body)
    if (at := call.run_after) is not None:
        at = at if at.tzinfo else timezone.make_aware(at)
        if not 0 <= at.timestamp() * 1_000 <= WALL_MS_MAX:
            raise ValueError(f"invalid run_after: {at}; expected a time between 1970 and 9999")
    options = as_request(settings) | {"key": job.key, "replace": replaces(task) or None}
    return operations.put_job(job.tube, body=body, at=at, **options)


def depth_of(value: object) -> int:
    """Return the number of levels of a JSON value."""
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return 1 + max(map(depth_of, items), default=0)
