"""Decide what becomes of a job or a task after its function has ended. This module has no I/O.

A task, a thread, a child process and a command each report an `Ended`. `decide` turns that into a `Decision`, and the
worker or the runner sends the decision to the cluster.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple, TypeAlias

from coterie.client.leases.holds import Reason, State
from coterie.errors import LockLost

ErrorClasses: TypeAlias = tuple[type[BaseException], ...]

How: TypeAlias = Literal[
    "returned", "incomplete", "skipped", "raised", "exited", "hindered", "unrepeatable"
]
"""How a function has ended.

- `returned`: its work is complete.
- `incomplete`: it has no error, but it was interrupted, or has read that its grant is in danger.
- `skipped`: it has not started, or a signal for all processes has ended it.
- `raised`: it has raised an error.
- `exited`: a coroutine has called `sys.exit`, which also stops its worker.
- `hindered`: its error is not its own fault. It has lost a lock, its process has died, or this worker cannot run it.
- `unrepeatable`: it has an error, and a retry would do harm or end in the same way.
"""

Decision: TypeAlias = Literal["done", "retry", "give up", "release", "cancelled"]
"""`retry` and `give up` count a failure. `release` and `cancelled` do not."""


class Ended(NamedTuple):
    """The end of a function. A handler can also return one, to report the end of a process that it has run.

    Attributes:
        waits_ms: if this worker cannot run the job, how long the job first waits for a worker of another version.
    """

    how: How
    error: BaseException | None = None
    result: Any = None
    waits_ms: int = 0


class Rules(NamedTuple):
    """The options that apply to one attempt.

    Attributes:
        retry_on: the classes of the function's own errors that are retried.
        has_retry: the function's own error or its time limit may be retried.
        is_last: no failure is retried. By default, the cluster applies that limit.
        is_endless: the function may have no end of its own, so a return after an interruption does not finish its work.
    """

    retry_on: ErrorClasses = (BaseException,)
    has_retry: bool = True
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
    is_allowed = reason == "limit" or isinstance(ended.error, rules.retry_on)
    is_retried = ended.how == "hindered" or (rules.has_retry and is_allowed)
    # The program must not hear that a job is given up if another worker may have that job.
    is_held = state in {"held", "grace"}
    return "retry" if not is_held or (is_retried and not rules.is_last) else "give up"


def ended_by(error: BaseException) -> Ended:
    """Return the end of a function that has raised an error. An outage or an operator causes a lost lock."""
    is_loss = isinstance(error, LockLost) or (
        isinstance(error, BaseExceptionGroup) and error.subgroup(LockLost) is not None
    )
    return Ended("hindered" if is_loss else "raised", error)


def checked_error_classes(option: str, given: object) -> ErrorClasses:
    """Return the value of `retry_on` as a tuple, or raise `ValueError`. None allows all exceptions."""
    if given is None:
        return (BaseException,)
    classes = tuple(given) if isinstance(given, list | tuple | set | frozenset) else (given,)
    for each in classes:
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise ValueError(
                f"invalid {option}: {each!r:.100}; expected classes of exceptions, such as (ConnectionError, TimeoutError)"
            )
    return classes
