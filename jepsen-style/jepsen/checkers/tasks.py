"""K8: a task has one worker at a time, shares differ by at most one, and the due times of schedules follow their policy.

Only tasks that workers certainly had, and the contents of reads, are judged.

| f | key | invoke | ok |
|---|---|---|---|
| `task.put` | pool | `tasks: [{id, data}]`, `give_back`, `cap` | – |
| `task.work` | pool | `session`, `limit`, `wait_ms` | `share`, `tasks: [{id, token}]`, `given_back: [{id, token}]` |
| `task.finish` | pool | `session`, `tasks: [{id, token}]` | `finished: [id]`, `refused` |
| `task.release` | pool | `session`, `tasks: [{id, token}]` | `released: [id]`, `refused` |
| `task.leave` | pool | `session` | – |
| `task.remove` | pool | `id` | – |
| `task.read` | pool | – | `share`, `sessions: [{session, held, share}]`, `free_count` |
| `schedule.set` | schedule | its settings | – |
| `schedule.read` | schedule | – | `every_ms`, `overlap`, `fired`, `skipped`, `missed`, `next_due_at_ms`, `buffered_due_at_ms`, `runs: [{job, due_at_ms}]` |

The response of `Work` contains all tasks of the session, not only new ones. A session uses a pool
from one process at a time. Due times are in wall time.

Due times are counted between two reads: the number of started, skipped, missed and buffered due times must
equal the number of due times from the first read's `next_due_at_ms` to the second's, whatever happened to
nodes. There is one exception: if the wall clock is set back by over a minute, the schedule goes back
with it. Around a fault of wall clocks, a difference of that size is accepted, but no smaller one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import filterfalse, pairwise
from typing import Final

from jepsen.checkers.reading import (
    FOR_EVER_NS,
    MS,
    Call,
    Hold,
    Lifetimes,
    Rates,
    Violations,
    calls,
    counted,
    is_stale,
    overlaps,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict

# The least difference after a step of over a minute: some of its due times run, or are in the catch-up window.
STEP_MS_LEAST: Final = 45_000

# Nodes remember the last reports of each other's clocks, and a step takes effect only with a leader.
STEP_LATE_NS_MOST: Final = 30_000 * MS


class Tasks:
    """K8: one worker for each task, fair shares, and due times according to the schedule."""

    name = "K8 tasks"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        pools = sorted({call.key for call in made if call.f.startswith("task.")})
        holds = 0
        reads = due_times = 0
        for pool in pools:
            some = [call for call in made if call.key == pool and call.f.startswith("task.")]
            held = list(_task_holds(pool, some, lifetimes))
            holds += len(held)
            for one, other in overlaps(held):
                complaints.add(
                    f"task {one.what[2]!r} of {pool!r} is held by {one.session} with token "
                    f"{one.token} and by {other.session} with token {other.token}",
                    one.call,
                    other.call,
                )
            _done_once(pool, some, complaints)
            _given(pool, some, complaints)
            views = [call for call in some if call.f == "task.read" and call.is_ok]
            reads += len(views)
            _reads(pool, views, complaints)
        for name in sorted({call.key for call in made if call.f == "schedule.read"}):
            some = [call for call in made if call.key == name and call.f.startswith("schedule.")]
            views = [call for call in some if call.f == "schedule.read" and call.is_ok]
            views = sorted(filterfalse(is_stale, views), key=lambda call: call.end_ns)
            reads += len(views)
            _runs(name, views, complaints)
            due_times += _due_times(name, some, views, _wrong_clocks(lines), complaints)
        return complaints.verdict(
            f"{counted(holds, 'grant')} of {counted(len(pools), 'pool')}, {counted(reads, 'read')}, "
            f"{counted(due_times, 'due time')} counted",
            str(rates),
            seen=holds,
        )


def _task_holds(
    pool: str,
    some: Sequence[Call],
    lifetimes: Lifetimes,
) -> Iterator[Hold]:
    """Return the grants, from their responses until their worker may have lost them."""
    removed: dict[str, list[int]] = {}
    given: dict[tuple[str, int], int] = {}
    works: dict[str, list[Call]] = {}
    for call in some:
        if call.f == "task.remove":
            removed.setdefault(str(call.value.get("id")), []).append(call.start_ns)
        elif call.f in {"task.finish", "task.release"}:
            for task in call.value.get("tasks", ()):
                place = (str(task["id"]), int(task["token"]))
                given[place] = min(given.get(place, call.start_ns), call.start_ns)
        elif call.f in {"task.work", "task.leave"}:
            works.setdefault(call.session, []).append(call)
    seen: set[tuple[str, int]] = set()
    for call in some:
        if call.f != "task.work" or not call.is_ok:
            continue
        for task in call.answer.get("tasks", ()):
            id, token = str(task["id"]), int(task["token"])
            if (id, token) in seen:
                continue
            seen.add((id, token))
            ends = [lifetimes.held_until_ns(call.session), given.get((id, token), FOR_EVER_NS)]
            ends += [ns for ns in removed.get(id, ()) if ns > call.start_ns]
            ends += [
                later.start_ns
                for later in works[call.session]
                if later.start_ns > call.start_ns and not _still_has(later, token)
            ]
            yield Hold(("task", pool, id), call.session, token, call, call.end_ns, min(ends))


def _still_has(work: Call, token: int) -> bool:
    """Return whether a later response shows that the worker still has the task."""
    return work.is_ok and any(task["token"] == token for task in work.answer.get("tasks", ()))


def _done_once(pool: str, some: Sequence[Call], complaints: Violations) -> None:
    """A grant is finished once, and has no worker afterwards."""
    done: dict[tuple[str, int], Call] = {}
    for call in some:
        if call.f != "task.finish" or not call.is_ok:
            continue
        tokens = {str(task["id"]): int(task["token"]) for task in call.value.get("tasks", ())}
        for id in call.answer.get("finished", ()):
            other = done.setdefault((str(id), tokens[str(id)]), call)
            if other is not call:
                complaints.add(
                    f"task {id!r} of {pool!r} was finished twice with token {tokens[str(id)]}",
                    other,
                    call,
                )
    for call in some:
        if call.f != "task.work" or not call.is_ok:
            continue
        for task in call.answer.get("tasks", ()):
            end = done.get((str(task["id"]), int(task["token"])))
            if end is not None and end.end_ns < call.start_ns:
                complaints.add(
                    f"task {task['id']!r} of {pool!r} is held with token {task['token']}, which "
                    "had been finished",
                    end,
                    call,
                )


def _given(
    pool: str,
    some: Sequence[Call],
    complaints: Violations,
) -> None:
    """Workers only get tasks that were put, and new tasks up to their share."""
    puts: dict[str, Call] = {}
    for call in some:
        if call.f == "task.put" and call.may_have_happened:
            for task in call.value.get("tasks", ()):
                puts.setdefault(str(task["id"]), call)
    seen: set[int] = set()
    for call in some:
        if call.f != "task.work" or not call.is_ok:
            continue
        tasks = call.answer.get("tasks", ())
        tokens = {int(task["token"]) for task in tasks}
        # A task from an earlier attempt whose response was lost is not new, and may exceed the
        # share.
        is_new = bool(tokens - seen) and not call.is_repeated
        seen |= tokens
        if (
            is_new
            and len(tasks) > call.answer.get("share", len(tasks))
            and not _is_indefinite(call, some)
        ):
            complaints.add(
                f"{call.session} got {len(tasks)} tasks of {pool!r}, but its share is "
                f"{call.answer['share']}",
                call,
            )
        for task in tasks:
            id = str(task["id"])
            put = puts.get(id)
            if put is None or put.start_ns > call.end_ns:
                complaints.add(f"task {id!r} of {pool!r} was assigned, but never put", call)


def _is_indefinite(call: Call, some: Sequence[Call]) -> bool:
    """Return whether an earlier request of the session had no response, so that new tasks cannot be
    identified.
    """
    return any(
        other.f == "task.work" and other.is_open and other.session == call.session
        for other in some
        if other.start_ns < call.start_ns
    )


def _reads(pool: str, views: Sequence[Call], complaints: Violations) -> None:
    """The numbers of a read are consistent."""
    for call in filterfalse(is_stale, views):
        answer = call.answer
        sessions = answer.get("sessions") or []
        shares = [int(one["share"]) for one in sessions]
        if shares and max(shares) - min(shares) > 1:
            complaints.add(f"shares of {pool!r} differ by more than one: {shares}", call)
        active = answer.get("free_count", 0) + sum(int(one["held"]) for one in sessions)
        if shares and max(shares) != -(-active // len(shares)):
            complaints.add(
                f"a share of {pool!r} is {max(shares)}, of {active} tasks for {len(shares)}", call
            )


def _runs(name: str, views: Sequence[Call], complaints: Violations) -> None:
    """Runs are at due times, and overlap only if they may. The counters of due times never decrease."""
    for call in views:
        view = call.answer
        runs = view.get("runs", ())
        if len(runs) > 1 and view["overlap"] != "allow":
            complaints.add(f"schedule {name!r} has {len(runs)} runs at the same time", call)
        if any(run["due_at_ms"] % view["every_ms"] for run in runs):
            complaints.add(f"schedule {name!r} has a run that is not at a due time: {runs}", call)
    for earlier, call in pairwise(views):
        for count in ("fired", "skipped", "missed"):
            before, after = earlier.answer[count], call.answer[count]
            if earlier.end_ns < call.start_ns and after < before:
                text = f"schedule {name!r} has {after} due times {count}, but had {before}"
                complaints.add(text, earlier, call)


def _wrong_clocks(lines: Sequence[Line]) -> list[tuple[int, int]]:
    """Return the periods in which a fault of wall clocks can have an effect, in ns."""
    periods: list[tuple[int, int]] = []
    for line in lines:
        if line.process < 0 and line.f.startswith("wall-"):
            if line.value["phase"] == "begin":
                periods.append((line.time_ns, FOR_EVER_NS))
            else:
                at = next(at for at, (_, end_ns) in enumerate(periods) if end_ns == FOR_EVER_NS)
                periods[at] = periods[at][0], line.time_ns + STEP_LATE_NS_MOST
    return periods


def _due_times(
    name: str,
    some: Sequence[Call],
    views: Sequence[Call],
    wrong_clocks: Sequence[tuple[int, int]],
    complaints: Violations,
) -> int:
    """Every due time is counted exactly once. Return the number of due times."""
    changes = [call for call in some if call.f == "schedule.set"]
    counted = 0
    # A read has no next due time while the leader computes it.
    for earlier, call in pairwise(one for one in views if one.answer["next_due_at_ms"] is not None):
        is_changed = any(
            change.end_ns > earlier.start_ns and change.start_ns < call.end_ns for change in changes
        )
        if is_changed or earlier.end_ns >= call.start_ns:
            continue
        every_ms, reported = call.answer["every_ms"], _count(call) - _count(earlier)
        due_times, rest = divmod(
            call.answer["next_due_at_ms"] - earlier.answer["next_due_at_ms"], every_ms
        )
        is_step = abs(reported - due_times) * every_ms >= STEP_MS_LEAST and any(
            begin_ns < call.end_ns and earlier.start_ns < end_ns
            for begin_ns, end_ns in wrong_clocks
        )
        if not is_step:
            counted += due_times
            if rest or reported != due_times:
                text = f"schedule {name!r} had {due_times} due times, but reports {reported}"
                complaints.add(text, earlier, call)
    return counted


def _count(read: Call) -> int:
    """Return the number of due times that a schedule has accounted for."""
    count = sum(int(read.answer[name]) for name in ("fired", "skipped", "missed"))
    return count + (read.answer.get("buffered_due_at_ms") is not None)
