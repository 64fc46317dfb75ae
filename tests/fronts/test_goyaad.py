"""The goyaad front with real sockets."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from coterie.api import limits
from coterie.api.jobs import JobMoved, JobPut, PutJob, Reserved, ReserveJobs, ReturnJob
from coterie.errors import ConnectionLost, NoLeader, Overloaded, Timeout
from coterie.fronts.gob.encoder import Encoder, integer, unsigned
from coterie.fronts.gob.kinds import BYTES, INT, STRING, UINT, Kind, Slice, Struct
from coterie.fronts.goyaad import front as goyaad
from coterie.fronts.goyaad import names
from coterie.fronts.goyaad.front import GoyaadFront
from coterie.fronts.goyaad.rpc import (
    JOB,
    REQUEST,
    BadCall,
    BrokenStream,
    RpcCall,
    RpcReader,
    RpcWriter,
)
from coterie.fronts.shared.sessions import TTL_MS
from coterie.testing.local_node import LocalNode
from tests.fronts.context import WALL_MS, context_of
from tests.fronts.goyaad_client import SECOND_NS, GoyaadClient, RpcError
from tests.polling import until
from tests.walks import scaled

HOST = "127.0.0.1"
TIMED_OUT = "No new jobs available in given timeout"


class Place:
    """A running front with its own node."""

    def __init__(self) -> None:
        self.node = LocalNode(wall_ms=WALL_MS)
        self.now_s = 0.0
        context = context_of(self.node, clock=lambda: self.now_s)
        self.node_client = context.client
        self.front = GoyaadFront(context)
        self.clients: list[GoyaadClient] = []

    async def client(self) -> GoyaadClient:
        client = await GoyaadClient.to(self.front.addresses[0])
        self.clients.append(client)
        return client

    def jobs(self, state: str) -> list[str]:
        found = self.node.machine.jobs.views.jobs("default", [state], 0, limit=100)
        return [names.id_of(job.key, job.job) for job in found]


@pytest.fixture
async def place() -> AsyncIterator[Place]:
    """Yield a front, and check that no request is in progress at the end."""
    place = Place()
    await place.front.start(HOST, 0)
    yield place
    for client in place.clients:
        await client.close()
    await place.front.stop(1.0)


async def refused(answer: Awaitable[Any]) -> str:
    """Return the error of a call."""
    with pytest.raises(RpcError) as error:
        await answer
    return str(error.value)


# Put, next.


async def test_ping(place: Place) -> None:
    assert await (await place.client()).ping() == "pong"


@pytest.mark.both_loops
async def test_a_put_with_an_id_returns_no_id(place: Place) -> None:
    """The job is delivered with its id and its body."""
    client = await place.client()
    assert await client.put("j1", b"hi") == ""
    assert await client.next() == {"Body": b"hi", "ID": "j1"}


async def test_an_id_from_the_server(place: Place) -> None:
    """A decimal number, which increases."""
    client = await place.client()
    ids = [await client.put("", b"x") for _ in range(3)]
    assert ids == sorted(ids, key=int)
    assert len(set(ids)) == 3
    assert [(await client.next())["ID"] for _ in range(3)] == ids


@pytest.mark.parametrize("state", ["ready", "delayed"])
async def test_a_duplicate_id_is_rejected(place: Place, state: str) -> None:
    """With the original's message, until the job has been delivered."""
    client = await place.client()
    await client.put("a b", delay_ns=0 if state == "ready" else SECOND_NS)
    assert await refused(client.put("a b")) == "Rejecting job. Job with ID: a b already exists"
    place.node.advance(1_000)
    assert (await client.next())["ID"] == "a b"
    assert await client.put("a b") == ""


async def test_a_put_waits_for_a_delivery_with_the_same_id(place: Place) -> None:
    """From another connection."""
    first, second = await place.client(), await place.client()
    await first.put("a")
    for _ in range(20):
        assert (await first.next())["ID"] == "a"
        assert await second.put("a") == ""


async def test_the_id_of_a_reserved_job_is_rejected(place: Place) -> None:
    """If a client of beanstalkd has the job for a longer time."""
    client = await place.client()
    await client.put("a")
    assert isinstance(await place.node_client.execute(ReserveJobs(("default",))), Reserved)
    answer = client.put("a")
    await until(lambda: len(place.node.taken) > 4)
    assert not answer.done()
    place.now_s += goyaad.RESERVED_S
    assert await refused(answer) == "Rejecting job. Job with ID: a already exists"


async def test_jobs_are_ordered_by_time(place: Place) -> None:
    """In any order of the puts; first in, first out at the same time."""
    client = await place.client()
    for name, seconds in (("late", 3), ("soon", 1), ("mid", 2), ("mid2", 2)):
        await client.put(name, delay_ns=seconds * SECOND_NS)
    assert await refused(client.next()) == TIMED_OUT
    place.node.advance(1_000)
    assert (await client.next())["ID"] == "soon"
    assert await refused(client.next()) == TIMED_OUT
    place.node.advance(2_000)
    await client.put("now")
    assert [(await client.next())["ID"] for _ in range(4)] == ["mid", "mid2", "late", "now"]


async def test_a_distant_job_does_not_delay_others(place: Place) -> None:
    """The original hangs while all jobs are far in the future."""
    client = await place.client()
    await client.put("far", delay_ns=3_600 * SECOND_NS)
    assert await refused(client.next()) == TIMED_OUT
    await client.put("near", delay_ns=SECOND_NS)
    place.node.advance(1_000)
    assert (await client.next())["ID"] == "near"


@pytest.mark.parametrize("delay_ns", [0, 1, -1, -5 * SECOND_NS, -(2**63)])
async def test_a_job_without_a_delay_is_ready(place: Place, delay_ns: int) -> None:
    """Or with a very small or a negative one."""
    client = await place.client()
    for name in ("a", "b", "c"):
        await client.put(name, delay_ns=delay_ns)
    assert [(await client.next())["ID"] for _ in range(3)] == ["a", "b", "c"]


async def test_delays_continue_without_a_leader(place: Place) -> None:
    """As in the original, which stores times."""
    client = await place.client()
    await client.put("later", delay_ns=100 * SECOND_NS)
    place.node.pass_without_leader(102_000)
    assert (await client.next())["ID"] == "later"


async def test_the_most_overdue_job_is_first(place: Place) -> None:
    """A negative delay counts like any other."""
    client = await place.client()
    for name, seconds in (("now", 0), ("2 s ago", -2), ("an hour ago", -3_600), ("1 s ago", -1)):
        await client.put(name, delay_ns=seconds * SECOND_NS)
    assert (await client.inspect(1))[0]["Delay"] == -3_600 * SECOND_NS
    order = [(await client.next())["ID"] for _ in range(4)]
    assert order == ["an hour ago", "2 s ago", "1 s ago", "now"]


async def test_chosen_ids_and_numbers_do_not_collide(place: Place) -> None:
    """Both are names of jobs."""
    client = await place.client()
    number = await client.put("")
    assert await refused(client.put(number)) == (
        f"Rejecting job. Job with ID: {number} already exists"
    )
    following = str(int(number) + 2)
    assert await client.put(following) == ""
    assert await client.put("") != following
    assert sorted(place.jobs("ready")) == sorted({number, following, str(int(following) + 1)})


async def test_a_failed_node_loses_no_job(place: Place) -> None:
    """A job in delivery is ready again soon, whatever its TTR is."""
    client = await place.client()
    await client.put("a")
    held = await place.node_client.execute(ReserveJobs(("default",), hold_ms=goyaad.HOLD_MS))
    assert isinstance(held, Reserved)
    place.node.advance(goyaad.HOLD_MS)
    assert (await client.next())["ID"] == "a"


async def test_the_longest_delay(place: Place) -> None:
    """292 years; the job exists, and can be cancelled."""
    client = await place.client()
    await client.put("a", delay_ns=2**63 - 1)
    assert place.jobs("delayed") == ["a"]
    await client.cancel("a")
    assert place.jobs("delayed") == []


async def test_next_waits_for_a_job(place: Place) -> None:
    """For a new one, or a delayed one."""
    client = await place.client()
    waiting = client.next(10 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    asked = len(place.node.taken)
    await client.put("a")
    assert (await waiting)["ID"] == "a"
    assert len(place.node.taken) <= asked + 2
    await client.put("b", delay_ns=SECOND_NS)
    waiting = client.next(10 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    place.node.advance(1_000)
    assert (await waiting)["ID"] == "b"


async def test_next_returns_the_original_timeout_error(place: Place) -> None:
    """Which clients compare."""
    client = await place.client()
    for timeout_ns in (0, -1, -(2**63)):
        assert await refused(client.next(timeout_ns)) == TIMED_OUT
    waiting = client.next(SECOND_NS)
    await until(lambda: place.node.parked == 1)
    place.node.advance(999)
    await asyncio.sleep(0)
    assert not waiting.done()
    place.node.advance(1)
    assert await refused(waiting) == TIMED_OUT


async def test_the_longest_waiter_is_first(place: Place) -> None:
    """In all connections."""
    clients = [await place.client() for _ in range(3)]
    waiting = []
    for number, client in enumerate(clients, 1):
        waiting.append(client.next(60 * SECOND_NS))
        await until(lambda number=number: place.node.parked == number)
    for name in ("a", "b", "c"):
        await clients[0].put(name)
    assert [(await answer)["ID"] for answer in waiting] == ["a", "b", "c"]


# Cancel, inspect.


@pytest.mark.parametrize("job_id", ["", "j1", "17", "x" * 5_000, "\udcff"])
async def test_cancelling_an_unknown_job_succeeds(place: Place, job_id: str) -> None:
    """Also after its delivery."""
    client = await place.client()
    assert await client.cancel(job_id) == 0
    await client.put("j1")
    assert (await client.next())["ID"] == "j1"
    assert await client.cancel(job_id) == 0


@pytest.mark.parametrize("delay_ns", [0, SECOND_NS])
async def test_a_cancelled_job_is_not_delivered(place: Place, delay_ns: int) -> None:
    """Its id can be used again."""
    client = await place.client()
    await client.put("a", delay_ns=delay_ns)
    number = await client.put("", delay_ns=delay_ns)
    for name in ("a", number):
        assert await client.cancel(name) == 0
    place.node.advance(1_000)
    assert await refused(client.next()) == TIMED_OUT
    assert await client.put("a") == ""


async def test_cancelling_a_number_affects_only_jobs_without_an_id(place: Place) -> None:
    """And only those of this tube."""
    client = await place.client()
    await client.put("named")
    assert isinstance(await place.node_client.execute(PutJob("other", b"x")), JobPut)
    for number in ("1", "2", "01", "+1"):
        await client.cancel(number)
    assert place.jobs("ready") == ["named"]
    assert place.node.machine.jobs.views.job(2, 0) is not None


async def test_a_cancel_during_a_delivery(place: Place) -> None:
    """The job is not delivered again if the delivery fails."""
    client = await place.client()
    await client.put("a")
    reserved = await place.node_client.execute(ReserveJobs(("default",)))
    assert isinstance(reserved, Reserved)
    answer = client.cancel("a")
    await until(lambda: len(place.node.taken) > 4)
    # The front only repeats its cancel. It does not ask the worker to stop.
    assert await place.node_client.execute(ReturnJob(1, reserved.jobs[0].token)) == JobMoved(
        1, "default", "ready"
    )
    assert await answer == 0
    assert await refused(client.next()) == TIMED_OUT


async def test_inspect_changes_nothing(place: Place) -> None:
    """Ready jobs are first; delays are relative to now."""
    client = await place.client()
    assert await client.inspect(5) == []
    await client.put("later", b"2", 2 * SECOND_NS)
    await client.put("now", b"1")
    number = await client.put("", b"3", 3 * SECOND_NS)
    place.node.advance(500)
    assert await client.inspect(10) == [
        {"ID": "now", "Body": b"1", "Delay": -SECOND_NS // 2},
        {"ID": "later", "Body": b"2", "Delay": 3 * SECOND_NS // 2},
        {"ID": number, "Body": b"3", "Delay": 5 * SECOND_NS // 2},
    ]
    assert [job["ID"] for job in await client.inspect(2)] == ["now", "later"]
    assert await client.inspect(0) == []
    assert await client.inspect(-3) == []
    assert place.jobs("ready") == ["now"]


async def test_inspect_finds_a_job_that_becomes_ready_meanwhile(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await place.client()
    await client.put("a", b"", 3 * SECOND_NS // 2)
    read = place.node.read

    def slow_read(*arguments: Any, **options: Any) -> None:
        place.node.advance(1_000)
        read(*arguments, **options)

    monkeypatch.setattr(place.node, "read", slow_read)
    assert [job["ID"] for job in await client.inspect(5)] == ["a"]


async def test_inspect_returns_several_pages(place: Place) -> None:
    client = await place.client()
    for number in range(600):
        await place.node_client.execute(PutJob("default", b"x", key=f"j{number}"))
    found = await client.inspect(2**62)
    assert [job["ID"] for job in found] == [f"j{number}" for number in range(600)]


async def test_inspect_shows_jobs_of_beanstalkds_clients(place: Place) -> None:
    """With the earliest time at which they can have become ready."""
    client = await place.client()
    await place.node_client.execute(PutJob("default", b"bean", delay_ms=1_000))
    assert await client.inspect(1) == [{"ID": "1", "Body": b"bean", "Delay": SECOND_NS}]
    place.node.advance(3_000)
    assert await client.inspect(1) == [{"ID": "1", "Body": b"bean", "Delay": -2 * SECOND_NS}]
    assert await client.next() == {"ID": "1", "Body": b"bean"}


# Ids and bodies.


@pytest.mark.parametrize(
    "job_id",
    ["\x00", "\x01\x02\n", "ключ", "a" * limits.JOB_KEY_LENGTH_MAX, "\udcff\udc80", "0", "é\x85"],
)
async def test_ids_are_any_bytes(place: Place, job_id: str) -> None:
    """Including control characters and invalid UTF-8."""
    client = await place.client()
    await client.put(job_id, b"\x00\xff")
    with pytest.raises(RpcError, match="already exists"):
        await client.put(job_id)
    assert (await client.inspect(1))[0]["ID"] == job_id
    assert await client.next() == {"ID": job_id, "Body": b"\x00\xff"}
    await client.put(job_id)
    await client.cancel(job_id)
    assert place.jobs("ready") == []


@given(st.one_of(st.text(), st.binary().map(lambda data: data.decode(errors="surrogateescape"))))
def test_ids_and_keys_can_be_converted(foreign: str) -> None:
    """Different ids have different keys."""
    for one in (foreign, "goyaad-hex:" + foreign, "goyaad-hex:ff"):
        with contextlib.suppress(UnicodeEncodeError):
            # A decoder never returns other surrogates.
            one.encode(errors="surrogateescape")
            key = names.key_of(one)
            assert key is not None
            assert key.encode().decode() == key
            assert not any(ord(letter) < 0x20 or 0x7F <= ord(letter) <= 0x9F for letter in key)
            assert names.id_of(key, 7) == one
    assert names.id_of(None, 7) == "7"
    assert names.id_of("goyaad-hex:zz", 7) == "goyaad-hex:zz"


async def test_long_ids_and_bodies_are_rejected(place: Place) -> None:
    """The connection stays open."""
    client = await place.client()
    assert "longer than 1024" in await refused(client.put("x" * 1025))
    for size in (limits.JOB_BODY_BYTES_MAX + 1, 5 * 1024 * 1024):
        assert "bytes are more than" in await refused(client.put("x", b"x" * size))
    largest = b"y" * limits.JOB_BODY_BYTES_MAX
    await client.put("x", largest)
    assert (await client.next())["Body"] == largest


# Connections.


async def test_calls_of_a_connection_are_concurrent(place: Place) -> None:
    """A waiting Next, puts and cancels, as in the original's load test."""
    client = await place.client()
    waiting = client.next(60 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    assert await client.ping() == "pong"
    assert await client.cancel("x") == 0
    await client.put("a")
    assert (await waiting)["ID"] == "a"
    assert client.answered.index(0) > 1


async def test_a_disconnected_client_leaves_the_queue(place: Place) -> None:
    """Another client gets the job."""
    gone, here = await place.client(), await place.client()
    gone.next(60 * SECOND_NS).cancel()
    await until(lambda: place.node.parked == 1)
    await gone.close()
    await until(lambda: place.node.parked == 0)
    await here.put("a")
    assert (await here.next())["ID"] == "a"


async def test_waiting_continues_in_a_new_session(place: Place) -> None:
    """The client does not notice it."""
    client = await place.client()
    waiting = client.next(3_600 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    place.node.advance(TTL_MS)
    await until(lambda: sum(isinstance(one, ReserveJobs) for one in place.node.taken) == 2)
    await client.put("a")
    assert (await waiting)["ID"] == "a"


async def test_the_session_ends_with_the_connection(place: Place) -> None:
    """It is opened for the first wait."""
    idle, busy = await place.client(), await place.client()
    assert await refused(idle.next()) == TIMED_OUT
    assert len(place.node.machine.core.sessions) == 0
    for _ in range(5):
        busy.next(60 * SECOND_NS).cancel()
    await until(lambda: place.node.parked == 5)
    assert len(place.node.machine.core.sessions) == 1
    await busy.close()
    await until(lambda: len(place.node.machine.core.sessions) == 0)


async def test_a_thousand_waiting_calls(place: Place) -> None:
    """On one connection; all end with it."""
    client = await place.client()
    for _ in range(1_000):
        client.next(60 * SECOND_NS)
    await until(lambda: place.node.parked == 1_000)
    assert await client.ping() == "pong"
    client.writer.transport.abort()
    await until(lambda: place.node.parked == 0)


async def test_calls_above_the_limit_are_not_read(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until another one ends; a disconnect is still noticed."""
    monkeypatch.setattr(goyaad, "CALLS_MAX", 2)
    monkeypatch.setattr(goyaad, "_CHECK_EVERY_S", 0.01)
    client, here = await place.client(), await place.client()
    waiting = [client.next(60 * SECOND_NS) for _ in range(2)]
    ping = client.ping()
    await until(lambda: place.node.parked == 2)
    assert await here.ping() == "pong"
    assert not ping.done()
    await here.put("a")
    assert (await waiting[0])["ID"] == "a"
    assert await ping == "pong"
    client.next(60 * SECOND_NS).cancel()
    client.ping().cancel()
    await until(lambda: place.node.parked == 2)
    client.writer.transport.abort()
    await until(lambda: place.node.parked == 0)


async def test_bytes_above_the_limit_are_not_read(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Large puts are read one after the other."""
    monkeypatch.setattr(goyaad, "CALL_BYTES_MAX", 1_000)
    client = await place.client()
    answers = [client.put(f"j{number}", b"x" * 900) for number in range(20)]
    assert [await answer for answer in answers] == [""] * 20
    assert [job["ID"] for job in await client.inspect(20)] == [f"j{number}" for number in range(20)]


@pytest.mark.both_loops
async def test_a_disconnected_client_loses_no_job(place: Place) -> None:
    """It had disconnected before the job was sent."""
    gone, here = await place.client(), await place.client()
    await here.ping()
    gone.next(60 * SECOND_NS).cancel()
    await until(lambda: place.node.parked == 1)
    gone.writer.transport.abort()
    # In the same iteration of the event loop: the front has not noticed it yet.
    assert isinstance(await place.node_client.execute(PutJob("default", b"x", key="a")), JobPut)
    await until(lambda: place.jobs("ready") == ["a"])
    assert (await here.next())["ID"] == "a"


async def test_a_job_that_cannot_be_sent_is_returned(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client is disconnected, and another one gets the job."""
    monkeypatch.setattr(goyaad, "DELIVERY_S", 0.05)
    here = await place.client()
    _reader, deaf = await asyncio.open_connection(*place.front.addresses[0], limit=1)
    deaf.transport.pause_reading()
    body = b"x" * limits.JOB_BODY_BYTES_MAX
    encoder = Encoder()
    for number in range(40):
        await place.node_client.execute(PutJob("default", body, key=f"j{number}"))
        header = {"ServiceMethod": "RPCServer.Next", "Seq": number}
        deaf.write(encoder.encode(REQUEST, header) + encoder.encode(INT, 0))
    await until(lambda: not place.jobs("reserved") and len(place.jobs("ready")) < 40)
    # A slow machine may need more time.
    monkeypatch.undo()
    left = place.jobs("ready")
    assert left
    assert [(await here.next())["ID"] for _ in left] == left
    deaf.transport.abort()


async def test_a_job_that_waits_too_long_is_returned(place: Place) -> None:
    """The slow client gets a timeout, and stays connected."""
    here = await place.client()
    size = 200
    for number in range(size):
        await here.put(f"j{number}", b"x" * 64 * 1024, delay_ns=60 * SECOND_NS)
    reader, writer = await asyncio.open_connection(*place.front.addresses[0], limit=1)
    slow = GoyaadClient(reader, writer)
    slow.writer.transport.pause_reading()  # type: ignore[attr-defined]
    much, ready = slow.inspect(size), slow.next(60 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    await until(lambda: any(one._write_lock.locked() for one in place.front._connections))
    await here.put("late")
    await until(lambda: place.jobs("reserved") == ["late"])
    place.now_s += goyaad.DELIVERY_S + 1
    slow.writer.transport.resume_reading()  # type: ignore[attr-defined]
    assert len(await much) == size
    assert await refused(ready) == TIMED_OUT
    assert (await slow.next())["ID"] == "late"
    await slow.close()


async def test_a_half_closed_connection_gets_its_responses(place: Place) -> None:
    """Next returns a timeout."""
    client = await place.client()
    answers = [client.put("a"), client.ping(), client.next(60 * SECOND_NS)]
    client.writer.write_eof()
    assert await answers[0] == ""
    assert await answers[1] == "pong"
    with contextlib.suppress(RpcError):
        await answers[2]
    await until(lambda: place.jobs("ready") == ["a"])


async def test_an_incomplete_message_is_not_kept(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its connection is closed; an idle one is not."""
    monkeypatch.setattr(goyaad, "MESSAGE_S", 0.02)
    here = await place.client()
    reader, writer = await asyncio.open_connection(*place.front.addresses[0])
    writer.write(b"\xfd\x10\x00\x00" + b"x" * 100)
    assert await reader.read() == b""
    writer.close()
    assert await here.ping() == "pong"


async def test_clients_do_not_notice_an_election(place: Place) -> None:
    client = await place.client()
    place.node.fail_with = NoLeader("nobody leads")
    answers = [client.put("a"), client.cancel("b"), client.inspect(0)]
    await until(lambda: len(place.node.taken) >= 2)
    assert not any(answer.done() for answer in answers[:2])
    place.node.fail_with = None
    assert [await answer for answer in answers] == ["", 0, []]


@pytest.mark.parametrize("error", [Timeout("late"), ConnectionLost("gone")])
async def test_next_is_retried_after_an_error(place: Place, error: Exception) -> None:
    """Clients exit after any other error than the timeout."""
    client = await place.client()
    place.node.fail_with = error
    assert await refused(client.next()) == TIMED_OUT
    waiting = client.next(60 * SECOND_NS)
    await until(lambda: len(place.node.taken) >= 3)
    assert not waiting.done()
    place.node.fail_with = None
    await client.put("a")
    assert (await waiting)["ID"] == "a"


async def test_the_end_of_a_delivery_is_always_submitted(place: Place) -> None:
    """Even if the node is full or shutting down."""
    client = await place.client()
    waiting = client.next(60 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    place.node.refuse_with = Overloaded("full")
    place.node.carry_out(PutJob(goyaad.TUBE, b"x", key=names.key_of("a")))
    assert (await waiting)["ID"] == "a"
    await until(lambda: not place.jobs("reserved"))
    place.node.advance(goyaad.HOLD_MS)
    assert place.jobs("ready") == []


async def test_responses_to_a_disconnected_client_are_not_logged(
    place: Place, caplog: pytest.LogCaptureFixture
) -> None:
    """Even with thousands of calls."""
    client = await place.client()
    place.node.fail_with = NoLeader("nobody leads")
    answers = [client.put(str(number)) for number in range(100)]
    await until(lambda: len(place.node.taken) >= len(answers))
    client.writer.transport.abort()
    place.node.fail_with = None
    await until(lambda: place.front.connections == 0)
    assert len(place.jobs("ready")) == len(answers)
    assert not caplog.records
    for answer in answers:
        assert isinstance(answer.exception(), ConnectionError)


async def test_draining_ends_waiting_calls(place: Place) -> None:
    """Other calls get their response; then the connection is closed."""
    client = await place.client()
    waiting = client.next(60 * SECOND_NS)
    await until(lambda: place.node.parked == 1)
    address = place.front.addresses[0]
    place.front.drain()
    assert await refused(waiting) == TIMED_OUT
    await until(lambda: place.node.parked == 0)
    with pytest.raises(ConnectionError):
        await asyncio.open_connection(*address)


async def test_a_put_waits_while_the_cluster_is_full(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in the original."""
    client = await place.client()
    await client.put("a")
    monkeypatch.setattr(limits, "JOBS_MAX", 1)
    answer = client.put("b")
    await until(lambda: len(place.node.taken) > 2)
    assert not answer.done()
    assert (await client.next())["ID"] == "a"
    assert await answer == ""


# net/rpc.


@pytest.mark.parametrize(
    ("method", "kind", "argument", "error"),
    [
        ("Ping", INT, 0, "rpc: service/method request ill-formed: Ping"),
        ("", INT, 0, "rpc: service/method request ill-formed: "),
        ("Other.Ping", INT, 0, "rpc: can't find service Other.Ping"),
        (".Ping", INT, 0, "rpc: can't find service .Ping"),
        ("a.RPCServer.Ping", INT, 0, "rpc: can't find service a.RPCServer.Ping"),
        ("RPCServer.Pong", INT, 0, "rpc: can't find method RPCServer.Pong"),
        ("RPCServer.", INT, 0, "rpc: can't find method RPCServer."),
        (
            "RPCServer.Ping",
            STRING,
            "x",
            "gob: decoding into local type *int8, received remote type string",
        ),
        (
            "RPCServer.Next",
            UINT,
            1,
            "gob: decoding into local type *int64, received remote type uint",
        ),
        (
            "RPCServer.Cancel",
            Slice(STRING),
            [],
            "gob: decoding into local type *string, received remote type []string",
        ),
        (
            "RPCServer.InspectN",
            JOB,
            {},
            "gob: decoding into local type *int, received remote type RPCJob",
        ),
        (
            "RPCServer.PutWithID",
            STRING,
            "x",
            "gob: type mismatch in decoder: want struct type protocol.RPCJob; got non-struct",
        ),
        (
            "RPCServer.PutWithID",
            Struct("Other", (("Id", STRING),)),
            {"Id": "x"},
            "gob: type mismatch: no fields matched compiling decoder for RPCJob",
        ),
        (
            "RPCServer.PutWithID",
            Struct("J", (("ID", BYTES),)),
            {"ID": b"x"},
            "gob: wrong type (string) for received field J.ID",
        ),
    ],
)
async def test_invalid_requests(
    place: Place, method: str, kind: Kind, argument: Any, error: str
) -> None:
    """The response is that of Go, and the connection stays open."""
    client = await place.client()
    assert await refused(client.send(method, kind, argument)) == error
    assert await client.ping() == "pong"


async def test_a_long_type_name_is_truncated(place: Place) -> None:
    """It could fill the memory."""
    sent = Encoder().encode(REQUEST, {"ServiceMethod": "RPCServer.Ping"})
    for number in (72, 71, 70):
        field = b"\x01\x01a\x01" + integer(number + 1) + b"\x00"
        fields = b"\x01" + unsigned(50) + field * 50 + b"\x00"
        common = b"\x01\x02" + integer(number) + b"\x00"
        definition = integer(-number) + b"\x03" + common + fields + b"\x00"
        sent += unsigned(len(definition)) + definition
    value = integer(70) + b"\x00"
    reader, writer = await asyncio.open_connection(*place.front.addresses[0])
    writer.write(sent + unsigned(len(value)) + value)
    writer.write_eof()
    received = await reader.read()
    writer.close()
    assert (
        b"decoding into local type *int8, received remote type struct { a struct { a " in received
    )
    assert len(received) < 2_000


async def test_unknown_fields_are_ignored(place: Place) -> None:
    """A job may also have no fields."""
    client = await place.client()
    newer = Struct("RPCJob", (("Zone", Slice(INT)), ("ID", STRING), ("Body", BYTES)))
    job = {"Zone": [1, 2], "ID": "a", "Body": b"b"}
    assert await client.send("RPCServer.PutWithID", newer, job) == ""
    assert await client.next() == {"ID": "a", "Body": b"b"}
    assert (await client.send("RPCServer.PutWithID", Struct("E"), {})).isdecimal()


async def test_an_invalid_header_closes_the_connection(place: Place) -> None:
    """But no other one."""
    here = await place.client()
    for garbage in (b"\x01\x00", b"GET / HTTP/1.1\r\n\r\n", b"\xf8" + b"\xff" * 8, b"\x03\x04\x00"):
        reader, writer = await asyncio.open_connection(*place.front.addresses[0])
        writer.write(garbage)
        writer.write_eof()
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""
        writer.close()
    assert await here.ping() == "pong"


def test_a_missing_argument_gets_a_response() -> None:
    """As in Go, before the connection is closed."""
    header = Encoder().encode(REQUEST, {"ServiceMethod": "RPCServer.Ping", "Seq": 3})
    for more, error in ((b"", "EOF"), (b"\x03", "unexpected EOF")):
        requests = RpcReader()
        assert list(requests.feed(header + more)) == []
        assert requests.end() == BadCall("RPCServer.Ping", 3, error)


@pytest.mark.parametrize(
    "spoilt", [b"\x03\x04\x00\x80", b"\x03\x07\x00\x00", b"\x80", b"\x03", b""]
)
@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("Ping", "rpc: service/method request ill-formed: Ping"),
        ("Other.Ping", "rpc: can't find service Other.Ping"),
        ("RPCServer.Pong", "rpc: can't find method RPCServer.Pong"),
    ],
)
def test_an_unknown_method_is_reported_first(method: str, error: str, spoilt: bytes) -> None:
    """Before an invalid argument, as in Go."""
    requests = RpcReader()
    header = Encoder().encode(REQUEST, {"ServiceMethod": method, "Seq": 3})
    asked: list[Any] = []
    with contextlib.suppress(BrokenStream):
        asked.extend(requests.feed(header))
        asked.extend(requests.feed(spoilt))
    last = requests.end()
    assert [*asked, *([last] if last else [])] == [BadCall(method, 3, error)]


async def test_requests_before_invalid_data_are_executed(place: Place) -> None:
    """Even if they arrive together."""
    encoder = Encoder()
    put = encoder.encode(REQUEST, {"ServiceMethod": "RPCServer.PutWithID", "Seq": 1})
    put += encoder.encode(JOB, {"ID": "a"})
    ping = encoder.encode(REQUEST, {"ServiceMethod": "RPCServer.Ping", "Seq": 2})
    reader, writer = await asyncio.open_connection(*place.front.addresses[0])
    writer.write(put + ping + b"\x80garbage")
    answer = await reader.read()
    assert b"RPCServer.PutWithID" in answer
    assert b"gob: encoded unsigned integer out of range" in answer
    assert place.jobs("ready") == ["a"]
    writer.close()


def _conversation() -> bytes:
    encoder, out = Encoder(), b""
    calls: list[tuple[str, Kind, Any]] = [
        ("RPCServer.PutWithID", JOB, {"Body": b"hi", "ID": "a", "Delay": 5}),
        ("RPCServer.Next", INT, 7),
        ("Nobody.Next", Slice(JOB), [{"ID": "x"}, {}]),
        ("RPCServer.Cancel", STRING, "a"),
    ]
    for seq, (method, kind, argument) in enumerate(calls):
        out += encoder.encode(REQUEST, {"ServiceMethod": method, "Seq": seq})
        out += encoder.encode(kind, argument)
    return out


_STREAM = _conversation()
_ASKED = [
    RpcCall("RPCServer.PutWithID", 0, {"Body": b"hi", "ID": "a", "Delay": 5}, 12),
    RpcCall("RPCServer.Next", 1, 7, 3),
    BadCall("Nobody.Next", 2, "rpc: can't find service Nobody.Next"),
    RpcCall("RPCServer.Cancel", 3, "a", 4),
]


@pytest.mark.parametrize("cut", range(len(_STREAM)))
def test_data_can_be_split_anywhere(cut: int) -> None:
    """The responses are the same."""
    requests = RpcReader()
    assert [*requests.feed(_STREAM[:cut]), *requests.feed(_STREAM[cut:])] == _ASKED
    assert requests.end() is None


@given(st.data())
def test_damaged_data_raises_no_other_error(data: st.DataObject) -> None:
    """Bytes are changed, removed or added."""
    spoilt = bytearray(_STREAM)
    for _ in range(data.draw(st.integers(1, 5))):
        at = data.draw(st.integers(0, len(spoilt) - 1))
        spoilt[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=3))
    requests, answers = RpcReader(), RpcWriter()
    try:
        for asked in requests.feed(bytes(spoilt)):
            assert answers.error(asked, "x")
    except BrokenStream:
        return
    requests.end()


@settings(max_examples=scaled(25), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(pieces=st.lists(st.one_of(st.binary(max_size=60), st.just(_STREAM)), max_size=4))
async def test_random_data_closes_the_connection(place: Place, pieces: list[bytes]) -> None:
    """And leaves nothing behind."""
    reader, writer = await asyncio.open_connection(*place.front.addresses[0])
    with contextlib.suppress(ConnectionError):
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
        writer.write_eof()
        await asyncio.wait_for(reader.read(), 5.0)
    writer.close()
    await until(lambda: not place.front._server.connections and not place.node.parked)
