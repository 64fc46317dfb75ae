"""K7: no job is lost, reserved early, reserved by two workers at once, or ended twice.

Only certain puts, reservations and ends are judged; every body is unique in a history.

| f | key | invoke | ok |
|---|---|---|---|
| `job.put` | tube | `body` (unique), `delay_ms` (0), `ttr_ms` (60000), `key` | `job`; refused: `code` |
| `job.reserve` | tube | `wait_ms`, `limit`, `session` (optional) | `jobs: [{job, body, token}]` |
| `job.touch` | tube | `job`, `token` | – |
| `job.release` | tube | `job`, `token`, `delay_ms` (0) | – |
| `job.fail` | tube | `job`, `token` | – |
| `job.retry` | tube | `ids` or `state` | `retried` |
| `job.delete` | tube | `job`, `token` | –; refused: `code` (`stale_token`, `job_not_found`) |
| `job.cancel` | tube | `job` | `cancelled` |
| `job.read` | tube | `job` | `job`, `state`, `body`; gone: `code` `job_not_found` |
| `job.list` | tube | – | `jobs: [{job, state, body}]`: every live job of the tube, all pages of all states |

Total queue: at the end, after draining, there is one `job.list` of each tube. If a worker
disconnects while it waits, there may be a reservation that no client knows of; it ends after its
TTR. The session of a reservation must be in the history. Jobs stay in their tube (without dead
letters, or those are listed too).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from jepsen.checkers.reading import (
    Call,
    Hold,
    Lifetimes,
    Rates,
    Violations,
    calls,
    counted,
    overlaps,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict

TTR_MS: Final = 60_000
"""Default TTR of a job."""

ENDS: Final = frozenset({"job.delete", "job.release", "job.fail"})


@dataclass(slots=True)
class JobHistory:
    """The operations on one job.

    Attributes:
        reserves: its reservations, with the token of each.
        actions: all operations on its id.
    """

    job: int
    put: Call | None = None
    body: Any = None
    reserves: list[tuple[Call, int]] = field(default_factory=list)
    actions: list[Call] = field(default_factory=list)

    def calls_of(self, f: str) -> list[Call]:
        """Return its operations `f` that took effect or may have."""
        return [call for call in self.actions if call.f == f and call.may_have_happened]


class Jobs:
    """K7: a job exists until it ends once, and has at most one worker at a time."""

    name = "K7 jobs"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        jobs = histories_of(made, complaints)
        retries = [c for c in made if c.f == "job.retry" and c.may_have_happened]
        for history in jobs.values():
            _ended_once(history, complaints)
            _early(history, retries, rates, complaints)
            _stale(history, complaints)
        for one, other in overlaps(job_holds(jobs.values(), lifetimes, rates)):
            complaints.add(
                (
                    f"job {one.what[1]} is reserved with token {one.token} and with token "
                    f"{other.token}"
                ),
                one.call,
                other.call,
            )
        _cancelled_while_held(jobs, lifetimes, rates, complaints)
        _lost(jobs, made, complaints)
        puts = sum(history.put is not None for history in jobs.values())
        reserves = sum(len(history.reserves) for history in jobs.values())
        return complaints.verdict(
            f"{counted(puts, 'acknowledged put')}, {counted(reserves, 'reservation')} of "
            f"{counted(len(jobs), 'job')}",
            str(rates),
            seen=puts,
        )


def histories_of(made: Sequence[Call], complaints: Violations) -> dict[int, JobHistory]:
    """Return the jobs by id. Report bodies that were never put, or that occur in two jobs."""
    jobs: dict[int, JobHistory] = {}
    puts: dict[tuple[str, str], Call] = {}
    ids: dict[tuple[str, str], tuple[int, Call]] = {}

    def meet(job: int, tube: str, body: Any, call: Call) -> JobHistory:
        history = jobs.setdefault(job, JobHistory(job))
        if body is None:
            return history
        history.body = body
        place = (tube, str(body))
        put = puts.get(place)
        if put is None or put.start_ns > call.end_ns:
            complaints.add(f"job {job} of {tube!r} has a body that was never put: {body!r}", call)
        other, first = ids.setdefault(place, (job, call))
        if other != job:
            complaints.add(
                f"one put of {body!r} has made two jobs, {other} and {job}", put, first, call
            )
        return history

    for call in made:
        if call.f == "job.put" and call.may_have_happened:
            puts.setdefault((call.key, str(call.value.get("body"))), call)
    for call in made:
        if call.f == "job.put" and call.is_ok:
            meet(int(call.answer["job"]), call.key, call.value.get("body"), call).put = call
        elif call.f == "job.reserve" and call.is_ok:
            for job in call.answer.get("jobs", ()):
                history = meet(int(job["job"]), call.key, job.get("body"), call)
                history.reserves.append((call, int(job["token"])))
        elif call.f == "job.list" and call.is_ok:
            for job in call.answer.get("jobs", ()):
                meet(int(job["job"]), call.key, job.get("body"), call)
        elif call.f.startswith("job.") and "job" in call.value:
            body = call.answer.get("body") if call.f == "job.read" and call.is_ok else None
            job_id = int(call.value["job"])
            meet(job_id, call.key, body, call).actions.append(call)
    return jobs


def _is_end(call: Call) -> bool:
    """Return whether the call has certainly ended the job."""
    if call.f == "job.cancel":
        return call.is_ok and bool(call.answer.get("cancelled"))
    return call.f == "job.delete" and call.is_ok


def _ended_once(history: JobHistory, complaints: Violations) -> None:
    """A job ends at most once, and is not reserved afterwards."""
    ends = [call for call in history.actions if _is_end(call)]
    if len(ends) > 1:
        complaints.add(f"job {history.job} was ended twice", *ends[:2])
    for end in ends:
        for reserve, token in history.reserves:
            if reserve.start_ns > end.end_ns:
                complaints.add(
                    f"job {history.job} was reserved with token {token} after its end", end, reserve
                )
        for call in history.actions:
            if call.f == "job.read" and call.is_ok and call.start_ns > end.end_ns:
                complaints.add(f"job {history.job} exists after its end", end, call)


def _early(
    history: JobHistory, retries: Sequence[Call], rates: Rates, complaints: Violations
) -> None:
    """A job is not reserved before its delay is over, unless it was retried."""
    delays = [call for call in history.calls_of("job.release") if call.is_ok]
    delays += [history.put] if history.put is not None else []
    retried = [
        c
        for c in retries
        if history.job in c.value.get("ids", ()) or c.value.get("state") == "delayed"
    ]
    for delayed in delays:
        delay_ms = int(delayed.value.get("delay_ms") or 0)
        token = int(delayed.value.get("token") or 0)
        due_ns = delayed.start_ns + rates.surely_ns(delay_ms)
        for reserve, newer in history.reserves:
            if newer <= token or reserve.end_ns >= due_ns:
                continue
            if any(k.end_ns > delayed.start_ns and k.start_ns < reserve.end_ns for k in retried):
                continue
            complaints.add(
                f"job {history.job} was reserved {(due_ns - reserve.end_ns) // 1_000_000} ms before "
                f"its delay of {delay_ms} ms was over",
                delayed,
                reserve,
            )


def _stale(history: JobHistory, complaints: Violations) -> None:
    """The token of an earlier reservation is refused."""
    for call in history.actions:
        if call.f not in ENDS | {"job.touch"} or not call.is_ok:
            continue
        token = int(call.value.get("token") or 0)
        for reserve, newer in history.reserves:
            if newer > token and reserve.end_ns < call.start_ns:
                complaints.add(
                    f"{call.f} of job {history.job} was accepted with token {token}, although it had "
                    f"been reserved with token {newer}",
                    reserve,
                    call,
                )


def job_holds(jobs: Iterable[JobHistory], lifetimes: Lifetimes, rates: Rates) -> Iterator[Hold]:
    """Return the reservations, from their responses until they may have ended."""
    for history in jobs:
        put = history.put
        for reserve, token in history.reserves:
            ttr_ms = TTR_MS if put is None else int(put.value.get("ttr_ms") or TTR_MS)
            for job in reserve.answer["jobs"]:
                if job["job"] == history.job:
                    ttr_ms = int(job.get("ttr_ms") or ttr_ms)
            until_ns = reserve.start_ns + rates.surely_ns(ttr_ms)
            for call in history.actions:
                if call.value.get("token") == token and call.f == "job.touch" and call.is_ok:
                    until_ns = max(until_ns, call.start_ns + rates.surely_ns(ttr_ms))
            for call in history.actions:
                if call.value.get("token") == token and call.f in ENDS:
                    until_ns = min(until_ns, call.start_ns)
            if reserve.session:
                until_ns = min(until_ns, lifetimes.held_until_ns(reserve.session))
            what = ("job", str(history.job))
            yield Hold(what, reserve.session, token, reserve, reserve.end_ns, until_ns)


def _cancelled_while_held(
    jobs: Mapping[int, JobHistory], lifetimes: Lifetimes, rates: Rates, complaints: Violations
) -> None:
    """A reserved job cannot be cancelled."""
    for hold in job_holds(jobs.values(), lifetimes, rates):
        for call in jobs[int(hold.what[1])].actions:
            if call.f == "job.cancel" and _is_end(call) and hold.covers(call):
                complaints.add(
                    (
                        f"job {hold.what[1]} was cancelled while it was reserved with token "
                        f"{hold.token}"
                    ),
                    hold.call,
                    call,
                )


def _lost(jobs: Mapping[int, JobHistory], made: Sequence[Call], complaints: Violations) -> None:
    """Total queue: every job that was put has ended, may have ended, or is listed at the end."""
    lists: dict[str, Call] = {}
    for call in made:
        if call.f == "job.list" and call.is_ok:
            lists[call.key] = call
    for history in jobs.values():
        put = history.put
        if put is None or put.key not in lists:
            continue
        last = lists[put.key]
        if put.end_ns > last.start_ns:
            continue
        if any(
            call.f in {"job.delete", "job.cancel"}
            and call.may_have_happened
            and (call.is_open or _is_end(call))
            for call in history.actions
        ):
            continue
        listed = {int(job["job"]) for job in last.answer.get("jobs", ())}
        if history.job not in listed:
            complaints.add(f"job {history.job} of {put.key!r} is lost: {history.body!r}", put, last)
