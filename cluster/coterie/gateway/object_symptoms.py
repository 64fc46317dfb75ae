"""Find the conditions of tubes, pools, locks and other objects; see `api/conditions.py`."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, Protocol

from coterie.api import limits
from coterie.api.conditions import Symptom, command, reaches
from coterie.api.locks import ELECTION
from coterie.api.schema.durations import roughly
from coterie.api.tasks import FAILED
from coterie.gateway.object_metrics import Reading, late_ms, room_wait_ms
from coterie.machine.kernel.names import with_prefix
from coterie.machine.kernel.tallies import LAST_LOSS_MS
from coterie.machine.primitives.jobs.tubes import RESERVED, Job, Tube
from coterie.machine.primitives.jobs.views import state_of
from coterie.machine.primitives.locks.records import Lock

EXAMINED_MAX: Final = 5_000
"""Objects of each kind, so that a search takes a limited time."""

_STUCK_MS: Final = 300_000
"""If the newest grant is older, its age counts as the wait. By default, a client gives up after 30 s and tries again,
so the age of the waiters alone would hide a holder that hangs."""


def find_symptoms(
    reading: Reading, prefixes_of: Callable[[str], tuple[str, ...]] = lambda right: ("",)
) -> tuple[list[Symptom], list[str]]:
    """Return the symptoms of objects, and the kinds of which not all were examined.

    Args:
        prefixes_of: returns the prefixes of the names to examine, for a kind in rights.
    """
    machine = reading.machine

    def names(kind: str, right: str) -> Iterable[str]:
        existing = machine.core.primitives[kind].names
        return chain.from_iterable(with_prefix(existing, prefix) for prefix in prefixes_of(right))

    contended = machine.locks.queries.by_queue(
        prefixes_of("locks"), limits.WAITERS_PER_LOCK_MAX, ""
    )
    found: list[Symptom] = []
    incomplete = []
    kinds: tuple[tuple[str, Callable[[Reading, Any], Iterable[Symptom]], Iterable[object]], ...] = (
        ("tubes", _tube, names("tube", "jobs")),
        ("pools", _pool, names("task", "tasks")),
        ("locks", _lock, contended),
        ("semaphores", _semaphore, names("semaphore", "semaphores")),
        ("resources", _resource, names("ticket", "resources")),
        ("rooms", _room, names("room", "rooms")),
    )
    for label, examine, candidates in kinds:
        some = [*islice(candidates, EXAMINED_MAX + 1)]
        found += (symptom for one in some for symptom in examine(reading, one))
        if len(some) > EXAMINED_MAX:
            incomplete.append(label)
    prefixes = prefixes_of("access")
    found += (symptom for symptom in _tokens(reading) if symptom.name.startswith(prefixes))
    return found, incomplete


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


def _tube(reading: Reading, name: str) -> Iterator[Symptom]:
    jobs = reading.machine.jobs
    tube = jobs.store.tubes[name]
    if tube.health.is_failing:
        count = tube.health.affected
        text = f'tube "{name}" keeps failing, with {_count(count, "job")} to retry'
        yield Symptom("tube_failing", name, text, _after_failures(name), count)
    if count := jobs.views.count(name, "failed"):
        advice = f"{_after_failures(name)}, or drop them with {command('jobs purge', name, '--state failed')}"
        yield Symptom(
            "jobs_failed", name, f'tube "{name}" has {_count(count, "failed job")}', advice, count
        )
    if count := tube.health.suspected:
        advice = (
            f"{command('jobs list', name)} marks them as suspects, and one that keeps killing its worker is given "
            "up; look for crashes and memory limits in the logs of the workers"
        )
        text = f'tube "{name}" has {_count(count, "job")} whose workers died'
        yield Symptom("workers_dying", name, text, advice, count)
    if reaches("tube_behind", behind_ms := tube.ready_for_ms(reading.now_ms) or 0):
        why, advice = _why_behind(reading, tube)
        yield Symptom(
            "tube_behind",
            name,
            f'tube "{name}" is {roughly(behind_ms)} behind: {why}',
            advice,
            behind_ms,
        )


def _after_failures(tube: str) -> str:
    return f"{command('jobs failures', tube)} shows the errors; after a fix, run {command('jobs retry', tube)}"


def _why_behind(reading: Reading, tube: Tube) -> tuple[str, str]:
    """Return the most likely cause, and the advice."""
    view = reading.machine.jobs.views.view(tube.name, reading.now_ms)
    if view.paused:
        return "it is paused", f"run {command('jobs resume', tube.name)}"
    if view.throttled_for_ms:
        return (
            "it is at its rate",
            f"wait, or raise the rate with {command('jobs set', tube.name, '--rate N --per 1m')}",
        )
    if not view.reserved and not view.waiting:
        return "no worker asks for its jobs", "start its workers, or check their logs"
    # If workers wait beside ready jobs, more workers would not help.
    blocker = _blocker(tube) if view.waiting else tube.queues[RESERVED].first()
    if blocker is not None and blocker.reservation is None:
        why = f'group "{blocker.group}" waits for job {blocker.id}, which is {state_of(blocker)}'
        return (
            why,
            f"{_after_failures(tube.name)}, or skip it with {command('jobs cancel', blocker.id)}",
        )
    if blocker is not None and blocker.reservation is not None:
        running_ms = reading.now_ms - blocker.reservation.since_ms
        if reaches("tube_behind", running_ms):
            worker = blocker.reservation.worker or "its worker"
            advice = f"if it hangs, run {command('jobs fail', blocker.id, '--force')}, and give the workers a max_run_time"
            return f"job {blocker.id} has run for {roughly(running_ms)} in {worker}", advice
    if not view.waiting:
        return (
            f"all workers are busy, with {_count(view.ready, 'job')} ready",
            "wait, or start more workers",
        )
    if view.suspects:
        return "a worker gets only one suspect at a time", "wait, or start more worker processes"
    return "its groups are at their limit", "wait, or use more groups or a higher group_limit"


def _blocker(tube: Tube) -> Job | None:
    """Return the job for which the group of the first ready job waits."""
    first = tube.ready.first()
    if first is None or first.group is None or tube.groups is None or not tube.group_limit:
        return None
    return tube.groups.blocker_of(first, tube.group_limit)


def _pool(reading: Reading, name: str) -> Iterator[Symptom]:
    machine = reading.machine
    pool, show = machine.tasks.pools[name], command("tasks show", name)
    if count := len(pool.failing):
        text = f'pool "{name}" has {_count(count, "failing schedule")}'
        yield Symptom(
            "schedule_failing",
            name,
            text,
            f"{show} has the errors; after a fix, the next run ends this",
            count,
        )
    if count := pool.counts[FAILED]:
        advice = f"{show} has the errors; after a fix, run these tasks again, or remove them"
        yield Symptom(
            "runs_failed", name, f'pool "{name}" has given up {_count(count, "run")}', advice, count
        )
    if reaches("schedule_late", ms := late_ms(machine, pool, reading.wall_ms)):
        advice = "start a runner for this pool, or a worker for the tube of the schedule"
        yield Symptom(
            "schedule_late", name, f'pool "{name}" has a run that is {roughly(ms)} late', advice, ms
        )
    counted = machine.core.tallies.by_kind["task"].get(name)
    if (
        counted
        and counted["missed"]
        and reaches("runs_missed", ms := min(0, counted[LAST_LOSS_MS] - reading.wall_ms))
    ):
        text = f'pool "{name}" left out a run {roughly(-ms)} ago, because it was too late'
        yield Symptom(
            "runs_missed",
            name,
            text,
            f"{show} has the tasks; run one now if it must not wait for its next time",
            ms,
        )


def _lock(reading: Reading, lock: Lock) -> Iterator[Symptom]:
    # The candidates of an election wait for as long as its leader lives.
    if lock.name.startswith(ELECTION):
        return
    newest = next(reversed(lock.holders.values()), None)
    yield from _wait(reading, "lock", lock.name, lock.queue[0][2], newest)


def _semaphore(reading: Reading, name: str) -> Iterator[Symptom]:
    semaphore = reading.machine.semaphores.get(name)
    if semaphore is not None and semaphore.queue:
        newest = next(reversed(semaphore.holders.values()), None)
        yield from _wait(reading, "semaphore", name, semaphore.queue[0][2], newest)


def _resource(reading: Reading, name: str) -> Iterator[Symptom]:
    resource = reading.machine.tickets.resources[name]
    if resource.queue:
        newest = next((ticket.claim for ticket in reversed(resource.claimed.values())), None)
        yield from _wait(reading, "resource", name, resource.queue[0], newest)


class _Timed(Protocol):
    since_ms: int


def _wait(
    reading: Reading, kind: str, name: str, waiter: _Timed, grant: _Timed | None
) -> Iterator[Symptom]:
    """Yield the symptom of an object, given its first waiter and its newest grant."""
    waited_ms = reading.now_ms - waiter.since_ms
    held_ms = 0 if grant is None else reading.now_ms - grant.since_ms
    reason, value = f"{kind}_wait", max(waited_ms, held_ms if held_ms >= _STUCK_MS else 0)
    if not reaches(reason, value):
        return
    text = f'{kind} "{name}" has had a waiter for {roughly(waited_ms)}'
    if not reaches(reason, waited_ms):
        text = f'{kind} "{name}" has waiters, and has had no new holder for {roughly(held_ms)}'
    revoke = command(f"{kind}s revoke", name, "" if kind == "lock" else "--token TOKEN")
    advice = f"{command(f'{kind}s show', name)} has the holders; if one hangs, run {revoke}"
    yield Symptom(reason, name, text, advice, value)


def _room(reading: Reading, name: str) -> Iterator[Symptom]:
    room = reading.machine.rooms.get(name)
    # Before a room opens, a long wait is planned.
    if room is not None and room.active and reaches("room_wait", ms := room_wait_ms(reading, room)):
        text = f'new visitors of room "{name}" have to wait for {roughly(ms)}'
        yield Symptom(
            "room_wait",
            name,
            text,
            "admit more visitors if your site can serve them; see `coterie rooms set --help`",
            ms,
        )


def _tokens(reading: Reading) -> Iterator[Symptom]:
    tokens = reading.machine.access.tokens
    for id, expires_ms in tokens.expiring(reading.wall_ms, EXAMINED_MAX).items():
        token, ms = tokens.names[id], reading.wall_ms - expires_ms
        when = f"expires in {roughly(-ms)}" if ms < 0 else f"expired {roughly(ms)} ago"
        roles = " ".join(f"--role {shlex.quote(role)}" for role in token.roles)
        create, delete = (
            command("tokens create", token.principal, roles),
            command("tokens delete", id),
        )
        advice = f"give its clients a new one from {create}, and then run {delete}"
        yield Symptom(
            "token_expires", id, f'access token "{id}" of "{token.principal}" {when}', advice, ms
        )
