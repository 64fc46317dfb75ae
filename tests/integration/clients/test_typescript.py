"""The TypeScript client, in Node.js and in Chromium, with three nodes and access control."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import shutil
import signal
import ssl
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
import trustme

from coterie.gateway.credentials.principals import root_token
from jepsen.tools import node_programs
from jepsen.tools.node_programs import CLIENT
from tests.browser import open_page
from tests.cli.test_tls import pass_on
from tests.docs.pages import blocks_of, commands_of
from tests.integration.clients.suite import assert_conforms
from tests.integration.cluster import NAMES, Cluster, started
from tests.integration.docs.examples import Place, output_in_guide, run_command
from tests.integration.docs.shell import Shell

in_module_loop = pytest.mark.asyncio(loop_scope="module")

SECRET = b"the secret of the TypeScript tests"
ROOT_TOKEN = root_token(SECRET)

Script = Callable[[str], Awaitable[Any]]
"""Runs the body of an async JavaScript function in a page, and returns its result."""

EVALUATE = (
    "code => (0, eval)(`(async () => { ${code} })()`).catch(e => ({thrown: e.code ?? e.message}))"
)
PAGE = """<script type="importmap">
{"imports": {"@coterie/client": "/dist/src/index.js", "#platform": "/dist/src/platform/browser.js"}}
</script>"""
SET_UP = """
({Client} = await import("@coterie/client"));
[client, other] = [new Client({token}), new Client({token})];
view = () => other.call("getLock", {name: lockName});
lost = async ({signal}) => {
    if (!signal.aborted) await new Promise(go => signal.addEventListener("abort", go));
    return signal.reason.message;
};
"""


@pytest.fixture(scope="module")
def package() -> Path:
    """Build the client, which also checks its types."""
    return node_programs.client()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    folder = tmp_path_factory.mktemp("typescript")
    (folder / "secret").touch(0o600)
    (folder / "secret").write_bytes(SECRET)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("COTERIE_ACCESS_TOKEN", ROOT_TOKEN)
        async with started(folder, access=True) as cluster:
            yield cluster


async def output_of(command: str, folder: Path, **environ: str) -> str:
    """Run a shell command, which must succeed and end by itself."""
    process = await asyncio.create_subprocess_shell(
        command, cwd=folder, env=os.environ | environ, stdout=subprocess.PIPE
    )
    output = (await process.communicate())[0].decode()
    assert process.returncode == 0, output
    return output.strip()


def endpoints_of(cluster: Cluster) -> str:
    return ",".join(cluster.members[name].url for name in NAMES)


@contextlib.asynccontextmanager
async def proxy(cluster: Cluster, tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    """Forward connections to the first node that is running; yield the address."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            node = cluster.members[min(cluster.running)]
            from_node, to_node = await asyncio.open_connection(*node.http)
            await asyncio.gather(pass_on(reader, to_node), pass_on(from_node, writer))

    async with await asyncio.start_server(forward, "127.0.0.1", ssl=tls) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.alone
def test_conformance() -> None:
    assert_conforms(node_programs.driver())


def test_units(package: Path) -> None:
    files = [f"dist/test/{name}.test.js" for name in ("unit", "stopping", "congestion")]
    assert subprocess.call(["node", "--test", *files], cwd=package) == 0


@in_module_loop
@pytest.mark.parametrize("suite", ["cluster", "blocking"])
async def test_with_a_cluster(package: Path, cluster: Cluster, tmp_path: Path, suite: str) -> None:
    """Run a file of `test/` with TLS. Certificates and the token come from files in the environment."""
    authority = trustme.CA()
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.verify_mode = ssl.CERT_REQUIRED
    authority.configure_trust(tls)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    own = authority.issue_cert("app")
    files = {
        "COTERIE_CA": authority.cert_pem.bytes(),
        "COTERIE_CERT": own.cert_chain_pems[0].bytes(),
        "COTERIE_CERT_KEY": own.private_key_pem.bytes(),
        "COTERIE_ACCESS_TOKEN_FILE": f"{ROOT_TOKEN}\n".encode(),
    }
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    environ = {name: str(tmp_path / name) for name in files} | {"COTERIE_ACCESS_TOKEN": ""}
    async with proxy(cluster, tls) as address:
        command = f"node dist/test/{suite}.test.js"
        await output_of(command, package, COTERIE_ENDPOINTS=address, **environ)


@in_module_loop
async def test_a_blocked_program_keeps_its_lock_while_its_node_is_frozen(package, cluster):
    program = f"""
        import {{ Client }} from "@coterie/client";
        const client = new Client();
        const lock = await client.lock("frozen-and-blocked");
        process.kill({cluster.pid_of("n1")}, "SIGSTOP");
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 15_000);
        await lock.release();
        await client.close();"""
    environ = {"COTERIE_ENDPOINTS": endpoints_of(cluster), "COTERIE_NO_SHUFFLE": "1"}
    try:
        await output_of(
            'node --input-type=module -e "$PROGRAM"', package, PROGRAM=program, **environ
        )
    finally:
        cluster.signal("n1", signal.SIGCONT)


@in_module_loop
@pytest.mark.parametrize("name", sorted(file.stem for file in CLIENT.glob("examples/*.ts")))
async def test_example(package: Path, cluster: Cluster, name: str, tmp_path: Path) -> None:
    """It prints the output that its page shows."""
    shown = output_in_guide(name, CLIENT / "examples" / f"{name}.ts")
    variables = {"COTERIE_ENDPOINTS": endpoints_of(cluster), "COTERIE_ACCESS_TOKEN": ROOT_TOKEN}
    async with Shell(tmp_path, package, variables) as shell:
        await run_command(f"node dist/examples/{name}.js", shown, shell, Place({}), name)


@in_module_loop
async def test_readme(cluster: Cluster, tmp_path: Path) -> None:
    """Its commands install the client in an empty project, and run its example."""
    ignore = shutil.ignore_patterns("node_modules", "dist")
    shutil.copytree(CLIENT, tmp_path / "coterie/clients/typescript", ignore=ignore)
    project = tmp_path / "project"
    project.mkdir()
    (project / "package.json").write_text("{}")
    environ = {"COTERIE_ENDPOINTS": endpoints_of(cluster), "npm_config_audit": "false"}
    shown = printed = ""
    for block in blocks_of("README.md", (CLIENT / "README.md").read_text()):
        if block.title:
            (project / block.title).write_text(block.text)
        for command in commands_of(block) if block.is_run else ():
            shown, printed = command.output, await output_of(command.text, project, **environ)
    assert printed == shown != ""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def page(package: Path, running: Cluster) -> AsyncIterator[Any]:
    async with proxy(running) as address, open_page() as page:

        def file_of(route: Any) -> Awaitable[None]:
            file = package / route.request.url.split("/", 3)[3]
            return route.fulfill(body=file.read_text(), content_type="text/javascript")

        await page.route("**/dist/**", file_of)
        await page.goto(f"http://{address}/livez")
        await page.set_content(PAGE)
        yield page
        assert await page.page_errors() == []


@pytest_asyncio.fixture(loop_scope="module")
async def js(request: pytest.FixtureRequest, cluster: Cluster, page: Any) -> AsyncIterator[Script]:
    """Run scripts in Chromium, with the variables of `SET_UP`. Both clients start at the node n1."""
    run = functools.partial(page.evaluate, EVALUATE)
    assert await run(f"lockName = '{request.node.name}'; token = '{ROOT_TOKEN}'; {SET_UP}") is None
    yield run
    await cluster.repair()
    assert await run("await client.close(); await other.close()") is None


@in_module_loop
@pytest.mark.parametrize("transport", ["channel", "http"])
async def test_primitives_in_chromium(js: Script, transport: str) -> None:
    """For HTTP, the handshake goes to a path without a channel."""
    result = await js(f"""
        const Original = WebSocket;
        const requests = new Set(), {{fetch}} = window;
        window.fetch = (url, init) => (requests.add(new URL(url).pathname), fetch(url, init));
        if ("{transport}" === "http") WebSocket = function (url) {{ return new Original(url + "s") }};
        try {{
            const {{applied}} = await client.call("getCluster", {{}});
            await (await client.lock(lockName)).release();
            const events = [];
            for await (const event of client.watch({{path: `/locks/${{lockName}}`, after: applied}})) {{
                if (events.push(event.what) === 2) break;
            }}
            await client.put("{transport}", new Uint8Array([0, 255]));
            const job = await new Promise(handle => client.worker("{transport}", handle));
            return [events, [...job.body], requests.has("/v1/watch")];
        }} finally {{
            [WebSocket, window.fetch] = [Original, fetch];
        }}""")
    assert result == [["granted", "released"], [0, 255], transport == "http"]


@in_module_loop
async def test_a_revoked_lock_is_kept_until_its_release_in_chromium(js: Script) -> None:
    reason, reported, token, held, following = await js("""
        const lock = await client.lock(lockName), token = lock.token, waiting = other.lock(lockName);
        await other.call("revokeLock", {name: lockName, reason: "deploy"});
        const reason = await lost(lock), held = (await view()).holders[0].token;
        const reported = await lock.release().catch((error) => error.message);
        return [reason, reported, token, held, (await waiting).token]""")
    assert "was revoked (deploy)" in reported
    assert "was revoked (deploy)" in reason
    assert token == held < following


@in_module_loop
async def test_the_clock_reports_the_loss_in_chromium(js: Script, cluster: Cluster) -> None:
    """Renewals keep a lock for longer than its TTL, until no node responds."""
    error = await js("""
        session = await client.session({ttlMs: 10000});
        lock = await session.lock(lockName);
        await new Promise(go => setTimeout(go, 10000));
        lock.token""")
    assert error is None
    for name in NAMES:
        cluster.pause(name)
    assert "was not renewed in time" in await js("return lost(lock)")
    assert await js("lock.token") == {"thrown": "lost"}


@in_module_loop
@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "drained"])
async def test_failover_in_chromium(js: Script, cluster: Cluster, stop: signal.Signals) -> None:
    """The holder keeps its lock, and the waiter gets it next."""
    token = await js("""
        const sessions = [await client.session({ttlMs: 600_000}), await other.session({ttlMs: 600_000})];
        lock = await sessions[0].lock(lockName);
        waiting = sessions[1].lock(lockName);
        while ((await view()).waiters.length === 0);
        return lock.token""")
    cluster.signal("n1", stop)
    await cluster.ended("n1")
    assert await js("return [(await view()).holders[0].token, lock.token]") == [token, token]
    assert await js("await lock.release(); return (await waiting).token") > token
