"""The job for a call of a task: its body and its settings."""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.schema.converting import convert
from coterie.django.compat import normalize_json
from coterie.django.options import Config

# The cluster can count the death of a worker as a failure, and the task must run again even without RETRIES.
WORKER_DEATHS_MAX = 25


class Call(msgspec.Struct, frozen=True, omit_defaults=True):
    """The body of a job.

    Attributes:
        task: the path of the function.
        secret: the random part of the result's id.
        fits_signature: the function accepted the arguments in the process that made the call. If it does
            not in a worker, that has another version of the function.
    """

    task: str
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    run_after: datetime | None = None
    enqueued_at: datetime | None = None
    secret: str | None = None
    fits_signature: bool = True


def call_in(body: object) -> Call:
    """Return the call in the body of a job, or raise `ValueError`. A text is the path of a task."""
    return Call(body) if isinstance(body, str) else convert(body, Call)


def bind(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of a call by name, with default values.

    Raises:
        TypeError: the function does not accept them.
    """
    context = [None] if task.takes_context else []
    bound = inspect.signature(task.func).bind(*context, *args, **kwargs)
    bound.apply_defaults()
    return {**bound.arguments, **kwargs}


def _group_name(value: str) -> str:
    """Return a value, or its digest if it is not a valid name."""
    data = value.encode(errors="surrogatepass")
    is_valid = value.isprintable() and 0 < len(data) <= NAME_BYTES_MAX
    return value if is_valid else hashlib.sha256(data).hexdigest()


def job_for(config: Config, task: Any, call: Call) -> dict[str, Any]:
    """Return the arguments of `Tube.put` for a call.

    Raises:
        TypeError, ValueError: an argument is not a JSON value.
    """
    options = config.options_of(task.queue_name, task.module_path)
    # The client converts subclasses of str, such as rendered templates; msgspec does not.
    body = msgspec.to_builtins(msgspec.structs.replace(call, args=[], kwargs={}))
    body |= {"args": normalize_json(call.args), "kwargs": normalize_json(call.kwargs)}
    try:
        arguments = bind(task, body["args"], body["kwargs"])
    except TypeError:
        # Django does not refuse such a call, and a decorator may supply the missing arguments.
        arguments, body["fits_signature"] = body["kwargs"], False
    group = arguments.get(options.group_argument or "")
    return {
        "body": body,
        "name": task.module_path,
        "priority": -int(task.priority),
        "group": None if group is None else _group_name(str(group)),
        "ttr": options.ttr,
        "keep": options.keep,
        "max_failures": options.retries + WORKER_DEATHS_MAX,
        "retry_delay": options.retry_delay,
        "retry_delay_max": options.retry_delay_max,
    }
