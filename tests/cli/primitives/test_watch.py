"""`coterie watch`: events, reconnecting, and limits."""

from __future__ import annotations

import json

import pytest
from aiohttp import web

from tests.cli.machine import Shell
from tests.cli.running import clean_environ, finish
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import MakeApi, make_api

pytestmark = pytest.mark.usefixtures("forked")

__all__ = ["make_api"]


def test_events_are_shown_after_a_position(shell: Shell) -> None:
    """With filters, in the chosen format, up to the limit."""
    shell.line("export COTERIE_SESSION=$(coterie sessions open -o name)")
    shell.line("TOKEN=$(coterie locks acquire orders -o name)")
    shell.line("coterie locks release orders --token $TOKEN")
    shell.line("coterie jobs put mail hello")
    ran = shell.line("coterie watch /locks/ --after 1 --count 2 -o json")
    told = [json.loads(line) for line in ran.out.splitlines()]
    assert [(each["what"], each["path"]) for each in told] == [
        ("granted", "/locks/orders"),
        ("released", "/locks/orders"),
    ]
    ran = shell.line("coterie watch /locks/ --after 1 --what released --count 1")
    assert ran.out.split("\t")[1:3] == ["released", "/locks/orders"]
    assert shell.line("coterie watch /tubes/ --after 1 --count 1 -o name").out == (
        "/tubes/mail/jobs/1\n"
    )


def test_too_few_events_end_with_1(shell: Shell) -> None:
    """Without --count, the exit code is 0."""
    assert shell.line("coterie watch /locks/ --for 1ms --count 1").code == 1
    assert shell.line("coterie watch /locks/ --for 1ms").code == 0


def test_an_invalid_path_is_refused(shell: Shell) -> None:
    """With the message of the node."""
    ran = shell.line("coterie watch locks")
    assert (ran.code, "write /locks/" in ran.err) == (2, True)


async def test_a_broken_stream_is_resumed() -> None:
    """At the next node; missing events are reported."""
    asked: list[str | None] = []

    def told(what: str, at: int, **more: object) -> bytes:
        data = {"index": at, "seq": 0, "what": what, "path": "/locks/a"} | more
        return f"event: {what}\nid: {at}\ndata: {json.dumps(data)}\n\n".encode()

    async def stream(request: web.Request) -> web.StreamResponse:
        asked.append(request.query.get("after"))
        response = web.StreamResponse()
        await response.prepare(request)
        if len(asked) == 1:
            await response.write(told("granted", 7) + b": still here\nid: 9\n\n")
        else:
            await response.write(told("resync", 30, lost_after=9, **{"from": 30}))
            await response.write(told("granted", 31))
        return response

    async def whoami(_request: web.Request) -> web.StreamResponse:
        return web.Response(text="{}", content_type="application/json")

    app = web.Application()
    app.router.add_get("/v1/watch", stream)
    app.router.add_get("/v1/whoami", whoami)
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        host, port = runner.addresses[0][:2]
        code, out, err = await finish(
            "watch", "--endpoints", f"{host}:{port}", "--count", "3", "-o", "json"
        )
    finally:
        await runner.cleanup()
    assert (code, asked) == (0, [None, "9"])
    assert [json.loads(line)["what"] for line in out.splitlines()] == [
        "granted",
        "resync",
        "granted",
    ]
    assert "events after 9 are no longer available; resuming at 30" in err


def test_an_unreachable_cluster_ends_with_4(shell: Shell) -> None:
    """After the timeout."""
    assert shell.line("coterie watch --endpoints 127.0.0.1:1 --timeout 10ms").code == 4


async def test_the_right_for_the_objects_is_enough(make_api: MakeApi) -> None:
    api, root = await guarded(make_api)
    token = (await client(root, "ann", "read locks")).headers["Authorization"].split()[1]
    environ = clean_environ(COTERIE_ENDPOINTS=f"{api.host}:{api.port}", COTERIE_ACCESS_TOKEN=token)
    await root.call("POST /v1/locks/x/acquire", {"ttl": "1m"})
    _, out, err = await finish("watch", "/locks/x", "--after=1", "--count=1", environ=environ)
    assert "granted" in out, err
