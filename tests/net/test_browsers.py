"""Requests of other web sites, with the headers that browsers send."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING

import pytest

from coterie.fronts.gohttp.messages import GoRequest, GoResponse, text_response
from coterie.fronts.gohttp.server import GoServer
from coterie.net.browsers import refusal
from coterie.net.http import RequestHead

if TYPE_CHECKING:
    from playwright.async_api import Page

NAMES = frozenset({"coterie.example.com"})
LANGUAGE = "Accept-Language: en-US,en;q=0.9"
EVIL = "Origin: http://evil.example"
FOREIGN = "Sec-Fetch-Site: cross-site"


def _refusal(line: str, *fields: str, host: str = "127.0.0.1:7101", safe: bool = True) -> str:
    pairs = (field.encode().split(b": ", 1) for field in (f"Host: {host}", *fields))
    method, path = line.split()
    head = RequestHead(method, path, "", {name.lower(): value for name, value in pairs})
    return (refusal(head, NAMES, reads_are_safe=safe) or "").partition(":")[0]


@pytest.mark.parametrize(
    "fields",
    [
        (),
        ("Accept: */*", "Content-Type: application/x-www-form-urlencoded"),
        ("Accept-Language: *", "Sec-Fetch-Mode: cors", "User-Agent: node"),
    ],
    ids=["plain", "curl", "node"],
)
def test_other_clients_may_use_any_name(fields: tuple[str, ...]) -> None:
    for host in ("127.0.0.1", "n1.coterie.svc.cluster.local:7101", "evil.example"):
        assert _refusal("POST /", *fields, host=host, safe=False) == ""


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("127.0.0.1:7101", ""),
        ("[::1]:7101", ""),
        ("localhost:7101", ""),
        ("n1", ""),
        ("a.localhost", ""),
        ("Coterie.Example.com:80", ""),
        ("evil.example:7101", "Host"),
        ("127.0.0.1.evil.example", "Host"),
        ("[::1", "Host"),
    ],
)
def test_a_browser_must_use_a_known_name(host: str, expected: str) -> None:
    """The name of another site may resolve to the address of this node."""
    assert _refusal("GET /v1/locks", LANGUAGE, host=host) == expected
    assert _refusal("GET /v1/locks", "Accept-Language: ", host=host) == expected
    assert _refusal("POST /", f"Origin: http://{host}", host=host) == expected


def test_requests_of_other_sites_are_refused() -> None:
    for fields in ((EVIL,), ("Origin: null",), (FOREIGN,), ("Sec-Fetch-Site: same-site",)):
        assert _refusal("GET /", LANGUAGE, *fields) == "Origin"
        assert _refusal("POST /", LANGUAGE, *fields) == "Origin"
    assert _refusal("POST /", LANGUAGE, EVIL, FOREIGN, "Sec-Fetch-Mode: navigate") == "Origin"


def test_pages_of_this_node_and_links_to_it_are_allowed() -> None:
    for site in ("same-origin", "none"):
        assert _refusal("POST /", f"Sec-Fetch-Site: {site}", "Origin: https://a.example") == ""
    assert _refusal("GET /docs", LANGUAGE, FOREIGN, "Sec-Fetch-Mode: navigate") == ""


def test_an_unsafe_get_must_come_from_this_node() -> None:
    """Without TLS, a request for an image does not show which page has sent it."""
    assert _refusal("GET /fifo/new", LANGUAGE, safe=False) == "Origin"
    assert _refusal("GET /fifo/new", FOREIGN, "Sec-Fetch-Mode: navigate", safe=False) == "Origin"
    assert _refusal("GET /fifo/new", "Sec-Fetch-Site: none", safe=False) == ""


ATTACKS = """<script>
const target = 'http://127.0.0.1:PORT', rebound = 'http://rebound.example:PORT'
const blob = () => new Blob(['{"ttl": "30s"}'])
async function attack() {
  for (const base of [target, rebound]) {
    for (const options of [{}, {method: 'POST', body: blob()}, {method: 'POST', body: '{}'}])
      await fetch(base + '/attack', {mode: 'no-cors', ...options}).catch(() => 0)
    await fetch(base + '/attack', {method: 'DELETE'}).catch(() => 0)
  }
  const frame = document.createElement('iframe')
  frame.onload = () => fetch('/done')
  frame.src = rebound + '/rebound'
  document.body.append(frame)
}
onload = attack
</script><body>"""


@pytest.mark.long
async def test_chromium(page: Page) -> None:
    """No request of another site reaches the handler, but pages of the node itself work."""
    done = asyncio.Event()
    reached: list[str] = []

    async def serve(request: GoRequest) -> GoResponse:
        reached.append(f"{request.method} {request.path}")
        if request.path == "/own":
            page = "<script>fetch('/v1', {method: 'POST', body: '{}'})</script>"
            return _page(page)
        if request.path == "/v1":
            done.set()
        return text_response("")

    async def serve_page(request: GoRequest) -> GoResponse:
        if request.path == "/done":
            done.set()
        return _page(ATTACKS.replace("PORT", str(port)))

    node = GoServer("node", serve, refusal=partial(refusal, hosts=()))
    async with _served(node) as port, _served(GoServer("site", serve_page)) as site:
        await page.goto(f"http://evil.example:{site}/")
        await done.wait()
        assert reached == []
        done.clear()
        await page.goto(f"http://127.0.0.1:{port}/own")
        await done.wait()
        assert "POST /v1" in reached


def _page(text: str) -> GoResponse:
    return GoResponse(200, text.encode(), (("Content-Type", "text/html"),))


@contextlib.asynccontextmanager
async def _served(server: GoServer) -> AsyncIterator[int]:
    await server.start("127.0.0.1", 0)
    try:
        yield server.addresses[0][1]
    finally:
        await server.stop(0.0)
