"""A cluster that refuses a request is not reported as unreachable."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import web

from tests.cli.running import clean_environ, coterie, finish
from tests.client.proxied_node import Gate, ProxiedNode, problem

pytestmark = pytest.mark.usefixtures("forked")


def refusing(part: str, code: str) -> Gate:
    async def gate(path: str) -> web.Response | None:
        # A client would repeat this code until its time limit, and a short limit fails on a slow machine.
        return problem(code, is_final=code == "rate_limited") if part in path else None

    return gate


@pytest.mark.parametrize(
    ("command", "part", "code"),
    [
        ("lock a --reach 30s -- true", "/sessions", "rate_limited"),
        ("lock a --reach 30s -- true", "/acquire", "disk_full"),
        ("provide lab a --timeout 30s", "/sessions", "memory_share_exceeded"),
    ],
)
async def test_a_refusal_has_its_exit_code(command: str, part: str, code: str) -> None:
    async with ProxiedNode() as node:
        node.gate = refusing(part, code)
        environ = clean_environ(COTERIE_ENDPOINTS=node.endpoint)
        status, _, err = await finish(*command.split(), environ=environ)
    assert (status, code in err, "cannot reach" in err) == (77, True, False), err


@pytest.mark.long
async def test_a_refusal_that_is_repeated_until_the_time_limit_has_its_exit_code() -> None:
    """The node refuses the first attempt, and the second one reaches the time limit."""

    async def gate(path: str) -> web.Response | None:
        if node.count("POST", "/sessions") > 1:
            await asyncio.Future()
        return problem("rate_limited") if "/sessions" in path else None

    async with ProxiedNode() as node:
        node.gate = gate
        environ = clean_environ(COTERIE_ENDPOINTS=node.endpoint)
        status, _, err = await finish("lock", "a", "--reach", "4s", "--", "true", environ=environ)
    assert (status, "rate_limited" in err, "cannot reach" in err) == (77, True, False), err


async def test_a_worker_logs_a_refusal() -> None:
    async with ProxiedNode() as node:
        node.gate = refusing("/reserve", "memory_share_exceeded")
        async with coterie(
            "jobs", "work", "a", "--endpoints", node.endpoint, "--", "true"
        ) as worker:
            assert worker.stderr is not None
            while b"retrying" not in (line := await worker.stderr.readline()):
                assert line
            assert b"the cluster refused" in line
