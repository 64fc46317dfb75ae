"""`coterie lock` with real processes and a simulated cluster."""

from __future__ import annotations

import asyncio
import fcntl
import os
import pty
import re
import signal
import termios
from pathlib import Path

import pytest
from aiohttp import web

from coterie import AsyncClient
from coterie.api.locks import GrantPeriod
from coterie.api.sessions import id_of
from coterie.cli import main
from coterie.client.rpc.payloads import Payload
from tests.cli.machine import serving
from tests.cli.running import (
    clean_environ,
    coterie,
    finish,
    line_of,
    locked,
    reading,
    rest_of,
    runner,
    seen_at,
)
from tests.client.proxied_node import ProxiedNode, problem
from tests.polling import until

pytestmark = pytest.mark.usefixtures("forked")

READY = "echo ready; "
# Runs until its standard input is closed.
UNTIL_EOF = (READY + "read -r line; echo got $line",)


def only_grant(server: ProxiedNode) -> GrantPeriod:
    """Return the grant of "a/b". Its token is a log position, and other entries can precede the acquire."""
    locks = server.served.node.machine.locks.queries
    [grant] = locks.grants("a/b", from_ms=0, to_ms=2**53, below=2**53, limit=2).grants
    return grant


class TestCommand:
    """The environment and the exit code of the command."""

    async def test_the_command_gets_the_lock_and_its_token(self) -> None:
        """The lock is released afterwards."""
        script = 'echo "$COTERIE_LOCK $COTERIE_SESSION_ID$COTERIE_SESSION $COTERIE_FENCING_TOKEN $COTERIE_ENDPOINTS"; exit 7'
        async with ProxiedNode() as server:
            code, out, err = await finish(*locked(server, script))
            grant = only_grant(server)
            assert out == f"a/b {grant.session} {grant.token} http://{server.endpoint}\n"
            assert (code, err) == (7, "")
            assert server.holder("a/b") is None
            assert not server.sessions
            assert server.count("POST", "/release") == 1

    @pytest.mark.parametrize(("mode", "code"), [(["--shared"], 0), ([], 75)])
    async def test_only_a_shared_lock_runs_beside_a_reader(
        self, mode: list[str], code: int
    ) -> None:
        """The wrapped command may repeat its own options."""
        async with ProxiedNode() as server:
            at = ("--endpoints", server.endpoint)
            await finish("locks", "acquire", "a", "--mode", "shared", "--ttl", "1h", *at)
            options = ("--wait", "0", "--ttl", "1m", *at)
            assert (await finish("lock", "a", *mode, *options, "--", "true", *options))[0] == code

    async def test_a_command_killed_by_a_signal_has_a_shell_exit_code(self) -> None:
        """128 and the number of the signal."""
        async with ProxiedNode() as server:
            code, _, _ = await finish(*locked(server, "kill -KILL $$"))
        assert code == 128 + signal.SIGKILL

    async def test_the_session_is_renewed_while_the_command_runs(self) -> None:
        """The command can read its standard input."""
        async with ProxiedNode() as server, coterie(*locked(server, *UNTIL_EOF)) as process:
            await server.until_seen("POST", "/keepalive", times=3)
            assert process.stdin is not None
            process.stdin.write(b"word\n")
            process.stdin.close()
            code, out, err = await rest_of(process)
        assert (code, out, err) == (0, "ready\ngot word\n", "")

    @pytest.mark.parametrize(
        ("command", "code", "said"),
        [("/no/such/command", 127, "command not found"), ("/etc", 126, "cannot run the command")],
    )
    async def test_a_command_that_cannot_run_releases_the_lock(
        self, command: str, code: int, said: str
    ) -> None:
        """With the same exit codes as in a shell."""
        async with ProxiedNode() as server:
            given = ("lock", "a", "--endpoints", server.endpoint, "--", command)
            found, _, err = await finish(*given)
            assert (found, said in err) == (code, True)
            assert server.holder("a") is None
            assert not server.sessions


class TestWaiting:
    """Waiting for the lock."""

    async def test_the_holder_of_a_lock_is_reported(self) -> None:
        """With the name of its session; the command does not run."""
        with serving() as endpoint:
            words = ("--endpoints", endpoint)
            opened = await finish("sessions", "open", "--name", "web-2", "-o", "name", *words)
            session = opened[1].strip()
            given = ("acquire", "a", "--session", session, "--note", "deploy 812")
            await finish("locks", *given, *words)
            code, out, err = await finish("lock", "a", "--wait", "0", *words, "--", "echo", "ran")
        assert (code, out) == (75, "")
        assert f'lock "a" is held by session {id_of(session)} (web-2) for ' in err
        assert "(deploy 812); 0 waiting" in err

    async def test_other_clients_see_the_note(self) -> None:
        """With the other fields of the holder."""
        with serving() as endpoint:
            environ = clean_environ(COTERIE_ENDPOINTS=endpoint)
            words = ("lock", "a", "--note", "migration 42", "--", *("sh", "-c", "echo ready; cat"))
            async with coterie(*words, environ=environ) as process:
                assert await line_of(process) == "ready"
                _, out, _ = await finish("locks", "show", "a", "-o", "table", environ=environ)
                _, session, _ = await finish("sessions", "open", "-o", "name", environ=environ)
                given = ("explain", session.strip(), "--want", "/locks/a", "-o", "table")
                _, why, _ = await finish(*given, environ=environ)
                assert process.stdin is not None
                process.stdin.close()
                assert (await rest_of(process))[0] == 0
        for shown in (out, why):
            assert re.search(r"NOTE.*\n.* migration 42", shown)

    @pytest.mark.long
    async def test_quiet_prints_nothing_if_the_lock_is_held(self) -> None:
        """But it prints other errors; cron sends a mail for each line."""
        async with ProxiedNode() as server:
            server.hold("a/b")
            given = locked(server, "echo ran", wait="0")
            assert await finish(given[0], "--quiet", *given[1:]) == (75, "", "")
        code, _, err = await finish(given[0], "-q", "--reach", "100ms", *given[1:])
        assert code == 69
        assert "cannot reach the cluster" in err

    async def test_the_command_runs_after_waiting(self) -> None:
        """The session is renewed in the meantime."""
        async with ProxiedNode() as server:
            server.hold("a/b")
            async with coterie(*locked(server, "echo ran")) as process:
                await server.until_seen("POST", "/keepalive", times=2)
                assert server.waiters
                server.release("a/b")
                assert await rest_of(process) == (0, "ran\n", "")

    async def test_a_signal_while_waiting_leaves_the_queue(self) -> None:
        """The session is closed, and the exit code is that of the signal."""
        async with ProxiedNode() as server:
            server.hold("a/b")
            async with coterie(*locked(server, "echo ran")) as process:
                await server.until_seen("POST", "/acquire")
                process.send_signal(signal.SIGTERM)
                code, out, _ = await rest_of(process)
            assert (code, out) == (128 + signal.SIGTERM, "")
            assert not server.sessions

    async def test_a_session_lost_while_waiting_runs_nothing(self) -> None:
        """Another client may hold the lock."""
        async with ProxiedNode() as server:
            server.hold("a/b")
            async with coterie(*locked(server, "echo ran")) as process:
                await server.until_seen("POST", "/acquire")
                server.end(server.sessions[0])
                code, out, err = await rest_of(process)
        assert (code, out) == (76, "")
        assert "has ended" in err

    @pytest.mark.long
    async def test_an_unreachable_cluster_has_its_own_exit_code(self) -> None:
        """The message contains the endpoint."""
        async with ProxiedNode() as server:
            given = locked(server, "echo ran")
        code, out, err = await finish(*given[:2], "--reach", "100ms", *given[2:])
        assert (code, out) == (69, "")
        assert f"cannot reach the cluster: http://{server.endpoint}" in err


class TestSignals:
    """Signals are forwarded to the command."""

    @pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGUSR1])
    async def test_signals_are_forwarded(self, number: signal.Signals) -> None:
        """The command may handle them."""
        script = (
            f"trap 'echo caught; exit 9' {number.name[3:]}; {READY} while :; do sleep 0.02; done"
        )
        async with ProxiedNode() as server, coterie(*locked(server, script)) as process:
            assert await line_of(process) == "ready"
            process.send_signal(number)
            assert (await rest_of(process))[:2] == (9, "caught\n")

    async def test_the_command_ends_with_coterie(self) -> None:
        """The kernel kills it; the lock is released by the TTL."""
        async with ProxiedNode() as server:
            async with coterie(*locked(server, READY + "exec sleep 600")) as process:
                assert await line_of(process) == "ready"
                process.kill()
                # The pipe is closed when the last process has ended.
                assert (await rest_of(process))[0] == -signal.SIGKILL
            assert server.holder("a/b") is not None

    async def test_the_command_uses_the_terminal(self) -> None:
        """It can read, gets Ctrl-C, and Ctrl-Z does not stop it."""
        script = (
            "trap 'echo caught; exit 9' INT; read -r l; echo got $l; while :; do sleep 0.02; done"
        )
        ours, theirs = pty.openpty()

        def begin_session() -> None:
            os.setsid()
            fcntl.ioctl(theirs, termios.TIOCSCTTY, 0)

        try:
            async with (
                ProxiedNode() as server,
                coterie(
                    *locked(server, script),
                    stdin=theirs,
                    stdout=theirs,
                    stderr=theirs,
                    preexec_fn=begin_session,
                ) as process,
            ):
                await server.until_seen("POST", "/keepalive")
                os.write(ours, b"word\n")
                await seen_at(ours, b"got word")
                os.write(ours, b"\x1a")
                os.write(ours, b"\x03")
                await seen_at(ours, b"caught")
                assert await process.wait() == 9
        finally:
            os.close(ours)
            os.close(theirs)


class TestLoss:
    """The command is stopped before another client can acquire the lock."""

    async def test_a_lost_session_kills_all_processes(self) -> None:
        """Immediately, because another client may already hold the lock."""
        script = "trap '' TERM; " + READY + "(trap '' TERM; while :; do sleep 0.02; done)"
        async with ProxiedNode() as server, coterie(*locked(server, script)) as process:
            assert await line_of(process) == "ready"
            server.end(server.sessions[0])
            code, _, err = await rest_of(process)
        assert code == 76
        assert "sent SIGKILL to sh" in err
        assert f'lock "a/b" (token {only_grant(server).token}) is lost: ' in err
        assert "has ended" in err

    @pytest.mark.long
    async def test_failed_renewals_are_retried(self) -> None:
        """The command is not affected."""
        async with ProxiedNode() as server:
            failures = iter(range(2))

            async def gate(path: str) -> web.Response | None:
                is_failing = path.endswith("keepalive") and next(failures, None) is not None
                return web.Response(status=500) if is_failing else None

            server.gate = gate
            async with coterie(*locked(server, *UNTIL_EOF, ttl="4s")) as process:
                await server.until_seen("POST", "/keepalive", times=4)
                assert process.stdin is not None
                process.stdin.close()
                code, _, err = await rest_of(process)
        assert (code, err) == (0, "")

    @pytest.mark.parametrize("fault", ["silent", "down", "no_leader"])
    @pytest.mark.long
    async def test_without_renewals_the_command_is_stopped_before_the_ttl(
        self, fault: str, tmp_path: Path
    ) -> None:
        """First with SIGTERM, then with SIGKILL."""
        # Only the processes of the command have it open.
        pipe = tmp_path / "pipe"
        os.mkfifo(pipe)
        script = f"exec >{pipe}; trap 'echo told' TERM; {READY} while :; do sleep 0.02; done"
        loop = asyncio.get_running_loop()
        renewed_at, is_faulty = 0.0, False
        async with ProxiedNode() as server:

            async def gate(path: str) -> web.Response | None:
                nonlocal renewed_at
                if path.endswith("keepalive") and not is_faulty:
                    renewed_at = loop.time()
                elif path.endswith("keepalive") and fault == "silent":
                    await asyncio.Event().wait()
                elif path.endswith("keepalive"):
                    return problem("no_leader")
                return None

            server.gate = gate
            async with (
                coterie(*locked(server, script, ttl="4s")) as process,
                reading(pipe) as written,
            ):
                assert await written.readline() == b"ready\n"
                # Not earlier: a slow start needs renewals too.
                await until(lambda: renewed_at > 0)
                is_faulty = True
                if fault == "down":
                    await server.stop()
                assert await written.readline() == b"told\n"
                assert await written.read() == b""
                # The guaranteed time, of which a tenth of the TTL is left.
                assert loop.time() < renewed_at + 4.0
                code, _, err = await rest_of(process)
        assert code == 76
        # The list may contain a running `sleep`.
        assert re.search(r"sent SIGTERM to .*\bsh\b", err)
        assert re.search(r"sent SIGKILL to .*\bsh\b", err)


@pytest.mark.long
class TestSemaphoreAndClaim:
    """`coterie semaphore` and `coterie claim`."""

    async def test_units_are_held_while_the_command_runs(self) -> None:
        """The command does not run if there are too few units."""
        with serving() as endpoint:
            environ = clean_environ(COTERIE_ENDPOINTS=endpoint)
            code, _, err = await finish("semaphore", "s", "--", "echo", "ran", environ=environ)
            assert (code, "semaphore" in err) == (77, True)
            await finish("semaphores", "set", "s", "--limit", "3", environ=environ)
            script = 'echo "$COTERIE_SEMAPHORE $COTERIE_UNITS"; cat'
            words = ("semaphore", "s", "-n", "2", "--note", "report 7", "--", "sh", "-c", script)
            async with coterie(*words, environ=environ) as process:
                assert await line_of(process) == "s 2"
                words = ("semaphore", "s", "-n", "2", "--wait", "0", "--", "echo", "ran")
                code, out, err = await finish(*words, environ=environ)
                assert (code, out) == (75, "")
                assert "has 1 of 3 units free" in err
                assert "(report 7); 0 waiting" in err
                assert "(coterie semaphore s@" in err
                assert process.stdin is not None
                process.stdin.close()
                assert (await rest_of(process))[0] == 0
            shown = await finish("semaphores", "list", environ=environ)
            assert shown[1].split() == ["s", "3", "0", "3", "0"]

    @pytest.mark.parametrize(
        ("data", "given"),
        [
            ("10.0.0.7:9000", "10.0.0.7:9000"),
            (b"\xff", '{"base64": "/w=="}'),
            ({"a": 1}, '{"a": 1}'),
        ],
        ids=["text", "bytes", "json"],
    )
    async def test_the_command_gets_the_ticket_and_its_data(
        self, data: Payload, given: str
    ) -> None:
        """When the ticket is revoked, the command is stopped."""
        with serving() as endpoint:
            async with AsyncClient(endpoint) as client, client.session() as provider:
                offer = await provider.issue("gpus", "gpu-1", data)
                script = 'echo "$COTERIE_RESOURCE $COTERIE_TICKET $COTERIE_DATA"; exec sleep 600'
                words = ("claim", "gpus", "--ttl", "1s", "--endpoints", endpoint, "--")
                async with coterie(*words, "sh", "-c", script) as process:
                    assert await line_of(process) == f"gpus gpu-1 {given}"
                    await offer.remove()
                    code, _, err = await rest_of(process)
        assert code == 76
        assert 'ticket "gpus" (token ' in err


class TestArguments:
    """Invalid arguments are reported without a request."""

    @pytest.mark.parametrize(
        ("given", "said"),
        [
            (("lock",), "Missing argument 'NAME'"),
            (("lock", "a"), "Missing argument 'COMMAND...'"),
            (("lock", "a", "--wait", "soon", "--", "true"), '"soon" is not a duration'),
            (("lock", "a", "sh", "-c", "echo"), "need -- before the command"),
            (("lock", "a", "--wait", "0", "grep", "-q", "x"), "before the command: … -- grep -q …"),
            (("lock", "a", "ls", "-h"), "need -- before the command"),
            (("semaphore", "a", "-n", "0", "--", "true"), "-n"),
            (("jobs", "work", "mail", "sort", "-n"), "before the command: … -- sort -n …"),
            (("lock", "a", "--ttl", "10ms", "--", "true"), "use 1s to 30d"),
            (("lock", "a", "--endpoints", "here", "--", "true"), 'invalid endpoint "here"'),
        ],
    )
    def test_invalid_arguments_end_with_2(self, given: tuple[str, ...], said: str) -> None:
        """With a message on standard error."""
        shown = runner().invoke(main, given)
        assert shown.exit_code == 2
        assert said in shown.stderr

    async def test_the_dashes_are_optional_without_options(self) -> None:
        """If all options are before the command."""
        async with ProxiedNode() as server:
            given = ("lock", "-q", "a", "--endpoints", server.endpoint, "echo", "ran")
            assert await finish(*given) == (0, "ran\n", "")

    async def test_endpoints_from_the_environment(self) -> None:
        """COTERIE_ENDPOINTS."""
        async with ProxiedNode() as server:
            environ = clean_environ(COTERIE_ENDPOINTS=server.endpoint)
            assert (await finish("lock", "a", "--", "true", environ=environ))[0] == 0


@pytest.mark.parametrize("wait", ["2h", "forever"])
@pytest.mark.parametrize("command", ["lock", "locks acquire"])
@pytest.mark.long
async def test_a_terminal_shows_the_holder_and_the_position(command: str, wait: str) -> None:
    """The wait is longer than that of one request may be."""
    ours, theirs = os.openpty()
    try:
        async with ProxiedNode() as server:
            server.hold("orders")
            async with AsyncClient(server.endpoint) as client:
                session = (await client.open_session(ttl_ms=60_000)).session
            rest = ("--", "true") if command == "lock" else ("--session", session)
            options = ("orders", "--wait", wait, "--endpoints", server.endpoint, *rest)
            async with coterie(*command.split(), *options, stderr=theirs) as process:
                holder, _ = server.holder("orders") or ("", 0)
                await seen_at(ours, f"at position 1, held by session {holder} (other)".encode())
                server.release("orders")
                assert await process.wait() == 0
    finally:
        os.close(ours)
        os.close(theirs)
