"""`coterie provide` and `coterie claim` with real processes."""

from __future__ import annotations

import asyncio
import re
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from coterie import AsyncClient, LockLost
from coterie.client.rpc import operations
from coterie.gateway.credentials.principals import Principals, root_token
from tests.cli.machine import Shell, serving
from tests.cli.running import COMMAND, clean_environ, coterie, finish, line_of, rest_of

pytestmark = pytest.mark.usefixtures("forked")

Process = asyncio.subprocess.Process


class Lab:
    """A cluster, and the commands for its resource "lab"."""

    def __init__(self, client: AsyncClient, endpoint: str) -> None:
        self.client = client
        self.environ = clean_environ(COTERIE_ENDPOINTS=endpoint)

    @asynccontextmanager
    async def provider(self, *more: str) -> AsyncIterator[Process]:
        """Start a provider of the tickets a and b, and wait until it offers them."""
        async with coterie("provide", "lab", "a=x=1", "b", *more, environ=self.environ) as process:
            await until_logged(process, 'offering "b"')
            yield process

    async def tickets(self) -> dict[str, bool]:
        """Return whether each ticket is drained."""
        page = await self.client.call(operations.list_resources())
        resources = page.body["resources"]
        return {one["ticket"]: one["drained"] for each in resources for one in each["tickets"]}

    async def issuer(self) -> str:
        return (await self.client.resource("lab").show()).tickets[0].issuer


async def until_logged(process: Process, text: str) -> None:
    assert process.stderr is not None
    while text not in (line := (await process.stderr.readline()).decode()):
        assert line, f"the process has ended without {text!r}"


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    with serving() as endpoint:
        async with AsyncClient(endpoint) as client:
            yield Lab(client, endpoint)


async def test_a_claim_gets_the_tickets_of_a_provider(lab: Lab) -> None:
    script = 'echo "$COTERIE_TICKETS $COTERIE_DATA $COTERIE_TICKET_2 $((COTERIE_FENCING_TOKEN_2 - COTERIE_FENCING_TOKEN))"'
    claim = ("claim", "lab", "--label", "os=linux", "--count", "2", "--", "sh", "-c", script)
    await lab.client.resource("lab").add("other", labels={"os": "mac"})
    async with lab.provider("--label", "os=linux") as provider:
        assert await finish(*claim, environ=lab.environ) == (0, "a b x=1 b 1\n", "")
        provider.terminate()
        assert await provider.wait() == 0
    assert await lab.tickets() == {"other": False}


async def test_a_claim_hides_the_tickets_of_an_outer_claim(lab: Lab) -> None:
    for name in "ab":
        await lab.client.resource("gpus").add(name, data="cuda")
    await lab.client.resource("phones").add("pixel")
    inner = (*COMMAND, "claim", "phones", "--", "env")
    environ = lab.environ | {"COTERIE_JOB": "7", "COTERIE_DATA_DIR": "mine"}
    code, out, _ = await finish("claim", "gpus", "--count", "2", "--", *inner, environ=environ)
    seen = dict(line.partition("=")[::2] for line in out.splitlines())
    assert (code, seen["COTERIE_TICKET_1"], seen["COTERIE_JOB"]) == (0, "pixel", "7")
    assert [name for name in seen if re.match("COTERIE_(DATA|.*_2)", name)] == ["COTERIE_DATA_DIR"]


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
async def test_a_restart_disturbs_no_holder(lab: Lab, stop: int) -> None:
    async with lab.provider() as first:
        claim = lab.client.claim("lab", ticket="a")
        await claim.acquire()
        old = await lab.issuer()
        first.send_signal(stop)
        await first.wait()
        assert await lab.tickets() == dict.fromkeys("ab", stop == signal.SIGTERM)
        async with lab.provider():
            await lab.client.revoke_session(old, force=True)  # As its TTL would.
            assert await claim.check()
            assert await lab.tickets() == {"a": False, "b": False}
            await claim.release()


async def test_the_old_provider_can_stop_after_the_new_one_has_started(lab: Lab) -> None:
    async with lab.provider() as first, lab.provider():
        first.terminate()
        assert await first.wait() == 0
        assert await lab.tickets() == {"a": False, "b": False}


async def test_a_second_provider_returns_the_tickets_to_the_first(lab: Lab) -> None:
    async with lab.provider():
        first = await lab.issuer()
        assert (await finish("provide", "lab", "a", "--", "true", environ=lab.environ))[0] == 0
        assert await lab.tickets() == {"a": False, "b": False}
        assert await lab.issuer() == first


async def test_a_returned_ticket_gets_its_labels_again(lab: Lab) -> None:
    async with lab.provider("--label", "os=linux"):
        assert (await finish("provide", "lab", "a", "--", "true", environ=lab.environ))[0] == 0
        assert (await lab.client.resource("lab").show()).tickets[0].labels == {"os": "linux"}


async def test_no_ticket_is_claimed_while_the_command_stops(lab: Lab) -> None:
    async with lab.provider("--", "sh", "-c", "trap '' TERM; echo ready; exec cat") as provider:
        assert await line_of(provider) == "ready"
        provider.terminate()
        await until_logged(provider, "stopping")
        assert await lab.tickets() == {"a": True, "b": True}
        assert provider.stdin is not None
        provider.stdin.close()
        assert await provider.wait() == 0
    assert await lab.tickets() == {}


async def test_a_drain_outlasts_a_restart(lab: Lab) -> None:
    async with lab.provider() as first:
        await lab.client.resource("lab").drain("a")
        first.terminate()
        assert await first.wait() == 0
    assert await lab.tickets() == {"a": True}
    assert (
        "away" in (await finish("resources", "show", "lab", "-o", "table", environ=lab.environ))[1]
    )
    async with lab.provider():
        assert await lab.tickets() == {"a": True, "b": False}


@pytest.mark.long
async def test_a_refused_ticket_does_not_delay_the_others(lab: Lab) -> None:
    async with lab.provider("--ttl", "2s") as provider:
        session = await lab.issuer()
        await lab.client.resource("lab").add("a")
        await lab.client.revoke_session(session, force=True)
        await until_logged(provider, 'offering "b"')


async def test_without_a_restart_the_holder_is_stopped(lab: Lab) -> None:
    async with lab.provider() as provider:
        with pytest.raises(LockLost, match="the ticket has ended"):  # noqa: PT012
            async with lab.client.claim("lab") as claim:
                provider.terminate()
                await provider.wait()
                await lab.client.revoke_session(claim.issuer, force=True)  # As its TTL would.
                await asyncio.Event().wait()


async def test_the_tickets_are_offered_again_after_the_session_has_ended(lab: Lab) -> None:
    async with lab.provider("--ttl", "1m") as provider:
        await lab.client.revoke_session(await lab.issuer(), force=True)
        await until_logged(provider, 'offering "b"')
        assert await lab.tickets() == {"a": False, "b": False}


async def test_a_revocation_ends_the_provider_and_its_command(lab: Lab) -> None:
    async with lab.provider("--ttl", "1m", "--", "sh", "-c", "echo ready; exec cat") as provider:
        assert await line_of(provider) == "ready"
        await lab.client.call(operations.revoke_session(await lab.issuer()))
        assert (await rest_of(provider))[0] == 76
    assert await lab.tickets() == {}


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (("a", "--", "sh", "-c", "exit 7"), 7, 'offering "a"'),
        (("a", "--", "/no/such/command"), 127, "command not found"),
        (("a", "fixed", "--", "false"), 77, "is permanent"),
        (("a", "=x"), 77, "ticket: expected"),
        (("a", "a"), 2, "only once"),
        (("a", "--label", "os"), 2, "expected NAME=VALUE"),
        (("a", "--label", "os=a", "--label", "os=b"), 2, '"os" has two values'),
    ],
)
async def test_no_ticket_stays_after_the_end(
    lab: Lab, arguments: tuple[str, ...], code: int, said: str
) -> None:
    await lab.client.resource("lab").add("fixed")
    exit_code, _, errors = await finish("provide", "lab", *arguments, environ=lab.environ)
    assert (exit_code, said in errors) == (code, True), errors
    assert "cannot withdraw" not in errors
    assert await lab.tickets() == {"fixed": False}


@pytest.mark.long
async def test_a_provider_waits_for_a_new_token_in_its_file(tmp_path: Path) -> None:
    secret, file = b"the secret of the provider's test", tmp_path / "token"
    file.write_text(root_token(secret))
    with serving(principals=Principals([secret], is_on=True)) as endpoint:
        environ = clean_environ(COTERIE_ENDPOINTS=endpoint, COTERIE_ACCESS_TOKEN_FILE=str(file))
        async with coterie("provide", "lab", "a", "--ttl", "1s", environ=environ) as provider:
            await until_logged(provider, 'offering "a"')
            file.write_text("ct_wrong_token")
            await until_logged(provider, "trying again")
            await asyncio.sleep(2.5)
            file.write_text(root_token(secret))
            await until_logged(provider, "offered again")


@pytest.mark.parametrize(
    "label", ["os!=ios", "os != ios", "os = ios", "os==ios", "ram>=8", "ram<=8", "os~=i.*"]
)
@pytest.mark.parametrize("command", ["claim lab --wait 0s", "resources claim lab", "provide lab a"])
def test_a_label_is_not_a_comparison(shell: Shell, command: str, label: str) -> None:
    rest = () if command.startswith("resources") else ("--", "true")
    ran = shell.run(*command.split(), "--label", label, *rest)
    assert (ran.code, f'invalid label "{label}"' in ran.err) == (2, True), ran.err


def test_the_value_of_a_label_may_have_any_signs(shell: Shell) -> None:
    label = ("--label", "dir=~/a!=b")
    assert shell.run("resources", "issue", "lab", "a", "--permanent", *label).code == 0
    assert "labels.dir=~/a!=b" in shell.run("resources", "show", "lab").out
