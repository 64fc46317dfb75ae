"""The node with simulated time, and its clients, in threads and coroutines."""

from __future__ import annotations

import asyncio
import inspect
import json
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.rpc.retry import Policy
from coterie.client.sync.client import Job
from coterie.errors import DuplicateKey, Indefinite, LockHeld, LockLost, Overloaded, Timeout
from coterie.testing import VirtualCluster
from coterie.testing.processes import ProcessCluster
from coterie.testing.virtual import BEGIN

WITHIN_S = 60.0

pytestmark = pytest.mark.both_loops


@pytest.fixture
def coterie() -> Iterator[VirtualCluster]:
    """Create a cluster for each test."""
    with VirtualCluster() as coterie:
        yield coterie


@pytest.mark.parametrize("cluster", [VirtualCluster, ProcessCluster])
@pytest.mark.parametrize("name", ["async_client", "client"])
def test_a_program_may_be_given_the_fixtures_client(cluster: type, name: str) -> None:
    """It accepts the same arguments as `AsyncClient`, except for the clock."""
    taken = inspect.signature(getattr(cluster, name)).parameters.keys()
    assert inspect.signature(AsyncClient).parameters.keys() - {"clock"} <= taken


class TestTime:
    """The effects of `advance` on a cluster and its clients."""

    def test_renewed_grants_survive_a_day(self, coterie: VirtualCluster) -> None:
        """Client and cluster agree after any duration."""
        with coterie.client() as client:
            session = client.session(ttl="10s").open()
            lock = session.lock("orders")
            token = lock.acquire().token
            for length in ("1ms", "7s", "1h", timedelta(days=1), 9.999):
                coterie.advance(length)
                assert lock.state == "held"
                assert client.lock("orders").show().holders[0].token == token
            session.close()

    def test_a_session_that_is_not_renewed_expires(self, coterie: VirtualCluster) -> None:
        """A session that no client of the fixture renews lasts for its TTL."""
        body = json.dumps({"ttl": "10s"}).encode()
        request = urllib.request.Request(
            f"{coterie.url}/v1/sessions", body, {"Content-Type": "application/json"}
        )
        with urllib.request.urlopen(request) as response:
            session = json.load(response)["id"]
        coterie.advance("9999ms")
        with urllib.request.urlopen(f"{coterie.url}/v1/sessions/{session}") as response:
            assert json.load(response)["expires_in_ms"] == 1
        coterie.advance("1ms")
        with pytest.raises(urllib.error.HTTPError, match="410") as gone:
            urllib.request.urlopen(f"{coterie.url}/v1/sessions/{session}")
        gone.value.close()

    def test_a_job_in_hand_is_touched(self, coterie: VirtualCluster) -> None:
        """While its worker is running; a job that was only reserved becomes ready again."""
        with coterie.client() as client:
            tube = client.tube("mail")
            tube.put("long", ttr="5s")
            (job,) = tube.reserve()
            job.keep(threading.current_thread())
            coterie.advance("10m")
            assert job.state == "held"
            job.done()
            tube.put("dropped", ttr="5s")
            (dropped,) = tube.reserve()
            coterie.advance("5s")
            assert dropped.state == "lost"
            assert [again.attempt for again in tube.reserve()] == [2]

    def test_a_session_ends_with_its_owner(self, coterie: VirtualCluster) -> None:
        """As in production, nothing is renewed for a thread that has ended."""
        with coterie.client() as client:
            made = []
            thread = threading.Thread(
                target=lambda: made.append(client.session(ttl="1s", owner=thread).open())
            )
            thread.start()
            thread.join()
            coterie.advance("1h")
            assert made[0].state == "lost"

    async def test_a_coroutine_passes_time_by_a_plain_call(self, coterie: VirtualCluster) -> None:
        """Its event loop is blocked meanwhile, but the sessions of its clients are renewed."""
        async with coterie.async_client() as client, client.session(ttl="1s") as session:
            lock = session.lock("orders")
            await lock.acquire()
            coterie.advance("10m")
            assert lock.state == "held"
            assert await lock.check()

    async def test_a_thread_passes_the_time_of_a_loop(self, coterie: VirtualCluster) -> None:
        """Each client is notified in its own event loop."""
        told: list[str] = []
        async with coterie.async_client() as client:
            session = client.session(ttl="10s", owner="process", on_state=told.append)
            await session.open()
            coterie.cut(client)
            await asyncio.to_thread(coterie.advance, "9s")
            assert told == ["grace", "lost"]

    def test_a_stopped_loop_renews_nothing(self, coterie: VirtualCluster) -> None:
        """A client whose event loop is not running would not have renewed either."""
        with asyncio.Runner() as runner:
            client = coterie.async_client()
            session = client.session(ttl="10s", owner="process")
            runner.run(session.open())
            coterie.advance("10s")
            assert session.state == "lost"
            runner.run(client.close())

    def test_a_delayed_job_comes_to_a_waiting_worker(self, coterie: VirtualCluster) -> None:
        """A worker in a thread gets jobs that become ready."""
        done = threading.Event()

        def handle(job: Job) -> None:
            assert job.body == "later"
            done.set()

        with coterie.client() as client, ThreadPoolExecutor() as threads:
            worker = client.worker("mail", handle=handle)
            running = threads.submit(worker.run)
            coterie.until_waiting()
            client.tube("mail").put("later", delay="1m")
            coterie.advance("59s")
            assert not done.is_set()
            coterie.advance("1s")
            assert done.wait(WITHIN_S)
            worker.stop()
            running.result(WITHIN_S)

    def test_a_session_that_another_has_ended_is_lost(self, coterie: VirtualCluster) -> None:
        """The client asks the cluster, and notifies the holder."""
        told: list[str] = []
        with coterie.client() as client, coterie.client() as other:
            session = client.session(ttl="10s", on_state=told.append).open()
            other.revoke_session(session.id, force=True)
            assert session.state == "held"
            coterie.advance("2s")
            assert (session.state, told) == ("lost", ["lost"])

    def test_a_claim_that_was_revoked_is_lost(self, coterie: VirtualCluster) -> None:
        """Grants that others can revoke are checked with every renewal."""
        with coterie.client() as issuer, coterie.client() as claimer:
            offers, claims = issuer.session().open(), claimer.session().open()
            offer = offers.issue("db", "shard 1")
            claim = claims.claim("db", wait="0s")
            claim.acquire()
            offer.remove()
            assert claim.state == "held"
            coterie.advance("5s")
            assert claim.state == "lost"
            with pytest.raises(LockLost, match="the ticket has ended"):
                claim.release()

    def test_a_callback_cannot_advance_the_time(
        self, coterie: VirtualCluster, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """A callback that advances the time would wait for itself, so it raises an error."""
        monkeypatch.setattr("coterie.testing.virtual.BLOCKED_S_MAX", 0.1)
        told: list[str] = []

        def on_state(state: str) -> None:
            with pytest.raises(RuntimeError, match="time is already advancing"):
                coterie.advance("1s")
            told.append(state)

        async def lose() -> None:
            async with coterie.async_client() as client:
                session = client.session(ttl="10s", owner="process", on_state=on_state)
                await session.open()
                coterie.cut(client)
                coterie.advance("8s")
                coterie.heal(client)
                told.append(session.state)

        asyncio.run(lose())
        assert told == ["grace", "held", "held"]

    def test_no_time_passes_by_itself(self, coterie: VirtualCluster) -> None:
        """It starts at the same time for all tests."""
        assert coterie.wall == BEGIN
        coterie.advance_to(datetime(2026, 2, 1, tzinfo=UTC))
        assert coterie.wall == datetime(2026, 2, 1, tzinfo=UTC)

    @pytest.mark.parametrize(
        ("wall", "complaint"),
        [
            (datetime(2026, 2, 1), "has no time zone"),  # noqa: DTZ001 - that is the point
            (datetime(2025, 12, 31, tzinfo=UTC), "has passed: the wall clock shows 2026-01-01"),
        ],
    )
    def test_no_time_goes_back(
        self, coterie: VirtualCluster, wall: datetime, complaint: str
    ) -> None:
        """A time in the past is refused."""
        with pytest.raises(ValueError, match=complaint):
            coterie.advance_to(wall)

    def test_an_interval_comes_as_often_as_it_is_looked_at(self, coterie: VirtualCluster) -> None:
        """Schedules use the wall clock, which advances with cluster time."""
        ran: list[datetime] = []
        has_run = threading.Semaphore(0)
        with coterie.client() as client, ThreadPoolExecutor() as threads:
            client.schedule("tick").set(every="1m", tube="ticks", overlap="allow")

            def tick(_: object) -> None:
                ran.append(coterie.wall)
                has_run.release()

            worker = client.worker("ticks", handle=tick)
            running = threads.submit(worker.run)
            for _ in range(3):
                coterie.until_waiting()
                coterie.advance("1m")
                assert has_run.acquire(timeout=WITHIN_S)
            worker.stop()
            running.result(WITHIN_S)
        assert [at.minute for at in ran] == [1, 2, 3]

    def test_one_advance_passes_each_due_time(self, coterie: VirtualCluster) -> None:
        """It is not an outage, in which runs would be missed."""
        client = coterie.client()
        client.schedule("tick").set(cron="@hourly", tube="ticks", overlap="allow")
        coterie.advance("5h")
        assert (client.tube("ticks").show().ready, client.schedule("tick").show().missed) == (5, 0)


class TestWaits:
    """Requests that wait while time stands still."""

    def test_a_test_of_one_thread_can_wait(self, coterie: VirtualCluster) -> None:
        """The time advances only as far as necessary."""
        with coterie.client() as client:
            held, wants = client.session().open(), client.session().open()
            held.lock("orders").acquire()
            began_ms = coterie.now_ms
            with coterie.skip_waits(), pytest.raises(LockHeld):
                wants.lock("orders", wait="30s").acquire()
            assert coterie.now_ms - began_ms == 30_000
            assert held.state == "held"

    def test_a_wait_ends_as_soon_as_it_can(self, coterie: VirtualCluster) -> None:
        """If the holder's session ends first, the lock is granted."""
        with coterie.client() as client, coterie.client() as dying:
            dying.session(ttl="10s").open().lock("orders").acquire()
            wants = client.session().open()
            coterie.cut(dying)
            began_ms = coterie.now_ms
            with coterie.skip_waits():
                assert wants.lock("orders", wait="30s").acquire()
            assert coterie.now_ms - began_ms == 10_000

    def test_waiting_for_a_request_that_never_comes_fails(self, coterie: VirtualCluster) -> None:
        """Waiting for a request that never comes ends with an error."""
        with pytest.raises(TimeoutError, match="0 requests wait in queues instead of 1"):
            coterie.until_waiting(within_s=0.0)

    async def test_a_coroutine_must_use_the_async_function(self, coterie: VirtualCluster) -> None:
        """The synchronous function would block the tasks that must run."""
        with pytest.raises(RuntimeError, match="async_until_waiting"):
            coterie.until_waiting()

    async def test_a_waiter_gets_a_released_lock(self, coterie: VirtualCluster) -> None:
        """Both are tasks of one event loop."""
        async with (
            coterie.async_client() as client,
            client.session() as one,
            client.session() as other,
        ):
            async with one.lock("orders") as lock:
                waiting = asyncio.create_task(other.lock("orders", wait="30s").acquire())
                await coterie.async_until_waiting()
                assert coterie.waiting == 1
                first = lock.token
            assert (await waiting).token > first


class TestCut:
    """A client that receives no responses."""

    def test_its_calls_fail_as_at_the_end_of_their_patience(self, coterie: VirtualCluster) -> None:
        """They fail at once until the connection is restored; other clients are not affected."""
        with coterie.client() as client, coterie.client() as other:
            coterie.cut(client)
            with pytest.raises(Timeout, match="cut the connection of this client"):
                client.lock("orders").show()
            assert other.lock("orders").show().holders == []
            coterie.heal(client)
            assert client.lock("orders").show().holders == []

    def test_all_are_cut_also_those_that_come_later(self, coterie: VirtualCluster) -> None:
        """Until all connections are restored."""
        with coterie.client() as client:
            coterie.cut()
            with coterie.client() as later:
                for each in (client, later):
                    with pytest.raises(Indefinite):
                        each.cluster()
                coterie.heal()
                assert later.cluster().leader == "n1"

    def test_a_client_can_be_made_cut(self, coterie: VirtualCluster) -> None:
        """For a program that starts while the cluster is unreachable."""
        with coterie.client(cut=True) as client, pytest.raises(Timeout):
            client.session().open()

    def test_a_waiter_loses_its_position(self, coterie: VirtualCluster) -> None:
        """Its place in the queue is removed, because its connection is closed."""
        with coterie.client() as client, coterie.client() as cut:
            holder, wants = client.session().open(), cut.session().open()
            holder.lock("orders").acquire()
            with ThreadPoolExecutor() as threads:
                waiting = threads.submit(wants.lock("orders", wait="30s").acquire)
                coterie.until_waiting()
                coterie.cut(cut)
                with pytest.raises(Timeout):
                    waiting.result(WITHIN_S)
            coterie.heal(cut)

    def test_grace_comes_first_and_ends_with_the_cut(self, coterie: VirtualCluster) -> None:
        """The state and the callback follow the times of the session."""
        told: list[str] = []
        with coterie.client() as client:
            session = client.session(ttl="10s", on_state=told.append).open()
            coterie.cut(client)
            coterie.advance("7999ms")
            assert (session.state, told) == ("held", [])
            coterie.advance("1ms")
            assert (session.state, told) == ("grace", ["grace"])
            coterie.heal(client)
            assert (session.state, told) == ("held", ["grace", "held"])
            coterie.advance("1h")
            assert told == ["grace", "held"]

    def test_the_holder_knows_before_the_next_one_has_it(self, coterie: VirtualCluster) -> None:
        """However far the time is advanced at once."""
        order: list[str] = []
        with coterie.client() as cut, coterie.client() as client:
            session = cut.session(ttl="10s", on_state=order.append).open()
            session.lock("orders").acquire()
            coterie.cut(cut)
            wants = client.session().open()
            with ThreadPoolExecutor() as threads:

                def acquire() -> None:
                    wants.lock("orders", wait="1h").acquire()
                    order.append("granted")

                waiting = threads.submit(acquire)
                coterie.until_waiting()
                coterie.advance("30m")
                waiting.result(WITHIN_S)
        assert order == ["grace", "lost", "granted"]

    async def test_the_task_inside_is_cancelled(self, coterie: VirtualCluster) -> None:
        """The task that works under a lost lock is cancelled, even if another task advances the
        time.
        """
        async with coterie.async_client() as client:
            inside = asyncio.Event()

            async def work() -> None:
                async with client.session(ttl="10s") as session, session.lock("orders"):
                    inside.set()
                    await asyncio.Event().wait()

            working = asyncio.create_task(work())
            await inside.wait()
            coterie.cut(client)
            coterie.advance("9s")
            with pytest.raises(LockLost):
                await working
            coterie.heal(client)

    async def test_a_watch_is_held_back(self, coterie: VirtualCluster) -> None:
        """The events of that time follow afterwards."""
        async with coterie.async_client() as watcher, coterie.async_client() as client:
            async with client.session() as session, session.lock("orders"):
                pass
            watching = watcher.watch("/locks/", after=1)
            await asyncio.wait_for(anext(watching), WITHIN_S)
            coterie.cut(watcher)
            following = asyncio.ensure_future(anext(watching))
            async with client.session() as session, session.lock("second"):
                await asyncio.wait({following}, timeout=0.05)
                assert not following.done()
            coterie.heal(watcher)
            await asyncio.wait_for(following, WITHIN_S)
            await watching.aclose()


class TestPause:
    """A client whose process is suspended."""

    def test_a_paused_client_still_believes_that_it_holds_the_lock(
        self, coterie: VirtualCluster
    ) -> None:
        """Two clients hold one lock with different tokens, until the first one resumes."""
        with coterie.client() as slow, coterie.client() as quick:
            lock = slow.session(ttl="10s").open().lock("orders")
            lock.acquire()
            coterie.pause(slow)
            coterie.advance("1h")
            with quick.session() as session, session.lock("orders") as its:
                assert lock.state == "held"
                assert lock.token < its.token
            coterie.resume(slow)
            assert lock.state == "lost"

    def test_a_short_pause_costs_nothing(self, coterie: VirtualCluster) -> None:
        """The client keeps everything that the cluster has not released."""
        with coterie.client() as client:
            session = client.session(ttl="10s").open()
            coterie.pause(client)
            coterie.advance("5s")
            coterie.resume(client)
            coterie.advance("1h")
            assert session.state == "held"


class TestOtherClusters:
    """Clients of other clusters."""

    def test_a_client_of_another_is_refused(self, coterie: VirtualCluster) -> None:
        """The functions of this cluster would not affect it."""
        with VirtualCluster() as other, other.client() as client:
            for what in (coterie.cut, coterie.heal, coterie.pause, coterie.resume):
                with pytest.raises(TypeError, match="was not made by"):
                    what(client)


class TestFailures:
    """Simulated failures."""

    def test_as_many_requests_fail_as_were_asked_for(self, coterie: VirtualCluster) -> None:
        """The matching requests fail, in order of arrival."""
        with coterie.client() as client:
            coterie.fail_next("overloaded", times=2, on="GET /v1/locks")
            assert client.cluster().leader == "n1"
            for _ in range(2):
                with pytest.raises(Overloaded):
                    client.lock("orders").show()
            assert client.lock("orders").show().holders == []

    def test_a_patient_client_never_sees_them(self, coterie: VirtualCluster) -> None:
        """The SDK repeats requests if its policy allows this."""
        patient = Policy(pause_first_ms=1, pause_most_ms=1)
        with coterie.client(policy=patient) as client:
            coterie.fail_next("no_leader", times=3)
            client.tube("mail").put("once")
            coterie.lose_next()
            client.tube("mail").put("twice")
            assert [job.body for job in client.tube("mail").reserve(limit=9)] == ["once", "twice"]

    def test_a_separate_program_gets_the_failures(self, coterie: VirtualCluster) -> None:
        """They are normal responses of the node, with problem documents."""
        coterie.fail_next("shutting_down")
        with pytest.raises(urllib.error.HTTPError) as failure:
            urllib.request.urlopen(f"{coterie.url}/v1/locks/orders")
        with failure.value:
            problem = json.load(failure.value)
        assert (problem["code"], problem["definite"]) == ("shutting_down", True)

    def test_unused_failures_are_removed(self, coterie: VirtualCluster) -> None:
        """All remaining failures are removed."""
        with coterie.client() as client:
            coterie.fail_next("internal", times=9)
            coterie.lose_next()
            coterie.clear_faults()
            client.tube("mail").put("welcome")

    def test_an_invalid_code_is_reported(self, coterie: VirtualCluster) -> None:
        """The message lists the valid codes."""
        with pytest.raises(ValueError, match='unknown problem code "overlaoded"; use one of bad'):
            coterie.fail_next("overlaoded")

    def test_a_call_that_does_not_exist_is_refused(self, coterie: VirtualCluster) -> None:
        """Otherwise, the test would wait for a failure that never occurs."""
        with pytest.raises(ValueError, match=r"/typo.*similar calls are [A-Z]+ /"):
            coterie.fail_next("overloaded", on="/typo")
        with pytest.raises(ValueError, match="POST /v1/locks/{name}/acquire"):
            coterie.fail_next("overloaded", on="POST /v1/locks/orders/acquire")
        with pytest.raises(ValueError, match="no call contains"):
            coterie.lose_next(on="GET /v1/locks/{name}")
        with pytest.raises(ValueError, match="times: 0"):
            coterie.fail_next("overloaded", times=0)

    def test_a_lost_answer_was_an_answer(self, coterie: VirtualCluster) -> None:
        """The request is executed, but its client does not know this."""
        with coterie.client() as client:
            tube = client.tube("mail")
            coterie.lose_next(on="/jobs")
            with pytest.raises(Indefinite):
                tube.put("welcome", key="ann")
            coterie.lose_next(on="/jobs")
            # A refusal is not a success whose response could be lost.
            with pytest.raises(DuplicateKey):
                tube.put("welcome", key="ann")

    def test_a_lock_whose_grant_was_lost_is_given_back(self, coterie: VirtualCluster) -> None:
        """The SDK releases it in the background, because the caller does not know of it."""
        with coterie.client() as client, client.session() as session:
            coterie.lose_next(on="acquire")
            with pytest.raises(Indefinite):
                session.lock("orders").acquire()
            with client.session() as other:
                assert other.lock("orders", wait="30s").acquire()


class TestEnd:
    """Closing the cluster."""

    def test_it_may_be_closed_again(self) -> None:
        """Later calls raise an error."""
        coterie = VirtualCluster()
        coterie.close()
        coterie.close()
        with pytest.raises(RuntimeError, match="this cluster is closed"):
            coterie.advance("1s")

    def test_a_waiting_worker_does_not_delay_the_end(self) -> None:
        """A worker that was not stopped ends with the clients."""
        with ThreadPoolExecutor() as threads:
            with VirtualCluster() as coterie:
                worker = coterie.client().worker("mail", handle=_ignore)
                running = threads.submit(worker.run)
                coterie.until_waiting()
            running.result(WITHIN_S)

    def test_the_documents_of_the_api_are_there(self, coterie: VirtualCluster) -> None:
        """They are created when they are requested, and complete."""
        with urllib.request.urlopen(f"{coterie.url}/openapi.json") as response:
            assert "/v1/locks/{name}/acquire" in json.load(response)["paths"]
        with urllib.request.urlopen(f"{coterie.url}/readyz") as response:
            assert json.load(response)["ready"] is True


def _ignore(job: AsyncJob) -> None:
    """Do nothing."""


def test_advance_ends_a_wait_behind_another_thread(coterie: VirtualCluster) -> None:
    with ThreadPoolExecutor() as threads, coterie.client() as client, client.lock("a"):
        short, long = (threads.submit(client.lock("a").acquire, wait) for wait in ("5m", "10m"))
        coterie.until_waiting(2)
        coterie.advance("5m")
        assert isinstance(short.exception(WITHIN_S), LockHeld)
        assert coterie.waiting == 1
        coterie.advance("5m")
        assert isinstance(long.exception(WITHIN_S), LockHeld)


async def test_a_wait_behind_another_task_is_skipped(coterie: VirtualCluster) -> None:
    async with coterie.async_client() as client, client.lock("a"):
        waiting = asyncio.create_task(client.lock("a").acquire("5m"))
        with coterie.skip_waits(), pytest.raises(LockHeld):
            await asyncio.wait_for(waiting, WITHIN_S)
        assert coterie.wall == BEGIN + timedelta(minutes=5)


@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize("writer_waits", [True, False])
async def test_readers_behind_a_writer_are_counted(
    coterie: VirtualCluster, is_local: bool, writer_waits: bool
) -> None:
    async with coterie.async_client() as client, coterie.async_client() as other:
        writer = (client if is_local else other).lock("a")
        await (client.lock("a", shared=True) if writer_waits else writer).acquire()
        tasks = [asyncio.create_task(writer.acquire())] if writer_waits else []
        await coterie.async_until_waiting(len(tasks))
        tasks += [asyncio.create_task(client.lock("a", shared=True).acquire()) for _ in range(3)]
        await coterie.async_until_waiting(len(tasks))
        assert coterie.waiting == len(tasks)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
