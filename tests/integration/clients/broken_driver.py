"""The driver of the asyncio client, with one typical mistake: `python broken_driver.py NAME`."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec.structs import force_setattr, replace

from conformance.python_driver import Driver
from coterie.client import jobs, reserving
from coterie.client.leases.grants import HeldBySession, NumberedHold
from coterie.client.leases.keepalives import KeepaliveBatcher
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.session import SessionLease
from coterie.client.rpc import operations, requests
from coterie.client.rpc.backoff import Backoff
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.events import EventStream
from coterie.client.rpc.known_cluster import KnownCluster
from coterie.client.rpc.retry import Call
from coterie.client.rpc.slots import new_slot
from coterie.client.workers.runner import AsyncRunner
from coterie.errors import CoterieError, LockLost, Refused, WrongCluster


class Mistake(NamedTuple):
    """A patch, the case that finds it, the rule of that case, and a part of the step that fails."""

    apply: Callable[[], None]
    rule: str
    case: str
    step: str


MISTAKES: dict[str, Mistake] = {}


def mistake(rule: str, case: str, step: str, owner: object, name: str) -> Callable[..., None]:
    """Declare a function that replaces a member. It gets the original as its first argument."""

    def declare(function: Callable[..., Any]) -> None:
        original = getattr(owner, name)

        def apply() -> None:
            setattr(owner, name, lambda *args, **options: function(original, *args, **options))

        MISTAKES[function.__name__] = Mistake(apply, rule, case, step)

    return declare


@mistake("C1", "lost-response-of-call/channel", "total_jobs", Call, "_send")
def new_key_for_each_attempt(send: Any, call: Call, *args: Any, **options: Any) -> Any:
    if call._request.key is not None:
        # The transport has the same object.
        force_setattr(call._request, "key", new_slot())
    return send(call, *args, **options)


@mistake("C4", "definite-error-after-lost-response", "definite", Call, "_final")
def reports_the_last_error(_: Any, call: Call, error: CoterieError) -> CoterieError:
    return error


@mistake("C6", "backoff", "triggered", Backoff, "next_ms")
def does_not_pause(_: Any, backoff: Backoff) -> int:
    return 0


@mistake("L10", "another-cluster-behind-an-endpoint/http", "second", KnownCluster, "accepts")
def ignores_the_cluster_id(_: Any, cluster: KnownCluster, id: str | None) -> bool:
    cluster.id = None
    return True


@mistake("C11", "odd-names/http", '"do": "lock"', requests, "_quoted")
def does_not_encode_slashes(quoted: Any, name: str) -> str:
    return quoted(name).replace("%2F", "/")


@mistake("C14", "untrusted-certificate", '"do": "put"', Driver, "new_client")
def trusts_any_certificate(new_client: Any, *args: Any, **options: Any) -> Any:
    return new_client(*args, **options | {"tls": ssl._create_unverified_context()})


@mistake("L3", "slow-response-of-renewal/session", "already", KeepaliveBatcher, "renew")
async def counts_from_the_response(renew: Any, *args: Any, within_ms: int) -> Any:
    # The SDK would give one node only half of the time.
    return replace(await renew(*args, within_ms=2 * within_ms), sent_ms=now_ms())


@mistake("L3", "silence/lock", "already", Lease, "state")
def waits_for_a_refusal(state: Any, lease: Lease, now: int) -> str:
    return state(lease, 0)


@mistake("L4", "suspended-process/session", '"reply": "check"', Driver, "new_client")
def clock_stops_with_the_process(new_client: Any, *args: Any, **options: Any) -> Any:
    last_ms = counted_ms = now_ms()

    def clock() -> int:
        nonlocal last_ms, counted_ms
        counted_ms += min(500, -last_ms + (last_ms := now_ms()))
        return counted_ms

    return new_client(*args, **options, clock=clock)


@mistake("L3", "errors-do-not-renew/session", "already", Lease, "renewal_failed")
def any_response_renews(_: Any, lease: Lease, now: int, refusal: str | None = None) -> None:
    lease.renewed(Renewal(lease.ttl_ms, now), now)


@mistake("L6", "two-callers-of-a-lock", "lock_held", operations, "acquire_lock")
def callers_share_a_number(acquire: Any, *args: Any, **fields: Any) -> Any:
    return acquire(*args, **fields | {"hold": 1})


@mistake("L7", "lost-response-of-acquire/ticket", '"do": "claim"', operations, "claim_ticket")
def sends_no_number(claim: Any, *args: Any, **fields: Any) -> Any:
    return claim(*args, **fields | {"hold": None}).without_key()


@mistake("C7", "large-waiter-is-not-overtaken/units", "waiters", HeldBySession, "_wait_for_grant")
async def splits_its_wait(wait: Any, held: HeldBySession, session: SessionLease, _: int) -> Any:
    with contextlib.suppress(Refused):
        return await wait(held, session, now_ms() + 5_000)


@mistake("L8", "release-outlasts-an-outage/lock", "30s", NumberedHold, "_send_release")
async def gives_up_a_release(_: Any, hold: NumberedHold, fields: Any) -> None:
    with contextlib.suppress(CoterieError):
        await hold.session.connection.call(hold.release_request(), timeout_ms=500)


@mistake("L8", "cancel-races-with-the-grant/lock/http", "30s", NumberedHold, "start_release")
def forgets_a_cancelled_acquire(_: Any, hold: NumberedHold, _after_ms: int = 0) -> None:
    return


@mistake("L9", "revoke/lock", "lock_held", NumberedHold, "lose")
def releases_a_revoked_grant_at_once(
    lose: Any, hold: NumberedHold, *args: Any, **options: Any
) -> None:
    lose(hold, *args, **options)
    hold.start_release()


@mistake("S3", "revocation-ends-only-its-hold/lock/no-pushes", "already", NumberedHold, "revoke")
def names_a_revoked_hold_but_goes_on(*_: Any, **options: Any) -> None:
    return


@mistake("S4", "release-reports-a-revocation/lock", '"do": "release"', NumberedHold, "release")
async def hides_a_loss_at_the_release(release: Any, hold: NumberedHold, **fields: Any) -> None:
    with contextlib.suppress(LockLost):
        await release(hold, **fields)


@mistake("J2", "job-arrives-after-its-ttr", "second", reserving, "_lease")
def counts_the_ttr_from_the_response(lease: Any, ttr_ms: int, sent_ms: int) -> Lease:
    return lease(ttr_ms, now_ms())


@mistake("J10", "cancelled-job-keeps-its-group/by-id", "no_event", jobs, "_interrupt_cancelled")
def stops_renewing_a_cancelled_job(interrupt: Any, reference: Any) -> None:
    interrupt(reference)
    reference()._renewer.stop()


@mistake("J11", "outcomes-do-not-reach-a-restored-cluster/http", "reported", Connection, "persist")
async def repeats_an_outcome_at_any_cluster(
    persist: Any, connection: Connection, request: Any, _: int, **options: Any
) -> Any:
    while True:
        with contextlib.suppress(WrongCluster):
            return await persist(connection, request, connection.replacements, **options)


@mistake("T4", "task-is-given-back-after-its-function", "no_event", AsyncRunner, "_release_stopped")
async def gives_back_a_running_task(
    _: Any, runner: AsyncRunner, session: SessionLease, given_back: Any
) -> None:
    if tasks := [{"id": task.id, "token": task.token} for task in given_back]:
        await session.connection.call(
            operations.release_tasks(runner._pool, session=session.secret, tasks=tasks)
        )


@mistake("W1", "resume-within-a-log-entry/http", "/b", EventStream, "connected")
def repeats_events(connected: Any, stream: EventStream) -> None:
    connected(stream)
    stream._last = None


if __name__ == "__main__":
    MISTAKES[sys.argv[1]].apply()
    asyncio.run(Driver().serve())
