"""The JavaScript client, in Node.js and in Chromium, with three nodes and access control."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import json
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from coterie import Client
from coterie.gateway.auth.principals import root_token
from tests.browser import open_page
from tests.integration.cluster import NAMES, Cluster, repeated, started
from tests.integration.recipes.programs import RECIPES, running

pytestmark = pytest.mark.asyncio(loop_scope="module")

# Playwright contains a pinned version of Node.js.
NODE = str(files("playwright") / "driver" / "node")
MODULE = RECIPES / "javascript" / "coterie.mjs"
SECRET = b"the secret of the JavaScript tests"
ROOT_TOKEN = root_token(SECRET)

Script = Callable[[str], Awaitable[Any]]
"""Runs the body of an async JavaScript function, and returns its result."""

EVALUATE = "code => (0, eval)(`(async () => { ${code} })()`).catch(e => ({thrown: e.status ? e.code : e.message}))"
READ_LINES = f"""
require("readline").createInterface(process.stdin).on("line", async line =>
    console.log(JSON.stringify(await ({EVALUATE})(JSON.parse(line)) ?? null)))
"""
# With this TTL, no regular keepalive is sent during a test: only a push or a failover can report a loss.
SET_UP = """
root = new coterie.Client(endpoints, {token: rootToken});
await root.call("PUT /v1/roles/app", {rights: ["use locks/app/"]});
await root.call("PUT /v1/tokens/app", {principal: "app", roles: ["app"], digest});
client = new coterie.Client(endpoints, {token: "ct_app_secret"});
[session, rival] = [await client.session({ttl: "2h"}), await root.session({ttl: "2h"})];
path = `/v1/locks/${encodeURIComponent(name)}`;
view = () => root.call(`GET ${path}`);
until = async check => { while (!check(await view())) await new Promise(go => setTimeout(go, 20)) };
lost = async ({signal}) => {
    if (!signal.aborted) await new Promise(go => signal.addEventListener("abort", go));
    return signal.reason.message;
};
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    folder = tmp_path_factory.mktemp("javascript")
    (folder / "secret").touch(0o600)
    (folder / "secret").write_bytes(SECRET)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("COTERIE_ACCESS_TOKEN", ROOT_TOKEN)
        async with started(folder, access=True) as cluster:
            yield cluster


@contextlib.asynccontextmanager
async def in_node(cluster: Cluster) -> AsyncIterator[Script]:
    """Load the client in Node.js, with the addresses of all nodes."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(NODE, "-e", READ_LINES, stdin=pipe, stdout=pipe)

    async def run(code: str) -> Any:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(f"{json.dumps(code)}\n".encode())
        return json.loads(await process.stdout.readline())

    try:
        urls = [cluster.members[name].url for name in NAMES]
        await run(f"coterie = await import('{MODULE.as_uri()}'); endpoints = {urls}")
        yield run
    finally:
        process.kill()
        await process.communicate()


@contextlib.asynccontextmanager
async def in_chromium(cluster: Cluster) -> AsyncIterator[Script]:
    """Load the client in a page, behind a proxy that uses the first node that is running."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            node = cluster.members[min(cluster.running)]
            from_node, to_node = await asyncio.open_connection(*node.http)
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    async with await asyncio.start_server(forward, "127.0.0.1") as proxy, open_page() as page:
        await page.route("**/coterie.mjs", lambda route: route.fulfill(path=MODULE))
        await page.goto(f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}/livez")
        run = functools.partial(page.evaluate, EVALUATE)
        await run("coterie = await import('/coterie.mjs'); endpoints = [location.origin]")
        yield run
        assert await page.page_errors() == []


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[in_node, in_chromium])
async def runtime(request: pytest.FixtureRequest, cluster: Cluster) -> AsyncIterator[Script]:
    async with request.param(cluster) as run:
        yield run


@pytest_asyncio.fixture(loop_scope="module")
async def js(
    request: pytest.FixtureRequest, cluster: Cluster, runtime: Script
) -> AsyncIterator[Script]:
    """Run scripts with the variables of `SET_UP`. Both clients start at the node n1."""
    await cluster.repair()
    digest = hashlib.sha256(b"secret").hexdigest()
    variables = (
        f"name = 'app/{request.node.name}'; rootToken = '{ROOT_TOKEN}'; digest = '{digest}';"
    )
    assert await runtime(variables + SET_UP) is None
    yield runtime
    await cluster.repair()
    assert await runtime("await client.close(); await root.close()") is None


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        ("`POST ${path}/release`, {session: id, token: lock.token}", "released by another client"),
        ("`DELETE /v1/sessions/${id}`", "session closed"),
    ],
    ids=["released", "closed"],
)
async def test_a_push_reports_the_loss(js: Script, call: str, reason: str) -> None:
    async def attempt() -> bool:
        result = await js(f"""
            const holder = await client.session({{ttl: "720h"}}), id = holder.id;
            const lock = await holder.lock(name);
            await root.call({call});
            await lost(lock);
            return lock.token""")
        return bool(result == {"thrown": reason})

    # After an election, the client can notice the loss before a push arrives.
    await repeated(3, attempt)


@pytest.mark.parametrize("what", ["${path}", "/v1/sessions/${session.id}"], ids=["lock", "session"])
async def test_a_revoked_lock_is_kept_until_it_is_released(js: Script, what: str) -> None:
    reason, token, held, following = await js(f"""
        const lock = await session.lock(name), token = lock.token, waiting = rival.lock(name);
        await root.call(`POST {what}/revoke`, {{reason: "deploy"}});
        const reason = await lost(lock), held = (await view()).holders[0].token;
        await lock.release();
        return [reason, token, held, (await waiting).token]""")
    assert "was revoked (deploy)" in reason
    assert token == held < following


async def test_a_grant_that_ended_before_its_response_is_not_used(js: Script) -> None:
    """The response is lost, the grant ends, and the operation is repeated with its key."""
    ended, token = await js("""
        const call = client.call.bind(client), send = WebSocket.prototype.send;
        let ended;
        const withKey = key => WebSocket.prototype.send = function (message) {
            const items = JSON.parse(message);
            for (const item of items.filter(item => item[1].endsWith("/acquire"))) {
                item[3] = key;
                WebSocket.prototype.send = send;
            }
            send.call(this, JSON.stringify(items));
        };
        client.call = async (...operation) => {
            client.call = call;
            withKey(`~${session.id}`);
            ended = (await call(...operation)).token;
            await root.call(`POST ${path}/release`, {session: session.id, token: ended});
            withKey(`~${session.id}`);
            return call(...operation);
        };
        const lock = await session.lock(name);
        return [ended, lock.token]""")
    assert ended < token


async def test_the_clock_reports_the_loss(js: Script, cluster: Cluster) -> None:
    """Keepalives keep a lock for longer than its TTL, until no node responds."""
    ttl_s = 2
    script = """
        const holder = await client.session({ttl: `${ttl}s`});
        lock = await holder.lock(name);
        await new Promise(go => setTimeout(go, ttl * 1000));
        lock.token"""
    # A busy machine needs a longer TTL.
    while error := await js(f"const ttl = {ttl_s}; {script}"):
        ttl_s *= 2
        assert ttl_s <= 64, error
    for name in NAMES:
        cluster.pause(name)
    assert await js("return lost(lock)") == "session not renewed in time"


async def test_cancel_leaves_the_queue(js: Script) -> None:
    assert (
        await js("""
        await rival.lock(name);
        // With the usual wait, the waiter would also leave without a cancel.
        const call = client.call.bind(client), cancel = new AbortController();
        client.call = (what, body, options) => call(what, body && {...body, wait: "10m"}, options);
        const waiting = session.lock(name, cancel).catch(reason => reason);
        await until(({waiters}) => waiters.length === 1);
        cancel.abort("enough");
        await until(({waiters}) => waiters.length === 0);
        return waiting""")
        == "enough"
    )


async def test_a_grant_that_crosses_the_cancel_is_released(js: Script) -> None:
    assert (
        await js("""
        const cancel = new AbortController(), send = WebSocket.prototype.send;
        WebSocket.prototype.send = function (message) {
            send.call(this, message);
            if (message.includes("/acquire")) cancel.abort("enough");
        };
        const reason = await session.lock(name, cancel).catch(reason => reason);
        WebSocket.prototype.send = send;
        await rival.lock(name);
        return reason""")
        == "enough"
    )


async def test_a_grant_whose_response_crosses_the_cancel_is_released(js: Script) -> None:
    """The cancel is too late for the node, so the client has to release it."""
    assert (
        await js("""
        const call = client.call.bind(client);
        client.call = async (...operation) => {
            client.call = call;
            await call(...operation);
            throw "enough";
        };
        const reason = await session.lock(name).catch(reason => reason);
        await rival.lock(name);
        return reason""")
        == "enough"
    )


async def test_acquire_during_a_release_gets_a_new_grant(js: Script) -> None:
    first, second, held = await js("""
        const first = await session.lock(name), token = first.token;
        const [, second] = await Promise.all([first.release(), session.lock(name)]);
        return [token, second.token, (await view()).holders[0].token]""")
    assert first < second == held


async def test_access_tokens(js: Script) -> None:
    assert await js("await session.lock('other')") == {"thrown": "forbidden"}
    assert await js("""
        const lock = await session.lock(name);
        await root.call("DELETE /v1/tokens/app");
        const renewing = setInterval(() => session.renewNow(), 20);
        await lost(lock);
        clearInterval(renewing);
        return lock.token""") == {"thrown": "access_token_invalid"}


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "drained"])
async def test_failover(js: Script, cluster: Cluster, stop: signal.Signals) -> None:
    """The holder keeps its lock, the waiter gets it next, and pushes follow the session."""
    token = await js("""
        lock = await rival.lock(name);
        waiting = session.lock(name);
        await until(({waiters}) => waiters.length === 1);
        return lock.token""")
    cluster.signal("n1", stop)
    await cluster.ended("n1")
    assert await js("return [(await view()).holders[0].token, lock.token]") == [token, token]
    assert await js("await lock.release(); lock = await waiting; return lock.token") > token
    assert "was revoked" in await js("await root.call(`POST ${path}/revoke`); return lost(lock)")


async def test_the_worker_of_the_page(cluster: Cluster, tmp_path: Path) -> None:
    async with running(cluster, "javascript", tmp_path) as programs:
        environ = {"COTERIE_ACCESS_TOKEN": ROOT_TOKEN, "TTL": "2h"}
        first = await programs.start("first", NODE, "worker.mjs", **environ)
        before = await first.until_printed(r"token (\d+)\n")
        second = await programs.start("second", NODE, "worker.mjs", **environ)
        first.signal(signal.SIGINT)
        assert await first.ended() == 0
        assert "stopped: session closed" in first.output
        after = await second.until_printed(r"token (\d+)\n")
        assert int(after[1]) > int(before[1])
        async with Client(cluster.members["n1"].url, token=ROOT_TOKEN) as client:
            assert (await client.revoke("reports/daily", reason="deploy", wait_ms=30_000)).ended
        assert await second.ended() == 0
        assert "was revoked (deploy)" in second.output
