"""`coterie members`."""

from __future__ import annotations

import json
from typing import Any

from aiohttp import web

from tests.cli.admin.test_status import node, view
from tests.cli.running import finish
from tests.client.proxied_node import ProxiedNode, problem


def member(name: str, **more: Any) -> dict[str, Any]:
    """Return a voter as in `/v1/cluster`."""
    return node(name, **{"member": "voter", "address": f"{name}:7201", **more})


async def run(server: ProxiedNode, *arguments: str) -> tuple[int, str, str]:
    """Run `coterie members` at the server."""
    return await finish("members", *arguments, "--endpoints", server.endpoint)


def paths(server: ProxiedNode) -> list[str]:
    """Return the changes that the server has received."""
    return [f"{method} {path}" for method, path, _ in server.seen if method != "GET"]


async def test_the_list_of_members() -> None:
    """With the address and role of each."""
    async with ProxiedNode() as server:
        server.cluster = view(nodes=[member("n1"), member("n2", member="lost")], cluster_id="ab")
        code, out, _ = await run(server)
        assert (code, out.splitlines()[1].split("\t")[:3]) == (0, ["n2", "lost", "n2:7201"])
        _, out, _ = await run(server, "-o", "json")
        assert json.loads(out)["cluster_id"] == "ab"


async def test_a_node_is_added() -> None:
    """The command explains how to start the node, and waits until it is a voter."""
    states = [
        member("n4", member="joining", connected=False),
        member("n4", member="joining", applied=3),
        member("n4", replaces="n2"),
        member("n4"),
    ]
    async with ProxiedNode() as server:

        async def gate(path: str) -> web.Response | None:
            if path == "/v1/cluster/members":
                return web.Response(status=204)
            server.cluster = view(nodes=[member("n1"), states.pop(0)])
            return None

        server.gate = gate
        code, out, err = await run(server, "add", "n4", "n4:7201", "--replaces", "n2")
        assert (code, out) == (0, "n4 is a voter\n")
        start, how, log, removing = err.splitlines()
        assert start.startswith("n4 does not respond at n4:7201, or is refused")
        assert "access and TLS" in start
        assert how.endswith("--http n4:7101 --listen n4:7201 --peers n1=n1:7201")
        assert (log, removing) == ("n4 receives the log: 60 %", "n4 is a voter; removing n2")


async def test_the_command_does_not_wait_forever() -> None:
    """The change continues without it."""
    async with ProxiedNode() as server:
        server.cluster = view(nodes=[member("n1"), member("n4", member="joining")])
        code, _, err = await run(server, "replace", "n4", "--wait", "10ms")
        assert (code, "n4 is not a voter or learner yet" in err, paths(server)) == (1, True, [])


async def test_other_changes() -> None:
    """A refusal explains what to do."""
    answers = [web.Response(status=204), web.Response(status=204), problem("last_voter")]
    async with ProxiedNode() as server:
        server.cluster = view(nodes=[member("n1"), member("n2")])

        async def gate(path: str) -> web.Response | None:
            return answers.pop(0) if "members" in path else None

        server.gate = gate
        assert (await run(server, "remove", "n2"))[0] == 0
        assert (await run(server, "demote", "n2"))[:2] == (0, "n2 is a learner\n")
        code, _, err = await run(server, "remove", "n1")
        assert (code, "last_voter" in err) == (1, True)
        code, _, err = await run(server, "replace", "n2")
        assert (code, "has its data" in err) == (1, True)
        expected = ["DELETE /v1/cluster/members/n2", "POST /v1/cluster/members/n2/demote"]
        assert paths(server) == [*expected, "DELETE /v1/cluster/members/n1"]
