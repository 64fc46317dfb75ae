"""Local clusters, started with the commands `dev`, `demo`, `lock` and `status`."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import shutil
import signal
import socket
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from coterie.fronts.registry import MODULES
from coterie.launcher.cluster import HOST, LocalCluster, members_on_free_ports
from jepsen.progress import until
from tests.cli.running import COMMAND, clean_environ, coterie, finish
from tests.docs.pages import ROOT

READY_WITHIN_S = 60.0
DEADLINE_S = 30.0


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """Run three nodes; print their output if the test fails."""
    running = LocalCluster(
        tmp_path / "cluster",
        members_on_free_ports(3),
        on_line=lambda name, line: print(f"{name} | {line}"),
    )
    running.prepare()
    try:
        await running.start()
        await running.init(within_s=READY_WITHIN_S)
        await running.until_ready(within_s=READY_WITHIN_S)
        yield running
    finally:
        await running.stop()


def endpoints_of(cluster: LocalCluster) -> str:
    """Return the value for --endpoints."""
    return ",".join(cluster.endpoints)


async def lines_until(process: asyncio.subprocess.Process, word: str) -> list[str]:
    """Return the output of a process up to the line with this text."""
    assert process.stdout is not None
    assert process.stderr is not None
    lines: list[str] = []
    async with asyncio.timeout(READY_WITHIN_S):
        while not lines or word not in lines[-1]:
            line = await process.stdout.readline()
            if not line:
                why = (await process.stderr.read()).decode()
                pytest.fail(f"it ended without {word!r}: {lines} {why}")
            lines.append(line.decode().rstrip())
    return lines


def free_base() -> int:
    """Return a port followed by a hundred free ones, for a cluster with all fronts.

    The ports are below the range for outgoing connections. Otherwise, a connection could use the
    port of a node while it is down. Parallel test runs start at different ports.
    """
    blocks = range(12_000, 20_000, 100)
    first = os.getpid() % len(blocks)
    return next(
        base
        for base in (*blocks[first:], *blocks[:first])
        if all(_is_free(base + number) for number in range(100))
    )


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
        return True


def dev_arguments(folder: Path, base: int) -> tuple[str, ...]:
    """Return the arguments of `coterie dev`, with the HTTP API at this port and the others after it."""
    parts = (("--http-base", base), ("--peer-base", base + 10), ("--front-base", base + 20))
    return ("dev", "--data", str(folder), *(str(word) for part in parts for word in part))


def children_of(pid: int) -> list[int]:
    """Return the child processes."""
    listing = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii")
    return [int(child) for child in listing.split()]


async def until_gone(pids: list[int]) -> None:
    """Wait until none of these processes exists."""
    async with asyncio.timeout(DEADLINE_S):
        while any(Path(f"/proc/{pid}").exists() for pid in pids):
            await asyncio.sleep(0.02)


class TestDev:
    """`coterie dev`, which `make run` starts."""

    async def test_a_restart_keeps_the_data(self, tmp_path: Path) -> None:
        """It prints the dashboard first, the README's first request, and the fronts in one line."""
        base = free_base()
        given = dev_arguments(tmp_path / "data", base)
        async with coterie(*given) as process:
            shown = "\n".join(await lines_until(process, "Ctrl-C"))
            for number in range(3):
                assert f"http://127.0.0.1:{base + number}" in shown
            assert shown.startswith(f"Dashboard: http://127.0.0.1:{base}/\n")
            ports = (f"{name} {base + 20 + 10 * row}" for row, name in enumerate(MODULES))
            assert f"other ports of n1: {', '.join(ports)}" in shown.splitlines()
            [request] = re.findall(r"curl .*", shown)
            in_readme = re.findall(r"\$ (curl .*)", (ROOT / "README.md").read_text("utf-8"))[0]
            assert request == in_readme.replace("7102", str(base + 1))
            [granted] = map(json.loads, await in_shell(request))
            process.send_signal(signal.SIGINT)
            assert await process.wait() == 0

        async with coterie(*given) as process:
            await lines_until(process, "Ctrl-C")
            async with AsyncClient(f"127.0.0.1:{base}") as client:
                holder = (await client.lock("orders").show()).holders[0]
            process.send_signal(signal.SIGTERM)
            assert await process.wait() == 0
        assert (holder.session, holder.token) == (granted["id"], granted["token"])

    @pytest.mark.parametrize("then", ["kept", "deleted", "added again"])
    async def test_it_starts_again_after_a_member_was_removed(
        self, tmp_path: Path, then: str
    ) -> None:
        base = free_base()
        async with coterie(*dev_arguments(tmp_path, base)) as process:
            await lines_until(process, "Ctrl-C")
            endpoints = f"--endpoints=127.0.0.1:{base + 1}"
            code, _, err = await finish("members", "remove", "n1", endpoints)
            assert code == 0, err
            if then == "added again":
                # With its old data, it never becomes a voter.
                peer = f"127.0.0.1:{base + 10}"
                await finish("members", "add", "n1", peer, "--wait=1s", endpoints)
                assert peer in (await finish("members", endpoints))[1]
            process.send_signal(signal.SIGINT)
            await process.wait()
        if then == "deleted":
            shutil.rmtree(tmp_path / "n1")
        async with coterie(*dev_arguments(tmp_path, base)) as process:
            shown = "\n".join(await lines_until(process, "Ctrl-C"))
            assert f"127.0.0.1:{base}/" not in shown
            process.send_signal(signal.SIGINT)
            assert await process.wait() == 0

    async def test_killed_nodes_are_restarted(self, tmp_path: Path) -> None:
        """Even all at once. A node that cannot start stays down, and Ctrl-C ends a pause."""
        base = free_base()
        async with coterie(*dev_arguments(tmp_path, base)) as process:
            await lines_until(process, "Ctrl-C")
            (tmp_path / "n3.toml").write_text("invalid")
            async with AsyncClient(f"127.0.0.1:{base}", timeout_ms=60_000) as client:
                session = await client.open_session(ttl_ms=600_000)
                for child in children_of(process.pid):
                    os.kill(child, signal.SIGKILL)
                lines = await lines_until(process, "to restart it, run")
                assert "n3 was restarted" in lines
                if not any("new leader: " in line for line in lines):
                    await lines_until(process, "new leader: ")
                await client.keepalive(session.session)
            first, _ = children_of(process.pid)
            os.kill(first, signal.SIGKILL)
            await lines_until(process, "restarting it in 10 s")
            process.send_signal(signal.SIGINT)
            out, _ = await process.communicate()
            assert (process.returncode, b"restart" in out) == (0, False)

    async def test_a_stopped_node_can_be_restarted(self, tmp_path: Path) -> None:
        """With the command that is printed."""
        base = free_base()
        async with coterie(*dev_arguments(tmp_path / "data", base)) as process:
            await lines_until(process, "Ctrl-C")
            endpoints = [f"127.0.0.1:{base + number}" for number in range(3)]
            async with AsyncClient(endpoints) as client:
                leader = (await client.cluster()).leader
                victim = children_of(process.pid)[int(str(leader)[1:]) - 1]
                os.kill(victim, signal.SIGTERM)
                result = (await lines_until(process, "to restart it"))[-1]
                session = await client.open_session(ttl_ms=60_000)

                found = re.fullmatch(
                    rf"{leader} .*; to restart it, run: .* -m coterie (.*)", result
                )
                assert found is not None
                async with coterie(*shlex.split(found[1])):
                    back = endpoints[int(str(leader)[1:]) - 1]
                    async with AsyncClient(back, timeout_ms=30_000) as returned:
                        renewed = await returned.keepalive(session.session)
                    assert renewed.session == session.id

    async def test_nodes_end_with_the_command(self, tmp_path: Path) -> None:
        """Even if it is killed."""
        base = free_base()
        async with coterie(*dev_arguments(tmp_path / "data", base)) as process:
            await lines_until(process, "Ctrl-C")
            children = children_of(process.pid)
            assert len(children) == 3
            process.kill()
            await until_gone(children)

    async def test_a_port_in_use_is_reported(self, tmp_path: Path) -> None:
        """And no node is started."""
        with socket.socket() as taken:
            taken.bind((HOST, 0))
            taken.listen()
            port = taken.getsockname()[1]
            given = dev_arguments(tmp_path / "data", port)
            code, _, err = await finish(*given)
        assert code == 1
        assert f"127.0.0.1:{port}: " in err
        assert "--http-base" in err


async def in_shell(script: str) -> list[str]:
    """Return the lines of a file, without empty ones."""
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    process = await asyncio.create_subprocess_exec(
        "sh", "-ec", script.replace("\n", "\necho\n"), stdout=asyncio.subprocess.PIPE
    )
    out, _ = await process.communicate()
    assert process.returncode == 0
    return [line for line in out.decode().splitlines() if line.strip()]


async def test_demo() -> None:
    """All steps succeed, without output on standard error."""
    code, out, err = await finish("demo", "--pace", "0")
    assert (code, err) == (0, "")
    for text in ("leader: ", "kill -9", "still session", "no longer valid", "coterie dev"):
        assert text in out
    assert re.search(r"(?s)kill -9.*Welcome, Ann.*failed with OSError.*dashboard.* http://", out)


async def test_demo_waits_in_a_terminal() -> None:
    """Its dashboard has the failed schedule until the user presses Enter."""
    keyboard, terminal = os.openpty()
    try:
        async with coterie("demo", "--pace", "0", stdin=terminal) as process:
            shown = "\n".join(await lines_until(process, "press Enter"))
            [url] = re.findall(r"the dashboard shows the failure: (\S+)/", shown)
            async with AsyncClient(url) as client:
                assert (await client.schedule("shop.schedules/report").show()).failing
            os.write(keyboard, b"\n")
            assert await process.wait() == 0
    finally:
        os.close(keyboard)
        os.close(terminal)


async def test_status(cluster: LocalCluster) -> None:
    """Healthy, with one node down, without a majority, and without any node."""
    given = ("status", "--endpoints", endpoints_of(cluster), "-o", "json")

    async def reports(code: int, health: str) -> bool:
        found, out, _ = await finish(*given)
        return (found, json.loads(out)["health"]) == (code, health)

    # On a busy machine, a cluster can be degraded just after its founding.
    await until(partial(reports, 0, "healthy"), "a healthy cluster")
    _, out, _ = await finish(*given)
    leader = json.loads(out)["leader"]
    cluster.signal(leader, signal.SIGKILL)
    await cluster.ended(leader)
    await cluster.until_ready(within_s=READY_WITHIN_S)
    code, out, _ = await finish(*given)
    result = json.loads(out)
    assert (code, result["health"]) == (1, "degraded")
    assert result["leader"] != leader

    cluster.signal(result["leader"], signal.SIGKILL)
    await cluster.ended(result["leader"])
    is_unavailable = partial(reports, 4, "unavailable")
    await until(is_unavailable, "the last node to notice that it is alone")
    await cluster.kill()
    assert await is_unavailable()


async def test_transfer(cluster: LocalCluster) -> None:
    """With any node."""
    state = await cluster.until_ready(within_s=READY_WITHIN_S)
    target = next(name for name in cluster.members if name != state.leader)
    given = ("transfer", "--to", target, "--endpoints", endpoints_of(cluster))
    assert await finish(*given) == (0, f"new leader: {target}\n", "")


async def test_lock_survives_the_death_of_the_leader(
    cluster: LocalCluster,
) -> None:
    """The command keeps its token."""
    script = "echo $COTERIE_FENCING_TOKEN; read -r word; echo $word; exit 5"
    given = ("lock", "orders", "--ttl", "10s", "--endpoints", endpoints_of(cluster), "--")
    async with coterie(*given, "sh", "-c", script) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        token = int(await process.stdout.readline())
        state = await cluster.until_ready(within_s=READY_WITHIN_S)
        assert state.leader is not None
        cluster.signal(state.leader, signal.SIGKILL)
        await cluster.ended(state.leader)
        async with AsyncClient(cluster.endpoints, timeout_ms=30_000) as client:
            assert [holder.token for holder in (await client.lock("orders").show()).holders] == [
                token
            ]
            process.stdin.write(b"on\n")
            process.stdin.close()
            assert await process.stdout.read() == b"on\n"
            assert await process.wait() == 5
            assert (await client.lock("orders").show()).holders == []


async def test_lock_waits_for_another_command(cluster: LocalCluster) -> None:
    """The next command gets a larger token."""
    given = ("lock", "orders", "--endpoints", endpoints_of(cluster), "--", "sh", "-c")
    hold = "echo $COTERIE_FENCING_TOKEN; read -r word"
    async with coterie(*given, hold) as first:
        assert first.stdin is not None
        assert first.stdout is not None
        token = int(await first.stdout.readline())
        async with coterie(*given, "echo $COTERIE_FENCING_TOKEN") as second:
            assert second.stdout is not None
            async with AsyncClient(cluster.endpoints) as client, asyncio.timeout(DEADLINE_S):
                while not (await client.lock("orders").show()).waiters:
                    await asyncio.sleep(0.02)
            first.stdin.close()
            assert int(await second.stdout.readline()) > token
            assert await second.wait() == 0


async def test_lock_ends_its_command_before_the_ttl(
    cluster: LocalCluster,
) -> None:
    """Without any node, the command gets SIGTERM and then SIGKILL. The exit code reports the loss."""
    script = "trap '' TERM; echo ready; while :; do sleep 0.02; done"
    given = ("lock", "orders", "--ttl", "2s", "--endpoints", endpoints_of(cluster), "--")
    async with coterie(*given, "sh", "-c", script) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert await process.stdout.readline() == b"ready\n"
        await cluster.kill()
        result = (await process.stderr.read()).decode()
        assert await process.wait() == 76
    assert result.index("sent SIGTERM to sh") < result.index("sent SIGKILL to sh")


def test_commands_run_the_tested_package() -> None:
    """Without the settings of the user."""
    assert COMMAND[1:] == ("-m", "coterie")
    assert [key for key in clean_environ() if key.startswith("COTERIE_")] == ["COTERIE_NO_SHUFFLE"]
