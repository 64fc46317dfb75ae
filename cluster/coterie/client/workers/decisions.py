"""Decide what becomes of a job or a task after its function has ended. This module has no I/O.

A task, a thread, a child process and a command each report an `Ended`. `decide` turns that into a `Decision`, and the
worker or the runner sends the decision to the cluster.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple, TypeAlias

from coterie.client.leases.holds import Reason, State
from coterie.errors import CoterieError, LockLost, PutIncomplete, Refused

ErrorClasses: TypeAlias = tuple[type[BaseException], ...]

# Without a limit of failures, a function that keeps crashing its process or losing its lock gets this many runs.
HINDERED_RUNS = 3

How: TypeAlias = Literal[
    "returned", "incomplete", "skipped", "raised", "exited", "hindered", "unrepeatable"
]
"""How a function has ended.

- `returned`: its work is complete.
- `incomplete`: it has no error, but it was interrupted, or has read that its grant is in danger.
- `skipped`: it has not started, or a signal for all processes has ended it.
- `raised`: it has raised an error.
- `exited`: a coroutine has called `sys.exit`, which also stops its worker.
- `hindered`: its error is not its own fault. It has lost a lock or met an outage, its process has died, or this worker
  cannot run it.
- `unrepeatable`: it has an error, and a retry would do harm or end in the same way.
"""

Decision: TypeAlias = Literal["done", "retry", "give up", "release", "cancelled"]
"""`retry` and `give up` count a failure. `release` and `cancelled` do not."""


class Ended(NamedTuple):
    """The end of a function. A handler can also return one, to report the end of a process that it has run.

    Attributes:
        waits_ms: if this worker cannot run the job, how long the job first waits for a worker of another version.
        is_listed: whether the function's `retry_on` lists the error; None without that option.
        waits_for_stop: a stop may have caused the error, so the decision waits briefly for its signal.
    """

    how: How
    error: BaseException | None = None
    result: Any = None
    waits_ms: int = 0
    is_listed: bool | None = None
    waits_for_stop: bool = True


class Rules(NamedTuple):
    """The options that apply to one attempt.

    Attributes:
        has_retry: the function's own error or its time limit may be retried.
        has_rerun: a function that was hindered may be retried.
        has_own_retry: the function may ask for a retry itself, by a release with an error.
        is_last: no failure is retried. By default, the cluster applies that limit.
        is_endless: the function may have no end of its own, so a return after an interruption does not finish its work.
    """

    has_retry: bool = True
    has_rerun: bool = True
    has_own_retry: bool = True
    is_last: bool = False
    is_endless: bool = False


def decide(
    ended: Ended,
    rules: Rules,
    reason: Reason | None = None,
    *,
    is_stopping: bool = False,
    state: State = "held",
) -> Decision:
    """Return the decision on an attempt.

    Args:
        reason: the first reason for which the function was interrupted.
        is_stopping: its worker is stopping. systemd and Ctrl-C signal all processes, so the stop may have
            caused the error by killing a subprocess.
        state: the state of its grant; `free` if the function has ended its job or task itself.
    """
    if ended.how == "returned" and not (rules.is_endless and reason and state != "free"):
        return "done"
    if ended.how == "unrepeatable":
        return "give up"
    if reason == "cancel":
        return "cancelled"
    is_excused = reason is not None or is_stopping or ended.error is None
    # A function that exits causes the stop itself, and would end one worker after the other.
    has_failed = reason == "limit" or ended.how == "exited" or not is_excused
    if ended.how == "skipped" or not has_failed:
        return "release"
    return "retry" if _is_retried(ended, rules, reason) and not rules.is_last else "give up"


def _is_retried(ended: Ended, rules: Rules, reason: Reason | None) -> bool:
    if reason == "limit":
        return rules.has_retry
    if ended.how != "hindered":
        return rules.has_retry and ended.is_listed is not False
    # A job that no worker can run has done nothing, and a deployment may still bring its function.
    return rules.has_rerun or bool(ended.waits_ms or (rules.has_retry and ended.is_listed))


def ended_by(error: BaseException) -> Ended:
    """Return the end of a function that has raised an error."""
    return Ended("hindered" if _is_hindrance(error) else "raised", error)


def _is_hindrance(error: object) -> bool:
    """Return whether an outage, a lack of capacity or an operator has caused an error of Coterie."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_hindrance, error.exceptions))
    if isinstance(error, PutIncomplete):
        # The later errors may only say that their jobs were not sent.
        return _is_hindrance(next(each for each in error.results if isinstance(each, Exception)))
    is_passing = isinstance(error, CoterieError) and error.retryable
    return isinstance(error, LockLost) or (is_passing and not isinstance(error, Refused))


def checked_error_classes(option: str, given: object) -> ErrorClasses | None:
    """Return the value of `retry_on` as a tuple, or raise `ValueError`. None stays None."""
    if given is None:
        return None
    classes = tuple(given) if isinstance(given, list | tuple | set | frozenset) else (given,)
    for each in classes:
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise ValueError(
                f"invalid {option}: {each!r:.100}; expected classes of exceptions, such as (ConnectionError, TimeoutError)"
            )
    return classes
