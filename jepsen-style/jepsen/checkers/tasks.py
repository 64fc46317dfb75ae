"""K8: a task has one worker at a time, shares differ by at most one, and slots follow the policy.

Only runs that workers certainly had, and the contents of reads, are judged.

| f | key | invoke | ok |
|---|---|---|---|
| `task.put` | pool | `tasks: [{id, data, schedule: {every_ms, start_ms, overlap, catchup_window_ms}}]`, `give_back`, `cap` | – |
| `task.work` | pool | `session`, `limit`, `wait_ms` | `share`, `tasks: [{id, token, slot_ms}]`, `given_back: [{id, token}]` |
| `task.finish` | pool | `session`, `tasks: [{id, token}]` | `finished: [id]`, `refused` |
| `task.release` | pool | `session`, `tasks: [{id, token}]` | `released: [id]`, `refused` |
| `task.leave` | pool | `session` | – |
| `task.remove` | pool | `id` | – |
| `task.read` | pool | – | `share`, `sessions: [{session, held, share}]`, `task_count`, `run_count`, `free_count`, `tasks: [{id, state, holder, token, runs: [{slot_ms, holder, token}], fired, skipped, missed, schedule: {every_ms, paused}, next_slot_ms, buffered_slot_ms}]` |

The response of `Work` contains all tasks of the session, not only new ones. A session uses a pool
from one process at a time. `slot_ms` is wall time of the schedule.

Slots are counted between two reads: the number of started, skipped, missed and buffered slots must
equal the number of slots from the first read's `next_slot_ms` to the second's, whatever happened to
nodes. There is one exception: if the wall clock is set back by over a minute, the schedule goes back
with it. Around a fault of wall clocks, a difference of that size is accepted, but no smaller one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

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

# The least difference after a step of over a minute: some of its slots run, or are in the catch-up window.
STEP_MS_LEAST: Final = 45_000

# Nodes remember the last reports of each other's clocks, and a step takes effect only with a leader.
STEP_LATE_NS_MOST: Final = 30_000 * MS


class Tasks:
    """K8: one worker for each run, fair shares, and slots according to the schedule."""

    name = "K8 tasks"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        pools = sorted({call.key for call in made if call.f.startswith("task.")})
        wrong_clocks = _wrong_clocks(lines)
        holds = 0
        reads = slots = 0
        for pool in pools:
            some = [call for call in made if call.key == pool and call.f.startswith("task.")]
            schedules = _schedules(some)
            held = list(_task_holds(pool, some, schedules, lifetimes))
            holds += len(held)
            for one, other in overlaps(held):
                complaints.add(
                    f"task {one.what[2]!r} of {pool!r} is held by {one.session} with token "
                    f"{one.token} and by {other.session} with token {other.token}",
                    one.call,
                    other.call,
                )
            _done_once(pool, some, complaints)
            _given(pool, some, schedules, complaints)
            views = [call for call in some if call.f == "task.read" and call.is_ok]
            reads += len(views)
            _reads(pool, views, complaints)
            slots += _slots(pool, some, views, wrong_clocks, complaints)
        return complaints.verdict(
            f"{counted(holds, 'run')} of {counted(len(pools), 'pool')}, {counted(reads, 'read')}, "
            f"{counted(slots, 'slot')} counted",
            str(rates),
            seen=holds,
        )


def _schedules(some: Sequence[Call]) -> dict[str, Mapping[str, Any]]:
    """Return the schedules of the tasks that have one, from the last put."""
    return {
        str(task["id"]): task["schedule"]
        for call in some
        if call.f == "task.put"
        for task in call.value.get("tasks", ())
        if task.get("schedule")
    }


def _task_holds(
    pool: str,
    some: Sequence[Call],
    schedules: Mapping[str, Mapping[str, Any]],
    lifetimes: Lifetimes,
) -> Iterator[Hold]:
    """Return the runs, from their responses until their worker may have lost them."""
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
            allows = schedules.get(id, {}).get("overlap") == "allow"
            what = ("task", pool, id, str(task.get("slot_ms"))) if allows else ("task", pool, id)
            yield Hold(what, call.session, token, call, call.end_ns, min(ends))


def _still_has(work: Call, token: int) -> bool:
    """Return whether a later response shows that the worker still has the run."""
    return work.is_ok and any(task["token"] == token for task in work.answer.get("tasks", ()))


def _done_once(pool: str, some: Sequence[Call], complaints: Violations) -> None:
    """A run is finished once, and has no worker afterwards."""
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
    schedules: Mapping[str, Mapping[str, Any]],
    complaints: Violations,
) -> None:
    """Workers only get tasks that were put, slots of the schedule, and new tasks up to their share."""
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
            id, slot_ms = str(task["id"]), task.get("slot_ms")
            put = puts.get(id)
            if put is None or put.start_ns > call.end_ns:
                complaints.add(f"task {id!r} of {pool!r} was assigned, but never put", call)
            every_ms = schedules.get(id, {}).get("every_ms")
            start_ms = schedules.get(id, {}).get("start_ms") or 0
            if slot_ms is not None and every_ms and (slot_ms - start_ms) % every_ms:
                complaints.add(
                    f"task {id!r} of {pool!r} runs at {slot_ms}, which is not a slot", call
                )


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
    """The numbers of a read are consistent, and the counters of slots never decrease."""
    last: dict[str, tuple[Call, Mapping[str, Any]]] = {}
    for call in sorted(views, key=lambda call: call.end_ns):
        if is_stale(call):
            continue
        answer = call.answer
        sessions = answer.get("sessions") or []
        shares = [int(one["share"]) for one in sessions]
        if shares and max(shares) - min(shares) > 1:
            complaints.add(f"shares of {pool!r} differ by more than one: {shares}", call)
        runs, free = answer.get("run_count"), answer.get("free_count")
        held = sum(int(one["held"]) for one in sessions)
        if runs is not None and free is not None and runs != held + free:
            complaints.add(f"{pool!r} has {runs} runs, {free} free and {held} held", call)
        if shares and runs is not None and max(shares) > -(-runs // len(shares)):
            complaints.add(
                f"a share of {pool!r} is {max(shares)}, of {runs} runs for {len(shares)}", call
            )
        for task in answer.get("tasks") or ():
            id = str(task["id"])
            earlier, before = last.get(id, (call, task))
            is_after = earlier.end_ns < call.start_ns
            for count in ("fired", "skipped", "missed"):
                if is_after and (task.get(count) or 0) < (before.get(count) or 0):
                    complaints.add(
                        f"task {id!r} of {pool!r} has {task.get(count)} slots {count}, but had "
                        f"{before.get(count)}",
                        earlier,
                        call,
                    )
            last[id] = (call, task)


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


def _slots(
    pool: str,
    some: Sequence[Call],
    views: Sequence[Call],
    wrong_clocks: Sequence[tuple[int, int]],
    complaints: Violations,
) -> int:
    """Every slot is counted exactly once. Return the number of slots."""
    changes: dict[str, list[Call]] = {}
    for call in some:
        ids = [str(call.value.get("id"))]
        if call.f == "task.put":
            ids = [str(task["id"]) for task in call.value.get("tasks", ())]
        elif call.f not in {"task.pause", "task.resume", "task.remove", "task.run"}:
            continue
        for id in ids:
            changes.setdefault(id, []).append(call)
    counted = 0
    last: dict[str, tuple[Call, int, int]] = {}
    for call in sorted(views, key=lambda call: call.end_ns):
        for task in call.answer.get("tasks") or ():
            id, every_ms = str(task["id"]), (task.get("schedule") or {}).get("every_ms")
            next_ms = task.get("next_slot_ms")
            if is_stale(call) or not every_ms or next_ms is None:
                # The next slot was requested, but is not computed yet.
                continue
            count = sum(int(task.get(name) or 0) for name in ("fired", "skipped", "missed"))
            count += task.get("buffered_slot_ms") is not None
            if id in last:
                earlier, before, next_before = last[id]
                is_after = earlier.end_ns < call.start_ns
                is_same = not any(
                    change.end_ns > earlier.start_ns and change.start_ns < call.end_ns
                    for change in changes.get(id, ())
                )
                if not is_after:
                    continue
                slots, rest = divmod(next_ms - next_before, every_ms)
                is_step = abs(count - before - slots) * every_ms >= STEP_MS_LEAST and any(
                    begin_ns < call.end_ns and earlier.start_ns < end_ns
                    for begin_ns, end_ns in wrong_clocks
                )
                if is_same and not is_step:
                    counted += slots
                    if rest or count - before != slots:
                        complaints.add(
                            f"task {id!r} of {pool!r} had {slots} slots, but reports "
                            f"{count - before}",
                            earlier,
                            call,
                        )
            last[id] = call, count, next_ms
    return counted
