"""The functions of go-session-lock over HTTP."""

from __future__ import annotations

import contextlib
import io
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest

from coterie.errors import ShuttingDown, Timeout
from coterie.fronts.sessionlock.http import BODY_BYTES_MAX, SessionLockFront
from coterie.testing.local_node import LocalNode
from tests.fronts.asking import started
from tests.fronts.context import context_of


class Caller:
    """Calls functions of a front."""

    def __init__(self, http: aiohttp.ClientSession, base: str):
        self._http = http
        self._base = base

    async def __call__(self, path: str, body: object = None, **more: Any) -> tuple[int, Any]:
        """Return the status and the JSON value of the response."""
        given = more or {"json": body}
        async with self._http.post(f"{self._base}/{path}", **given) as answer:
            text = await answer.read()
            return answer.status, await answer.json() if text else None


@contextlib.asynccontextmanager
async def calling(node: LocalNode | None = None) -> AsyncIterator[Caller]:
    """Run a front with its own state machine."""
    front = SessionLockFront(context_of(node or LocalNode()))
    async with started(front), aiohttp.ClientSession() as http:
        host, port = front.addresses[0]
        yield Caller(http, f"http://{host}:{port}")


async def test_all_functions() -> None:
    """In the order of the Runner."""
    async with calling() as call:
        status, opened = await call("start_session", data=b"")
        assert status == 200
        session = opened["session_id"]
        tasks = [{"id": 1, "data": "a"}, {"id": "two"}]
        assert await call("add_tasks", {"tasks": tasks}) == (204, None)
        assert await call("bump_session", {"session_id": session}) == (204, None)
        assert await call("get_work", {"session_id": session, "tasks_per_session": 1}) == (
            200,
            {"tasks": [{"id": "1", "data": "a"}]},
        )
        assert await call("finish_tasks", {"ids": [1, "nobody's"]}) == (204, None)
        assert await call("get_work", {"session_id": session}) == (
            200,
            {"tasks": [{"id": "two", "data": None}]},
        )
        for _ in range(2):
            assert await call("end_session", {"session_id": session}) == (204, None)
        gone = (404, {"sqlstate": "SL001", "message": "Session not found."})
        assert await call("bump_session", {"session_id": session}) == gone
        assert await call("get_work", {"session_id": session}) == gone


async def test_pools_have_separate_tasks() -> None:
    async with calling() as call:
        await call("mail/add_tasks", {"tasks": [{"id": "1"}]})
        for pool, count in (("film", 0), ("mail", 1)):
            _, started = await call(f"{pool}/start_session")
            _, work = await call(f"{pool}/get_work", started)
            assert len(work["tasks"]) == count


@pytest.mark.parametrize(
    ("path", "body", "fragment"),
    [
        ("bump_session", {}, "session_id"),
        ("bump_session", {"session_id": "7"}, "session_id"),
        ("bump_session", {"session_id": 2**63}, "session_id"),
        ("get_work", {"session_id": 1, "cap": 2}, "cap"),
        ("finish_tasks", {"ids": "1"}, "ids"),
        ("add_tasks", {"tasks": [{"id": ""}]}, "use 1 to 200 bytes"),
        ("add_tasks", {"tasks": [{"id": "1", "data": "x" * 5000}]}, "use at most 4096"),
        ("%00/start_session", {}, "pool"),
    ],
)
async def test_invalid_arguments_are_reported(path: str, body: object, fragment: str) -> None:
    """400, with the name of the field and a hint."""
    async with calling() as call:
        status, answer = await call(path, body)
        assert (status, answer["sqlstate"]) == (400, "22023")
        assert fragment in answer["message"]


async def test_invalid_bodies() -> None:
    """Not JSON, or too large."""
    async with calling() as call:
        status, answer = await call("bump_session", data=b"{")
        assert (status, answer["sqlstate"]) == (400, "22023")
        status, answer = await call("finish_tasks", data=io.BytesIO(b" " * (BODY_BYTES_MAX + 1)))
        assert (status, answer["sqlstate"]) == (413, "54000")


async def test_errors_of_the_cluster() -> None:
    """503 if nothing happened, 504 if the outcome is unknown."""
    node = LocalNode()
    async with calling(node) as call:
        node.fail_with = Timeout("late")
        status, answer = await call("start_session")
        assert (status, answer["sqlstate"]) == (504, "08007")
        node.fail_with = ShuttingDown("going")
        status, answer = await call("start_session")
        assert (status, answer["sqlstate"]) == (503, "57P03")


async def test_other_methods_and_paths() -> None:
    """405 and 404, as with Go's servers."""
    front = SessionLockFront(context_of(LocalNode()))
    await front.start("127.0.0.1", 0)
    host, port = front.addresses[0]
    async with aiohttp.ClientSession(f"http://{host}:{port}") as http:
        async with http.get("/start_session") as answer:
            assert (answer.status, answer.headers["Allow"]) == (405, "POST")
        async with http.post("/nothing") as answer:
            assert answer.status == 404
    await front.stop(1.0)
