"""K1: the operations on each object are linearizable.

The fields listed in `locks`, `semaphores` and `jobs` are converted to operations of
`jepsen.models`, which `jepsen.linearizable` checks.

No client gets a response for the expiry of a session. It is added as an operation that may happen
at any time between the possible end of its TTL (or the request to close it) and the first response
that reports its end. After that, the session does nothing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from jepsen import models
from jepsen.checkers.reading import Call, Lifetimes, Rates, calls, is_stale
from jepsen.history import Line, Operation, Type
from jepsen.linearizable import judge
from jepsen.verdicts import Verdict

BUDGET_S: Final = 20.0
"""Time limit for the search on one key."""

LOCK_REFUSALS: Final = frozenset({"lock_held"})
RELEASE_REFUSALS: Final = frozenset({"stale_token", "not_holder"})
SEMAPHORE_REFUSALS: Final = frozenset({"semaphore_full"})
JOB_REFUSALS: Final = frozenset({"stale_token", "job_not_found"})


class _Linear:
    """Runs one search per key.

    Args:
        budget_s: time limit for one search.
    """

    def __init__(self, budget_s: float = BUDGET_S) -> None:
        self._budget_s = budget_s


class LinearLocks(_Linear):
    """K1: each lock is linearizable."""

    name = "K1 linearizable locks"

    def check(self, lines: Sequence[Line]) -> Verdict:
        keys = _of_sessions(lines, _lock_operations)
        return judge(self.name, models.lock(), keys, lines, self._budget_s)


class LinearSemaphores(_Linear):
    """K1: each semaphore is linearizable."""

    name = "K1 linearizable semaphores"

    def check(self, lines: Sequence[Line]) -> Verdict:
        keys = _of_sessions(lines, _semaphore_operations)
        return judge(self.name, models.semaphore(), keys, lines, self._budget_s)


class LinearJobs(_Linear):
    """K1: each job is linearizable."""

    name = "K1 linearizable jobs"

    def check(self, lines: Sequence[Line]) -> Verdict:
        jobs: dict[str, list[Operation]] = {}
        lost: dict[tuple[str, str], Call] = {}
        found: dict[tuple[str, str], str] = {}
        for call in calls(lines):
            verb = call.f.partition(".")[2]
            if call.f == "job.put":
                if call.is_ok:
                    operation = _operation(call, verb, frozenset())
                    if operation is not None:
                        jobs.setdefault(str(call.answer["job"]), []).append(operation)
                elif call.is_open:
                    lost[call.key, str(call.value.get("body"))] = call
            elif call.f == "job.reserve" and call.is_ok:
                for job in call.answer.get("jobs", ()):
                    id = str(job["job"])
                    found[call.key, str(job.get("body"))] = id
                    jobs.setdefault(id, []).append(_made(call, verb, {}, {"token": job["token"]}))
            elif call.f in {f"job.{one}" for one in JOB_VERBS}:
                operation = _operation(call, verb, JOB_REFUSALS)
                if operation is not None:
                    jobs.setdefault(str(call.value["job"]), []).append(operation)
        for place, call in lost.items():
            if place in found:
                jobs[found[place]].append(_made(call, "put", {}, None))
        known = {id: some for id, some in jobs.items() if any(o.f == "put" for o in some)}
        return judge(self.name, models.job(), known, lines, self._budget_s)


JOB_VERBS: Final = ("touch", "release", "fail", "delete", "cancel", "read")


def _of_sessions(
    lines: Sequence[Line], operations_of: Callable[[Call], Iterator[tuple[str, Operation]]]
) -> dict[str, list[Operation]]:
    """Return the operations on each object, with the ends of their sessions."""
    made = calls(lines)
    keys: dict[str, list[Operation]] = {}
    sessions: dict[str, set[str]] = {}
    for call in made:
        for key, operation in operations_of(call):
            keys.setdefault(key, []).append(operation)
            if call.session:
                sessions.setdefault(key, set()).add(call.session)
    _add_ends(keys, sessions, made, lines)
    return keys


def _lock_operations(call: Call) -> Iterator[tuple[str, Operation]]:
    """Return the operations of a call on each lock."""
    room, _, verb = call.f.partition(".")
    if room != "lock" or is_stale(call):
        return
    if verb in {"acquire_many", "release_many"}:
        if not call.may_have_happened:
            return
        given = {str(lock["name"]): lock for lock in call.answer.get("locks", ())}
        for lock in call.value.get("locks", ()):
            name, one = str(lock["name"]), verb.removesuffix("_many")
            value = {**lock, "session": call.session}
            result = None if call.is_open else dict(given.get(name, {}))
            yield name, _made(call, one, value, result)
        return
    refusals = {"acquire": LOCK_REFUSALS, "release": RELEASE_REFUSALS}
    operation = _operation(call, verb, refusals.get(verb, frozenset()))
    if operation is not None:
        yield call.key, operation


def _semaphore_operations(call: Call) -> Iterator[tuple[str, Operation]]:
    """Return the operation of a call on a semaphore."""
    room, _, verb = call.f.partition(".")
    if room != "semaphore" or is_stale(call):
        return
    refusals = {"acquire": SEMAPHORE_REFUSALS, "release": RELEASE_REFUSALS}
    operation = _operation(call, verb, refusals.get(verb, frozenset()))
    if operation is not None:
        yield call.key, operation


def _operation(call: Call, f: str, refusals: frozenset[str]) -> Operation | None:
    """Return an operation for a model; None if the response contains nothing about the object."""
    if call.is_open:
        return _made(call, f, call.value, None)
    if call.is_ok:
        return _made(call, f, call.value, call.answer)
    if call.code in refusals:
        return _made(call, f, call.value, {**call.answer, "code": call.code})
    return None


def _made(call: Call, f: str, value: Any, result: Any) -> Operation:
    return Operation(
        process=call.process,
        f=f,
        key=call.key,
        value=dict(value),
        result=None if result is None else dict(result),
        outcome=Type.INFO if call.is_open else Type.OK,
        start=call.start,
        end=call.end,
        start_ns=call.start_ns,
        end_ns=None if call.end is None else call.end_ns,
    )


def _add_ends(
    keys: Mapping[str, list[Operation]],
    sessions: Mapping[str, set[str]],
    made: Sequence[Call],
    lines: Sequence[Line],
) -> None:
    """Add the ends of sessions for every object that they may hold."""
    lifetimes = Lifetimes(lines, made, Rates.of(lines))
    times = [line.time_ns for line in lines]
    closes: dict[str, list[Call]] = {}
    for call in made:
        if call.f == "session.close" and call.may_have_happened:
            closes.setdefault(call.key, []).append(call)
    for key, operations in keys.items():
        for at, operation in enumerate(operations):
            lifetime = lifetimes.by_session.get(str(operation.value.get("session")))
            if operation.is_open and lifetime is not None and lifetime.ended is not None:
                # No operation of a session takes effect after its end.
                operations[at] = replace(operation, end=lifetime.ended.index)
        for session in sorted(sessions.get(key, ())):
            lifetime = lifetimes.by_session.get(session)
            until_ns = 0 if lifetime is None else lifetime.sure_until_ns
            closings = closes.get(session, ())
            # A session ends once: by a request to close it, or by its TTL.
            start = min([bisect_left(times, until_ns), *(call.start for call in closings)])
            ends = [call.end for call in closings if call.end is not None]
            if lifetime is not None and lifetime.ended is not None:
                ends.append(lifetime.ended.index)
            if start < len(lines):
                operations.append(_end(session, start, min(ends, default=None)))


def _end(session: str, start: int, end: int | None) -> Operation:
    """Create the operation that ends a session, between two lines; `end` is None if its end is
    unknown.
    """
    outcome = Type.INFO if end is None else Type.OK
    value = {"session": session}
    return Operation(-1, "end", "", value, None, outcome, start, end, start, end)
