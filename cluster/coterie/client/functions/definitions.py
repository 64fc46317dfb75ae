"""What `@app.job` records about a function. A mistake in its options is an error at the import, not at the first put."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from coterie.api import limits
from coterie.api.cron import parse_cron
from coterie.api.jobs import MaxFailures
from coterie.api.schedules import EVERY_MS_MIN, JITTER_MS_MAX, YEAR_MS, OverlapRule
from coterie.api.schema.durations import Length, delay_ms_of, ms_of, optional_ms
from coterie.api.schema.fields import Priority, is_printable_name
from coterie.client.functions.arguments import Arguments, result_decoder
from coterie.client.functions.flows import FLOW_NAME, Flow
from coterie.client.functions.hooks import OnGivenUp, check_on_given_up
from coterie.client.functions.limits import checked_option
from coterie.client.functions.retries import OwnRetries
from coterie.client.workers.decisions import ErrorClasses, checked_error_classes


class JobOptions(msgspec.Struct, frozen=True):
    """The arguments of `Tube.put` that all jobs of a function have."""

    priority: int
    ttr: Length
    keep: Length | None
    max_failures: int | None
    retry_delay: Length | None
    retry_delay_max: Length | None

    def as_view(self) -> dict[str, Any]:
        """Return the options as members of a `JobTemplate`, or raise `ValueError`."""
        most_ms = limits.JOB_LENGTH_MS_MAX
        retry = {
            "max_failures": checked_option("max_failures", self.max_failures, MaxFailures | None),
            "delay_ms": optional_ms(self.retry_delay, "retry_delay", least_ms=1, most_ms=most_ms),
            "delay_max_ms": optional_ms(
                self.retry_delay_max, "retry_delay_max", least_ms=1, most_ms=most_ms
            ),
        }
        return {
            "priority": checked_option("priority", self.priority, Priority),
            "ttr_ms": ms_of(self.ttr, "ttr", least_ms=1_000, most_ms=most_ms),
            "keep_ms": optional_ms(self.keep, "keep", most_ms=most_ms),
            "retry": None if set(retry.values()) == {None} else retry,
        }


class Timing(msgspec.Struct, frozen=True):
    """The arguments of `Schedule.set` that say when a function runs."""

    cron: str | None
    timezone: str | None
    every: Length | None
    overlap: OverlapRule | None
    jitter: Length | None

    def as_view(self) -> dict[str, Any] | None:
        """Return the options as members of a `ScheduleSummary`, or None without a schedule; or raise `ValueError`."""
        if self.cron is not None and self.every is not None:
            raise ValueError("cron and every exclude each other; remove one")
        if self.cron is None and self.timezone is not None:
            raise ValueError("timezone needs cron")
        if self.cron is None and self.every is None:
            if self.overlap is not None or self.jitter is not None:
                raise ValueError("overlap and jitter need cron or every")
            return None
        parsed = None if self.cron is None else parse_cron(self.cron, self.timezone)
        return {
            "cron": parsed and parsed.cron,
            "timezone": parsed and parsed.timezone,
            "every_ms": optional_ms(self.every, "every", least_ms=EVERY_MS_MIN, most_ms=YEAR_MS),
            "overlap": checked_option("overlap", self.overlap or "skip", OverlapRule),
            "jitter_ms": optional_ms(self.jitter, "jitter", most_ms=JITTER_MS_MAX) or 0,
        }


class FailureOptions(NamedTuple):
    """The options of a function or an app that apply in the worker, after a failure. None is no choice."""

    max_failures: int | None
    retry_on: ErrorClasses | None
    on_given_up: OnGivenUp | None

    @classmethod
    def checked(
        cls, max_failures: int | None, retry_on: object, on_given_up: OnGivenUp | None
    ) -> FailureOptions:
        """Return the options, or raise `ValueError` or `TypeError`."""
        checked_option("max_failures", max_failures, MaxFailures | None)
        if on_given_up is not None:
            check_on_given_up(on_given_up)
        return cls(max_failures, checked_error_classes("retry_on", retry_on), on_given_up)

    def over(self, defaults: FailureOptions) -> FailureOptions:
        """Return these options, with a default for each one that is None."""
        pairs = zip(self, defaults, strict=True)
        return FailureOptions._make(other if own is None else own for own, other in pairs)


class Definition:
    """A function with its options. The arguments and the errors are those of `App.job`.

    Attributes:
        path: the module and the name of the function, for errors.
        limit_ms: the time limit of an attempt, or None.
        on_failure: its own options for failures, and those of its app.
        retries: what these and its `options` say about retries.
        schedule: its schedule with the members of a `ScheduleSummary`, or None.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        name: str | None,
        tube: str,
        options: JobOptions,
        timing: Timing,
        max_run_time: Length | None,
        on_failure: FailureOptions,
    ):
        if not callable(function):
            raise TypeError(
                f'invalid function: {function!r}; name each option, as in @app.job(tube="mail")'
            )
        own_name = getattr(function, "__name__", None)
        self.function, self.options = function, options
        self.path = f"{getattr(function, '__module__', '')}.{own_name}"
        self.name = checked_name("name", own_name if name is None else name)
        if self.name == FLOW_NAME:
            raise ValueError(f'invalid name: "{FLOW_NAME}"; flows use it, so choose another')
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(
                f"{self.name} is a generator function, which would never run; remove yield"
            )
        self.arguments = Arguments(self.name, function)
        self.tube = checked_name("tube", tube)
        self.limit_ms = optional_ms(max_run_time, "max_run_time", least_ms=1)
        job = {"tube": tube, "name": self.name, "body": {}, **options.as_view()}
        self.on_failure = on_failure
        choices = job["retry"], on_failure.retry_on, on_failure.max_failures
        self.retries = OwnRetries(
            any(each is not None for each in choices), on_failure.max_failures
        )
        self.schedule = timing.as_view()
        if self.schedule is not None:
            self.schedule["job"] = job
            try:
                self.arguments.decode(b"{}")
            except TypeError as error:
                raise TypeError(f"{error}; a schedule passes none, so give it a default") from None

    @cached_property
    def decode_result(self) -> Callable[[Any], Any]:
        """Converts a stored result to the function's return type. Other jobs do not need that annotation."""
        return result_decoder(self.name, self.function, without=Flow)

    def options_of_part(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options of `using` as JSON values, or raise `ValueError`. A flow would be refused only in its worker."""
        if wrong := [name for name in ("key", "replace", "at") if given.get(name)]:
            raise ValueError(f"{wrong[0]}: a part cannot have it; pass it to the put of its flow")
        shared = {name: given[name] for name in given.keys() & JobOptions.__struct_fields__}
        if shared:
            msgspec.structs.replace(self.options, **shared).as_view()
        options = {
            name: value if name in {"priority", "max_failures"} else f"{ms_of(value, name)}ms"
            for name, value in shared.items()
        }
        if "delay" in given:
            options["delay"] = f"{delay_ms_of(given['delay'])}ms"
        if "group" in given:
            options["group"] = checked_name("group", given["group"])
        return options


def checked_name(option: str, name: object) -> str:
    """Return a name that the cluster accepts, or raise `ValueError`."""
    if not (isinstance(name, str) and is_printable_name(name)):
        most = limits.NAME_BYTES_MAX
        raise ValueError(
            f"invalid {option}: {name!r:.100}; expected 1 to {most} bytes of printable text"
        )
    return name
