"""`coterie members`."""

from __future__ import annotations

import json
from typing import Any

import pytest
from aiohttp import web

from tests.cli.admin.test_status import node, view
from tests.cli.running import finish
from tests.client.proxied_node import ProxiedNode, problem

pytestmark = pytest.mark.usefixtures("forked")


def member(name: str, **more: Any) -> dict[str, Any]:
    """Return a voter as in `/v1/cluster`."""
    return node(name, **{"member": "voter", "address": f"{name}:7201", **more})


async def run(server: ProxiedNode, *arguments: str) -> tuple[int, str, str]:
    """Run `coterie members` at the server."""
    return await finish("members", *arguments, "--endpoints", server.endpoint)


def paths(server: ProxiedNode) -> list[str]:
    """Return the changes that the server has received."""
    return [f"{method} {path}" for method, path, _ in server.seen if method != "GET"]


def shows(server: ProxiedNode, *views: dict[str, Any]) -> None:
    """Accept each change at log position 5, and respond with these views; the last one stays."""
    left = list(views)

    async def gate(path: str) -> web.Response | None:
        if "members" in path:
            return web.Response(status=204, headers={"Coterie-Index": "5"})
        if path == "/v1/cluster" and left:
            server.cluster = left.pop(0)
        return None

    server.gate = gate


def with_n2(role: str, **more: Any) -> dict[str, Any]:
    """Return a view in which n2 has this role."""
    return view(nodes=[member("n1"), member("n2", member=role)], **more)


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
        member("n4", member="joining", why_not_promoted="remove n3 first"),
        member("n4"),
    ]
    async with ProxiedNode() as server:
        shows(server, *(view(nodes=[member("n1"), state]) for state in states))
        code, out, err = await run(server, "add", "n4", "n4:7201")
        assert (code, out) == (0, "n4 is a voter\n")
        start, how, log, refusal = err.splitlines()
        assert start.startswith("waiting for n4 to connect at n4:7201")
        assert "access and TLS" in start
        assert how.endswith("--http n4:PORT --listen n4:7201 --peers n1=n1:7201")
        assert (log, refusal) == (
            "n4 is receiving the log: 60 %",
            "n4 cannot become a voter: remove n3 first",
        )


async def test_a_node_that_restarts_for_its_snapshot_is_not_taken_for_a_new_one() -> None:
    """The advice to start it with an empty data folder would make the operator wipe it."""
    states = [
        member("n4", member="joining", applied=0),
        member("n4", member="joining", connected=False),
        member("n4"),
    ]
    async with ProxiedNode() as server:
        shows(server, *(view(nodes=[member("n1"), state]) for state in states))
        code, _, err = await run(server, "add", "n4", "n4:7201")
        assert (code, "leave it running" in err, "empty data folder" in err) == (0, True, False)


async def test_the_command_does_not_wait_forever() -> None:
    """The change continues without it."""
    async with ProxiedNode() as server:
        shows(server, with_n2("joining"))
        code, _, err = await run(server, "replace", "n2", "--wait", "10ms")
        assert (code, "n2 is not a voter yet" in err) == (1, True)


async def test_the_leader_decides_whether_a_replacement_has_begun() -> None:
    """After a restart, a node can show `joining` from an earlier promotion."""
    async with ProxiedNode() as server:
        shows(server, with_n2("joining"), with_n2("voter"))
        assert (await run(server, "replace", "n2"))[:2] == (0, "n2 is a voter\n")
        assert paths(server) == ["POST /v1/cluster/members/n2/replace"]


async def test_a_node_that_is_lost_during_its_replacement_is_replaced_again() -> None:
    async with ProxiedNode() as server:
        shows(server, *map(with_n2, ("lost", "joining", "lost", "voter")))
        assert (await run(server, "replace", "n2"))[:2] == (0, "n2 is a voter\n")
        assert paths(server) == 2 * ["POST /v1/cluster/members/n2/replace"]


async def test_other_changes_only_report_a_lost_node() -> None:
    async with ProxiedNode() as server:
        shows(server, with_n2("lost"))
        code, _, err = await run(server, "promote", "n2", "--wait", "10ms")
        assert (code, "run coterie members replace n2" in err, len(paths(server))) == (1, True, 1)


@pytest.mark.parametrize(
    "outdated",
    [
        with_n2("voter", applied=4),
        view(nodes=[member("n1")], applied=4),
        view(nodes=[member("n1"), member("n2", state="unreachable")]),
    ],
    ids=["an earlier role", "not a member yet", "a silent connection"],
)
async def test_an_outdated_view_does_not_end_the_wait(outdated: dict[str, Any]) -> None:
    async with ProxiedNode() as server:
        shows(server, outdated)
        code, _, err = await run(server, "promote", "n2", "--wait", "10ms")
        assert (code, "this continues without this command" in err) == (1, True)


async def test_a_learner_must_have_the_log() -> None:
    async with ProxiedNode() as server:
        shows(server, view(nodes=[member("n1"), member("n2", member="learner", applied=1)]))
        code, _, err = await run(server, "add", "n2", "n2:7201", "--learner", "--wait", "10ms")
        assert (code, "n2 is receiving the log: 20 %" in err) == (1, True)


async def test_the_wait_ends_if_another_command_changes_the_role() -> None:
    async with ProxiedNode() as server:
        shows(server, with_n2("learner"))
        code, _, err = await run(server, "promote", "n2", "--wait", "10ms")
        assert (code, "another command" in err) == (1, True)


async def test_an_endpoint_that_is_not_ready_does_not_blame_the_new_node() -> None:
    async with ProxiedNode() as server:
        shows(server, with_n2("joining", ready=False, why_not_ready="it was removed"))
        _, _, err = await run(server, "promote", "n2", "--wait", "10ms")
        assert "n1 is not ready: it was removed" in err


@pytest.mark.long
async def test_the_wait_continues_at_another_node_if_one_is_cut_off() -> None:
    async with ProxiedNode() as first, ProxiedNode(first.served) as second:
        shows(first, with_n2("joining", ready=False, leader=None))
        shows(second, with_n2("voter"))
        both = f"{first.endpoint},{second.endpoint}"
        result = await finish("members", "promote", "n2", "--wait", "10ms", "--endpoints", both)
        assert result[:2] == (0, "n2 is a voter\n")
        assert "n2\tvoter" in (await finish("members", "--endpoints", both))[1]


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


async def test_a_replacement_reports_its_steps() -> None:
    """The node has its settings, so no command line is suggested."""
    away = view(nodes=[member("n1"), member("n2", member="joining", connected=False)])
    async with ProxiedNode() as server:
        shows(server, with_n2("lost"), away, with_n2("joining"), with_n2("voter"))
        assert (await run(server, "replace", "n2"))[2].splitlines() == [
            (
                "waiting for n2 to connect at n2:7201. If it is stopped, start it with its usual settings "
                "and an empty data folder. If it runs but does not connect, see its log."
            ),
            "n2 has the log; waiting for its promotion to voter",
        ]
