"""The standard HTTP clients of Java, Go and Node.js: streamed bodies, Expect, HEAD and upgrades.

The programs in `tests/foreign/http/` read one request from each line: a mode, the method, the URL and the
body. They print the status and the body of its response.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil

import pytest

from jepsen.tools import go_programs
from tests.gateway.conftest import Api
from tests.net.servers import echo_front

pytestmark = pytest.mark.long

BODY_MODES = ("plain", "stream", "expect", "h2c")


@pytest.fixture(params=["java", "go", "node"])
def command(request: pytest.FixtureRequest) -> list[str]:
    """Return the command line of a client, or skip the test."""
    name = request.param
    if name == "go":
        return [str(go_programs.program("http"))]
    if shutil.which(name) is None:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(f"{name} is missing; install it")
    source = {"java": "Client.java", "node": "client.mjs"}[name]
    return [name, str(go_programs.SOURCES / "http" / source)]


async def send(command: list[str], *lines: str) -> list[tuple[int, str]]:
    """Send requests with one client, and return status and body of each response."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    try:
        output, _ = await process.communicate("\n".join(lines).encode())
    finally:
        if process.returncode is None:
            process.kill()
    assert await process.wait() == 0
    return [(int(line[:3]), line[4:]) for line in output.decode().splitlines()]


async def test_the_gateway(api: Api, command: list[str]) -> None:
    url = f"http://{api.host}:{api.port}"
    await api.post("/v1/tubes/mail/jobs", {"body": "ready"})
    responses = await send(
        command,
        f"plain HEAD {url}/unknown ",
        f"plain HEAD {url}/livez ",
        f"plain HEAD {url}/v1/watch ",
        f"websocket GET {url}/v1/channel ",
        f'h2c POST {url}/v1/tubes/mail/purge {{"state": "failed"}}',
        *(f'{mode} POST {url}/v1/sessions {{"ttl": "7s"}}' for mode in BODY_MODES),
    )
    assert responses[:4] == [(404, ""), (200, ""), (200, ""), (101, "")]
    assert (responses[4][0], (await api.get("/v1/jobs/1")).body["state"]) == (200, "ready")
    opened = [(status, json.loads(body)["ttl_ms"]) for status, body in responses[5:]]
    assert opened == [(201, 7_000)] * len(BODY_MODES)


async def test_a_front(command: list[str]) -> None:
    async with echo_front() as (host, port):
        url, body = f"http://{host}:{port}", "x" * 50_000
        lines = (f"{mode} POST {url}/echo {body}" for mode in BODY_MODES)
        responses = await send(command, f"plain HEAD {url}/unknown ", *lines)
    assert responses == [(404, ""), *[(200, body)] * len(BODY_MODES)]
