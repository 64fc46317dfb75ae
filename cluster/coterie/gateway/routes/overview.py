"""Warnings, workers and trends over HTTP. Each read examines a limited number of objects."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import chain, islice
from typing import Final, get_args

from coterie.api import limits
from coterie.api.locks import ELECTION
from coterie.api.overview import (
    OPERATIONS,
    RIGHTS,
    AffectedObject,
    Trends,
    WarningGroup,
    WarningReason,
    Warnings,
    WorkerActivity,
    Workers,
)
from coterie.api.tasks import FAILED, HELD
from coterie.gateway.auth.access import readable_prefixes
from coterie.gateway.object_metrics import KINDS, late_ms
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import STEPS_MAX
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import ReadContext
from coterie.host import clock
from coterie.machine.kernel.names import Sorted, with_prefix
from coterie.machine.primitives.jobs.tubes import RESERVED, Tube
from coterie.machine.primitives.tasks.pools import TaskPool

WORST_MAX: Final = 5
ACTIVITIES_MAX: Final = 1_000

# The first two are those of deploy/alerts.yaml.
_THRESHOLDS_MS: Final = {"tube_behind": 600_000, "schedule_late": 300_000, "lock_wait": 60_000}


def _names(names: Sorted, request: ParsedRequest, right: str) -> list[str]:
    """Return the first names that the client wants and may read; one more than STEPS_MAX if there are."""
    prefixes = readable_prefixes(request.principal, right, request.query.get("prefix", ""))
    found = chain.from_iterable(with_prefix(names, prefix) for prefix in prefixes)
    return [*islice(found, STEPS_MAX + 1)]


def _tubes_and_pools(
    context: ReadContext, request: ParsedRequest
) -> tuple[list[Tube], list[TaskPool]]:
    tubes, tasks = context.machine.jobs.store.tubes, context.machine.tasks
    return (
        [tubes[name] for name in _names(tubes, request, "jobs")],
        [tasks.pools[name] for name in _names(tasks.names, request, "tasks")],
    )


def show_warnings(context: ReadContext, request: ParsedRequest) -> Warnings:
    """Return the objects that need attention, by reason."""
    now_ms, wall_ms = context.now_ms, clock.wall_ms()
    tubes, pools = _tubes_and_pools(context, request)
    prefixes = readable_prefixes(request.principal, "locks", request.query["prefix"])
    contended = context.machine.locks.queries.by_queue(prefixes, limits.WAITERS_PER_LOCK_MAX, "")
    locks = [*islice(contended, STEPS_MAX + 1)]
    found: defaultdict[WarningReason, dict[str, int]] = defaultdict(dict)

    def check(reason: WarningReason, name: str, value: int) -> None:
        if value >= _THRESHOLDS_MS.get(reason, 1):
            found[reason][name] = value

    for tube in tubes:
        if tube.health.is_failing:
            check("tube_failing", tube.name, tube.health.affected)
        check("jobs_failed", tube.name, context.machine.jobs.views.count(tube.name, "failed"))
        check("workers_dying", tube.name, tube.health.suspected)
        check("tube_behind", tube.name, tube.ready_for_ms(now_ms) or 0)
    for pool in pools:
        check("schedule_failing", pool.name, len(pool.failing))
        check("runs_failed", pool.name, pool.counts[FAILED])
        check("schedule_late", pool.name, late_ms(context.machine, pool, wall_ms))
    for lock in locks:
        # The candidates of an election wait for as long as its leader lives.
        if not lock.name.startswith(ELECTION):
            check("lock_wait", lock.name, now_ms - lock.queue[0][2].since_ms)
    if request.principal.may("read", "access", ""):
        for id, expires_ms in context.machine.access.tokens.expiring(wall_ms, STEPS_MAX).items():
            if id.startswith(request.query["prefix"]):
                found["token_expires"][id] = wall_ms - expires_ms
    examined = {"tubes": len(tubes), "pools": len(pools), "locks": len(locks)}
    return Warnings(
        [_group(reason, found[reason]) for reason in get_args(WarningReason) if reason in found],
        [kind for kind, count in examined.items() if count > STEPS_MAX],
    )


def _group(reason: WarningReason, values: dict[str, int]) -> WarningGroup:
    worst = sorted(values, key=lambda name: -values[name])[:WORST_MAX]
    return WarningGroup(reason, len(values), [AffectedObject(name, values[name]) for name in worst])


def show_workers(context: ReadContext, request: ParsedRequest) -> Workers:
    """Return what the workers do."""
    tubes, pools = _tubes_and_pools(context, request)
    found = [*islice(_activities(tubes, pools, context.now_ms), ACTIVITIES_MAX + 1)]
    is_complete = len(found) <= ACTIVITIES_MAX and max(len(tubes), len(pools)) <= STEPS_MAX
    return Workers(found[:ACTIVITIES_MAX], is_complete)


def _activities(tubes: list[Tube], pools: list[TaskPool], now_ms: int) -> Iterator[WorkerActivity]:
    """Yield the waiting workers last, so that no busy one looks idle in a list that is cut."""
    for tube in tubes:
        reserved = tube.queues[RESERVED]
        for job in reserved.after() if reserved else ():
            reservation = job.reservation
            assert reservation is not None
            held_ms = max(0, now_ms - reservation.since_ms)
            yield WorkerActivity(
                tube.name, None, reservation.session, reservation.worker, job.id, None, held_ms
            )
    for pool in pools:
        for worker in pool.workers.values() if pool.counts[HELD] else ():
            for run in worker.held.values():
                held_ms = max(0, now_ms - run.since_ms)
                yield WorkerActivity(
                    pool=pool.name, session=run.session, task=run.task.id, held_for_ms=held_ms
                )
    for tube in tubes:
        for waiter in tube.waiters:
            yield WorkerActivity(tube=tube.name, session=waiter.session, worker=waiter.worker)
    for pool in pools:
        for worker in pool.workers.values():
            if not worker.held:
                yield WorkerActivity(pool=pool.name, session=worker.session)


def show_trends(context: ReadContext, request: ParsedRequest) -> Trends:
    """Return the series of one object, or of all that the client may read."""
    label, name, period = (request.query[key] for key in ("kind", "name", "period"))
    core, kind, right = context.machine.core, KINDS[label].kind, RIGHTS[label]
    existing, counted = core.primitives[kind].names, core.tallies.by_kind[kind]
    if name:
        known = [name] if name in existing or name in counted else []
        return context.trends.view(label, period, lambda one: one == name, known)
    known = [*_names(existing, request, right), *counted]
    return context.trends.view(label, period, partial(request.principal.may, "read", right), known)


ROUTES = routes(
    "overview",
    OPERATIONS,
    {
        "GET /v1/warnings": show_warnings,
        "GET /v1/workers": show_workers,
        "GET /v1/trends": show_trends,
    },
)
