"""A script that checks only exit codes does not take a failure for a success."""

from __future__ import annotations

import re
import urllib.request
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from coterie.cli.run import claim, provide
from coterie.cli.support import waiting
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.host.clock import wall_ms
from coterie.testing.local_node import LocalNode
from tests.cli.machine import Shell, serving
from tests.cli.primitives.test_revoke import prepare, shown, start
from tests.cli.running import clean_environ, coterie, line_of, rest_of
from tests.gateway.auth.test_access import SECRET
from tests.polling import until

DAY_MS = 86_400_000
BACKUP = "coterie lock backup --wait 0 --quiet -- true"


@pytest.fixture
def node(request: pytest.FixtureRequest) -> LocalNode:
    """Return a node whose time is some days ago: 0, or the parameter."""
    return LocalNode(wall_ms=wall_ms() - int(getattr(request, "param", 0) * DAY_MS))


@pytest.fixture
def root(tmp_path: Path, node: LocalNode) -> Iterator[Shell]:
    """Yield the shell of an administrator."""
    with serving(node, principals=Principals([SECRET], is_on=True)) as endpoint:
        shell = Shell(endpoint, tmp_path, {"COTERIE_ACCESS_TOKEN": root_token(SECRET)})
        shell.line('coterie roles set cron "use locks/backup"')
        yield shell


def with_token(root: Shell, ttl: str) -> Shell:
    token = shown(root, f"tokens create cron --id a7 --role cron --ttl {ttl}")["token"]
    return Shell(root.endpoint, root.folder, {"COTERIE_ACCESS_TOKEN": token})


def get(shell: Shell, path: str) -> str:
    headers = {"Authorization": f"Bearer {shell.variables['COTERIE_ACCESS_TOKEN']}"}
    request = urllib.request.Request(f"http://{shell.endpoint}{path}", headers=headers)
    with urllib.request.urlopen(request) as response:
        return str(response.read().decode())


@pytest.mark.parametrize(
    ("node", "ttl", "code", "message", "is_listed"),
    [
        (75, "90d", 0, "^$", False),
        (80, "90d", 0, 'token of "cron" expires in', True),
        (91, "90d", 77, "has expired", True),
        (1, "7d", 0, "^$", False),
        (0.9, "1d", 0, "expires in", False),
    ],
    indirect=["node"],
)
def test_the_expiry_of_a_token_is_announced(
    root: Shell,
    node: LocalNode,
    ttl: str,
    code: int,
    message: str,
    is_listed: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("coterie.cli.support.acquiring.IDENTITY_TIMEOUT_MS", 60_000)
    cron = with_token(root, ttl)
    monkeypatch.setattr(node, "wall_ms", wall_ms)
    ran = cron.line(BACKUP)
    assert (ran.code, bool(re.search(message, ran.err))) == (code, True), ran.err
    assert ("token_expires" in get(root, "/v1/warnings")) == is_listed
    assert ('{reason="token_expires",token="a7"}' in get(root, "/metrics")) == is_listed
    assert ('"a7" of "cron" expire' in root.line("coterie doctor").out) == is_listed
    root.line("coterie tokens delete a7")
    assert "token_expires" not in get(root, "/v1/warnings")


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_a_team_sees_its_warnings_without_a_right_for_the_cluster(
    root: Shell, command: str
) -> None:
    root.line('coterie roles set cron "use jobs/ours"')
    for job, tube in enumerate(("ours", "theirs"), 1):
        root.line(f"coterie jobs put {tube} x")
        root.line(f"coterie jobs reserve {tube}")
        assert root.line(f"coterie jobs fail {job} --force").code == 0
    out = with_token(root, "900d").line(f"coterie {command}").out
    assert ('"ours" has 1 failed job' in out, "theirs" in out) == (True, False), out


def test_a_missing_right_is_not_a_held_lock(root: Shell) -> None:
    cron = with_token(root, "90d")
    assert cron.line(BACKUP.replace("backup", "report")).code == 77
    assert "a7" not in get(cron, "/v1/warnings")


@pytest.mark.parametrize(
    ("right", "advice"),
    [
        ("use locks/deploy/*", '"use locks/deploy/" allows'),
        ("use */team-*/x*", '"use */team-" allows'),
        ("use locks/a,use jobs/b", "several rights"),
        ("read cluster/n1", 'remove "/n1"'),
    ],
)
def test_a_right_that_would_allow_nothing_is_refused(shell: Shell, right: str, advice: str) -> None:
    ran = shell.run("roles", "set", "ci", right)
    assert (ran.code, advice in ran.err) == (2, True), ran.err


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("claim x", 75, ""),
        ("claim x --ticket t", 75, ""),
        ("claim typo", 77, "has no tickets; check its name"),
        ("claim x --ticket typo", 77, "check the name of the ticket"),
        ("claim x --label os=typo", 77, "check the labels"),
        ("claim x --count 2", 77, "1 can serve"),
        ("semaphore x", 75, ""),
        ("semaphore x -n 2", 77, "semaphore"),
        ("semaphore typo", 77, "--limit"),
        ("semaphore closed", 77, "closed"),
        ("semaphore new --limit 2 -n 2", 0, ""),
        ("semaphore x --limit 1", 75, ""),
        ("semaphore x --limit 2", 2, "has the limit 1"),
    ],
)
def test_75_means_that_another_client_has_it(
    shell: Shell, words: str, code: int, message: str
) -> None:
    prepare(shell)
    for line in "resources claim x", "semaphores acquire x", "semaphores set closed --limit 0":
        assert shell.line(f"coterie {line}").code == 0
    ran = shell.line(f"coterie {words} --wait 0 --quiet -- true")
    assert (ran.code, message in ran.err, bool(ran.err)) == (code, True, bool(message)), ran.err


def test_a_wait_for_a_resource_without_tickets_is_reported(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The wait continues, because a provider may still come."""
    reports: list[str] = []

    def provide_late(text: str) -> None:
        reports.append(text)
        url = f"http://{shell.endpoint}/v1/resources/gpu/tickets"
        urllib.request.urlopen(url, b'{"ticket": "t"}').close()

    monkeypatch.setattr(waiting, "SCRIPT_CHECK_S", 0.01)
    monkeypatch.setattr(waiting, "echo_err", provide_late)
    assert shell.line("coterie claim gpu --wait forever -- true").code == 0
    assert 'waiting, but resource "gpu" has no tickets; check its name' in reports[0]


def test_a_wait_for_a_job_succeeds_only_if_it_is_done(shell: Shell) -> None:
    shell.line("coterie jobs put mail one two --keep 1h")
    for verb, code in ("fail", 1), ("delete", 0):
        shell.line("set -- $(coterie jobs reserve mail)")
        assert shell.line("coterie jobs show $1 --wait 0").code == 1
        shell.line(f"coterie jobs {verb} $1 --token $2")
        assert shell.line("coterie jobs show $1 --wait 1h").code == code
        assert shell.line("coterie jobs show $1").code == 0


def test_resume_ends_the_pause_of_a_tube(shell: Shell) -> None:
    shell.line("coterie jobs put mail one")
    for line, code in ("pause mail 1h", 1), ("resume mail", 0):
        assert shell.line(f"coterie jobs {line}").code == 0
        assert shell.line("coterie jobs reserve mail").code == code
    assert "has no jobs or workers" in shell.line("coterie jobs resume typo").err


def test_a_short_watch_needs_a_cluster(shell: Shell) -> None:
    assert shell.line("coterie watch --for 10ms --timeout 300ms --endpoints 127.0.0.1:1").code == 4


def test_a_skipped_run_is_not_a_success(shell: Shell) -> None:
    shell.line("coterie schedules set weekly --every 7d --tube reports")
    assert [shell.line("coterie schedules run weekly").code for _ in range(2)] == [0, 1]


@pytest.mark.long
@pytest.mark.parametrize(("words", "code"), [("lock backup", 76), ("provide lab a", 77)])
async def test_a_command_that_loses_its_token_ends_with_the_reason(
    root: Shell, words: str, code: int
) -> None:
    root.line('coterie roles set cron "use *"')
    environ = clean_environ(COTERIE_ENDPOINTS=root.endpoint, **with_token(root, "900d").variables)
    command = ("--ttl", "5s", "--", "sh", "-c", "echo ready; exec sleep 600")
    async with coterie(*words.split(), *command, environ=environ) as process:
        assert await line_of(process) == "ready"
        root.line("coterie tokens delete a7")
        status, _, err = await rest_of(process)
    assert (status, "access token" in err) == (code, True), err


@pytest.mark.long
async def test_the_gpu_examples_work_on_two_hosts(shell: Shell) -> None:
    [offer] = re.findall("coterie (provide gpus .*)", provide.EPILOG)
    [both] = re.findall("coterie (claim gpus .*--count 2) --", claim.EPILOG)
    async with AsyncExitStack() as stack:
        for host in "ab":
            await stack.enter_async_context(start(shell, offer.replace("$(hostname)", host)))
        await until(lambda: "gpus\t4" in shell.line("coterie resources list").out)
        for host in "ba":
            line = both.replace("$(hostname)", host)
            async with start(shell, line, "echo $COTERIE_TICKETS") as process:
                assert await line_of(process) == f"{host}-0 {host}-1"
