"""With each library, each address of a name is an endpoint.

A driver runs in its own mount namespace, in which a file of the test is /etc/hosts.
"""

from __future__ import annotations

import asyncio
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trustme

from conformance.driver import Driver
from coterie.client.aio import AsyncClient
from coterie.config.values import Address
from coterie.launcher.cluster import LocalCluster, members_on_free_ports
from coterie.testing.served_node import running_node
from jepsen.workloads.libraries import DRIVERS
from tests.host.systems import needs_linux

pytestmark = [pytest.mark.long, needs_linux]
LIBRARIES = pytest.mark.parametrize("library", DRIVERS)

NAME = "coterie.example"
ADDRESSES = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
UNSHARE = ("unshare", "--map-root-user", "--mount")
# The default TTL of 10 s, and time for the cluster to let a session expire.
FROZEN_S = 13.0


class Program:
    """A driver, and the addresses that it finds for the name."""

    def __init__(self, driver: Driver, hosts: Path) -> None:
        self.driver = driver
        self._hosts = hosts

    def resolve_to(self, *addresses: str) -> None:
        """Replace the addresses of the name."""
        self._hosts.write_text("".join(f"{ip} {NAME}\n" for ip in addresses))

    async def do(self, command: str, **members: Any) -> dict[str, Any]:
        """Return the reply to a command, with the command's `id`."""
        id = self.driver.send({"do": command, **members})
        return await self.driver.reply(id) | {"id": id}


def with_hosts(hosts: Path, *command: str) -> list[str]:
    """Return a command that has this file as /etc/hosts."""
    if not shutil.which("unshare") or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("needs a mount namespace")
    # Without RESOLV_MULTI, glibc may read only the first line with a name.
    script = 'mount --bind "$0" /etc/hosts && RESOLV_MULTI=on exec "$@"'
    return [*UNSHARE, "sh", "-c", script, str(hosts), *command]


@asynccontextmanager
async def running_program(library: str, folder: Path) -> AsyncIterator[Program]:
    (hosts := folder / "hosts").touch()
    driver = await Driver.start(with_hosts(hosts, *DRIVERS[library]()), print)
    try:
        yield Program(driver, hosts)
    finally:
        driver.signal(signal.SIGKILL)
        await driver.exit()


async def forward(
    node: str, address: Address, heads: list[bytes], tls: ssl.SSLContext | None = None
) -> asyncio.Server:
    """Serve a node at another address, and add the first request of each connection to `heads`."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            heads.append(head := await reader.readuntil(b"\r\n\r\n"))
            from_node, to_node = await asyncio.open_connection(*node.split(":"))
            to_node.write(head)
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    return await asyncio.start_server(serve, address.host, address.port, ssl=tls)


def free_port() -> int:
    with socket.create_server((ADDRESSES[0], 0)) as probe:
        return int(probe.getsockname()[1])


def cluster_at(port: int, folder: Path) -> LocalCluster:
    """Return three nodes that have the same port, and are not started."""
    members = [
        replace(member, http=Address(ip, port))
        for member, ip in zip(members_on_free_ports(3), ADDRESSES, strict=True)
    ]
    cluster = LocalCluster(folder / "cluster", members)
    cluster.prepare(log_level="warning")
    return cluster


async def test_commands_ask_each_address(tmp_path: Path) -> None:
    """Nothing listens at the IPv6 address."""
    cluster = cluster_at(port := free_port(), tmp_path)
    (hosts := tmp_path / "hosts").write_text(
        "".join(f"{ip} {NAME}\n" for ip in ("::1", *ADDRESSES))
    )

    async def coterie(*words: str) -> tuple[int, str]:
        command = with_hosts(hosts, sys.executable, "-P", "-m", "coterie", *words)
        environ = cluster.environ_of("n1") | {"COTERIE_ENDPOINTS": f"{NAME}:{port}"}
        ended = await asyncio.to_thread(
            subprocess.run, command, env=environ, capture_output=True, text=True, check=False
        )
        return ended.returncode, ended.stdout + ended.stderr

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await cluster.start()
        for words in (
            ("init", "--wait", "90s"),
            ("status", "--wait", "90s"),
            ("members",),
            ("backup", str(tmp_path / "backup")),
            ("jobs", "put", "mail", "hello"),
        ):
            code, output = await coterie(*words)
            assert code == 0, output
        cluster.pause("n3")
        for command in ("status", "doctor"):
            _, output = await coterie(command)
            assert f"http://{NAME}:{port} ({ADDRESSES[2]}) does not respond" in output
            assert "(::1)" not in output
        cluster.resume("n3")
        cluster.pause("n1")
        code, output = await coterie("backup", str(tmp_path / "second backup"))
        assert code == 0, output


@LIBRARIES
async def test_a_lock_outlasts_a_frozen_node(library: str, tmp_path: Path) -> None:
    """The tests do not shuffle endpoints, so the client begins at the first address."""
    cluster = cluster_at(port := free_port(), tmp_path)
    async with AsyncExitStack() as stack:
        program = await stack.enter_async_context(running_program(library, tmp_path))
        stack.push_async_callback(cluster.kill)
        await cluster.start()
        await cluster.init(within_s=90)
        await cluster.until_ready(within_s=90)
        program.resolve_to(*ADDRESSES)
        await program.do("connect", endpoints=[f"http://{NAME}:{port}"])
        lock = await program.do("lock", name="orders", wait_ms=0)
        assert lock["code"] == "ok"
        cluster.pause("n1")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(program.driver.take({"event": "lost"}), FROZEN_S)
        assert (await program.do("release", of=lock["id"]))["code"] == "ok"


@LIBRARIES
async def test_tls_checks_the_name(library: str, tmp_path: Path) -> None:
    """The first address has a certificate for itself, but not for the name. The second one is switched off."""
    authority, port = trustme.CA(), free_port()
    authority.cert_pem.write_to_path(ca := str(tmp_path / "ca.pem"))
    wrong_heads: list[bytes] = []
    heads: list[bytes] = []
    server_names: set[str | None] = set()
    async with AsyncExitStack() as stack:
        program = await stack.enter_async_context(running_program(library, tmp_path))
        node = await stack.enter_async_context(running_node())
        for ip, name, seen in (
            (ADDRESSES[0], ADDRESSES[0], wrong_heads),
            (ADDRESSES[2], NAME, heads),
        ):
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.sni_callback = lambda _, name, __: server_names.add(name)
            authority.issue_cert(name).configure_cert(tls)
            stack.callback((await forward(node.endpoint, Address(ip, port), seen, tls)).close)
        # Linux does not respond to new connections while the backlog of a port is full.
        stack.enter_context(socket.create_server(off := (ADDRESSES[1], port), backlog=0))
        stack.enter_context(socket.create_connection(off))
        program.resolve_to(*ADDRESSES)
        await program.do("connect", endpoints=[f"{NAME}:{port}"], ca=ca)
        assert (await program.do("lock", name="orders", wait_ms=0))["code"] == "ok"
        # This body is too large for a channel, so it is sent over HTTP.
        assert (await program.do("put", tube="mail", body="x" * 400_000))["code"] != "unavailable"
    assert (wrong_heads, server_names) == ([], {NAME})
    assert heads
    assert all(f"\r\nhost: {NAME}:{port}\r\n".encode() in head.lower() for head in heads)


@LIBRARIES
async def test_new_addresses_replace_the_old_ones(library: str, tmp_path: Path) -> None:
    """As when all pods of a headless service have moved."""
    port = free_port()
    async with AsyncExitStack() as stack:
        program = await stack.enter_async_context(running_program(library, tmp_path))
        node = await stack.enter_async_context(running_node())
        new = await forward(node.endpoint, Address("127.0.0.6", port), [])
        stack.callback(new.close)
        program.resolve_to(*ADDRESSES)
        await program.do("connect", endpoints=[f"{NAME}:{port}"], timeout_ms=30_000)
        writing = asyncio.create_task(program.do("put", tube="mail", body="hello"))
        # The client has the old addresses when it has connected to one of them.
        has_connected = asyncio.Event()

        def refuse(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            has_connected.set()
            writer.close()

        stack.callback((await asyncio.start_server(refuse, ADDRESSES[0], port)).close)
        await has_connected.wait()
        program.resolve_to("127.0.0.5", "127.0.0.6")
        assert (await writing)["code"] == "ok"
        async with AsyncClient(node.endpoint) as client:
            assert [job.body for job in await client.tube("mail").reserve()] == ["hello"]
