"""`--ttl` instead of a session gives a handle, which later commands use and release."""

from __future__ import annotations

import asyncio
import re
import signal

import pytest

from coterie import AsyncClient
from coterie.cli.support.acquiring import acquire
from coterie.cli.support.handles import Handle
from coterie.client.aio import connection_of
from tests.cli.machine import Shell
from tests.cli.primitives.test_revoke import prepare, shown, start
from tests.cli.running import coterie, line_of, rest_of
from tests.client.network import Proxy
from tests.client.proxied_node import ProxiedNode
from tests.polling import until

each_kind = pytest.mark.parametrize(
    ("group", "verb", "run"),
    [
        ("locks", "acquire", "lock"),
        ("locks", "acquire-all", "lock"),
        ("semaphores", "acquire", "semaphore"),
        ("resources", "claim", "claim"),
    ],
)


@pytest.fixture
def shell(shell: Shell) -> Shell:
    """Return a shell with objects named "x", and a session in its environment."""
    return prepare(shell)


@each_kind
@pytest.mark.parametrize(("variable", "option"), [("H", "--hold $H"), ("COTERIE_HOLD", "")])
def test_steps_run_under_one_hold(
    shell: Shell, group: str, verb: str, run: str, variable: str, option: str
) -> None:
    granted = shown(shell, f"{group} {verb} x --ttl 10m")
    shell.variables[variable] = granted["handle"]
    session = shown(shell, f"sessions show {granted['id']}")
    assert (session["ttl_ms"], session["expires_in_ms"]) == (10_000, 600_000)
    step = f"coterie {run} {option} -- sh -c 'exit $COTERIE_FENCING_TOKEN'"
    for _ in range(2):
        assert shell.line(step).code == session["holds"][0]["token"]
    other = Shell(shell.endpoint, shell.folder)
    assert other.line(f"coterie {run} x --wait 0 -- true").code == 75
    assert shell.line(f"coterie {group} release {option}").code == 0
    assert shell.line(f"coterie {group} {verb} x").code == 0
    assert shell.line(step).code == 76
    assert shell.line(f"coterie {group} release {option}").code == 3
    assert shell.line(f"coterie {group} {verb} x --ttl 1m").code == 1
    assert len(shown(shell, "sessions list")["sessions"]) == 2


@pytest.mark.parametrize("acquire", ["acquire x", "acquire-all w x"])
def test_a_step_may_name_the_lock_of_its_handle(shell: Shell, acquire: str) -> None:
    shell.line(f"COTERIE_HOLD=$(coterie locks {acquire} --ttl 10m -o name)")
    step = "coterie lock x --wait 1h --ttl 5m -- sh -c 'test $COTERIE_LOCK = x'"
    assert shell.line(step).code == 0
    assert shell.line("coterie lock other -- true").code == 0
    assert shell.line("coterie locks acquire x").code == 1
    shell.line("coterie locks release")
    assert shell.line(step).code == 76


@pytest.mark.parametrize(
    ("group", "acquire", "run"),
    [
        ("locks", "acquire x --mode shared", "lock"),
        ("semaphores", "acquire x", "semaphore"),
        ("resources", "claim x", "claim"),
    ],
)
def test_a_command_does_not_wait_for_its_caller(
    shell: Shell, group: str, acquire: str, run: str
) -> None:
    granted = shown(shell, f"{group} {acquire} --ttl 10m")
    for variable, field in ("COTERIE_SESSION_ID", "id"), ("COTERIE_HOLD", "handle"):
        shell.variables = {variable: granted[field]}
        ran = shell.line(f"coterie {run} x --wait 1h --quiet -- true")
        assert (ran.code, '"x" is held by the' in ran.err) == (77, True)
    assert shell.line(f"coterie {group} release x").code == 0


def test_a_step_can_get_a_further_ticket(shell: Shell) -> None:
    shell.line("coterie resources issue x u")
    shell.line("COTERIE_HOLD=$(coterie resources claim x --ticket t --ttl 10m -o name)")
    assert shell.line("coterie claim x -- sh -c 'test $COTERIE_TICKET = u'").code == 0


@pytest.mark.long
@each_kind
async def test_a_revocation_stops_this_step_and_all_later_ones(
    shell: Shell, group: str, verb: str, run: str
) -> None:
    async with start(shell, f"{group} {verb} x --ttl 1h -o name") as process:
        handle = await line_of(process)
    async with start(shell, f"{run} --hold {handle}", "echo ready; exec sleep 600") as step:
        assert await line_of(step) == "ready"
        shell.line(f"coterie {group} revoke x --wait 0")
        assert (await rest_of(step))[0] == 76
    async with start(shell, f"{run} --hold {handle}", "echo ran") as step:
        assert (await rest_of(step))[:2] == (76, "")
    assert shell.line(f"coterie {group} {verb} x").code == 1
    assert shell.line(f"coterie {group} release --hold {handle}").code == 1
    assert shell.line(f"coterie {group} {verb} x").code == 0


async def test_the_release_of_a_handle_stops_a_step(shell: Shell) -> None:
    async with start(shell, "locks acquire x --ttl 1h -o name") as process:
        handle = await line_of(process)
    async with start(shell, f"lock --hold {handle}", "echo ready; exec sleep 600") as step:
        assert await line_of(step) == "ready"
        assert shell.run("locks", "release", "--hold", handle).code == 0
        assert (await rest_of(step))[0] == 76


def test_several_tickets_have_one_handle(shell: Shell) -> None:
    shell.line("coterie resources issue x u")
    ran = shell.line("H=$(coterie resources claim x --count 2 --ttl 1m -o name)")
    assert re.fullmatch(r"hold_[\w-]+\n", ran.out)
    assert (
        shell.line("""coterie claim --hold $H -- sh -c 'test "$COTERIE_TICKETS" = "t u"'""").code
        == 0
    )
    shell.line("coterie resources release --hold $H")
    assert shown(shell, "resources show x")["free_count"] == 2


@pytest.mark.parametrize("line", ["resources claim x {} --ttl 1h", "claim x {} --ttl 1h -- true"])
@pytest.mark.long
async def test_a_waiter_has_a_short_ttl_and_keeps_its_place(shell: Shell, line: str) -> None:
    shell.line("coterie resources issue x u")
    shell.line("TOKEN=$(coterie resources claim x --ticket t -o name)")
    async with (
        Proxy(shell.endpoint) as proxy,
        start(shell, line.format(f"--count 2 --wait 2h --endpoints {proxy.endpoint}")) as waiter,
    ):
        await until(lambda: shown(shell, "resources show x")["waiters"])
        assert shown(shell, "sessions list")["sessions"][-1]["expires_in_ms"] == 10_000
        for _ in range(3):
            opened = proxy.opened
            proxy.cut()
            await until(lambda opened=opened: proxy.opened > opened)
            assert shell.line("coterie resources claim x").code == 1
        shell.line("coterie resources release x t --token $TOKEN")
        assert (await rest_of(waiter))[0] == 0


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.long
async def test_a_signal_ends_the_wait_in_the_cluster(number: signal.Signals) -> None:
    async with ProxiedNode() as node:
        node.hold("x")
        line = f"locks acquire x --ttl 1h --wait 1h --endpoints {node.endpoint}"
        async with coterie(*line.split()) as waiter:
            await until(lambda: node.waiters)
            waiter.send_signal(number)
            assert (await rest_of(waiter))[:2] == (128 + number, "")
        assert not node.sessions


async def test_a_waiter_with_a_long_ttl_outlasts_its_first_session() -> None:
    async with (
        ProxiedNode() as node,
        AsyncClient(node.endpoint, clock=node.served.node.now_ms) as client,
    ):
        node.hold("x")
        handle = Handle("lock", "x", {}, 600_000)
        waiting = asyncio.create_task(
            acquire(connection_of(client), handle, 60_000, session_name="a")
        )
        await until(lambda: node.waiters)
        node.served.node.advance(10_000)
        node.release("x")
        _, renewed = await waiting
        assert renewed.expires_in_ms == 600_000


def test_a_lock_is_kept_after_its_command(shell: Shell) -> None:
    assert shell.line("coterie lock x --at-least 1h -- true").code == 0
    [holder] = shown(shell, "locks show x")["holders"]
    assert (
        3_000_000 < shown(shell, f"sessions show {holder['session']}")["expires_in_ms"] <= 3_600_000
    )


@each_kind
def test_a_missing_or_misplaced_handle_acquires_nothing(
    shell: Shell, group: str, verb: str, run: str
) -> None:
    handle = shell.line(f"H=$(coterie {group} {verb} x --ttl 1m -o name)").out.strip()
    for line, said in {
        f"{run} -- env true": "COTERIE_HOLD",
        f"{run} --wait 0 -- env true": "COTERIE_HOLD",
        f"{run} $H -- true": "is a handle",
        f"{group} {verb} $H": "is a handle",
        f"{group} {verb} $H --ttl 1m": "is a handle",
        f"{group} release $H": "is a handle",
    }.items():
        ran = shell.line(f"coterie {line}")
        assert (ran.code, said in ran.err, handle[:40] in ran.err) == (2, True, False), line
    assert shell.line("coterie lock hold_music -- true").code == 0


def test_a_handle_that_cannot_be_printed_is_released(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    def show(*_: object) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("coterie.cli.support.verbs.show", show)
        ran = shell.line("coterie locks acquire x --ttl 10m -o name")
    assert (ran.code, "No space left" in ran.err) == (1, True)
    assert shell.line("coterie locks acquire x").code == 0


def test_several_locks_cannot_be_released_later(shell: Shell) -> None:
    shell.line("H=$(coterie locks acquire-all x y --ttl 1m -o name)")
    assert "only for a single lock" in shell.line("coterie locks release --hold $H --after 5s").err


def test_mistakes_are_refused_without_showing_the_handle(shell: Shell) -> None:
    handle = shell.line("H=$(coterie locks acquire x --ttl 1m -o name)").out.strip()
    session = shell.variables.pop("COTERIE_SESSION")
    for line, said in {
        "locks acquire x": "Missing option '--session' or '--ttl'",
        f"locks acquire x --ttl 1m --session {session}": "together with --ttl",
        "locks acquire x --ttl 1m --key a": "together with --ttl",
        "locks release": "Missing argument 'NAME'",
        "locks release x --hold $H": "together with NAME",
        "locks release --hold $H --token 1": "together with --hold",
        "semaphores release --hold $H": "invalid handle",
        f"lock --hold {handle[:-4]} -- true": "invalid handle",
        "lock --hold '' -- true": "invalid handle",
        "lock x --hold $H -- true": "replaces the name",
        "lock --hold $H --ttl 1h -- true": "no effect with a handle",
    }.items():
        ran = shell.line(f"coterie {line}")
        assert (ran.code, said in ran.err, handle[:40] in ran.err) == (2, True, False), ran.err
    assert shown(shell, "locks show x")["holders"]
