"""`revoke` on the command line, also against real processes that run commands."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from asyncio.subprocess import Process
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest

from coterie.api.sessions import id_of
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.requests import Request, Response
from coterie.errors import NoLeader
from coterie.gateway.credentials.principals import Principals, root_token
from tests.cli.machine import Shell, serving
from tests.cli.running import clean_environ, coterie, finish, line_of, rest_of
from tests.gateway.conftest import MakeApi, make_api
from tests.polling import until

__all__ = ["make_api"]

ACQUIRE = {
    "locks revoke": "locks acquire x",
    "semaphores revoke": "semaphores acquire x",
    "resources revoke": "resources claim x",
    "tasks revoke": "tasks work x",
}
READY = 'echo "$COTERIE_SESSION_ID"; '
LOOP = "while :; do sleep 0.02; done"
# After SIGTERM, it runs until its standard input is closed.
SLOW_TO_STOP = f"trap 'echo stopping; read -r line; exit' TERM; {READY}{LOOP}"
IGNORES_SIGTERM = f"trap 'echo ignored' TERM; {READY}{LOOP}"


def prepare(shell: Shell) -> Shell:
    """Create a semaphore, a ticket and a task with the name "x", and a session."""
    shell.line("ISSUER=$(coterie sessions open --ttl 1h -o name)")
    shell.line("coterie resources issue x t --session $ISSUER")
    shell.line("coterie semaphores set x --limit 1")
    shell.line("coterie tasks put x t")
    shell.line("export COTERIE_SESSION=$(coterie sessions open --name web-2 -o name)")
    return shell


@pytest.fixture
def shell(shell: Shell) -> Shell:
    """Return a shell whose cluster time stands still."""
    return prepare(shell)


@pytest.fixture
def skipping(tmp_path: Path) -> Iterator[Shell]:
    """Yield a shell whose cluster time passes while a request waits."""
    with serving(skips_waits=True) as endpoint:
        yield prepare(Shell(endpoint, tmp_path))


def start(shell: Shell, line: str, *script: str) -> AbstractAsyncContextManager[Process]:
    """Start `coterie`, with a shell script as its command if there is one."""
    command = ("--", "sh", "-c", *script) if script else ()
    return coterie(*line.split(), *command, environ=clean_environ(COTERIE_ENDPOINTS=shell.endpoint))


def shown(shell: Shell, line: str) -> Any:
    return json.loads(shell.line(f"coterie {line} -o json").out)


@pytest.mark.parametrize("revoke", ACQUIRE)
def test_revoke_waits_until_the_grant_has_ended(skipping: Shell, revoke: str) -> None:
    shell, session = skipping, id_of(skipping.variables["COTERIE_SESSION"])
    shell.line(f"coterie {ACQUIRE[revoke]}")
    ran = shell.line(f"coterie {revoke} x --reason deploy --wait 0")
    assert (ran.code, ran.out) == (1, "no\t60000\t1\n")
    assert f"ends within 1m, or when\n  session {session} (web-2) releases token " in ran.err
    ran = shell.line("coterie sessions keepalive $COTERIE_SESSION $ISSUER")
    assert (ran.code, ran.out.splitlines()[1]) == (1, f"{session}\t-\tno\tyes")
    assert re.search(
        "^revoked\t.*reason=deploy",
        shell.line(f"coterie sessions show {session}").out,
        re.MULTILINE,
    )
    assert shell.line(f"coterie {revoke} x --wait 1s").code == 1
    assert shell.line(f"coterie {revoke} x").out == "yes\t0\t1\n"
    assert shell.line("coterie sessions show $COTERIE_SESSION").code == 3


@pytest.mark.parametrize("revoke", [*(f"{each} x" for each in ACQUIRE), "sessions revoke $ISSUER"])
def test_a_revocation_that_waits_names_force_and_its_risk(shell: Shell, revoke: str) -> None:
    for acquire in ACQUIRE.values():
        shell.line(f"coterie {acquire}")
    assert re.search("--force.*two holders", shell.line(f"coterie {revoke} --wait 0").err)
    assert "--force" not in shell.line(f"coterie {revoke} --force").err


async def test_revoke_all_names_force_and_its_risk(make_api: MakeApi) -> None:
    api = await make_api(principals=Principals([b"secret"], is_on=True))
    environ = clean_environ(
        COTERIE_ENDPOINTS=f"{api.host}:{api.port}", COTERIE_ACCESS_TOKEN=root_token(b"secret")
    )
    await finish("sessions", "open", environ=environ)
    revoke = ("sessions", "revoke-all", "--principal", "root")
    assert re.search("--force.*two holders", (await finish(*revoke, environ=environ))[2])
    assert (await finish(*revoke, "--force", environ=environ))[2] == ""


@pytest.mark.parametrize("revoke", [*ACQUIRE, "lock revoke", "semaphore revoke"])
def test_a_name_without_holders_is_reported(shell: Shell, revoke: str) -> None:
    ran = shell.line(f"coterie {revoke} a/typo")
    assert (ran.code, ran.out) == (0, "yes\t0\t0\n")
    assert re.search('nothing was revoked: [a-z]+ "a/typo" has no holder', ran.err)


def test_revoke_waits_for_all_holders(skipping: Shell) -> None:
    for ttl in ("1m", "3m", "2m"):
        skipping.line(f"S=$(coterie sessions open --ttl {ttl} -o name)")
        skipping.line("coterie locks acquire x --mode shared --session $S")
    assert skipping.line("coterie locks revoke x").out == "yes\t0\t3\n"
    assert shown(skipping, "locks show x")["holders"] == []


@pytest.mark.parametrize("is_cluster_lost", [False, True])
def test_the_next_holder_is_not_revoked(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, is_cluster_lost: bool
) -> None:
    """The lock changes hands right after the first request; also if the command has to be repeated."""
    session, other = shell.variables["COTERIE_SESSION"], shell.variables["ISSUER"]
    shell.line("coterie locks acquire x")
    call, sent = BlockingClient.call, []

    def call_and_hand_over(client: BlockingClient, request: Request) -> Response:
        if sent and is_cluster_lost:
            raise NoLeader("no leader")
        sent.append(request)
        response = call(client, request)
        if len(sent) == 1:
            call(
                client,
                Request("POST", f"/v1/sessions/{id_of(session)}/close", {"session": session}),
            )
            call(client, Request("POST", "/v1/locks/x/acquire", {"session": other}))
        return response

    with monkeypatch.context() as patch:
        patch.setattr(BlockingClient, "call", call_and_hand_over)
        ran = shell.line("coterie locks revoke x")
    if is_cluster_lost:
        assert ran.code == 5
        ran = shell.line(f"coterie locks revoke x --key {ran.err.split()[-1]}")
    assert ran.code == 0
    assert shell.line("coterie sessions keepalive $ISSUER").code == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("run", "revoke"),
    [
        ("lock", "locks revoke x"),
        ("semaphore", "semaphores revoke x"),
        ("claim", "resources revoke x --ticket t"),
        ("lock", "sessions revoke {}"),
    ],
)
async def test_the_next_command_starts_after_the_revoked_one_has_ended(
    shell: Shell, run: str, revoke: str
) -> None:
    show = f"{'resource' if run == 'claim' else run}s show x"
    async with start(shell, f"{run} x --ttl 10m", SLOW_TO_STOP) as holder:
        session = await line_of(holder)
        async with start(shell, f"{run} x --ttl 10m", "echo next") as waiter:
            await until(lambda: shown(shell, show)["waiters"])
            async with start(shell, f"{revoke.format(session)} --reason deploy") as operator:
                assert await line_of(holder) == "stopping"
                assert operator.stderr is not None
                assert b"revoked; ends within" in await operator.stderr.readline()
                assert shown(shell, show)["waiters"]
                assert operator.returncode is None
                assert holder.stdin is not None
                holder.stdin.close()
                code, _, err = await rest_of(holder)
                assert (code, "was revoked (deploy)" in err, "SIGKILL" in err) == (76, True, False)
                assert (await rest_of(operator))[0] == 0
            assert await rest_of(waiter) == (0, "next\n", "")


@pytest.mark.long
@pytest.mark.parametrize(
    ("ttl", "revoke"),
    [
        ("4s", "locks revoke x --wait 0"),
        ("4s", "sessions revoke {} --wait 0"),
        ("1h", "locks revoke x --force"),
        ("1h", "sessions revoke {} --force"),
    ],
)
async def test_a_command_that_ignores_sigterm_is_killed(
    shell: Shell, ttl: str, revoke: str
) -> None:
    """At the end of the lease, or at once after force. Cluster time stands still, so it was released."""
    async with start(shell, f"lock x --ttl {ttl}", IGNORES_SIGTERM) as holder:
        shell.line(f"coterie {revoke.format(await line_of(holder))}")
        code, out, err = await rest_of(holder)
    assert (code, "sent SIGKILL" in err) == (76, True), err
    assert "force" in revoke or out == "ignored\n"
    assert shown(shell, "locks show x")["holders"] == []


@pytest.mark.long
async def test_force_kills_a_command_that_is_stopping(shell: Shell) -> None:
    async with start(shell, "lock x --ttl 1h", IGNORES_SIGTERM) as holder:
        await line_of(holder)
        shell.line("coterie locks revoke x --wait 0")
        assert await line_of(holder) == "ignored"
        assert shell.line("coterie locks revoke x --force").code == 0
        assert (await rest_of(holder))[0] == 76


@pytest.mark.long
async def test_a_revoked_task_runs_again_after_its_command_has_ended(shell: Shell) -> None:
    async with start(shell, "tasks work x --ttl 10m", "echo $$; exec sleep 600") as worker:
        pid = await line_of(worker)
        assert shell.line("coterie tasks revoke x --task t --reason deploy").out == "yes\t0\t1\n"
        assert not Path(f"/proc/{pid}").exists()
        assert await line_of(worker) not in {"", pid}
        assert worker.stderr is not None
        assert b"was revoked (deploy)" in await worker.stderr.readline()


@pytest.mark.long
async def test_a_grant_that_ended_before_its_response_starts_no_command(shell: Shell) -> None:
    """Its node hangs. The lock is granted, taken by force, and acquired by another client."""
    is_hanging = False
    connections: list[asyncio.StreamWriter] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                if not is_hanging:
                    writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        from_node, to_node = await asyncio.open_connection(*shell.endpoint.split(":"))
        await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    shell.line("TOKEN=$(coterie locks acquire x -o name)")
    async with await asyncio.start_server(forward, "127.0.0.1") as proxy:
        line = f"lock x --ttl 1h --endpoints 127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        async with start(shell, line, "echo $COTERIE_FENCING_TOKEN") as waiter:
            await until(lambda: shown(shell, "locks show x")["waiters"])
            is_hanging = True
            shell.line("coterie locks release x --token $TOKEN")
            assert shell.line("coterie locks revoke x --force").out == "yes\t0\t1\n"
            shell.line("TOKEN=$(coterie locks acquire x -o name)")
            for connection in connections:
                connection.close()
            is_hanging = False
            await until(
                lambda: waiter.returncode is not None or shown(shell, "locks show x")["waiters"],
            )
            shell.line("coterie locks release x --token $TOKEN")
            code, out, _ = await rest_of(waiter)
    assert code == 0
    assert int(out) > int(shell.variables["TOKEN"])


def test_the_list_marks_revoked_sessions(shell: Shell) -> None:
    shell.line("coterie sessions revoke $COTERIE_SESSION --wait 0s")
    lines = shell.line("coterie sessions list").out.splitlines()
    assert [line.split("\t")[-1] for line in lines] == ["-", "session"]


def test_a_principal_without_sessions_is_reported(shell: Shell) -> None:
    ran = shell.line("coterie sessions revoke-all --principal tennant")
    assert 'nothing was revoked: "tennant" has no sessions' in ran.err


def test_a_lock_that_is_kept_after_its_release_needs_force(shell: Shell) -> None:
    shell.line("HOLD=$(coterie locks acquire kept --ttl 1m -o name)")
    shell.line("coterie locks release --hold $HOLD --after 1h")
    assert "is revoked with --force" in shell.line("coterie locks revoke kept --wait 0").err
    assert shell.line("coterie locks revoke kept --force").code == 0
