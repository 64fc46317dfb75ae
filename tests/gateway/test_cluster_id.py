"""The header Coterie-Cluster, in responses and in requests."""

from __future__ import annotations

import asyncio

import pytest

from coterie.api.channel import JSON, PATH
from coterie.net import websocket
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, MakeApi


def get(path: str, *lines: str) -> bytes:
    return "\r\n".join((f"GET {path} HTTP/1.1", "Host: x", *lines, "", "")).encode()


def handshake(**fields: str) -> bytes:
    return websocket.handshake(PATH, b"A" * 22 + b"==", JSON, {"Host": "x", **fields})


async def head_of(api: Api, request: bytes) -> str:
    """Return the head of the response."""
    reading, writing = await asyncio.open_connection(api.host, api.port)
    writing.write(request)
    try:
        return (await reading.readuntil(b"\r\n\r\n")).decode()
    finally:
        writing.transport.abort()


async def test_every_response_names_the_cluster(any_api: Api) -> None:
    line = f"\r\nCoterie-Cluster: {any_api.node.status().cluster_id}\r\n"
    paths = ("/readyz", "/metrics", "/", "/nowhere", "/v1/locks", "/v1/watch")
    for request in (*map(get, paths), get("/", "Expect: x"), b"?\r\n\r\n", handshake()):
        assert line in await head_of(any_api, request), request


@pytest.mark.parametrize(("is_own", "status", "sessions"), [(True, 201, 1), (False, 409, 0)])
async def test_a_request_for_another_cluster_has_no_effect(
    api: Api, is_own: bool, status: int, sessions: int
) -> None:
    fields = {"Coterie-Cluster": api.node.cluster_id if is_own else "other"}
    got = await api.post("/v1/sessions", {"ttl": "30s"}, headers=fields)
    assert (got.status, api.node.machine.counts().sessions) == (status, sessions)
    assert is_own or (got.code, got.body["definite"]) == ("wrong_cluster", True)
    opened = await head_of(api, handshake(**fields))
    assert opened.startswith("HTTP/1.1 101" if is_own else "HTTP/1.1 409")


async def test_a_node_without_a_cluster_keeps_no_request_for_one(make_api: MakeApi) -> None:
    """It may join another cluster while the request waits for a leader."""

    class Joining(LocalNode):
        cluster_id: str | None = None

    api = await make_api(Joining())
    assert "Coterie-Cluster" not in await head_of(api, get("/livez"))
    request = get("/v1/locks", "Coterie-Cluster: old")
    assert (await head_of(api, request)).startswith("HTTP/1.1 503")
    api.node.cluster_id = "new"
    assert "\r\nCoterie-Cluster: new\r\n" in await head_of(api, get("/livez"))
    assert (await head_of(api, request)).startswith("HTTP/1.1 409")
