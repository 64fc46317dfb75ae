"""Every primitive with both clients, against the state machine of a real node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.jobs import DeleteJob, FailJob, ReleaseJob
from coterie.api.schema.base import Command
from coterie.client import aio
from coterie.client.rpc import operations
from coterie.client.rpc.events import Event
from coterie.errors import (
    BadRequest,
    BatchRefused,
    DuplicateKey,
    Indefinite,
    LockHeld,
    LockLost,
    NoTicketFree,
    NotYourTurn,
    Refused,
    SemaphoreFull,
    SemaphoreInUse,
)
from coterie.testing.served_node import ServedNode
from tests.client.adapter import either_client

pytestmark = pytest.mark.both_loops


@pytest.fixture(params=["asyncio", "sync"])
async def client(request: pytest.FixtureRequest, served: ServedNode) -> AsyncIterator[Any]:
    """Both clients."""
    async with either_client(request.param, served.endpoint) as client:
        yield client


async def test_a_lock_is_held_and_released(client: Any) -> None:
    """The token is only valid inside the block."""
    async with client.session(ttl="10s", name="me") as session:
        lock = session.lock("a/b", wait=0)
        assert lock.state == "free"
        async with lock:
            assert lock.token > session.token
            assert (lock.state, session.state) == ("held", "held")
            assert 0 < lock.left_ms <= 9_000
            assert await lock.check()
            assert [holder.token for holder in (await client.lock("a/b").show()).holders] == [
                lock.token
            ]
        assert lock.state == "free"
        with pytest.raises(LockLost, match="it is not held"):
            _ = lock.token
        assert (await client.lock("a/b").show()).holders == []
        # It can be used again.
        await (await lock.acquire()).release()
    assert session.state == "free"


HELD_BY_CLIENT: dict[str, Callable[..., Any]] = {
    "lock": lambda client, **more: client.lock("a", **more),
    "locks": lambda client, **more: client.locks("a", "b", **more),
    "semaphore": lambda client, **more: client.semaphore("a", limit=1, **more),
    "claim": lambda client, **more: client.claim("a", **more),
    "named claim": lambda client, **more: client.claim("a", ticket="t", **more),
}


@pytest.mark.parametrize("kind", HELD_BY_CLIENT)
async def test_the_client_holds_with_a_ttl_and_without_blocking(client: Any, kind: str) -> None:
    await client.resource("a").add("t")
    first, same, other = (HELD_BY_CLIENT[kind](client, ttl=ttl) for ttl in ("5m", 300, "6m"))
    assert (await first.acquire(blocking=False)).token == first.token
    assert await same.acquire(blocking=False) is False
    assert await other.acquire(blocking=False) is False
    sessions = (await client.call(operations.list_sessions())).body["sessions"]
    assert sorted(each["ttl_ms"] for each in sessions) == [300_000, 360_000]
    await first.release()
    assert await other.acquire(blocking=False)
    with pytest.raises(ValueError, match="only one of them"):
        await first.acquire("1s", blocking=False)
    with pytest.raises(TypeError, match="use blocking=False"):
        await first.acquire(False)


async def test_computed_ttls_do_not_leave_a_session_each(client: Any) -> None:
    for ttl in range(1_000, 1_040):
        async with client.lock("a", ttl=ttl):
            pass
    assert len((await client.call(operations.list_sessions())).body["sessions"]) == 16


async def test_a_turn_is_acquired_without_blocking(client: Any) -> None:
    await client.fifo("a").create()
    first, second = client.fifo("a").turn(), client.fifo("a").turn()
    assert await first.acquire(blocking=False)
    assert await second.acquire(blocking=False) is False
    await first.release()


async def test_an_acquire_does_not_change_the_limit_of_a_semaphore(client: Any) -> None:
    async with client.session() as session, session.semaphore("a", limit=3):
        with pytest.raises(ValueError, match=r"has the limit 3.*set_limit\(4\)"):
            await client.semaphore("a", limit=4).acquire()
    assert (await client.semaphore("a").show()).limit == 3


async def test_a_refusal_has_the_holder(client: Any) -> None:
    """All reasons are attributes."""
    async with client.session() as holder, client.session() as other:
        async with holder.lock("orders", note="deploy 812"):
            with pytest.raises(LockHeld, match="deploy 812") as caught:
                await other.lock("orders", wait=0).acquire()
            assert (caught.value.holder, caught.value.position) == (holder.id, 1)
            assert caught.value.holder_note == "deploy 812"
            assert [one.note for one in (await client.lock("orders").show()).holders] == [
                "deploy 812"
            ]
            explained = await other.explain("/locks/orders")
            assert explained.wants[0].holders[0].session == holder.id
        async with other.lock("orders", wait=0) as lock:
            assert lock.state == "held"


async def test_a_waiter_gets_the_lock_with_a_newer_token(client: Any) -> None:
    """When the holder releases it."""
    async with client.session() as holder, client.session() as other:
        first = holder.lock("orders")
        old = (await first.acquire()).token
        second = other.lock("orders", wait="20s")
        waiting = asyncio.create_task(second.acquire())
        await until_waiting(client, other.id)
        await first.release()
        assert (await waiting).token > old


async def until_waiting(client: Any, session: str) -> None:
    """Return when a session waits for something."""
    while not (await client.explain(session)).wants:
        await asyncio.sleep(0.01)


async def test_a_lock_can_be_shared(client: Any) -> None:
    """An exclusive request is refused."""
    async with (
        client.session() as one,
        client.session() as other,
        client.session() as third,
        one.lock("data", shared=True),
        other.lock("data", shared=True, wait=0),
    ):
        assert len((await client.lock("data").show()).holders) == 2
        with pytest.raises(LockHeld):
            await third.lock("data", wait=0).acquire()


async def test_several_locks_are_acquired_together(client: Any) -> None:
    """Each has its own token."""
    async with client.session() as one, client.session() as other:
        async with one.locks("a", "b", shared=("c",)) as locks:
            assert set(locks.tokens) == {"a", "b", "c"}
            assert locks.token == max(locks.tokens.values())
            with pytest.raises(LockHeld) as caught:
                await other.locks("b", "d", wait=0).acquire()
            assert caught.value.blocked == ["b"]
            async with other.lock("d", wait=0):
                pass
        async with other.locks("a", "b", wait=0):
            pass


async def test_units_of_a_semaphore(client: Any) -> None:
    """A request for too many units is refused."""
    semaphore = client.semaphore("printers")
    await semaphore.set_limit(3)
    async with client.session() as session:
        async with session.semaphore("printers", units=2, note="report 7") as units:
            assert await units.check()
            assert units.units == 2
            with pytest.raises(SemaphoreFull) as caught:
                await session.semaphore("printers", units=2, wait=0).acquire()
            assert (caught.value.missing, caught.value.holder_note) == (1, "report 7")
            with pytest.raises(SemaphoreInUse):
                await semaphore.delete()
        assert (await semaphore.show()).held == 0
    await semaphore.delete()


async def test_tickets_are_issued_claimed_and_revoked(client: Any) -> None:
    """The claim of a revoked ticket is lost."""
    reported: list[str] = []
    async with client.session(ttl="1s") as provider, client.session(ttl="1s") as consumer:
        offer = await provider.issue("gpus", "gpu 1", b"\x00\xff")
        async with consumer.claim("gpus") as claim:
            assert (claim.ticket, claim.data, claim.issuer) == (
                "gpu 1",
                b"\x00\xff",
                provider.id,
            )
            assert await claim.check()
            with pytest.raises(NoTicketFree):
                await consumer.claim("gpus", wait=0).acquire()
        claim = consumer.claim("gpus", on_state=reported.append)
        with pytest.raises(LockLost, match="the ticket has ended"):
            await hold_until_lost(claim, offer.remove)
        assert reported == ["lost"]
        assert consumer.state == "held"


async def test_a_session_can_claim_several_tickets(client: Any) -> None:
    """Each claim gets another one."""
    async with client.session() as session:
        for name in ("x", "y"):
            await session.issue("r", name)
        async with session.claim("r") as one, session.claim("r") as other:
            assert {one.ticket, other.ticket} == {"x", "y"}


async def test_a_claim_for_several_tickets_is_lost_with_any_of_them(client: Any) -> None:
    """The other tickets are released too."""
    boards = client.resource("boards")
    await boards.add("x86")
    for name in "abc":
        await boards.add(name, {"port": name}, labels={"cpu": "arm"})
    await boards.drain("a")
    async with client.claim("boards", labels={"cpu": "arm"}, count=2) as claim:
        assert [(one.name, one.data) for one in claim.tickets] == [
            (name, {"port": name}) for name in "bc"
        ]
    await boards.resume("a")
    claim = client.claim("boards", labels={"cpu": "arm"}, count=3)
    with pytest.raises(LockLost, match="the ticket has ended"):
        await hold_until_lost(claim, lambda: boards.remove("c"))
    async with client.claim("boards", count=3) as rest:
        assert {one.name for one in rest.tickets} == {"x86", "a", "b"}


async def test_turns_of_a_fifo(client: Any) -> None:
    """One after the other."""
    fifo = client.fifo("checkout")
    await fifo.create(done_timeout="1m")
    await fifo.create(done_timeout="1m")
    async with fifo.turn(wait="10s") as turn:
        assert turn.token > 0
        assert 50_000 < turn.left_ms <= 55_000
        with pytest.raises(NotYourTurn) as caught:
            await fifo.turn(wait="20ms").acquire()
        assert caught.value.position == 2
    async with fifo.turn() as later:
        assert later.token > 0
    while (await fifo.show()).length:
        await asyncio.sleep(0.01)
    await fifo.delete()


async def test_a_turn_is_extended_until_it_is_lost(client: Any, served: ServedNode) -> None:
    served.flows = False
    fifo = client.fifo("short")
    await fifo.create(done_timeout="2s")

    async def work() -> None:
        for _ in range(2):
            served.node.advance(1_500)
            while (await fifo.show()).tickets[0].ends_in_ms < 2_000:
                await asyncio.sleep(0.01)
        served.node.advance(2_000)

    with pytest.raises(LockLost, match="its turn is over"):
        await hold_until_lost(fifo.turn(), work)


async def hold_until_lost(held: Any, begin: Callable[[], Awaitable[object]] | None = None) -> None:
    """Hold something until it is lost."""
    async with held:
        if begin is not None:
            await begin()
        while True:
            held.ensure_held()
            await asyncio.sleep(0.01)


async def test_places_of_a_room(client: Any) -> None:
    """They are admitted by windows, and the pass is enough to read the status."""
    room = client.room("sale")
    await room.set(window_size=1, window_interval="1h", active_windows=5)
    first, second = await room.join(), await room.join()
    assert (await first.until_active()).position == 1
    assert second.standing.status == "waiting"
    with pytest.raises(NotYourTurn) as caught:
        await second.until_active(wait=0)
    assert caught.value.ahead == 0
    await room.set(window_size=1, window_interval="200ms", active_windows=5)
    again = room.place(second.token)
    assert (await again.until_active(wait="20s")).status == "active"
    assert (await room.show()).joined == 2
    await room.delete()


async def test_jobs_are_put_reserved_and_ended(client: Any) -> None:
    """Done, released, failed, cancelled."""
    tube = client.tube("mail")
    put = await tube.put("hello", key="k/1")
    with pytest.raises(DuplicateKey) as caught:
        await tube.put("again", key="k/1")
    assert caught.value.job == put.job
    assert await tube.cancel(key="k/1")
    assert not await tube.cancel(put.job)

    await tube.put(b"\x00", priority=1)
    await tube.put("second", priority=2, ttr="30s")
    one, two = await tube.reserve(limit=2)
    assert (one.body, two.body, two.attempt) == (b"\x00", "second", 1)
    await one.touch()
    await one.done()
    with pytest.raises(LockLost):
        _ = one.token
    await two.fail()
    assert await tube.retry() == 1
    with pytest.raises(ValueError, match="later"):
        await fail_at((await tube.reserve())[0])
    async with (await tube.reserve(wait="5s"))[0] as job:
        assert job.attempt == 3
    assert await tube.reserve() == []


async def fail_at(job: Any, error: BaseException | None = None) -> None:
    """Process a job with a handler that fails."""
    async with job:
        assert job.token > 0
        raise error or ValueError("later")


class Unprintable(Exception):
    """An exception whose message cannot be read."""

    def __str__(self) -> str:
        raise ValueError


async def test_a_failed_job_keeps_its_error(client: Any, served: ServedNode) -> None:
    """With release, fail, and an exception in the block. A cancellation is not a failure."""
    tube, jobs = client.tube("mail"), served.node.machine.jobs.views
    put = await tube.put("hello", max_failures=4, retry_delay=0)

    def failed() -> Any:
        info = jobs.job(put.job, 0)
        assert info is not None
        error = info.last_error
        return info.state, info.failures, error and (error.type, error.message)

    [job] = await tube.reserve()
    await job.release()
    [job] = await tube.reserve()
    with pytest.raises(asyncio.CancelledError):
        await fail_at(job, asyncio.CancelledError())
    assert failed() == ("ready", 0, None)
    [job] = await tube.reserve()
    with pytest.raises(ValueError, match="later"):
        await fail_at(job)
    assert failed() == ("ready", 1, ("ValueError", "later"))
    [job] = await tube.reserve()
    await job.fail(error=OSError("a name that is no text: \udcff" + "." * 2_000))
    _, failures, (kind, message) = failed()
    assert (failures, kind, len(message)) == (2, "OSError", 1_000)
    assert await tube.retry() == 1
    [job] = await tube.reserve()
    await job.release(error=Unprintable())
    assert failed()[2][0] == "Unprintable"
    [job] = await tube.reserve()
    assert (job.failures, job.max_failures) == (1, 4)
    for _ in range(2):
        await job.release(error=ValueError("no"))
        [job] = await tube.reserve()
    await job.release(error=ValueError("no"), delay="1h")
    assert failed() == ("failed", 6, ("ValueError", "no"))


async def test_an_expired_reservation_is_lost(client: Any, served: ServedNode) -> None:
    """`token` and the end of the block raise an error."""
    tube = client.tube("t")
    await tube.put("x", ttr="1s")
    served.flows = False
    [job] = await tube.reserve()
    # Only the cluster's time passes, as if this machine was suspended.
    served.node.advance(60_000)
    with pytest.raises(LockLost, match="job"):
        await hold_until_lost(job)


async def test_a_job_may_be_put_for_a_date(client: Any, served: ServedNode) -> None:
    """As a datetime with a time zone, text or a number."""
    tube, jobs = client.tube("t"), served.node.machine.jobs.views
    date = datetime(2038, 1, 19, 3, 14, 7, tzinfo=UTC)
    for at in (date, date.isoformat(), date.timestamp()):
        put = await tube.put("x", at=at)
        info = jobs.job(put.job, 0)
        assert info is not None
        assert info.at_ms == (2**31 - 1) * 1_000
    with pytest.raises(BadRequest, match="time with a zone"):
        await tube.put("x", at=datetime(2038, 1, 19))  # noqa: DTZ001
    await tube.put("now", at=0)
    [job] = await tube.reserve()
    await job.release(at=date)
    assert await tube.purge(state="delayed") == 4


@pytest.mark.parametrize("take", [DeleteJob, ReleaseJob, FailJob])
async def test_a_job_that_an_operator_takes_away_is_lost(
    client: Any, served: ServedNode, take: Callable[[int, int], Command]
) -> None:
    """The next renewal reports it."""
    tube, lost = client.tube("t"), []
    await tube.put("x", ttr="1s")

    def handle(job: Any) -> None:
        served.node.carry_out(take(job.id, job.token))
        try:
            while True:
                job.ensure_held()
                time.sleep(0.01)
        finally:
            worker.stop()

    worker = client.worker("t", handle=handle, on_lost=lambda job: lost.append(job.id))
    await worker.run()
    assert len(lost) == 1


async def test_a_purge_takes_jobs_from_their_workers(
    client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All jobs are deleted, even if one request deletes only some."""
    monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 26)
    tube = client.tube("t")
    for delay in (0, 0, 0, "1h", "1h"):
        await tube.put("x", ttr="1s", delay=delay)
    [job, other] = await tube.reserve(limit=2)
    working = asyncio.create_task(hold_until_lost(job))
    assert await tube.purge(state="delayed") == 2
    assert await tube.purge() == 3
    with pytest.raises(LockLost, match="job"):
        await working
    with pytest.raises(LockLost, match="job"):
        await other.touch()
    assert await tube.purge() == 0


async def test_many_tasks_are_put_in_parts(client: Any) -> None:
    pool, ids = client.pool("p"), [str(number) for number in range(1_200)]
    assert (await pool.put(ids)).added == 1_200
    changed = [{"id": id, "data": "new"} for id in ids[:600]]
    with pytest.raises(Refused, match="too much work"):
        await pool.put(changed, replace=True)
    assert (await pool.put(changed)).updated == 600, "the refused replace has changed nothing"
    assert (await pool.put(changed, replace=True)).removed == 600
    for data in "x" * 4_000, [0] * 200:
        assert (await pool.put([{"id": id, "data": data} for id in ids[:600]])).updated == 600
    with pytest.raises(Refused, match="tasks"):
        await pool.put(ids, replace=True)
    assert (await pool.show()).task_count == 600


async def test_an_error_after_the_first_part_of_the_tasks_is_not_definite(client: Any) -> None:
    pool, ids = client.pool("p"), [str(number) for number in range(1_200)]
    with pytest.raises(Indefinite, match="first 600 tasks were put") as caught:
        await pool.put([*ids, {"id": "last", "permanent": "never"}])
    assert (caught.value.code, (await pool.show()).task_count) == ("bad_request", 600)


async def test_a_worker_processes_all_jobs(client: Any) -> None:
    """Failed jobs are retried or given up."""
    tube = client.tube("work")
    for body in ("good", "bad", "hopeless"):
        await tube.put(body)
    done: list[tuple[str, int]] = []

    def handle(job: Any) -> None:
        done.append((job.body, job.attempt))
        if job.body == "bad" and job.attempt < 3:
            raise ValueError(job.body)
        if job.body == "hopeless":
            raise LookupError(job.body)
        if job.body == "bad":
            worker.stop()

    await client.tube("work").configure(retry_delay="10ms")
    worker = client.worker(
        "work",
        handle=handle,
        concurrency=2,
        on_error=lambda job, error: "fail" if isinstance(error, LookupError) else "release",
    )
    await asyncio.wait_for(worker.run(), 60)
    assert sorted(done) == [
        ("bad", 1),
        ("bad", 2),
        ("bad", 3),
        ("good", 1),
        ("hopeless", 1),
    ]
    figures = await tube.show()
    assert (figures.failed, figures.ready, figures.reserved) == (1, 0, 0)


VALUES: list[Any] = [
    "",
    "text",
    b"\x00\xff",
    b"",
    0,
    -2.5,
    True,
    False,
    [],
    [1, "a"],
    {"a": {"b": 1}},
]


@pytest.mark.parametrize("value", VALUES, ids=repr)
async def test_payloads_keep_their_value_and_type(client: Any, value: Any) -> None:
    """In a job, a ticket and a task."""
    tube = client.tube("things")
    await tube.put(value)
    [job] = await tube.reserve()
    pool = client.pool("things")
    await pool.put([{"id": "one", "data": value}])
    runner = client.runner("things")
    found: list[Any] = []

    @runner.task
    def do(task: Any) -> None:
        found.append(task.data)
        runner.stop()

    await runner.run()
    async with client.session() as session:
        offer = await session.issue("shelf", "t", value)
        async with session.claim("shelf") as claim:
            found.append(claim.data)
        await offer.remove()
    assert [job.body, *found] == [value] * 3
    assert {type(one) for one in [job.body, *found]} == {type(value)}


async def test_a_batch_accepts_the_same_payloads_as_put(client: Any) -> None:
    """Including bytes."""
    call = "POST /v1/tubes/t/jobs"
    answers = await client.batch([{"call": call, "body": value} for value in VALUES])
    assert {answer.status for answer in answers} == {201}
    assert [job.body for job in await client.tube("t").reserve(limit=100)] == VALUES


@pytest.mark.parametrize(
    "value",
    [{"a": b"x"}, [b"x"], {"at": datetime(2026, 1, 1, tzinfo=UTC)}, [float("nan")], {1, 2}],
    ids=repr,
)
async def test_values_that_json_would_change_are_rejected(client: Any, value: Any) -> None:
    """They would be stored as something else."""
    call = {"call": "POST /v1/tubes/t/jobs", "body": value}
    for asking in (client.tube("t").put(value), client.batch([call])):
        with pytest.raises((TypeError, ValueError), match="JSON"):
            await asking


async def test_a_dict_that_would_be_read_as_bytes_is_rejected(client: Any) -> None:
    """The message gives the reason."""
    with pytest.raises(ValueError, match="would be read as bytes"):
        await client.tube("things").put({"base64": "AAAA"})


async def test_a_runner_processes_its_tasks(client: Any) -> None:
    """Every task is finished once, and failed ones are retried."""
    pool = client.pool("reports")
    await pool.put(["a", "b", {"id": "c", "data": "seven"}])
    done: list[str] = []
    notified: list[str] = []
    runner = client.runner(
        "reports",
        concurrency=2,
        retry="10ms",
        tick="20ms",
        on_error=lambda task, error: notified.append(f"{task and task.id}: {error}"),
    )

    @runner.task
    def do(task: Any) -> None:
        assert task.token > 0
        done.append(task.data or task.id)
        if done.count("a") == 1 and task.id == "a":
            raise ValueError("not yet")

    running = asyncio.create_task(runner.run())
    while (await pool.show()).task_count:
        await asyncio.sleep(0.01)
    runner.stop()
    await asyncio.wait_for(running, 60)
    assert sorted(done) == ["a", "a", "b", "seven"]
    assert notified == ["a: not yet"]
    assert (await pool.show()).sessions == []


async def test_a_leader_leads_until_it_resigns(client: Any) -> None:
    """`leader` returns its session, token and name."""
    election = client.election("schedulers")
    assert await election.leader() is None
    async with client.session(name="node 1") as session:
        async with session.candidate("schedulers") as candidacy:
            leader = await election.leader()
            assert (leader.session, leader.token, leader.name) == (
                session.id,
                candidacy.token,
                "node 1",
            )
        candidacy = await session.candidate("schedulers").acquire()
        await candidacy.resign()
    assert await election.leader() is None


async def test_a_watch_yields_events(client: Any) -> None:
    """From the given position on."""
    seen: list[Event] = []
    async with client.session() as session, session.lock("orders") as lock:
        token = lock.token
    watching = client.watch("/locks/orders", after=0)
    async for event in watching:
        seen.append(event)
        if len(seen) == 2:
            break
    await watching.aclose()
    assert [event.what for event in seen] == ["granted", "released"]
    assert (seen[0].token, seen[0].name, seen[0].kind) == (token, "orders", "lock")


async def test_a_batch_is_one_step(client: Any) -> None:
    """With `atomic`, a refusal prevents all commands."""
    async with client.session() as session:
        take = {"call": "POST /v1/locks/a/acquire", "session": session.secret}
        wrong = {"call": "POST /v1/locks/b/release", "session": session.secret, "token": 1}
        with pytest.raises(BatchRefused) as caught:
            await client.batch([take, wrong], atomic=True)
        assert caught.value.at == 1
        answers = await client.batch([take])
        assert answers[0].status == 200


async def test_locks_are_lost_with_their_session(client: Any, served: ServedNode) -> None:
    """Callbacks are called, every use raises an error, and so does the end of the block."""
    reported: list[str] = []
    session = client.session(ttl="1s", on_state=reported.append)
    lock = session.lock("orders", on_state=reported.append)

    async def work() -> None:
        async with session:
            await hold_until_lost(lock, end)

    async def end() -> None:
        async with aio.AsyncClient(served.endpoint) as other:
            await other.close_session(session.secret)

    with pytest.raises(LockLost) as caught:
        await work()
    assert reported == ["lost", "lost"]
    assert caught.value.kind in {"session", "lock"}
    assert not caught.value.definite
    with pytest.raises(LockLost):
        lock.ensure_held()


@pytest.mark.parametrize(
    ("argument", "call"),
    [
        ("on_state", lambda client: client.lock("a", on_state=asyncio.sleep)),
        ("on_state", lambda client: client.session(on_state=asyncio.sleep)),
        ("on_state", lambda client: client.tube("a").reserve(on_state=asyncio.sleep)),
        ("on_lost", lambda client: client.worker("a", handle=print, on_lost=asyncio.sleep)),
        ("on_error", lambda client: client.worker("a", handle=print, on_error="delete")),
        ("on_error", lambda client: client.runner("a", on_error=asyncio.sleep)),
        ("on_deposed", lambda client: client.election("a", on_deposed=asyncio.sleep)),
        ("owner", lambda client: client.session(owner="ann")),
        ("shared", lambda client: client.locks("x", shared="rates")),
        ("tasks", lambda client: client.pool("a").put("import")),
        ("tasks", lambda client: client.pool("a").put({"id": "import"})),
        ("units", lambda client: client.semaphore("a", units=2).release(3)),
    ],
)
async def test_an_argument_works_or_is_refused(
    client: Any, argument: str, call: Callable[[Any], Any]
) -> None:
    with pytest.raises((TypeError, ValueError), match=f"^{argument}: "):
        await call(client)
