"""The errors of a client that is newer than its node. The conformance suite has those of unknown fields."""

from __future__ import annotations

import re

import aiohttp
import pytest
from aiohttp import web
from yarl import URL

from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Operation, Response, Result
from coterie.errors import Indefinite, NotFound, Refused
from coterie.testing.served_node import ServedNode
from tests.client.proxied_node import ProxiedNode

FUTURE = Operation("getFuture", "GET /v1/tubes/{tube}/future", Result, "read")
ADVICE = "^the node does not have the operation getFuture; if the client is newer than the node, upgrade the nodes$"


@pytest.mark.parametrize("tube", ["mail", "shop/mail"])
async def test_an_unknown_operation_does_not_blame_a_proxy(served: ServedNode, tube: str) -> None:
    """The first client uses a channel, and the second one HTTP."""
    async with ProxiedNode(served) as proxy:
        for endpoint in served.endpoint, proxy.endpoint:
            async with AsyncClient(endpoint) as client:
                with pytest.raises(Refused) as raised:
                    await client.call(FUTURE(tube))
            assert re.search(ADVICE, raised.value.detail)


async def test_the_error_names_a_proxy_that_decodes_slashes(served: ServedNode) -> None:
    """Nginx does that with `proxy_pass http://up/;`, and the lock of every election has a slash."""

    async def forward(decoded_path: str) -> web.Response:
        async with aiohttp.request("GET", f"http://{served.endpoint}{decoded_path}") as real:
            return web.json_response(await real.json(content_type=None), status=real.status)

    async with ProxiedNode(served) as proxy, AsyncClient(proxy.endpoint) as client:
        proxy.gate = forward
        with pytest.raises(NotFound, match="a proxy has decoded it"):
            await client.call(operations.get_lock("election/reports"))


@pytest.mark.parametrize("call", ["POST /v1/tubes/mail/future", "GET /v1/tubes/a%2Fb/future"])
async def test_a_node_does_not_blame_a_proxy_that_cannot_be_the_cause(
    served: ServedNode, call: str
) -> None:
    method, path = call.split()
    async with aiohttp.request(method, URL(f"http://{served.endpoint}{path}", encoded=True)) as got:
        assert (await got.json(content_type=None))["detail"].endswith("upgrade the nodes")


def test_a_missing_flag_is_false_and_another_missing_member_names_the_upgrade() -> None:
    touch, body = operations.touch_job(7, token=9), {"job": 7, "tube": "mail", "state": "reserved"}
    response = Response(200, body | {"expires_in_ms": 1}, 1, "n1", 0, 0)
    assert touch.decode(response).cancel_requested is False
    with pytest.raises(Indefinite, match="expires_in_ms.*upgrade the nodes"):
        touch.decode(Response(200, body, 1, "n1", 0, 0))
