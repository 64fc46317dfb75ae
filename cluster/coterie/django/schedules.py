"""The schedules that a project sets at run time. A deployment does not touch them, because they have another prefix."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.schema.converting import convert
from coterie.client.functions.declarations import as_request
from coterie.client.functions.definitions import checked_name
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Request, setting
from coterie.django.calls import bind, check_size
from coterie.django.declarations import schedule_for
from coterie.django.options import Config, ScheduleOptions
from coterie.django.task import replaces


def prefix_of(config: Config) -> str:
    """Return the start of the names of these schedules in the cluster."""
    return f"{config.tube(config.alias)}.runtime/"


def full_name(config: Config, name: str) -> str:
    """Return the name of a schedule in the cluster, or raise `ValueError`."""
    most = NAME_BYTES_MAX - len(prefix_of(config).encode())
    if len(checked_name("name", name).encode()) > most:
        raise ValueError(f"invalid name: {name!r}; expected at most {most} bytes")
    return prefix_of(config) + name


def set_request(config: Config, name: str, task: Any, given: Mapping[str, object]) -> Request:
    """Return the request that creates a schedule, or replaces its settings.

    Args:
        given: the options of an entry of SCHEDULES, in lower case.

    Raises:
        TypeError, ValueError: an option is invalid, or the arguments do not fit the task.
    """
    if task.run_after is not None or replaces(task):
        raise ValueError(
            "invalid task; the task of a schedule can have neither run_after nor replace"
        )
    options = _parsed({**given, "task": task.module_path})
    schedule = schedule_for(config, options, task)
    check_size(schedule["job"]["body"])
    bind(task, options.args, options.kwargs)
    # Without this, a start that an operator has set could delay the new schedule.
    fields = as_request(schedule) | {"start": setting(None)}
    return operations.set_schedule(full_name(config, name), **fields)


def _parsed(given: Mapping[str, object]) -> ScheduleOptions:
    """Check the options like those in the settings. An error has their names in lower case."""
    try:
        return convert({name.upper(): value for name, value in given.items()}, ScheduleOptions)
    except msgspec.ValidationError as error:
        names = "|".join(ScheduleOptions.__struct_encode_fields__)
        text = re.sub(rf"\b({names})\b", lambda name: name[0].lower(), str(error))
        raise ValueError(f"invalid schedule: {text}") from None
