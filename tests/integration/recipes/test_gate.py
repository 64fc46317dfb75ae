"""The gate of a waiting room behind nginx, Caddy and HAProxy, with the configurations of the recipe."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server
from aiohttp.test_utils import unused_port
from playwright.async_api import async_playwright, expect

from coterie.gateway.credentials.principals import Principals, root_token
from coterie.gateway.gate.keeper import DOWN_MS
from coterie.testing.local_node import LocalNode
from jepsen.tools.debian_programs import found
from tests.gateway.auth.test_access import SECRET, Caller, client
from tests.gateway.conftest import Api, MakeApi, make_api
from tests.integration.docs.examples import Place
from tests.integration.recipes.programs import RECIPES
from tests.polling import until

__all__ = ["make_api"]

PROXIES = {"nginx": "nginx.conf", "caddy": "Caddyfile", "haproxy": "haproxy.cfg"}
ARGUMENTS = {
    "nginx": "-p . -e stderr -c config",
    "caddy": "run --adapter caddyfile --config config",
    "haproxy": "-db -f config",
}
# What the recipe leaves to the main configuration.
AROUND = {
    "nginx": "daemon off; master_process off; pid pid; events {}\nhttp { access_log off; "
    + "".join(
        f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    + "\n%s}",
    "caddy": "{\nadmin off\ndefault_bind 127.0.0.1\n}\n%s",
    "haproxy": "defaults\nmode http\ntimeout connect 1s\ntimeout client 1m\ntimeout server 1m\n%s",
}
JSON = {"Accept": "application/json"}


@dataclass
class Sale:
    """A shop behind a proxy. The room admits one visitor per minute."""

    url: str
    node: LocalNode
    gateways: list[Api]

    async def visit(
        self, cookie: str = "", method: str = "GET", **options: Any
    ) -> tuple[int, str, str]:
        """Return the status, the body, and the visitor's cookie afterwards."""
        headers = {"Cookie": f"other=1; {cookie}", **options.pop("headers", {})}
        async with aiohttp.request(method, f"{self.url}/a?b=c", headers=headers, **options) as got:
            new = got.headers.get("Set-Cookie", cookie).partition(";")[0]
            return got.status, await got.text(), new

    async def enter(self) -> str:
        """Return the cookie of an admitted visitor. HAProxy needs a second request."""
        status, body, cookie = await self.visit()
        if status != 200:
            status, body, cookie = await self.visit(cookie)
        assert (status, body) == (200, "shop GET /a?b=c  None")
        return cookie


Start = Callable[..., Awaitable[Sale]]


async def shop(request: web.Request) -> web.Response:
    seen = f"{request.method} {request.path_qs} {await request.text()}"
    return web.Response(text=f"shop {seen} {request.headers.get('Authorization')}")


@pytest.fixture
async def start(make_api: MakeApi, tmp_path: Path) -> AsyncIterator[Start]:
    """Return a function that starts a proxy, with these optional lines of its configuration."""
    async with contextlib.AsyncExitStack() as stack:

        async def start(proxy: str, *options: str) -> Sale:
            program, node, app = found(proxy), LocalNode(), web.Application()
            app.router.add_route("*", "/{path:.*}", shop)
            site = await stack.enter_async_context(Server(app))
            settings = {
                "room_keys": (b"key",),
                "room_joins_per_minute": 2,
                "trusted_proxies": (ip_network("127.0.0.1"),) if "limit" in options else (),
                "principals": Principals([SECRET], is_on="access" in options),
            }
            gateways = [await make_api(node, **settings) for _ in range(3)]
            root = Caller(gateways[0], root_token(SECRET))
            await client(root, "proxy", "use rooms/sale")
            room = {"window_size": 1, "window_interval": "1m", "active_windows": 10}
            await root.call("PUT /v1/rooms/sale", room)
            key = (await root.call("GET /v1/rooms/sale/key")).body["key"]
            names = {f"710{number}": str(one.port) for number, one in enumerate(gateways, 1)}
            names |= {
                "8000": str(site.port),
                "8080": str(unused_port()),
                "TOKEN": "ct_proxy_secret",
            }
            text = Place(names).here((RECIPES / "gate" / PROXIES[proxy]).read_text())
            text = re.sub(f"#({'|'.join(options)}): ", "", text)
            (tmp_path / "config").write_text(AROUND[proxy] % text)
            process = await asyncio.create_subprocess_exec(
                program,
                *ARGUMENTS[proxy].split(),
                cwd=tmp_path,
                env={"PATH": os.environ["PATH"], "HOME": str(tmp_path), "ADMISSION_KEY": key},
            )
            stack.push_async_callback(process.wait)
            stack.callback(process.send_signal, signal.SIGKILL)

            async def listens() -> bool:
                with contextlib.suppress(OSError):
                    (await asyncio.open_connection("127.0.0.1", names["8080"]))[1].close()
                    return True
                return False

            await until(listens)
            return Sale(f"http://127.0.0.1:{names['8080']}", node, gateways)

        yield start


@pytest.mark.parametrize("proxy", PROXIES)
async def test_only_admitted_visitors_reach_the_site(proxy: str, start: Start) -> None:
    sale = await start(proxy, "access")
    first = await sale.enter()
    own = {
        "Authorization": "Basic eDp5",
        "Origin": "https://a.example",
        "Sec-Fetch-Site": "cross-site",
    }
    posted = await sale.visit(first, "POST", data="order", headers=own)
    assert posted == (200, "shop POST /a?b=c order Basic eDp5", first)

    status, page, second = await sale.visit(method="POST", data="order", headers=own)
    assert (status, "You are in the queue" in page) == (401, True)
    await sale.gateways[0].gateway.stop(0)
    for _ in range(3):
        status, body, _ = await sale.visit(second, headers=JSON)
        assert (status, '"ahead":0' in body) == (401, True)
    view = sale.node.machine.rooms.view("sale", 0)
    assert view is not None
    assert view.joined == 2

    sale.node.advance(60_000)
    _, _, second = await sale.visit(second)
    assert (await sale.visit(second))[0] == 200


@pytest.mark.parametrize("options", [("access",), ("access", "open")], ids=["closed", "open"])
@pytest.mark.parametrize("proxy", PROXIES)
async def test_no_request_line_reaches_the_api(
    proxy: str, options: tuple[str, ...], start: Start
) -> None:
    """Caddy does not rewrite a target that has a scheme but no path, such as `x:y`."""
    sale = await start(proxy, *options)
    await sale.enter()
    websocket = (
        "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
        "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    )
    prefixes = ("", "x:", "x:http://a", "http:http://a", "http://a", "//a", "/../../..", "*", "?")
    passed = {}
    for prefix in prefixes:
        for path, headers in (("/v1/channel", websocket), ("/livez", ""), ("/_gate", "")):
            reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(sale.url).port)
            with contextlib.closing(writer):
                writer.write(f"GET {prefix}{path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n".encode())
                status = int((await reader.readline()).split()[1])
            if status not in {400, 401, 404}:
                passed[prefix + path] = status
    assert passed == {}


@pytest.mark.parametrize("proxy", PROXIES)
async def test_a_closed_gate_admits_no_new_visitor_while_the_cluster_is_down(
    proxy: str, start: Start
) -> None:
    sale = await start(proxy)
    for api in sale.gateways:
        await api.gateway.stop(0)
    assert (await sale.visit())[0] >= 500


@pytest.mark.parametrize("proxy", PROXIES)
async def test_an_open_gate_opens_only_while_the_cluster_is_down(proxy: str, start: Start) -> None:
    sale = await start(proxy, "open", "limit")
    await sale.enter()
    hostile = [
        {"Cookie": f"coterie_sale={'a' * 8_000}", "Accept": "b" * 8_000, "Referer": "c" * 8_000},
        {"Coterie-Cluster": "other", "Content-Encoding": "gzip", "Expect": "nothing"},
        {"Connection": "upgrade", "Upgrade": "websocket"},
    ]
    for headers in hostile:
        assert 400 <= (await sale.visit(headers=headers))[0] <= 500
    # Each of three nodes allows two joins in a minute, and a new minute may begin.
    bodies = [
        (await sale.visit(headers=JSON | {"X-Forwarded-For": f"10.0.0.{number}"}))[1]
        for number in range(20)
    ]
    assert any('"limited"' in body for body in bodies)
    assert not any("shop" in body for body in bodies)

    for api in sale.gateways:
        await api.gateway.stop(0)

    async def is_open() -> bool:
        return (await sale.visit())[1].startswith("shop")

    await until(is_open)


def test_haproxy_does_not_start_with_an_empty_key(tmp_path: Path) -> None:
    """The key is empty if `coterie rooms key` fails. Any visitor could then sign a token."""
    config = tmp_path / "config"
    config.write_text(AROUND["haproxy"] % (RECIPES / "gate" / "haproxy.cfg").read_text())
    done = subprocess.run(
        [found("haproxy"), "-c", "-f", config],
        env={"PATH": os.environ["PATH"], "ADMISSION_KEY": ""},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, "ADMISSION_KEY is empty" in done.stderr) == (1, True)


@pytest.mark.parametrize("proxy", PROXIES)
async def test_a_node_that_hangs_blocks_no_visitor(proxy: str, start: Start) -> None:
    sale = await start(proxy)
    await sale.enter()
    port = sale.gateways[0].port
    await sale.gateways[0].gateway.stop(0)
    with socket.create_server(("127.0.0.1", port)):
        async with asyncio.timeout(30):
            visits = await asyncio.gather(*(sale.visit() for _ in range(20)))
    assert {status for status, _, _ in visits} == {401}


@pytest.mark.parametrize("proxy", PROXIES)
async def test_one_node_without_a_leader_does_not_open_the_gate(
    proxy: str, start: Start, make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    sale, alone = await start(proxy, "open"), LocalNode()
    await sale.enter()
    alone.leader = None
    monkeypatch.setattr(alone, "stale_ms", lambda: DOWN_MS)
    port = sale.gateways[0].port
    await sale.gateways[0].gateway.stop(0)
    await make_api(alone, port=port)

    async def is_closed() -> bool:
        return {(await sale.visit())[0] for _ in range(40)} == {401}

    await until(is_closed)


@pytest.mark.parametrize("has_scripts", [False, True])
async def test_a_browser_gets_to_the_address_that_it_wanted(
    has_scripts: bool,
    start: Start,
) -> None:
    sale = await start("nginx")
    await sale.enter()
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=found("chromium"))
        phone: Any = {"width": 320, "height": 640}
        page = await browser.new_page(java_script_enabled=has_scripts, viewport=phone)
        wanted = f"{sale.url}//evil.example/tickets?seat=7#row"
        await page.goto(wanted)
        await expect(page.get_by_role("heading")).to_have_text("You are in the queue")
        await expect(page.get_by_role("progressbar")).to_be_visible()
        sale.node.advance(60_000)
        await expect(page.get_by_text("tickets?seat=7")).to_be_visible(timeout=60_000)
        assert page.url == (wanted if has_scripts else wanted.partition("#")[0])
        await browser.close()
