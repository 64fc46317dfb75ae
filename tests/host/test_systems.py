"""A node and the command line on a simulated macOS, and the SDK on a simulated Windows."""

from __future__ import annotations

import asyncio
import socket
import sys
from pathlib import Path
from unittest import mock

import pytest

from coterie.launcher.cluster import LocalCluster, members_on_free_ports
from coterie.net.keepalive import IDLE_S, keep_alive
from coterie.testing import VirtualCluster
from tests.cli.running import ROOT
from tests.host.systems import needs_linux

pytestmark = needs_linux

COTERIE = "from coterie.cli import main; main()"


def on(system: str, code: str) -> tuple[str, str]:
    """Return the arguments for Python that run code on a simulated system."""
    imports = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from tests.host import systems"
    return "-c", f"{imports}; systems.simulate_{system}(); {code}"


async def python(*arguments: str) -> int:
    """Run Python, and return its exit code."""
    return await (await asyncio.create_subprocess_exec(sys.executable, *arguments)).wait()


@pytest.mark.long
async def test_a_node_and_a_backup_work_on_macos(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, members_on_free_ports(1), on_line=print)
    cluster.program = (*on("macos", COTERIE), "serve")
    cluster.prepare()
    try:
        await cluster.start()
        await cluster.init(within_s=100)
        await cluster.until_ready(within_s=100)
        backup = ("backup", str(tmp_path / "a.backup"), "--endpoints", cluster.endpoints[0])
        assert await python(*on("macos", COTERIE), *backup) == 0
    finally:
        await cluster.kill()


async def test_memory_is_measured_on_macos() -> None:
    """Otherwise, a node would never reach its memory limit."""
    code = "from coterie.host import memory; assert memory.resident_bytes()"
    assert await python(*on("macos", code)) == 0


def test_idle_connections_are_probed_on_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(socket, "TCP_KEEPIDLE")
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 16, raising=False)
    sock = mock.Mock()
    keep_alive(sock)
    sock.setsockopt.assert_any_call(socket.IPPROTO_TCP, 16, IDLE_S)


async def test_the_sdk_works_on_windows() -> None:
    with VirtualCluster() as cluster:
        assert await python(*on("windows", "import tests.host.sdk_program"), cluster.url) == 0
