"""Warnings, workers and trends over HTTP. Each read examines a limited number of objects."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from coterie.api.conditions import WORST_MAX
from coterie.api.overview import (
    OPERATIONS,
    RIGHTS,
    Trends,
    Warnings,
    WorkerActivity,
    Workers,
)
from coterie.api.tasks import HELD
from coterie.gateway.auth.access import readable_prefixes
from coterie.gateway.object_metrics import KINDS, Reading
from coterie.gateway.object_symptoms import SEARCHED_RIGHTS, described, find_symptoms
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.paging import STEPS_MAX
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import ReadContext
from coterie.machine.kernel.names import Sorted, with_prefix
from coterie.machine.primitives.jobs.tubes import Tube
from coterie.machine.primitives.tasks.pools import TaskPool

ACTIVITIES_MAX: Final = 1_000
DESCRIBED_MAX: Final = 200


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
    reading = Reading(context.machine, context.now_ms, context.wall_ms())
    found = find_symptoms(
        reading,
        lambda right: readable_prefixes(request.principal, right, request.query["prefix"]),
    )
    may_read_all = all(request.principal.may("read", right, "") for right in SEARCHED_RIGHTS)
    most = DESCRIBED_MAX if request.query["all"] else WORST_MAX
    return replace(described(reading, found, most), restricted=not may_read_all)


def show_workers(context: ReadContext, request: ParsedRequest) -> Workers:
    """Return what the workers do."""
    tubes, pools = _tubes_and_pools(context, request)
    age_ms = partial(context.machine.core.outages.age_ms, now_ms=context.now_ms)
    found = [*islice(_activities(tubes, pools, age_ms), ACTIVITIES_MAX + 1)]
    is_complete = len(found) <= ACTIVITIES_MAX and max(len(tubes), len(pools)) <= STEPS_MAX
    return Workers(found[:ACTIVITIES_MAX], is_complete)


def _activities(
    tubes: list[Tube], pools: list[TaskPool], age_ms: Callable[[int], int]
) -> Iterator[WorkerActivity]:
    """Yield the waiting workers last, so that no busy one looks idle in a list that is cut."""
    for tube in tubes:
        for job in tube.running():
            reservation = job.reservation
            assert reservation is not None
            yield WorkerActivity(
                tube=tube.name,
                session=reservation.session,
                worker=reservation.worker,
                job=job.id,
                held_for_ms=age_ms(reservation.since_ms),
                name=job.name,
                cancel_requested=reservation.cancel_requested,
            )
    for pool in pools:
        for worker in pool.workers.values() if pool.counts[HELD] else ():
            for task in worker.held.values():
                yield WorkerActivity(
                    pool=pool.name,
                    session=task.session,
                    task=task.id,
                    held_for_ms=age_ms(task.since_ms),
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
        is_wanted: Callable[[str], bool] = name.__eq__
    else:
        known = [*_names(existing, request, right), *counted]
        is_wanted = partial(request.principal.may, "read", right)
    reading = Reading(context.machine, context.now_ms, context.wall_ms())
    return context.trends.view(reading, label, period, is_wanted, known)


ROUTES = routes(
    "overview",
    OPERATIONS,
    {
        "GET /v1/warnings": show_warnings,
        "GET /v1/workers": show_workers,
        "GET /v1/trends": show_trends,
    },
)
