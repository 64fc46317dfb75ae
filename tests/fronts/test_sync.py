"""The sync front with real sockets and the real state machine."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import socket
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pysyncobj import syncobj

from coterie.api import limits
from coterie.api.fifos import (
    AwaitTurn,
    CreateFifo,
    DeleteFifo,
    FifoSummary,
    HoldTimes,
    JoinFifo,
    LeaveFifo,
    ticket_id,
)
from coterie.api.schema.base import Command
from coterie.config.loading import load
from coterie.errors import NoLeader, ShuttingDown, Timeout
from coterie.fronts import sync
from coterie.fronts.sync import SyncFront, parse_uuid
from coterie.testing.local_node import LocalNode
from tests.fronts.asking import FrontClient, asking
from tests.fronts.context import context_of
from tests.gateway.solo_node import SoloNode
from tests.polling import until
from tests.walks import scaled

HOUR_MS = 3_600_000
TEXT = "text/plain; charset=utf-8"
NOBODY = "11111111-2222-4333-8444-555555555555"


@pytest.fixture
async def api() -> AsyncIterator[FrontClient]:
    """Yield a front and its client, with a node whose time the test controls."""
    node = LocalNode()
    async with asking(SyncFront(context_of(node)), node) as client:
        yield client


@pytest.fixture
async def strict() -> AsyncIterator[FrontClient]:
    """The same with `front_sync_strict`."""
    node = LocalNode()
    async with asking(SyncFront(context_of(node), is_strict=True), node) as client:
        yield client


async def made(api: FrontClient, query: str = "") -> str:
    """Create a queue, and return its UUID."""
    got = await api.get(f"/fifo/new{query}")
    assert got.status == 200, got
    return str(json.loads(got.body)["uuid"])


async def taken(api: FrontClient, fifo: str, query: str = "") -> str:
    """Take a ticket, and return its UUID."""
    got = await api.get(f"/fifo/{fifo}/ticket{query}")
    assert got.status == 200, got
    return str(json.loads(got.body)["ticket"])


def info(api: FrontClient, fifo: str) -> FifoSummary:
    """Return the native view of a queue."""
    found = api.node.machine.fifos.view(fifo, api.node.now_ms())
    assert found is not None
    return found  # type: ignore[no-any-return]


def line(api: FrontClient, fifo: str) -> list[tuple[str, str]]:
    """Return the tickets and their states."""
    queues = (queue for queue in api.node.machine.fifos if queue.name == fifo)
    return [(ticket.secret, ticket.state) for queue in queues for ticket in queue.tickets()]


class TestNew:
    async def test_returns_a_uuid_of_version_4(self, api: FrontClient) -> None:
        """As JSON with a newline."""
        got = await api.get("/fifo/new")
        assert re.fullmatch(rb'\{"uuid":"[0-9a-f-]{36}"\}\n', got.body)
        assert uuid.UUID(json.loads(got.body)["uuid"]).version == 4
        assert got.headers["Content-Type"] == "application/json"
        assert set(got.headers) == {"Content-Type", "Content-Length", "Date", "Server"}

    async def test_has_the_defaults_of_the_code(self, api: FrontClient) -> None:
        """6h, 1m, 20m and 720h; no overrides."""
        fifo = await made(api)
        assert info(api, fifo) == FifoSummary(
            fifo, 6 * HOUR_MS, 60_000, 1_200_000, 720 * HOUR_MS, False, 0,
            HoldTimes(0, None, None), 720 * HOUR_MS,
        )  # fmt: skip

    @pytest.mark.parametrize("method", ["GET", "POST", "PUT", "DELETE", "PATCH", "QUERY", "HEAD"])
    async def test_accepts_every_method(self, api: FrontClient, method: str) -> None:
        got = await api.call(method, "/fifo/new?wait_timeout=1s")
        assert got.status == 200
        (fifo,) = api.node.machine.fifos
        assert fifo.wait_timeout_ms == 1_000
        assert (got.body == b"") == (method == "HEAD")

    @pytest.mark.parametrize(
        ("text", "ms"),
        [
            ("", 60_000),
            ("1h30m", 5_400_000),
            ("2d", 172_800_000),
            ("1d12h", 129_600_000),
            ("1.5s", 1_500),
            ("0", 0),
            ("0s", 0),
            ("-0h", 0),
            ("1ns", 1),
            ("1000001ns", 2),
            ("-5s", sync.SHORTEST_MS),
            ("2500000h", limits.LENGTH_MS_MAX),
        ],
    )
    async def test_accepts_durations_and_days(self, api: FrontClient, text: str, ms: int) -> None:
        """As in sync's README, 0 disables a timeout; a negative one ends immediately."""
        fifo = await made(api, f"?accept_timeout={text}")
        assert info(api, fifo).accept_timeout_ms == ms

    @pytest.mark.parametrize(("text", "ms"), [("0", 1), ("-1h", 1), ("1s", 1_000), ("", 60_000)])
    async def test_strict_zero_ends_immediately(
        self, strict: FrontClient, text: str, ms: int
    ) -> None:
        """As in the code."""
        fifo = await made(strict, f"?accept_timeout={text}")
        assert info(strict, fifo).accept_timeout_ms == ms

    async def test_strict_durations_have_no_days(self, strict: FrontClient) -> None:
        got = await strict.get("/fifo/new?done_timeout=2d")
        assert got.status_and_text == (400, "invalid done timeout\n")

    async def test_an_unused_queue_lives_for_five_minutes(self, strict: FrontClient) -> None:
        """The interval in which the original destroys unused queues."""
        fifo = await made(strict, "?unused_destroy_timeout=0")
        assert info(strict, fifo).unused_destroy_timeout_ms == sync.COLLECT_EVERY_MS

    async def test_reports_the_first_invalid_timeout(self, api: FrontClient) -> None:
        names = ["wait", "accept", "done", "unused_destroy"]
        query = "&".join(f"{name}_timeout=soon" for name in reversed(names))
        for name in names:
            got = await api.get(f"/fifo/new?{query}")
            assert got.status_and_text == (400, f"invalid {name.replace('_', ' ')} timeout\n")
            assert got.headers["Content-Type"] == TEXT
            assert got.headers["X-Content-Type-Options"] == "nosniff"
            query = query.replace(f"&{name}_timeout=soon", "").replace(f"{name}_timeout=soon", "")
        assert api.node.machine.counts().fifos == 0

    @pytest.mark.parametrize(
        ("text", "allowed"), [("true", True), ("True", False), ("1", False), ("", False)]
    )
    async def test_overrides_are_allowed_only_by_true(
        self, api: FrontClient, text: str, allowed: bool
    ) -> None:
        fifo = await made(api, f"?allow_overrides={text}")
        assert info(api, fifo).allow_overrides is allowed

    @pytest.mark.parametrize("head", ["name*0*", "(" * 9_000])
    async def test_an_invalid_form_is_ignored(self, api: FrontClient, head: str) -> None:
        """Only the query is used, as in Go."""
        form = f"--X\r\nContent-Disposition: form-data; {head}\r\n\r\n1s\r\n--X--"
        headers = {"Content-Type": "multipart/form-data; boundary=X"}
        path = "/fifo/new?wait_timeout=2s"
        assert (await api.call("POST", path, data=form, headers=headers)).status == 200
        (fifo,) = api.node.machine.fifos
        assert fifo.wait_timeout_ms == 2_000

    async def test_a_form_overrides_the_query(self, api: FrontClient) -> None:
        """As in FormValue."""
        data = {"wait_timeout": "7s", "allow_overrides": "true"}
        got = await api.call("POST", "/fifo/new?wait_timeout=1s&done_timeout=2s", data=data)
        fifo = json.loads(got.body)["uuid"]
        assert info(api, fifo).wait_timeout_ms == 7_000
        assert info(api, fifo).done_timeout_ms == 2_000
        assert info(api, fifo).allow_overrides

    async def test_too_many_queues_are_a_database_error(
        self, api: FrontClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(limits, "FIFOS_MAX", 0)
        assert (await api.get("/fifo/new")).status_and_text == (500, "db create failed\n")


class TestTicket:
    async def test_the_first_ticket_is_notified(self, api: FrontClient) -> None:
        """Without a waiting client."""
        fifo = await made(api)
        got = await api.get(f"/fifo/{fifo}/ticket")
        assert re.fullmatch(rb'\{"ticket":"[0-9a-f-]{36}"\}\n', got.body)
        assert got.headers["Content-Type"] == "application/json"
        first = json.loads(got.body)["ticket"]
        assert uuid.UUID(first).version == 4
        second = await taken(api, fifo)
        assert line(api, fifo) == [(first, "notified"), (second, "waiting")]

    @pytest.mark.parametrize("text", ["nonsense", "1", NOBODY[:-1], f"{NOBODY}0", "%20", "%ff"])
    async def test_an_invalid_uuid_is_a_bad_request(self, api: FrontClient, text: str) -> None:
        assert (await api.get(f"/fifo/{text}/ticket")).status_and_text == (400, "invalid uuid\n")

    async def test_an_unknown_queue_is_not_found(self, api: FrontClient) -> None:
        """Before the parameters are checked."""
        got = await api.get(f"/fifo/{NOBODY}/ticket?wait_timeout=soon")
        assert got.status_and_text == (404, "fifo not found\n")
        got = await api.get(f"/fifo/{uuid.UUID(int=0)}/ticket")
        assert got.status_and_text == (404, "fifo not found\n")

    async def test_any_form_of_the_queues_uuid_is_accepted(self, api: FrontClient) -> None:
        """As in google/uuid."""
        fifo = await made(api)
        bare = fifo.replace("-", "")
        for text in (f"urn:uuid:{fifo}", f"{{{fifo}}}", bare, fifo.upper(), f"URN:UUID:{fifo}"):
            assert (await api.get(f"/fifo/{text}/ticket")).status == 200
        assert info(api, fifo).length == 5

    async def test_its_own_timeouts_are_used_if_allowed(self, api: FrontClient) -> None:
        """The first invalid one is reported."""
        fifo = await made(api, "?allow_overrides=true")
        ticket = await taken(api, fifo, "?wait_timeout=3s&accept_timeout=0&done_timeout=1d")
        found = api.node.machine.fifos._tickets[ticket_id(ticket)]
        times = (found.wait_timeout_ms, found.accept_timeout_ms, found.done_timeout_ms)
        assert times == (3_000, 0, 86_400_000)
        for query, fragment in (
            ("done_timeout=x&accept_timeout=x&wait_timeout=x", "invalid wait timeout\n"),
            ("done_timeout=x&accept_timeout=x", "invalid accept timeout\n"),
            ("done_timeout=x&unused_destroy_timeout=x", "invalid done timeout\n"),
        ):
            assert (await api.get(f"/fifo/{fifo}/ticket?{query}")).status_and_text == (
                400,
                fragment,
            )
        assert info(api, fifo).length == 1

    async def test_its_own_timeouts_are_ignored_otherwise(self, api: FrontClient) -> None:
        """Even if they are invalid."""
        fifo = await made(api)
        for query in ("?wait_timeout=3s", "?wait_timeout=soon&done_timeout=3s"):
            ticket = await taken(api, fifo, query)
            found = api.node.machine.fifos._tickets[ticket_id(ticket)]
            assert (found.wait_timeout_ms, found.done_timeout_ms) == (6 * HOUR_MS, 1_200_000)

    async def test_too_many_tickets_are_a_database_error(
        self, api: FrontClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        fifo = await made(api)
        monkeypatch.setattr(limits, "TICKETS_PER_FIFO_MAX", 0)
        assert (await api.get(f"/fifo/{fifo}/ticket")).status_and_text == (
            500,
            "db create failed\n",
        )


class TestWait:
    async def test_the_first_ticket_is_accepted_immediately(self, api: FrontClient) -> None:
        """With an empty body without a type; it can be repeated."""
        fifo = await made(api)
        ticket = await taken(api, fifo)
        for _ in range(3):
            got = await api.get(f"/fifo/{fifo}/wait/{ticket}")
            assert got.status_and_text == (200, "")
            assert set(got.headers) == {"Content-Length", "Date", "Server"}
        assert line(api, fifo) == [(ticket, "accepted")]

    async def test_other_tickets_wait_for_their_turn(self, api: FrontClient) -> None:
        """Any number of requests for the same ticket."""
        fifo = await made(api)
        first, second = await taken(api, fifo), await taken(api, fifo)
        await api.get(f"/fifo/{fifo}/wait/{first}")
        waiting = [
            await api.begin(f"/fifo/{fifo}/wait/{second}", parked=place) for place in range(1, 5)
        ]
        assert not any(one.done() for one in waiting)
        assert (await api.get(f"/fifo/{fifo}/done/{first}")).status_and_text == (200, "")
        assert {(await one).status_and_text for one in waiting} == {(200, "")}
        assert line(api, fifo) == [(second, "accepted")]

    async def test_a_timeout_keeps_the_ticket(self, api: FrontClient) -> None:
        """Each request gets its own 408."""
        fifo = await made(api, "?wait_timeout=30s&accept_timeout=0")
        await taken(api, fifo)
        second = await taken(api, fifo)
        for _ in range(2):
            asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
            api.node.advance(29_999)
            await asyncio.sleep(0)
            assert not asked.done()
            api.node.advance(1)
            assert (await asked).status_and_text == (408, "wait timeout reached\n")
        assert line(api, fifo)[1] == (second, "waiting")

    async def test_without_a_timeout_it_continues_waiting(self, api: FrontClient) -> None:
        """0 disables it."""
        fifo = await made(api, "?wait_timeout=0&accept_timeout=0&unused_destroy_timeout=1s")
        first, second = await taken(api, fifo), await taken(api, fifo)
        asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
        api.node.advance(1_000 * HOUR_MS)
        await api.get(f"/fifo/{fifo}/done/{first}")
        assert (await asked).status == 200

    async def test_strict_zero_does_not_wait(self, strict: FrontClient) -> None:
        """408, except for the first ticket."""
        fifo = await made(strict, "?wait_timeout=0")
        first, second = await taken(strict, fifo), await taken(strict, fifo)
        assert (await strict.get(f"/fifo/{fifo}/wait/{first}")).status == 200
        asked = await strict.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
        strict.node.advance(1)
        assert (await asked).status == 408

    async def test_done_on_its_own_ticket_ends_the_wait(self, api: FrontClient) -> None:
        """Even before its turn."""
        fifo = await made(api)
        await taken(api, fifo)
        second = await taken(api, fifo)
        asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
        assert (await api.get(f"/fifo/{fifo}/done/{second}")).status == 200
        assert (await asked).status_and_text == (200, "")

    async def test_a_wait_before_done_is_never_too_late(self, api: FrontClient) -> None:
        """A hundred waits and a `done` in one burst."""
        fifo = await made(api)
        ticket, other = await taken(api, fifo), await taken(api, fifo)
        await api.get(f"/fifo/{fifo}/wait/{ticket}")
        reader, writer = await asyncio.open_connection(*api.address)
        burst = [f"/fifo/{fifo}/wait/{ticket}"] * 100 + [f"/fifo/{fifo}/done/{ticket}"]
        for path in burst:
            writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        heads = [await reader.readuntil(b"\r\n\r\n") for _ in burst]
        assert {head.split(b"\r\n")[0] for head in heads} == {b"HTTP/1.1 200 OK"}
        waits = [asyncio.create_task(api.get(f"/fifo/{fifo}/wait/{other}")) for _ in range(50)]
        assert {(await one).status for one in waits} == {200}
        writer.close()

    @pytest.mark.both_loops
    async def test_done_lets_received_waits_go_first(self) -> None:
        """Even if they are still in the kernel's queue."""
        node = LocalNode()
        async with asking(SyncFront(context_of(node)), node) as api:
            fifo = await made(api)
            tickets = [await taken(api, fifo) for _ in range(2)]
            await api.get(f"/fifo/{fifo}/wait/{tickets[0]}")
            reader, writer = await asyncio.open_connection(*api.address)
            open_already = writer.get_extra_info("socket")
            await until(lambda: api.front.connections == 2)  # type: ignore[attr-defined]
            # This event loop does nothing else until all data has been sent.
            waiting = [socket.create_connection(api.address) for _ in range(200)]
            for place, one in enumerate(waiting):
                path = f"/fifo/{fifo}/wait/{tickets[place % 2]}"
                one.sendall(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            done = f"GET /fifo/{fifo}/done/{tickets[0]} HTTP/1.1\r\nHost: x\r\n\r\n".encode()
            os.write(open_already.fileno(), done)
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
            await until(lambda: node.parked == 0)
            loop = asyncio.get_running_loop()
            for one in waiting:
                one.setblocking(False)
                assert (await loop.sock_recv(one, 100)).startswith(b"HTTP/1.1 200")
                one.close()
            assert line(api, fifo) == [(tickets[1], "accepted")]
            writer.close()

    @pytest.mark.both_loops
    async def test_done_waits_for_the_requests_of_new_connections(self) -> None:
        """A busy client may connect long before it sends a request."""
        node = LocalNode()
        async with asking(SyncFront(context_of(node), new_clients_s=60.0), node) as api:
            fifo = await made(api)
            ticket = await taken(api, fifo)
            await api.get(f"/fifo/{fifo}/wait/{ticket}")
            reader, writer = await asyncio.open_connection(*api.address)
            gone = (await asyncio.open_connection(*api.address))[1]
            await until(lambda: api.front.connections == 3)  # type: ignore[attr-defined]
            done = asyncio.create_task(api.get(f"/fifo/{fifo}/done/{ticket}"))
            for _ in range(1_000):
                await asyncio.sleep(0)
            writer.write(f"GET /fifo/{fifo}/wait/{ticket} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
            assert not done.done()
            gone.close()
            assert (await done).status_and_text == (200, "")
            writer.close()

    async def test_too_many_waits_are_a_queue_error(
        self, api: FrontClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        fifo = await made(api)
        await taken(api, fifo)
        second = await taken(api, fifo)
        monkeypatch.setattr(limits, "PARKED_MAX", 0)
        got = await api.get(f"/fifo/{fifo}/wait/{second}")
        assert got.status_and_text == (500, "updating ticket queue failed\n")


class TestDone:
    async def test_notifies_the_next_ticket(self, api: FrontClient) -> None:
        """Whatever the state of the ticket was."""
        fifo = await made(api)
        tickets = [await taken(api, fifo) for _ in range(4)]
        await api.get(f"/fifo/{fifo}/wait/{tickets[0]}")
        for gone in (2, 0, 1):
            got = await api.get(f"/fifo/{fifo}/done/{tickets[gone]}")
            assert got.status_and_text == (200, "")
            assert set(got.headers) == {"Content-Length", "Date", "Server"}
            again = await api.get(f"/fifo/{fifo}/done/{tickets[gone]}")
            assert again.status_and_text == (404, "ticket not found\n")
        assert line(api, fifo) == [(tickets[3], "notified")]

    async def test_done_takes_effect_without_its_client(self, api: FrontClient) -> None:
        """Which may disconnect immediately."""
        fifo = await made(api)
        ticket = await taken(api, fifo)
        _, writer = await asyncio.open_connection(*api.address)
        writer.write(f"GET /fifo/{fifo}/done/{ticket} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        writer.close()
        await until(lambda: not line(api, fifo))


@pytest.mark.parametrize("call", ["wait", "done"])
class TestWaitAndDone:
    @pytest.mark.parametrize("text", ["nonsense", NOBODY[1:], "%7B", "%ff"])
    async def test_an_invalid_uuid_is_a_bad_request(
        self, api: FrontClient, call: str, text: str
    ) -> None:
        got = await api.get(f"/fifo/nonsense/{call}/{text}")
        assert got.status_and_text == (400, "invalid ticket uuid\n")
        assert got.headers["Content-Type"] == TEXT

    async def test_an_unknown_ticket_is_not_found(self, api: FrontClient, call: str) -> None:
        """Whether the queue exists or not."""
        fifo = await made(api)
        for part in (fifo, NOBODY, "nonsense", fifo.upper(), "%0a", "%ff", "x" * 300):
            got = await api.get(f"/fifo/{part}/{call}/{NOBODY}")
            assert got.status_and_text == (404, "ticket not found\n"), part

    async def test_a_ticket_of_another_queue_is_a_bad_request(
        self, api: FrontClient, call: str
    ) -> None:
        """The name of the queue must be canonical, the ticket's need not."""
        fifo, other = await made(api), await made(api)
        ticket = await taken(api, fifo)
        for part in (other, NOBODY, fifo.upper(), f"{{{fifo}}}", fifo.replace("-", ""), "%0a"):
            got = await api.get(f"/fifo/{part}/{call}/{ticket}")
            assert got.status_and_text == (400, "ticket does not belong to fifo\n"), part
        assert line(api, fifo) == [(ticket, "notified")]
        got = await api.get(f"/fifo/{fifo}/{call}/urn:uuid:{ticket.upper()}")
        assert got.status_and_text == (200, "")

    async def test_a_ticket_of_a_destroyed_queue_is_not_found(
        self, api: FrontClient, call: str
    ) -> None:
        fifo = await made(api, "?unused_destroy_timeout=10s&accept_timeout=0")
        ticket = await taken(api, fifo)
        api.node.advance(10_000)
        got = await api.get(f"/fifo/{fifo}/{call}/{ticket}")
        assert got.status_and_text == (404, "ticket not found\n")


class TestTimeouts:
    async def test_a_turn_that_is_not_accepted_ends(self, api: FrontClient) -> None:
        """The ticket is removed, and waiting for it fails."""
        fifo = await made(api, "?accept_timeout=5s")
        first, second = await taken(api, fifo), await taken(api, fifo)
        asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
        api.node.advance(4_999)
        assert line(api, fifo)[0] == (first, "notified")
        api.node.advance(1)
        assert (await asked).status == 200
        assert line(api, fifo) == [(second, "accepted")]
        got = await api.get(f"/fifo/{fifo}/wait/{first}")
        assert got.status_and_text == (404, "ticket not found\n")

    async def test_a_turn_that_is_not_done_ends(self, api: FrontClient) -> None:
        """Its timeout starts when it is accepted."""
        fifo = await made(api, "?done_timeout=8s")
        first, second = await taken(api, fifo), await taken(api, fifo)
        asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
        await api.get(f"/fifo/{fifo}/wait/{first}")
        api.node.advance(8_000)
        assert (await asked).status == 200
        got = await api.get(f"/fifo/{fifo}/done/{first}")
        assert got.status_and_text == (404, "ticket not found\n")

    async def test_zero_disables_the_timeout(self, api: FrontClient) -> None:
        """As in sync's README."""
        fifo = await made(api, "?accept_timeout=0&done_timeout=0&unused_destroy_timeout=0")
        first, second = await taken(api, fifo), await taken(api, fifo)
        api.node.advance(1_000 * HOUR_MS)
        await api.get(f"/fifo/{fifo}/wait/{first}")
        api.node.advance(1_000 * HOUR_MS)
        assert line(api, fifo) == [(first, "accepted"), (second, "waiting")]

    async def test_an_unused_queue_is_destroyed(self, api: FrontClient) -> None:
        """Not while clients wait in it."""
        fifo = await made(api, "?unused_destroy_timeout=10s&accept_timeout=0")
        first, second = await taken(api, fifo), await taken(api, fifo)
        asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
        api.node.advance(30_000)
        await api.get(f"/fifo/{fifo}/done/{first}")
        assert (await asked).status == 200
        api.node.advance(9_999)
        assert line(api, fifo) == [(second, "accepted")]
        api.node.advance(1)
        assert (await api.get(f"/fifo/{fifo}/ticket")).status_and_text == (404, "fifo not found\n")
        assert api.node.machine.counts().fifo_tickets == 0

    @pytest.mark.parametrize(
        ("accepts", "fragment"),
        [(False, "was not accepted in time"), (True, "was not marked as done")],
    )
    async def test_a_wait_reports_the_timeout_of_its_ticket(
        self, accepts: bool, fragment: str
    ) -> None:
        """If the ticket existed when the wait began."""
        node = LocalNode()
        async with asking(SyncFront(context_of(node)), node) as api:
            fifo = await made(api, "?accept_timeout=5s&done_timeout=5s")
            ticket = await taken(api, fifo)
            if accepts:
                await api.get(f"/fifo/{fifo}/wait/{ticket}")
            node.fail_with = NoLeader("nobody leads")
            asked = asyncio.create_task(api.get(f"/fifo/{fifo}/wait/{ticket}"))
            taken_before = len(node.taken)
            await until(lambda: len(node.taken) > taken_before)
            assert isinstance(node.taken[-1], AwaitTurn)
            node.advance(5_000)
            node.fail_with = None
            got = await asked
            assert got.status == 410
            assert got.body.decode().startswith(f"ticket {ticket} {fragment}")
            assert got.body.endswith(b" in time\n")


class TestDisconnects:
    async def test_a_disconnected_client_accepts_nothing(self, api: FrontClient) -> None:
        """Its ticket keeps its position until its timeout."""
        fifo = await made(api, "?accept_timeout=5s")
        tickets = [await taken(api, fifo) for _ in range(3)]
        gone = await api.begin(f"/fifo/{fifo}/wait/{tickets[1]}", parked=1)
        last = await api.begin(f"/fifo/{fifo}/wait/{tickets[2]}", parked=2)
        gone.cancel()
        await until(lambda: api.node.parked == 1)
        await api.get(f"/fifo/{fifo}/done/{tickets[0]}")
        assert line(api, fifo)[0] == (tickets[1], "notified")
        api.node.advance(5_000)
        assert (await last).status == 200

    @pytest.mark.parametrize(
        ("path", "first", "then"),
        [("/fifo/new", CreateFifo, DeleteFifo), ("/fifo/{fifo}/ticket", JoinFifo, LeaveFifo)],
    )
    async def test_requests_of_disconnected_clients_are_undone(
        self, path: str, first: type[Command], then: type[Command]
    ) -> None:
        """Go's client may send a GET twice."""
        node = LocalNode()
        async with asking(SyncFront(context_of(node)), node) as api:
            fifo = await made(api)
            before = node.machine.counts()
            node.fail_with = NoLeader("nobody leads")
            asked = asyncio.create_task(api.get(path.format(fifo=fifo)))
            taken_before = len(node.taken)
            await until(lambda: len(node.taken) > taken_before)
            assert isinstance(node.taken[-1], first)
            asked.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asked
            await until(lambda: api.front.connections == 0)  # type: ignore[attr-defined]
            node.fail_with = None
            await until(lambda: isinstance(node.taken[-1], then) and not node.in_progress)
            assert node.machine.counts() == before

    async def test_unfinished_requests_end_with_the_front(self) -> None:
        node = LocalNode()
        async with asking(SyncFront(context_of(node)), node) as api:
            node.is_silent = True
            asked = asyncio.create_task(api.get("/fifo/new"))
            await until(lambda: len(node.taken) > 0)
            asked.cancel()
            await until(lambda: api.front.connections == 0)  # type: ignore[attr-defined]
            await api.front.stop(0.0)

    @pytest.mark.long
    async def test_a_thousand_waits(self, api: FrontClient) -> None:
        """Nothing is left of them."""
        fifo = await made(api, "?accept_timeout=0&wait_timeout=0")
        tickets = [await taken(api, fifo) for _ in range(11)]
        await api.get(f"/fifo/{fifo}/wait/{tickets[0]}")
        before = _descriptors()
        waiting = []
        for place in range(1_000):
            reader, writer = await asyncio.open_connection(*api.address)
            path = f"/fifo/{fifo}/wait/{tickets[1 + place % 10]}"
            writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            waiting.append((reader, writer))
        await until(lambda: api.node.parked == 1_000)
        assert (await api.get(f"/fifo/{fifo}/wait/{tickets[0]}")).status == 200
        assert api.node.machine.counts().parked == 1_000
        for place, (_, writer) in enumerate(waiting):
            if place % 10:
                writer.transport.abort()
        await until(lambda: api.node.parked == 100)
        await api.get(f"/fifo/{fifo}/done/{tickets[0]}")
        for reader, writer in waiting[::10]:
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 OK\r\n")
            writer.close()
        assert line(api, fifo)[0] == (tickets[1], "accepted")
        await until(lambda: _descriptors() <= before)
        counts = api.node.machine.counts()
        assert (counts.parked, counts.fifo_tickets) == (0, 10)
        assert api.node.machine.next_deadline_ms() is not None
        assert api.node.parked == api.node.in_progress == 0


class TestCluster:
    async def test_clients_do_not_notice_an_election(self) -> None:
        node = LocalNode()
        async with asking(SyncFront(context_of(node)), node) as api:
            node.fail_with = NoLeader("nobody leads")
            asked = asyncio.create_task(api.get("/fifo/new"))
            await until(lambda: len(node.taken) > 0)
            assert not asked.done()
            node.fail_with = None
            assert (await asked).status == 200

    @pytest.mark.parametrize(
        ("path", "fragment"),
        [
            ("/fifo/new", "db create failed\n"),
            (f"/fifo/{NOBODY}/ticket", "db query failed\n"),
            (f"/fifo/{NOBODY}/wait/{NOBODY}", "updating ticket queue failed\n"),
            (f"/fifo/{NOBODY}/done/{NOBODY}", "db delete failed\n"),
            (f"/fifo/x/done/{NOBODY}", "db delete failed\n"),
        ],
    )
    async def test_errors_of_the_cluster_are_database_errors(
        self, path: str, fragment: str
    ) -> None:
        """A stopping node closes the connection instead."""
        node = LocalNode()
        front = SyncFront(context_of(node, timeout_s=0.01))
        async with asking(front, node) as api:
            node.fail_with = Timeout("late")
            assert (await api.get(path)).status_and_text == (500, fragment)
            node.fail_with = ShuttingDown("leaving")
            with pytest.raises(aiohttp.ClientConnectionError):
                await api.get(path)

    async def test_the_native_api_uses_the_same_objects(self, api: FrontClient) -> None:
        """In both directions."""
        await api.front._client.execute(CreateFifo(NOBODY, 0, 0, 0, 0))  # type: ignore[attr-defined]
        ticket = await taken(api, NOBODY)
        assert line(api, NOBODY) == [(ticket, "notified")]
        [listed] = api.node.machine.fifos.turns(NOBODY, 0).values()
        guessed = listed.ticket + NOBODY[len(listed.ticket) :]
        for call in ("wait", "done"):
            assert (await api.get(f"/fifo/{NOBODY}/{call}/{guessed}")).status == 404

    async def test_settings(self) -> None:
        """With `front_sync_strict`."""
        node = LocalNode()
        flags = {"node": "n1", "data": "d", "front_sync": "127.0.0.1:0", "front_sync_strict": "on"}
        front = sync.make(load(flags, {}), context_of(node))
        async with asking(front, node) as api:
            assert (await api.get("/fifo/new?wait_timeout=1d")).status == 400

    async def test_with_a_real_node(self, tmp_path: Path) -> None:
        """With replication, journal and snapshots."""
        solo = SoloNode(tmp_path)
        try:
            solo.lead()
            async with asking(SyncFront(context_of(solo.node)), solo.node) as api:
                fifo = await made(api, "?done_timeout=5s")
                first, second = await taken(api, fifo), await taken(api, fifo)
                assert (await api.get(f"/fifo/{fifo}/wait/{first}")).status == 200
                asked = await api.begin(f"/fifo/{fifo}/wait/{second}", parked=1)
                solo.advance(5_000)
                assert (await asked).status == 200
                assert (await api.get(f"/fifo/{fifo}/done/{second}")).status == 200
        finally:
            solo.close()
            syncobj.monotonicTime = _MONOTONIC


class TestRouter:
    @pytest.mark.parametrize(
        "path",
        [
            "/",
            "/fifo",
            "/fifo/",
            "/fifo/new/",
            "/fifo/ticket",
            f"/fifo/{NOBODY}",
            f"/fifo/{NOBODY}/ticket/",
            f"/fifo/{NOBODY}/wait",
            f"/fifo/{NOBODY}/wait/",
            f"/fifo/{NOBODY}/done/{NOBODY}/",
            f"/fifo/{NOBODY}/wait/{NOBODY}/x",
        ],
    )
    async def test_other_paths_are_not_found(self, api: FrontClient, path: str) -> None:
        """Even with a trailing slash."""
        assert (await api.get(path)).status_and_text == (404, "404 page not found\n")

    async def test_unclean_paths_are_redirected(self, api: FrontClient) -> None:
        got = await api.get("/fifo//new?wait_timeout=1s")
        assert (got.status, got.headers["Location"]) == (301, "/fifo/new?wait_timeout=1s")


@pytest.mark.parametrize(
    ("text", "is_one"),
    [
        (NOBODY, True),
        (NOBODY.upper(), True),
        (NOBODY.replace("-", ""), True),
        (f"urn:uuid:{NOBODY}", True),
        (f"{{{NOBODY}}}", True),
        (f"<{NOBODY}>", True),
        (f"xyz:uuid:{NOBODY}", False),
        (f"\udcff{NOBODY}x", True),
        (f"é{NOBODY}", False),
        (NOBODY.replace("-", "_"), False),
        (NOBODY[:-1] + "g", False),
        (NOBODY[:-1] + "١", False),
        ("", False),
    ],
)
def test_uuids_are_parsed_as_in_google_uuid(text: str, is_one: bool) -> None:
    """Five forms; braces are not checked."""
    assert parse_uuid(text) == (NOBODY if is_one else None)


_SEGMENT = st.sampled_from([NOBODY, "%7B" + NOBODY + "%7D", "new", "", "..", "%2e", "%", "é"]) | (
    st.text(max_size=40).map(lambda text: "".join(f"%{byte:02x}" for byte in text.encode()))
)


@given(
    path=st.lists(
        st.sampled_from(["fifo", "ticket", "wait", "done", "new"]) | _SEGMENT, max_size=5
    ),
    query=st.text(max_size=60),
    method=st.sampled_from(["GET", "POST", "HEAD", "PUT"]),
    junk=st.binary(max_size=60),
    cut=st.integers(0, 400),
)
@settings(max_examples=scaled(60))
def test_damaged_requests_do_not_affect_others(
    path: list[str], query: str, method: str, junk: bytes, cut: int
) -> None:
    """Split at any position, or followed by random data."""

    async def run() -> None:
        node = LocalNode()
        async with asking(SyncFront(context_of(node)), node) as api:
            target = "/" + "/".join(path) + "?wait_timeout=" + query
            head = f"{method} {target} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
            data = head.encode("utf-8", "replace") + junk
            cut_at = min(cut, len(data))
            reader, writer = await asyncio.open_connection(*api.address)
            with contextlib.suppress(ConnectionError):
                writer.write(data[:cut_at])
                await writer.drain()
                writer.write(data[cut_at:])
                writer.write_eof()
                await asyncio.wait_for(reader.read(), 5.0)
            writer.close()
            assert (await api.get("/fifo/new")).status == 200

    asyncio.run(run())


def _descriptors() -> int:
    return len(list(Path("/dev/fd").iterdir()))


_MONOTONIC: Any = syncobj.monotonicTime
