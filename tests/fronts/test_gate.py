"""The gate over HTTP, without a proxy; `tests/integration/recipes/test_gate.py` has the proxies."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import aiohttp
import jwt
import pytest
from yarl import URL

from coterie.api.rooms import ConfirmPlace, JoinRoom
from coterie.config.loading import load
from coterie.config.settings import ConfigError
from coterie.errors import Overloaded
from coterie.fronts.gate import cookies, front, keeper
from coterie.fronts.gate.front import GateFront
from coterie.fronts.gate.page import WaitingPage
from coterie.host.clock import monotonic, wall_ms
from coterie.node.confirmations import CONFIRMATIONS_MAX
from coterie.testing.local_node import LocalNode
from tests.fronts.context import context_of
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import Api, MakeApi, make_api
from tests.polling import until

__all__ = ["make_api"]

SETTINGS = {"gate": True, "rate": {"limit": 1, "per": "1m"}, "stay": "10m", "stay_max": "1h"}
PASS, FIRST = "queue_pass_r", "queue_first_r"
JSON = {"Accept": "application/json"}
PROXY = {"X-Forwarded-Uri": "/a?b=c"}


class Got(NamedTuple):
    """A response of the gate."""

    code: int
    headers: Mapping[str, str]
    text: str

    @property
    def view(self) -> Any:
        return json.loads(self.text)

    @property
    def status(self) -> str:
        """The status of the visitor; `passed` for 200, and `redirected` for 307."""
        return {200: "passed", 307: "redirected"}.get(self.code) or self.view["status"]


@dataclass
class Visitor:
    """A client that keeps cookies."""

    url: str
    jar: dict[str, str] = field(default_factory=dict)

    async def ask(self, headers: Mapping[str, str] = {}, method: str = "GET") -> Got:
        """Send one request."""
        cookie = "; ".join(f"{name}={value}" for name, value in ({"a": "b"} | self.jar).items())
        fields = JSON | {"Cookie": cookie} | dict(headers)
        url = URL(self.url, encoded=True)
        async with aiohttp.request(method, url, headers=fields, allow_redirects=False) as got:
            if new := got.headers.get("Set-Cookie"):
                name, _, value = new.partition(";")[0].partition("=")
                self.jar[name] = value
            return Got(got.status, got.headers, await got.text())

    async def arrive(self, headers: Mapping[str, str] = {}) -> Got:
        """Ask until the visitor passes, or has to wait."""
        while (got := await self.ask(headers)).status in {"joining", "admitted", "redirected"}:
            pass
        return got

    def twin(self) -> Visitor:
        """Return a client with a copy of the cookies."""
        return Visitor(self.url, dict(self.jar))


@dataclass
class Sale:
    """A node with its gate, and the room "r", which admits one visitor per minute."""

    api: Api
    node: LocalNode
    url: str
    front: GateFront

    def visitor(self, target: str = "r") -> Visitor:
        return Visitor(f"{self.url}/{target}")

    async def arrived(self, status: str) -> Visitor:
        """Return a new visitor, who must get this status."""
        visitor = self.visitor()
        assert (await visitor.arrive()).status == status
        return visitor

    async def set(self, room: str = "r", **settings: Any) -> None:
        got = await self.api.call("PUT", f"/v1/rooms/{quote(room, safe='')}", settings)
        assert got.status < 300, got.body

    async def key(self) -> str:
        return str((await self.api.get("/v1/rooms/r/key")).body["key"])

    def writes(self) -> list[type]:
        """Return the commands since the last call."""
        kinds: list[type] = [type(command) for command in self.node.taken]
        self.node.taken.clear()
        return kinds


MakeSale = Callable[..., Awaitable[Sale]]


@pytest.fixture
async def make_sale(make_api: MakeApi) -> AsyncIterator[MakeSale]:
    async with contextlib.AsyncExitStack() as stack:

        async def make(page: Path | None = None) -> Sale:
            node = LocalNode(wall_ms=wall_ms() // 60_000 * 60_000)
            context = context_of(node, clock=monotonic, wall_ms=node.wall_ms)
            gate = GateFront(context, WaitingPage(page))
            await gate.start("127.0.0.1", 0)
            stack.push_async_callback(gate.stop, 0)
            made = Sale(await make_api(node), node, "http://{}:{}".format(*gate.addresses[0]), gate)
            await made.set(**SETTINGS)
            made.writes()
            return made

        yield make


@pytest.fixture
async def sale(make_sale: MakeSale) -> Sale:
    return await make_sale()


async def test_a_visitor_gets_a_first_cookie_a_place_and_a_token(sale: Sale) -> None:
    await sale.arrived("passed")
    sale.writes()
    visitor = sale.visitor()
    assert ((await visitor.ask()).status, list(visitor.jar)) == ("joining", [FIRST])
    assert sale.writes() == []
    got = await visitor.ask()
    waiting = {"status": "waiting", "refresh_ms": 3_000, "ahead": 0, "eta_ms": 60_000}
    assert (got.code, got.headers["Retry-After"], got.view) == (401, "3", waiting | {"progress": 0})
    sale.node.advance(45_000)
    assert (await visitor.ask()).view == waiting | {"eta_ms": 15_000, "progress": 74}
    sale.node.advance(15_000)
    assert [(await visitor.ask()).status for _ in range(2)] == ["admitted", "passed"]
    assert sale.writes() == [JoinRoom]
    counts = {one.labels["status"]: one.value for one in sale.front.metrics() if one.value}
    assert counts == {"joining": 2, "waiting": 2, "admitted": 2, "passed": 2}


async def test_the_first_token_is_set_by_a_redirect_that_no_cache_stores(sale: Sale) -> None:
    visitor = sale.visitor()
    await visitor.ask(PROXY)
    got = await visitor.ask(PROXY)
    assert (got.code, got.headers["Location"]) == (307, "/a?b=c")
    assert (got.headers["Cache-Control"], PASS in visitor.jar) == ("no-store", True)
    got = await visitor.ask(PROXY)
    assert (got.code, "Set-Cookie" in got.headers) == (200, False)


@pytest.mark.parametrize(
    ("uri", "location"),
    [
        ("//evil.example/a", "/.//evil.example/a"),
        ("/\\evil.example", "/./\\evil.example"),
        ("/\t/evil.example é", "/%09/evil.example%20%C3%A9"),
        ("https://evil.example/", None),
        ("/" + "a" * 9_000, None),
    ],
    ids=["slashes", "backslash", "tab", "absolute", "long"],
)
async def test_a_redirect_stays_at_the_site(sale: Sale, uri: str, location: str | None) -> None:
    visitor = sale.visitor()
    await visitor.ask()
    got = await visitor.ask({"X-Forwarded-Uri": uri})
    assert (got.headers.get("Location"), got.code) == (location, 307 if location else 401)


@pytest.mark.long
async def test_requests_without_a_cookie_write_nothing_and_delay_no_visitor(sale: Sale) -> None:
    await sale.set(rate={"limit": 1, "per": "1s"})
    sale.writes()
    async with aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as crawler:
        for _ in range(3_000):
            async with crawler.get(f"{sale.url}/r") as got:
                assert got.status == 401
                await got.read()
    assert sale.writes() == []
    waiting = [sale.visitor() for _ in range(40)]
    for _ in range(45 // 3):
        waiting = [one for one in waiting if (await one.arrive()).status != "passed"]
        sale.node.advance(3_000)
    assert waiting == []


OTHER_REQUESTS = {
    "a form of another site": {"X-Forwarded-Method": "POST", "Accept": "text/html"},
    "HEAD": {"X-Forwarded-Method": "HEAD"},
    "an image": {"Accept": "image/avif,*/*"},
    "a script": {"Accept": "*/*", "Sec-Fetch-Dest": "script"},
    "XHR": {"Sec-Fetch-Dest": "empty"},
    "a frame": {"Accept": "text/html", "Sec-Fetch-Dest": "iframe"},
    "a WebSocket": {"Sec-WebSocket-Version": "13"},
}


@pytest.mark.parametrize("headers", OTHER_REQUESTS.values(), ids=OTHER_REQUESTS)
async def test_only_a_page_gets_a_cookie_or_a_place(sale: Sale, headers: dict[str, str]) -> None:
    visitor = sale.visitor()
    assert ((await visitor.ask(headers)).code, visitor.jar) == (401, {})
    await visitor.ask()
    assert ((await visitor.ask(headers)).code, list(visitor.jar)) == (401, [FIRST])
    assert sale.writes() == []


async def test_a_response_that_the_visitor_does_not_see_takes_no_place(sale: Sale) -> None:
    visitor = sale.visitor()
    await visitor.ask()
    await visitor.ask({"X-Forwarded-Method": "GET"}, method="HEAD")
    assert sale.writes() == []


@pytest.mark.parametrize("destination", ["document", "empty"])
async def test_a_page_may_come_through_a_service_worker(sale: Sale, destination: str) -> None:
    visitor, page = sale.visitor(), {"Accept": "text/html", "Sec-Fetch-Dest": destination}
    assert [(await visitor.ask(page)).code for _ in range(3)] == [401, 401, 200]


async def test_a_request_that_lacks_its_cookies_replaces_no_admission(sale: Sale) -> None:
    visitor = await sale.arrived("passed")
    before = visitor.jar[PASS]
    for method in ("GET", "POST"):
        await visitor.ask({"Cookie": "", "X-Forwarded-Method": method})
    assert (visitor.jar[PASS], (await visitor.ask(method="POST")).code) == (before, 200)


@pytest.mark.parametrize(
    ("scheme", "end"),
    [("https", "None; Secure"), ("http, https", "None; Secure"), ("http", "Lax")],
)
async def test_with_https_other_sites_send_the_cookies(sale: Sale, scheme: str, end: str) -> None:
    visitor = sale.visitor()
    for _ in range(2):
        got = await visitor.ask({"X-Forwarded-Proto": scheme})
        assert got.headers["Set-Cookie"].endswith(f"HttpOnly; SameSite={end}")


async def test_a_first_cookie_takes_one_place_and_expires(sale: Sale) -> None:
    await sale.arrived("passed")
    visitor, late = sale.visitor(), sale.visitor()
    await asyncio.gather(visitor.ask(), late.ask())
    sale.writes()
    assert {(await visitor.twin().ask()).view["ahead"] for _ in range(5)} == {0}
    sale.node.advance(cookies.FIRST_S * 1000 + 1_000)
    assert ((await late.ask()).status, sale.writes()) == ("joining", [JoinRoom])


async def test_polls_and_replays_cause_one_write_and_one_admission(sale: Sale) -> None:
    first, _, third = [await sale.arrived(status) for status in ("passed", "waiting", "waiting")]
    sale.node.advance(66_000)
    sale.writes()
    await asyncio.gather(*(one.twin().ask() for one in (first, third) * 20))
    sale.node.advance(54_000)
    assert {(await third.twin().arrive()).status for _ in range(5)} == {"passed"}
    assert sale.writes() == [ConfirmPlace]


@pytest.mark.parametrize("how", ["refuse_with", "fail_with"])
@pytest.mark.long
async def test_places_are_confirmed_after_many_failed_confirmations(sale: Sale, how: str) -> None:
    """A failed confirmation no longer counts as one in progress."""
    await sale.set(rate={"limit": 1_000, "per": "1m"}, paused=True)
    # The first visitor is admitted without a confirmation.
    _, *visitors = [await sale.arrived("paused") for _ in range(CONFIRMATIONS_MAX + 2)]
    await sale.set(paused=False)
    sale.node.advance(30_000)
    setattr(sale.node, how, Overloaded("busy"))
    for visitor in visitors:
        await visitor.ask()
    setattr(sale.node, how, None)
    sale.writes()
    for visitor in visitors:
        await visitor.ask()
    assert sale.writes() == [ConfirmPlace] * len(visitors)


async def test_activity_extends_the_stay_up_to_its_maximum(sale: Sale) -> None:
    visitor = await sale.arrived("passed")
    await sale.set(paused=True)
    sale.writes()
    for pause_s in (20, 600, 1, 59, 600, 600, 600, 600, 519):
        sale.node.advance(pause_s * 1000)
        assert (await visitor.arrive(PROXY)).status == "passed"
    assert sale.writes() == []
    sale.node.advance(1_000)
    assert (await visitor.arrive()).status == "paused"


async def test_an_idle_visitor_leaves_and_its_old_place_begins_no_new_stay(sale: Sale) -> None:
    await sale.arrived("passed")
    visitor = await sale.arrived("waiting")
    with_place = visitor.twin()
    sale.node.advance(60_000)
    assert (await visitor.arrive()).status == "passed"
    await sale.set(paused=True)
    sale.node.advance(661_000)
    assert [(await one.arrive()).status for one in (visitor, with_place)] == ["paused"] * 2


async def test_a_lower_maximum_applies_to_admitted_visitors(sale: Sale) -> None:
    visitor = await sale.arrived("passed")
    await sale.set(stay="1m", stay_max="2m", paused=True)
    sale.node.advance(120_000)
    assert (await visitor.arrive()).status == "paused"


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"X-Forwarded-Method": "POST", "X-Forwarded-Length": "9999"}, 307),
        ({"Sec-Fetch-Mode": "cors", "Sec-Fetch-Site": "same-origin"}, 307),
        ({"Sec-Fetch-Mode": "cors", "Sec-Fetch-Site": "same-site"}, 200),
        ({"X-Forwarded-Method": "POST", "X-Forwarded-Length": "10000"}, 200),
        ({"X-Forwarded-Method": "POST"}, 200),
        ({"Service-Worker": "script"}, 200),
        ({"Referer": "https://shop.test/sw.js?v=1"}, 200),
        ({"Sec-WebSocket-Version": "13"}, 200),
    ],
)
async def test_only_a_request_that_can_be_repeated_is_redirected_for_a_renewal(
    sale: Sale, headers: dict[str, str], code: int
) -> None:
    visitor = await sale.arrived("passed")
    sale.node.advance(61_000)
    assert (await visitor.ask(PROXY | headers)).code == code


async def test_a_proxy_that_cannot_pass_a_request_on_learns_how_long_a_token_is_valid(
    sale: Sale,
) -> None:
    visitor = await sale.arrived("passed")
    visitor.url += "?redirect"
    sale.node.advance(20_000)
    got = await visitor.ask(PROXY)
    assert (got.code, got.headers["Gate-Valid"]) == (307, "40, 640")


async def test_a_site_verifies_tokens_with_the_key_of_the_room(sale: Sale) -> None:
    admitted = await sale.arrived("passed")
    shown = (await sale.api.get("/v1/rooms/r/key")).body
    token = admitted.jar[shown["cookie"]]
    claims = jwt.decode(token, shown["key"], ["HS256"])
    assert (claims["room"], claims["sub"]) == ("r", "1")
    assert claims["exp"] == sale.node.wall_ms() // 1000 + 660
    odd = [claims | change for change in ({"kid": -1}, {"kid": 2**70}, {"sub": 1}, {"exp": "x"})]
    forged = [jwt.encode(one, shown["key"]) for one in odd]
    forged += [jwt.encode(claims, "k" * 32), jwt.encode(claims, "", "none"), token[:-2], "é"]
    for text in forged:
        assert (await Visitor(admitted.url, {PASS: text}).ask()).status == "joining"


async def test_cookies_of_another_room_or_installation_are_refused(
    sale: Sale, make_sale: MakeSale
) -> None:
    """Both nodes have no secret, and both rooms have the same history."""
    visitors = [await sale.arrived("passed"), await sale.arrived("waiting"), sale.visitor()]
    await visitors[2].ask()
    other = await make_sale()
    await sale.set("s", **SETTINGS)
    await sale.api.delete("/v1/rooms/r")
    await sale.set(**SETTINGS)
    for visitor in visitors:
        renamed = {name[:-1] + "s": value for name, value in visitor.jar.items()}
        for url in (f"{other.url}/r", f"{sale.url}/s", visitor.url):
            assert (await Visitor(url, visitor.jar | renamed).ask()).status == "joining"


async def test_a_rotation_costs_no_place_and_no_admission(sale: Sale) -> None:
    admitted, waiting = await sale.arrived("passed"), await sale.arrived("waiting")
    leaked = await sale.key()
    claims = jwt.decode(admitted.jar[PASS], leaked, ["HS256"])
    forged = Visitor(admitted.url, {PASS: jwt.encode(claims | {"exp": 2**32}, leaked)})
    for _ in range(2):
        assert (await sale.api.post("/v1/rooms/r/key/rotate")).status == 200
    assert (await admitted.arrive(PROXY)).status == "passed"
    assert jwt.decode(admitted.jar[PASS], await sale.key(), ["HS256"])["sub"] == "1"
    assert (await waiting.ask()).view["ahead"] == 0
    sale.node.advance(660_000)
    assert (await forged.ask()).status == "joining"


async def test_a_revocation_ends_all_admissions_at_once(sale: Sale) -> None:
    admitted, waiting = await sale.arrived("passed"), await sale.arrived("waiting")
    await sale.api.post("/v1/rooms/r/key/rotate")
    await sale.api.post("/v1/rooms/r/key/rotate", {"revoke": True})
    assert [(await one.arrive()).view["ahead"] for one in (admitted, waiting)] == [1, 0]


@pytest.mark.parametrize("room", ["black-friday", "shop/drop", "a.b c;=,é%41", "ü" * 100, "livez"])
@pytest.mark.parametrize("safe", ["", "/"])
async def test_any_name_works(sale: Sale, room: str, safe: str) -> None:
    await sale.set(room, **SETTINGS)
    visitors = [sale.visitor(quote(room, safe=safe)) for _ in range(2)]
    for _ in range(2):
        assert [(await one.arrive()).status for one in visitors] == ["passed", "waiting"]
    assert sale.writes().count(JoinRoom) == 2


async def test_the_port_serves_only_rooms_with_a_gate_and_shows_nothing_of_the_cluster(
    sale: Sale,
) -> None:
    admitted = await sale.arrived("passed")
    await sale.set("plain", rate={"limit": 1})
    targets = ("plain", "none", "", "?ready", "v1/rooms/r", "v1/channel", "metrics", "r/", "%ff")
    responses = [await sale.visitor(target).ask() for target in targets]
    assert {(one.code, one.text) for one in responses} == {(404, "404 Not Found\n")}
    responses += [await sale.visitor().ask({"Accept": "text/html"}), await admitted.ask()]
    responses += [await admitted.ask({"Expect": "nothing"}), await sale.visitor("r?limit=x").ask()]
    for got in responses:
        assert "Server" not in got.headers
        assert "coterie" not in f"{got.headers} {got.text}".lower()
    await sale.set(gate=False)
    assert (await admitted.ask()).code == 404


async def test_a_body_is_not_read(sale: Sale) -> None:
    reader, writer = await asyncio.open_connection(*sale.front.addresses[0])
    with contextlib.closing(writer):
        inner = b"GET /r HTTP/1.1\r\nHost: a\r\n\r\n"
        writer.write(b"POST /r HTTP/1.1\r\nHost: a\r\nContent-Length: 99999\r\n\r\n" + inner)
        assert (await reader.read()).count(b"HTTP/1.1 ") == 1


async def test_an_invalid_request_leaves_no_port_of_the_proxy_in_time_wait(sale: Sale) -> None:
    reader, writer = await asyncio.open_connection(*sale.front.addresses[0])
    with contextlib.closing(writer):
        writer.write(b"GET /r HTTP/1.1\r\nHost: a\r\nCookie: \x01\r\n\r\n")
        await reader.readuntil(b"400 Bad Request\n")
        writer.write_eof()
        with pytest.raises(ConnectionResetError):
            await reader.read()


async def test_early_visitors_learn_nothing_about_their_rank(sale: Sale) -> None:
    await sale.set(opens_at=sale.node.wall_ms() // 1000 + 600)
    early = [sale.visitor() for _ in range(20)]
    view = {"status": "early", "refresh_ms": 60_000, "eta_ms": 600_000}
    for visitor in early:
        assert (await visitor.arrive()).view == view | {"ahead": None, "progress": None}
    await sale.set(paused=True)
    sale.node.advance(600_000)
    aheads = [(await one.ask()).view["ahead"] for one in early]
    assert aheads != sorted(aheads) == list(range(20))


async def test_reading_the_status_confirms_a_place(sale: Sale) -> None:
    """So clients of `join` and `status` keep working in a room with a gate."""
    api = sale.api
    *_, third = [(await api.post("/v1/rooms/r/join")).body["token"] for _ in range(3)]
    headers = {"Authorization": f"Bearer {third}"}
    await api.advance(66_000)
    await api.get("/v1/rooms/r/status", headers=headers)
    await api.advance(54_000)
    assert (await api.get("/v1/rooms/r/status", headers=headers)).body["status"] == "active"


async def test_places_are_limited_per_address_if_the_proxy_asks_for_it(sale: Sale) -> None:
    async def status(address: str, target: str = "r?limit=1") -> str:
        return (await sale.visitor(target).arrive({"X-Forwarded-For": address})).status

    await sale.set(paused=True)
    addresses = ("1.1.1.1", "2.2.2.2, 1.1.1.1", "2001:db8::1", "2001:db8::2", "2001:db8:1::1")
    assert [await status(one) for one in addresses] == ["paused", "limited"] * 2 + ["paused"]
    assert await status("1.1.1.1", "r") == "paused"
    sale.node.advance(60_000)
    assert await status("1.1.1.1") == "paused"


async def test_a_busy_gate_responds_at_once_and_is_not_down(
    sale: Sale, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A proxy may let all visitors pass after a status of 500 or more."""
    monkeypatch.setattr(keeper, "JOINS_MAX", 2)
    monkeypatch.setattr(front, "JOIN_MS", 3_600_000)
    admitted = await sale.arrived("passed")
    sale.node.refuse_with = Overloaded("busy")
    got = await sale.visitor().arrive()
    assert (got.code, got.status) == (401, "busy")
    sale.node.refuse_with, sale.node.is_silent = None, True
    sale.writes()
    joins = [sale.api.start(sale.visitor().arrive()) for _ in range(5)]
    await until(lambda: sum(one.done() for one in joins) == 3)
    assert (sale.writes(), (await admitted.ask()).code) == ([JoinRoom] * 2, 200)


async def test_a_join_that_takes_long_does_not_keep_the_visitor_waiting(
    sale: Sale, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(front, "JOIN_MS", 1)
    sale.node.is_silent = True
    assert (await sale.visitor().arrive()).status == "busy"


async def test_too_many_connections_are_busy(
    make_sale: MakeSale, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(front, "CONNECTIONS_MAX", 0)
    got = await (await make_sale()).visitor().ask()
    assert (got.code, "One moment" in got.text) == (401, True)
    assert "If you have a place in the queue, you keep it." in got.text


@pytest.mark.parametrize(
    ("stale_ms", "statuses", "code"),
    [(keeper.JOIN_MS, ["waiting", "busy"], 404), (keeper.DOWN_MS, ["down", "down"], 503)],
)
async def test_admitted_visitors_pass_and_stay_without_a_leader(
    sale: Sale, monkeypatch: pytest.MonkeyPatch, stale_ms: int, statuses: list[str], code: int
) -> None:
    admitted, waiting = await sale.arrived("passed"), await sale.arrived("waiting")
    monkeypatch.setattr(sale.node, "stale_ms", lambda: stale_ms)
    assert [(await one.arrive()).status for one in (waiting, sale.visitor())] == statuses
    assert [(await sale.visitor(target).ask()).code for target in ("", "?ready")] == [404, code]
    for _ in range(3):
        sale.node.pass_without_leader(500_000)
        assert (await admitted.arrive(PROXY)).status == "passed"


async def test_the_page_has_nothing_of_the_request(make_sale: MakeSale, tmp_path: Path) -> None:
    (tmp_path / "page").write_text("$room: $status $position $eta, $5 $other")
    sale = await make_sale(tmp_path / "page")
    await sale.set("<b>;", **SETTINGS, paused=True)
    visitor = sale.visitor("%3Cb%3E;?next=//evil")
    await visitor.ask()
    got = await visitor.ask({"Accept": "text/html", "Origin": "https://<i>"})
    assert (got.code, got.text) == (401, "&lt;b&gt;;: paused 1 , $5 $other")


async def test_a_missing_template_is_one_wrong_setting(tmp_path: Path) -> None:
    config = load({"node": "a", "data": str(tmp_path), "room_page": str(tmp_path / "a")}, {})
    with pytest.raises(ConfigError) as caught:
        front.make(config, context_of(LocalNode()))
    assert caught.value.problems == (f'room_page: "{tmp_path}/a": no such file or directory',)


def test_the_gate_needs_no_role(tmp_path: Path) -> None:
    settings = {"node": "a", "data": str(tmp_path), "access": "on", "front_gate": "0.0.0.0:1"}
    assert list(load(settings, {"COTERIE_SECRET": "s" * 32}).fronts) == ["gate"]


async def test_the_key_needs_admin(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    await root.call("PUT /v1/rooms/r", SETTINGS)
    user = await client(root, "b", "use rooms/r")
    for call in ("GET /v1/rooms/r/key", "POST /v1/rooms/r/key/rotate"):
        assert [(await one.call(call)).status for one in (user, root)] == [403, 200]
