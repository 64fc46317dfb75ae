"""`coterie upgrade`."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp import web

from tests.cli.admin.test_status import node, view
from tests.cli.running import LONG_TIMEOUT, finish
from tests.client.proxied_node import ProxiedNode, problem

pytestmark = pytest.mark.usefixtures("forked")


async def test_the_state_of_an_upgrade() -> None:
    """With the version of each node, and the next step."""
    nodes = [node("n1", version="0.3.0", newest_level=2), node("n2", newest_level=None)]
    async with ProxiedNode() as server:
        server.cluster = view(level=1, nodes=nodes)
        given = ("upgrade", "status", "--endpoints", server.endpoint)
        code, out, _ = await finish(*given)
        lines = out.splitlines()
        assert (code, lines[0]) == (0, "cluster c: level 1")
        assert [line.split() for line in lines[2:4]] == [["n1", "0.3.0", "2"], ["n2", "1", "-"]]
        assert lines[4].endswith("run: coterie upgrade finish")
        assert await finish(*given, "-o", "name") == (0, "1\n", "")


@pytest.mark.parametrize(
    ("level", "newest", "is_due"), [(1, 2, True), (1, 1, False), (1, None, False), (2, 2, False)]
)
async def test_the_status_reminds_of_the_last_step(
    level: int, newest: int | None, is_due: bool
) -> None:
    """The cluster stays healthy, because a rolling upgrade waits for that."""
    nodes = [node("n1", newest_level=2), node("n2", newest_level=newest)]
    async with ProxiedNode() as server:
        server.cluster = view(level=level, nodes=nodes)
        code, out, _ = await finish("status", *LONG_TIMEOUT, "--endpoints", server.endpoint)
    assert (code, "coterie upgrade finish" in out) == (0, is_due)


async def test_an_upgrade_is_finished() -> None:
    """Or refused, with the node that prevents it."""
    replies = [web.json_response({"level": 2}), problem("nodes_not_upgraded")]

    async def gate(path: str) -> Any:
        assert path == "/v1/cluster/upgrade/finish"
        return replies.pop(0)

    async with ProxiedNode() as server:
        server.gate = gate
        given = ("upgrade", "finish", "--endpoints", server.endpoint, *LONG_TIMEOUT)
        assert await finish(*given) == (0, "the cluster has level 2\n", "")
        code, _, err = await finish(*given)
        assert (code, "nodes_not_upgraded" in err) == (1, True)
