"""A client imports aiohttp only when it needs it, and renewals do not wait for that."""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from coterie.api.sessions import KeepAlive
from coterie.client.aio import AsyncClient
from coterie.client.leases import lease
from coterie.client.rpc import blocking, channel, lazy_http
from coterie.client.rpc.retry import Policy
from coterie.errors import Definite
from coterie.testing.local_node import LocalNode
from coterie.testing.served_node import running_node
from tests.cli.running import clean_environ
from tests.client.network import Proxy
from tests.client.rpc.test_networks import LONG_TIMEOUTS
from tests.polling import until

DOWN = "127.0.0.1:1"
ONCE = Policy(attempts_max=1, attempt_ms=60_000, connect_ms=60_000)

SHORT_PROGRAMS = """
import atexit, runpy, sys
from coterie import Client
from coterie.client.rpc import retry

# After a timeout, a client would use HTTP.
retry.COMPARISON_MS_MIN = retry.OVERDUE_MS_MIN = 60_000
retry.Send.connect_ms = 60_000
atexit.register(lambda: print({"aiohttp", "coterie.api.primitives"} & sys.modules.keys()))
with Client() as client, client.lock("x", ttl="1m"):
    pass
sys.argv[1:] = "lock x --ttl 1m -- true".split()
runpy.run_module("coterie", run_name="__main__")
"""

DURING_THE_IMPORT = """
import atexit, os, sys, threading, warnings
atexit.register(lambda: print(hasattr(sys.modules["coterie.client.rpc.http_pool"], "send")))
from coterie import Client

began, may_continue = threading.Event(), threading.Event()

def pause(event, arguments):
    if event == "import" and arguments[0] == "aiohttp":
        began.set()
        may_continue.wait()

sys.addaudithook(pause)
atexit.register(may_continue.set)
os.register_at_fork(before=may_continue.set)
warnings.simplefilter("ignore")
with Client() as client:
    client.tube("t").put("x" * 65_536)  # Too large for a channel.
began.wait()
"""

FORK = """
if os.fork():
    os._exit(os.wait()[1] != 0)
with Client() as client:
    next(client.watch("/tubes/", after=0))
"""


@pytest.fixture
async def node() -> AsyncIterator[LocalNode]:
    async with running_node() as served:
        served.node.http = served.endpoint
        yield served.node


@pytest.fixture
def imported(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """Let the import take until this event is set. This process has imported aiohttp long ago."""
    event = threading.Event()
    monkeypatch.setattr(lazy_http, "_should_defer_import", lambda: True)
    monkeypatch.setattr(lazy_http, "_import_pool", event.wait)
    yield event
    event.set()


@pytest.fixture
def no_channels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel, "PATH", "/unknown")


async def output_of(program: str, *endpoints: str) -> str:
    environ = clean_environ(COTERIE_ENDPOINTS=",".join(endpoints))
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, env=environ, stdout=asyncio.subprocess.PIPE
    )
    out, _ = await process.communicate()
    assert process.returncode == 0
    return out.decode().strip()


async def test_short_programs_avoid_slow_imports(node: LocalNode) -> None:
    assert await output_of(SHORT_PROGRAMS, DOWN, node.http) == "set()"


@pytest.mark.long
@pytest.mark.parametrize("end", ["", FORK], ids=["exit", "fork"])
async def test_the_process_waits_for_the_import(node: LocalNode, end: str) -> None:
    assert await output_of(DURING_THE_IMPORT + end, node.http) == "True"


@pytest.mark.parametrize("path", [channel.PATH, "/unknown"], ids=["channel", "no channel"])
async def test_renewals_continue_in_a_failover_during_the_import(
    node: LocalNode, imported: threading.Event, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setattr(lease, "RENEWAL_INTERVAL_MS_MAX", 10)
    first = await Proxy(node.http).__aenter__()
    async with AsyncClient([first.endpoint, node.http], policy=LONG_TIMEOUTS) as client:
        async with client.lock("orders", ttl="1h"):
            poll = asyncio.create_task(client.tube("t").reserve(wait="1h"))
            await until(lambda: node.machine.core.parked)
            monkeypatch.setattr(channel, "PATH", path)
            await first.__aexit__(None, None, None)
            node.taken.clear()
            await until(lambda: sum(type(each) is KeepAlive for each in node.taken) > 2)
        assert not (await client.lock("orders").show()).holders
        await client.tube("t").put("x")
        imported.set()
        assert await poll


@pytest.mark.usefixtures("imported", "no_channels")
async def test_a_cancelled_request_is_not_sent_later(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect, may_connect = blocking.connect, threading.Event()
    threads: list[threading.Thread] = []

    def slow_connect(*arguments: object) -> socket.socket:
        threads.append(threading.current_thread())
        may_connect.wait()
        return connect(*arguments)

    monkeypatch.setattr(blocking, "connect", slow_connect)
    async with AsyncClient(node.http, policy=ONCE) as client:
        put = asyncio.create_task(client.tube("t").put("x"))
        await until(lambda: threads)
        put.cancel()
        await asyncio.wait([put])
        may_connect.set()
        await until(lambda: not threads[0].is_alive())
    assert node.taken == []


@pytest.mark.usefixtures("imported", "no_channels")
async def test_a_bad_token_is_not_an_unknown_outcome(node: LocalNode, tmp_path: Path) -> None:
    for token, error in ((tmp_path / "missing", Definite), ("two\nlines", ValueError)):
        async with AsyncClient(node.http, policy=ONCE, token=token) as client:
            with pytest.raises(error):
                await client.tube("t").put("x")


@pytest.mark.usefixtures("no_channels")
async def test_a_process_that_cannot_start_threads_imports_directly(
    node: LocalNode, imported: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python 3.12 starts none at its exit, when a client releases its locks."""

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    imported.set()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        async with AsyncClient(node.http, policy=ONCE) as client:
            await client.tube("t").put("x")
