"""Reserve jobs, and make sure that each one has a usable lease, or goes back to its tube."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Sequence
from functools import cache, partial
from typing import Any, NamedTuple

import msgspec

from coterie.api.schema.durations import Length, wait_ms_of
from coterie.client.jobs import RELEASE_TIMEOUT_MS, AsyncJob, release_all, send_touch
from coterie.client.leases.lease import Lease
from coterie.client.leases.renewer import OnState, check_callbacks
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.rpc.process_name import worker_name
from coterie.client.rpc.requests import ApiRequest, Response
from coterie.client.rpc.responses import Reservation, Reserved
from coterie.errors import ClientClosed, CoterieError, GrantEnded, Withdrawn

MARGIN_MS_MAX = 5_000
FIRST_TOUCH_MS_MAX = 10_000


class Ahead(NamedTuple):
    """The jobs that a reserve asks for beyond its `limit`; see `workers/prefetch.py`.

    Attributes:
        give_back: gets those of a late response.
    """

    jobs: int
    give_back: Callable[[list[Reservation]], object]


async def reserve(
    connection: Connection,
    tubes: Sequence[str],
    *,
    wait: Length = 0,
    limit: int = 1,
    ahead: Ahead | None = None,
    on_state: OnState | None = None,
    undo: Callable[[ApiRequest[Reserved]], Coroutine[Any, Any, None]] | None = None,
) -> list[AsyncJob]:
    """Reserve up to `limit` jobs of several tubes. The list is empty if there was none within `wait`.

    Args:
        undo: runs in the background if the outcome is unknown; by default, the jobs are released.
    """
    check_callbacks(on_state=on_state)
    request = operations.reserve_from_tubes(
        tubes=list(tubes),
        limit=limit + (ahead.jobs if ahead else 0),
        ahead=ahead and ahead.jobs,
        wait_ms=wait_ms_of(wait),
        worker=worker_name(),
    )
    undo = undo or partial(_release_unknown, connection)
    try:
        response = await connection.long_poll(request, undo=undo)
    except (Withdrawn, GrantEnded):
        return []
    reserved = request.decode(response).jobs
    leases: list[Lease | None] = [_lease(each.ttr_ms, response.first_sent_ms) for each in reserved]
    now_ms = connection.clock()
    # If the request has waited, it is unknown when a job was reserved. Renew it to be sure.
    if due := [at for at, lease in enumerate(leases) if lease and now_ms >= lease.renew_at_ms]:
        if ahead is not None:
            ahead.give_back(reserved[limit:])
            reserved, leases = reserved[:limit], leases[:limit]
            due = [at for at in due if at < limit]
        renewed = await _all_renewed(connection, [reserved[at] for at in due], reserved)
        for at, lease in zip(due, renewed, strict=True):
            leases[at] = lease
    body_texts = cache(partial(_body_texts, response.text))
    return [
        AsyncJob(connection, each, lease, body_texts, on_state)
        for each, lease in zip(reserved, leases, strict=True)
        if lease is not None
    ]


async def late_jobs(
    connection: Connection,
    request: ApiRequest[Reserved],
    room: Callable[[], int],
    ahead: Ahead | None,
) -> list[AsyncJob]:
    """Return the jobs of a reserve that had no response, however long the outage lasts.

    Args:
        room: returns how many jobs the caller can start now. The others are released, or given back if there is `ahead`.
    """
    if (response := await _outcome(connection, None, request)) is None:
        return []
    reserved = request.decode(response).jobs
    wanted = reserved[: room()]
    leases = await _all_renewed(connection, wanted, reserved)
    # A stop can come during the renewals. A job without a lease is being released already.
    usable = [(each, lease) for each, lease in zip(wanted, leases, strict=True) if lease]
    count = room()
    spare = [*reserved[len(wanted) :], *(each for each, _ in usable[count:])]
    if ahead is None:
        connection.in_background(release_all(connection, [(one.job, one.token) for one in spare]))
    else:
        ahead.give_back(spare)
    body_texts = cache(partial(_body_texts, response.text))
    return [AsyncJob(connection, each, lease, body_texts, None) for each, lease in usable[:count]]


async def _all_renewed(
    connection: Connection, due: list[Reservation], reserved: list[Reservation]
) -> list[Lease | None]:
    """Renew some of the jobs of a response. If this is cancelled, release all of them."""
    try:
        return await asyncio.gather(*(_renewed(connection, each) for each in due))
    except asyncio.CancelledError:
        connection.in_background(
            release_all(connection, [(each.job, each.token) for each in reserved])
        )
        raise


def _body_texts(response: bytes) -> dict[int, msgspec.Raw]:
    """Return the bodies in the response to a reserve, by job."""
    jobs = msgspec.json.decode(response, type=dict[str, msgspec.Raw])["jobs"]
    decoded = msgspec.json.decode(jobs, type=list[dict[str, msgspec.Raw]])
    return {int(bytes(each["job"])): each["body"] for each in decoded}


def _lease(ttl_ms: int, sent_ms: int) -> Lease:
    return Lease(ttl_ms, sent_ms=sent_ms, margin_ms_max=MARGIN_MS_MAX)


async def _renewed(connection: Connection, reserved: Reservation) -> Lease | None:
    """Renew a reservation, and return its lease. If the job must not start, release it and return None."""
    job, token, replacements = reserved.job, reserved.token, connection.replacements
    timeout_ms = min(max(1_000, reserved.ttr_ms), FIRST_TOUCH_MS_MAX)
    try:
        renewal = await send_touch(job, token, connection, timeout_ms)
        if not renewal.cancel_requested:
            # Not `ttr_ms`: in the response to a repeated request, it is only the remaining time.
            return _lease(renewal.expires_in_ms, renewal.sent_ms)
    except CoterieError as error:
        # Another worker may have the job already.
        LOG.warning("job %s is skipped: its reservation cannot be renewed: %s", job, error)

    async def release() -> None:
        # After an outage, the end of its TTR would count as a failure.
        with contextlib.suppress(CoterieError, ClientClosed):
            await connection.persist(operations.release_job(job, token=token), replacements)

    connection.in_background(release())
    return None


async def _release_unknown(connection: Connection, request: ApiRequest[Reserved]) -> None:
    """Release the jobs of an abandoned reserve, if its outcome is found within a few seconds."""
    if response := await _outcome(connection, RELEASE_TIMEOUT_MS / 1_000, request):
        jobs = request.decode(response).jobs
        await release_all(connection, [(each.job, each.token) for each in jobs])


async def _outcome(
    connection: Connection, timeout_s: float | None, request: ApiRequest[Reserved]
) -> Response | None:
    """Return the response to an abandoned reserve. Without one, its jobs are free after their TTR."""
    try:
        async with asyncio.timeout(timeout_s):
            return await connection.outcome(request)
    except (TimeoutError, CoterieError, ClientClosed):
        return None
