"""The OPTIONS of a backend. The tutorial describes them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from functools import cached_property
from pathlib import Path
from pkgutil import resolve_name
from ssl import SSLContext
from typing import Annotated, Any, ClassVar, TypeVar

import msgspec
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from msgspec import Meta

from coterie.api.cron import parse_cron
from coterie.api.jobs import GroupLimit, RateLimit
from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.schedules import OverlapRule
from coterie.api.schema.converting import convert
from coterie.api.schema.durations import ms_of
from coterie.api.schema.fields import is_printable_name
from coterie.client.functions.declarations import schedule_prefix
from coterie.client.workers import unknown_jobs
from coterie.client.workers.decisions import ErrorClasses, checked_error_classes
from coterie.django.compat import tasks
from coterie.django.discovery import find_tasks

S = TypeVar("S", bound="Section")

TUBE_HINT = (
    f'use 1 to {NAME_BYTES_MAX} bytes for PREFIX and queue together, printable and without "~"'
)
_PREFIX_HINT = (
    'in a new project, set it to a name such as "shop/" that no other project or environment uses; '
    'if the project has already used the cluster without it, set it to "" to keep its tasks and schedules'
)


class InvalidOption(ImproperlyConfigured):
    """A mistake in the OPTIONS. `where` is a Python expression for its place in the settings."""

    def __init__(self, where: str, problem: str, hint: str) -> None:
        super().__init__(f"{where}: {problem}; {hint}")
        self.where, self.problem, self.hint = where, problem, hint


def suggestion(name: object, known: Iterable[str]) -> str:
    """Return a hint for an unknown name."""
    names = sorted(known)
    close = get_close_matches(str(name).lower(), [one.lower() for one in names], 1)
    if close:
        return f'did you mean "{next(one for one in names if one.lower() == close[0])}"?'
    return f"use one of: {', '.join(names)}"


def is_tube_name(text: str) -> bool:
    """Return whether a tube with this name can be part of a result id, in which `~` means `/`."""
    return is_printable_name(text) and "~" not in text


class Section(msgspec.Struct, frozen=True, rename="upper"):
    """A dict in the settings."""

    # The range of each duration.
    DURATIONS: ClassVar[Mapping[str, tuple[str, str]]] = {
        "keep": ("0s", "366d"),
        "ttr": ("1s", "366d"),
        "retry_delay": ("1ms", "366d"),
        "retry_delay_max": ("1ms", "366d"),
        "time_limit": ("1ms", "366d"),
        "unknown_task_timeout": ("0s", "366d"),
        "per": ("1ms", "366d"),
        "every": ("1s", "366d"),
        "jitter": ("0s", "1d"),
    }

    def __post_init__(self) -> None:
        for field in msgspec.structs.fields(self):
            value = getattr(self, field.name)
            if field.name in self.DURATIONS and value is not field.default:
                least_ms, most_ms = map(ms_of, self.DURATIONS[field.name])
                ms_of(value, field.encode_name, least_ms=least_ms, most_ms=most_ms)


class TaskOptions(Section, frozen=True):
    """The options that a task, a queue and the backend can have."""

    keep: Any = "1d"
    ttr: Any = "60s"
    retries: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    retry_on: Any = None
    retry_delay: Any = None
    retry_delay_max: Any = None
    time_limit: Any = None
    group_argument: str | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        self.retried_errors()

    def retried_errors(self) -> ErrorClasses | None:
        """Return the classes of RETRY_ON, or raise `ValueError`."""
        return checked_error_classes("RETRY_ON", _imported(self.retry_on))


def _imported(value: object) -> object:
    """Return the value of RETRY_ON with an object for each dotted path."""
    if isinstance(value, list | tuple | set | frozenset):
        return [*map(_imported, value)]
    try:
        # Django's `import_string` cannot find a class inside of a class, such as "shop.models.Order.DoesNotExist".
        return resolve_name(value) if isinstance(value, str) else value
    except (AttributeError, ImportError, ValueError) as error:
        raise ValueError(
            f'invalid RETRY_ON: {error}; expected a path such as "smtplib.SMTPException" or "builtins.OSError"'
        ) from None


class QueueOptions(TaskOptions, frozen=True):
    """An entry of PER_QUEUE."""

    group_limit: GroupLimit | None = None
    rate: RateLimit | None = None
    per: Any = None

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.per is not None and self.rate is None:
            raise ValueError("PER requires RATE")


class ScheduleOptions(Section, frozen=True):
    """An entry of SCHEDULES."""

    task: str
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    queue: str | None = None
    cron: str | None = None
    every: Any = None
    time_zone: str | None = None
    overlap: OverlapRule = "skip"
    jitter: Any = 0

    def __post_init__(self) -> None:
        super().__post_init__()
        if (self.cron is None) == (self.every is None):
            raise ValueError("expected either CRON or EVERY")
        if self.cron is None and self.time_zone is not None:
            raise ValueError("TIME_ZONE requires CRON")
        self.cron_and_zone()

    def cron_and_zone(self) -> tuple[str | None, str | None]:
        """Return both as the cluster stores them; None for an interval."""
        if self.cron is None:
            return None, None
        default = None if "TZ=" in self.cron else settings.TIME_ZONE
        parsed = parse_cron(self.cron, self.time_zone or default)
        return parsed.cron, parsed.timezone


class Options(TaskOptions, frozen=True):
    """The OPTIONS themselves."""

    endpoints: str | tuple[str, ...] | None = None
    tls: Any = None
    token: Any = None
    prefix: str = ""
    modules: tuple[str, ...] = ()
    unknown_task_timeout: Any = unknown_jobs.TIMEOUT
    enqueue_on_commit: bool = True
    cluster_in_tests: bool = False
    per_queue: dict[str, Any] = {}
    per_task: dict[str, Any] = {}
    schedules: dict[str, Any] = {}

    def __post_init__(self) -> None:
        super().__post_init__()
        if not isinstance(self.tls, SSLContext | str | Path | None):
            raise ValueError("invalid TLS; expected an SSLContext, or the file of a CA")
        is_text = isinstance(self.token, str) and self.token.strip().isprintable()
        if not (is_text or isinstance(self.token, Path | None)):
            raise ValueError("invalid TOKEN; expected one line of text, or the Path of a file")
        for name in self.modules:
            if not all(name.split(".")):
                raise ValueError(f'invalid name in MODULES: "{name}"; expected one like shop.jobs')


class Config:
    """The settings of a backend, and its tasks.

    Args:
        queues: its QUEUES; if there are none, any queue without "/" is allowed.

    Raises:
        InvalidOption: PREFIX is missing, or an option is unknown or has an invalid value.
    """

    def __init__(self, alias: str, queues: set[str], options: Mapping[str, Any]) -> None:
        self.alias, self.queues, self._given = alias, queues, options
        self.options = self._parse(options, Options)
        # With the same default, two projects would take each other's tasks, and delete each other's schedules.
        if "PREFIX" not in options:
            raise InvalidOption(self.where(), "PREFIX is missing", _PREFIX_HINT)
        self.per_queue = self._parse_all(self.options.per_queue, QueueOptions, "PER_QUEUE")
        self.per_task = self._parse_all(self.options.per_task, TaskOptions, "PER_TASK")
        self.schedules = self._parse_all(self.options.schedules, ScheduleOptions, "SCHEDULES")
        self._task_options: dict[tuple[str | None, str | None], TaskOptions] = {}

    @cached_property
    def tasks(self) -> Mapping[str, Any]:
        """The tasks that workers can run, by path."""
        return find_tasks(self.options.modules)

    @property
    def known_queues(self) -> list[str]:
        """The QUEUES; without them, the default queue and those with options."""
        return sorted(self.queues or {tasks.DEFAULT_TASK_QUEUE_NAME, *self.per_queue})

    def allows(self, queue: str) -> bool:
        """Return whether tasks may use a queue."""
        # With the prefix "shop/", the queue "staging/default" would be a tube of the prefix "shop/staging/".
        return queue in self.queues if self.queues else "/" not in queue

    def queue_hint(self, queue: str) -> str:
        """Return a hint for a queue that is not allowed."""
        if not self.queues:
            return 'a queue with "/" in its name must be in QUEUES'
        return f"add it to QUEUES, or {suggestion(queue, self.queues)}"

    @property
    def schedule_prefix(self) -> str:
        """The start of the names of its schedules in the cluster, by which a deployment recognizes them."""
        return schedule_prefix(self.tube(self.alias))

    def tube(self, queue: str) -> str:
        """Return the name of the tube of a queue."""
        return self.options.prefix + queue

    def queue_of(self, tube: str) -> str | None:
        """Return the queue of a tube; None if the tube does not belong to this backend."""
        queue = tube.removeprefix(self.options.prefix)
        is_own = is_tube_name(tube) and self.tube(queue) == tube and self.allows(queue)
        return queue if is_own else None

    def options_of(self, queue: str, path: str) -> TaskOptions:
        """Return the options of a task. Its own override those of its queue, and these the backend's."""
        per_queue, per_task = self.options.per_queue, self.options.per_task
        # A job can have any path, so only the names in the settings are keys.
        key = queue if queue in per_queue else None, path if path in per_task else None
        if (found := self._task_options.get(key)) is None:
            merged = {**self._given, **per_queue.get(queue, {}), **per_task.get(path, {})}
            found = self._task_options[key] = convert(merged, TaskOptions)
        return found

    def where(self, *keys: str) -> str:
        """Return the place of an option in the settings."""
        return "TASKS" + "".join(f'["{key}"]' for key in (self.alias, "OPTIONS", *keys))

    def _parse_all(self, given: Mapping[str, Any], kind: type[S], key: str) -> dict[str, S]:
        return {name: self._parse(value, kind, key, name) for name, value in given.items()}

    def _parse(self, given: object, kind: type[S], *keys: str) -> S:
        where, names = self.where(*keys), kind.__struct_encode_fields__
        for name in given if isinstance(given, Mapping) else ():
            if name not in names:
                raise InvalidOption(where, f'unknown option "{name}"', suggestion(name, names))
        try:
            return convert(given, kind)
        except msgspec.ValidationError as error:
            problem, _, hint = str(error).partition("; ")
            hint = hint or "see the options in Coterie's tutorial for Django"
            raise InvalidOption(where, problem, hint) from None
