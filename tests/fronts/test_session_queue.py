"""The session-queue front with real sockets and the real state machine."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import json
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import jwt
import pytest
import structlog
from hypothesis import given, settings
from hypothesis import strategies as st
from pysyncobj import syncobj

from coterie.api import limits
from coterie.api.rooms import AdmissionRate, DeleteRoom, JoinRoom, RoomView, SetRoom
from coterie.config.loading import load
from coterie.errors import NoLeader, ShuttingDown, Timeout
from coterie.fronts import sessionqueue
from coterie.fronts.sessionqueue import (
    CHECK_EVERY_MS,
    ROOM,
    SessionQueueFront,
    TokenInvalid,
    issue,
    status_of,
    verify,
)
from coterie.fronts.shared.node_client import NodeClient
from coterie.gateway.credentials import passes
from coterie.host.clock import wall_ms
from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.testing.local_node import LocalNode
from jepsen.tools import go_programs
from tests.fronts.asking import FrontClient, asking
from tests.fronts.context import context_of
from tests.gateway.solo_node import SoloNode
from tests.polling import until
from tests.walks import scaled

KEY = b"secret"
NOW_S = 1_700_000_000
TEXT = "text/plain; charset=utf-8"
VECTOR = (
    "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9."
    "eyJleHAiOjE3MDAwMTA4MDAsImlhdCI6MTcwMDAwMDAwMCwic3ViIjoxMH0."
    "J-4HGO1nrfv5w30CIrAiVVIFxh4uhMxtPdDef_IaVII"
)


class WallClock:
    """A wall clock that the test sets."""

    def __init__(self) -> None:
        self.now_ms = NOW_S * 1000

    def __call__(self) -> int:
        return self.now_ms


def front(
    node: Any, wall: WallClock, *, size: int = 2, interval_ms: int = 30_000, active: int = 2
) -> SessionQueueFront:
    """Return a front with these settings."""
    settings = SetRoom(ROOM, size, interval_ms, active, CHECK_EVERY_MS, only_new=True)
    return SessionQueueFront(context_of(node, wall_ms=wall), secret=KEY, settings=settings)


@pytest.fixture
def wall() -> WallClock:
    """2023-11-14, until the test changes it."""
    return WallClock()


@pytest.fixture
async def api(wall: WallClock) -> AsyncIterator[FrontClient]:
    """Yield a front and its client, with a node whose time the test controls."""
    node = LocalNode()
    async with asking(front(node, wall), node) as client:
        yield client


async def joined(api: FrontClient) -> str:
    """Join, and return the token."""
    got = await api.call("POST", "/join")
    assert got.status == 200, got
    return str(json.loads(got.body)["token"])


async def status(api: FrontClient, token: str) -> tuple[int, str]:
    """Return the position and the status."""
    got = await api.get("/status", headers={"Authorization": f"Bearer {token}"})
    assert got.status == 200, got
    body = json.loads(got.body)
    return body["position"], body["status"]


async def statuses(api: FrontClient, tokens: list[str]) -> list[str]:
    """Return the status of several positions."""
    return [(await status(api, token))[1] for token in tokens]


def signed(claims: dict[str, Any] | bytes, header: object = None, key: bytes = KEY) -> str:
    """Return a token with any content."""
    head = {"alg": "HS256", "typ": "JWT"} if header is None else header
    parts = [
        base64.urlsafe_b64encode(part if isinstance(part, bytes) else json.dumps(part).encode())
        for part in (head, claims)
    ]
    text = b".".join(part.rstrip(b"=") for part in parts)
    mark = base64.urlsafe_b64encode(hmac.digest(key, text, "sha256")).rstrip(b"=")
    return (text + b"." + mark).decode()


class TestJoin:
    async def test_returns_signed_positions_in_order(
        self, api: FrontClient, wall: WallClock
    ) -> None:
        """As JSON with a newline, starting from 1."""
        for position in range(1, 4):
            got = await api.call("POST", "/join")
            assert got.headers["Content-Type"] == "application/json"
            assert set(got.headers) == {"Content-Type", "Content-Length", "Date", "Server"}
            token = issue(position, NOW_S, KEY)
            assert got.status_and_text == (200, f'{{"token":"{token}"}}\n')
        wall.now_ms += 5_999
        assert await joined(api) == issue(4, NOW_S + 5, KEY)

    @pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE", "OPTIONS"])
    async def test_accepts_only_post(self, api: FrontClient, method: str) -> None:
        got = await api.call(method, "/join")
        assert (got.status, got.headers["Allow"]) == (405, "POST")
        assert got.headers["Content-Type"] == TEXT
        assert got.body == (b"" if method == "HEAD" else b"Method Not Allowed\n")

    async def test_ignores_the_body(self, api: FrontClient) -> None:
        got = await api.call("POST", "/join", data=b"\xff" * 100_000)
        assert got.status == 200

    async def test_creates_the_room_once(self, api: FrontClient) -> None:
        """Even with concurrent requests."""
        tokens = await asyncio.gather(*(joined(api) for _ in range(20)))
        assert len(set(tokens)) == 20
        info = api.node.machine.rooms.view(ROOM, api.node.now_ms())
        assert (info.joined, info.window_size, info.active_windows) == (20, 2, 2)

    async def test_creates_a_deleted_room_again(self, api: FrontClient) -> None:
        await joined(api)
        await api.front._client.execute(DeleteRoom(ROOM))  # type: ignore[attr-defined]
        assert await joined(api) == issue(1, NOW_S, KEY)

    async def test_without_a_room_there_is_no_token(
        self, api: FrontClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The reason is in the log."""
        monkeypatch.setattr(limits, "ROOMS_MAX", 0)
        got = await api.call("POST", "/join")
        assert got.status_and_text == (500, "failed to issue token\n")
        headers = {"Authorization": issue(1, NOW_S, KEY)}
        assert (await api.get("/status", headers=headers)).status_and_text == (
            503,
            "Redis not ready\n",
        )


class TestWindow:
    async def test_the_first_are_active_and_the_others_wait(self, api: FrontClient) -> None:
        """As many as the size of the window."""
        tokens = [await joined(api) for _ in range(4)]
        assert await statuses(api, tokens) == ["active", "active", "waiting", "waiting"]

    async def test_the_window_moves(self, api: FrontClient) -> None:
        """A position is waiting, active for two windows, and then expired."""
        tokens = [await joined(api) for _ in range(9)]
        windows = []
        api.node.advance(CHECK_EVERY_MS)
        for _ in range(5):
            windows.append("".join(one[0] for one in await statuses(api, tokens)))
            api.node.advance(30_000)
        assert windows == ["aaaawwwww", "eeaaaawww", "eeeeaaaaw", "eeeeeeaaa", "eeeeeeaaa"]

    async def test_the_first_step_needs_no_interval(self, api: FrontClient) -> None:
        """Only the next check, every three seconds."""
        tokens = [await joined(api) for _ in range(3)]
        api.node.advance(CHECK_EVERY_MS - 1)
        assert await statuses(api, tokens) == ["active", "active", "waiting"]
        api.node.advance(1)
        assert await statuses(api, tokens) == ["active", "active", "active"]

    async def test_the_next_step_is_immediate_after_an_idle_time(self, api: FrontClient) -> None:
        """At the next check."""
        tokens = [await joined(api) for _ in range(3)]
        api.node.advance(CHECK_EVERY_MS + 10 * 30_000 + 1_000)
        tokens += [await joined(api) for _ in range(2)]
        assert await statuses(api, tokens) == ["active"] * 4 + ["waiting"]
        api.node.advance(1_999)
        assert (await status(api, tokens[4])) == (5, "waiting")
        api.node.advance(1)
        assert await statuses(api, tokens) == ["expired"] * 2 + ["active"] * 3

    async def test_the_shortest_interval_is_three_seconds(self, wall: WallClock) -> None:
        """The time between two checks."""
        node = LocalNode()
        async with asking(front(node, wall, size=1, interval_ms=1, active=9), node) as api:
            tokens = [await joined(api) for _ in range(4)]
            for active in range(1, 5):
                assert (await statuses(api, tokens)).count("active") == active
                node.advance(CHECK_EVERY_MS)


class TestStatus:
    @pytest.mark.parametrize("method", ["GET", "POST", "PUT", "DELETE"])
    async def test_accepts_every_method(self, api: FrontClient, method: str) -> None:
        """The position is an integer, and the order of fields is fixed."""
        token = await joined(api)
        got = await api.call(method, "/status", headers={"Authorization": f"Bearer {token}"})
        assert got.status_and_text == (200, '{"position":1,"status":"active"}\n')
        assert got.headers["Content-Type"] == "application/json"

    @pytest.mark.parametrize("form", ["Bearer {}", "Bearer{}", "Bearer   {}  ", "{}"])
    async def test_accepts_a_token_with_or_without_bearer(
        self, api: FrontClient, form: str
    ) -> None:
        token = await joined(api)
        got = await api.get("/status", headers={"Authorization": form.format(token)})
        assert got.status == 200

    @pytest.mark.parametrize("form", ["bearer {}", "BEARER {}", "Basic {}", "BearerBearer {}"])
    async def test_other_schemes_are_invalid(self, api: FrontClient, form: str) -> None:
        """The comparison is case-sensitive."""
        token = await joined(api)
        got = await api.get("/status", headers={"Authorization": form.format(token)})
        assert got.status_and_text == (400, "invalid token\n")

    async def test_needs_the_header(self, api: FrontClient) -> None:
        """400, not 401."""
        for headers in ({}, {"Authorization": ""}):
            got = await api.get("/status", headers=headers)
            assert got.status_and_text == (400, "missing Authorization header\n")
            assert got.headers["X-Content-Type-Options"] == "nosniff"
            assert "WWW-Authenticate" not in got.headers

    async def test_a_token_expires_after_three_hours(
        self, api: FrontClient, wall: WallClock
    ) -> None:
        """Exactly."""
        token = await joined(api)
        wall.now_ms += 10_800_000 - 1
        assert (await status(api, token)) == (1, "active")
        wall.now_ms += 1
        got = await api.get("/status", headers={"Authorization": token})
        assert got.status_and_text == (400, "invalid token\n")

    async def test_accepts_positions_from_another_server(self, api: FrontClient) -> None:
        """And creates the room."""
        for position, word in ((1, "active"), (2, "active"), (3, "waiting"), (0, "active")):
            assert await status(api, issue(position, NOW_S, KEY)) == (position, word)
        assert await status(api, issue(-2, NOW_S, KEY)) == (-2, "expired")
        assert api.node.machine.counts().rooms == 1


class TestProbes:
    async def test_livez_always_succeeds(self, api: FrontClient) -> None:
        api.node.leader = None
        for method in ("GET", "POST"):
            got = await api.call(method, "/livez")
            assert got.status_and_text == (200, "ok")
            assert got.headers["Content-Type"] == TEXT

    async def test_readyz_needs_a_leader(self, api: FrontClient) -> None:
        """It responds immediately."""
        got = await api.get("/readyz")
        assert got.status_and_text == (200, "ok")
        assert got.headers["Content-Type"] == TEXT
        api.node.leader = None
        got = await api.get("/readyz")
        assert got.status_and_text == (503, "Redis not ready\n")

    async def test_other_paths_are_not_found(self, api: FrontClient) -> None:
        """With the response of Go's router."""
        for path in ("/", "/join/", "/status/x", "/metrics"):
            assert (await api.call("POST", path)).status_and_text == (404, "404 page not found\n")


class TestTokens:
    def test_the_token_has_the_original_bytes(self) -> None:
        assert issue(10, NOW_S, KEY) == VECTOR
        assert verify(VECTOR, KEY, now_ms=(NOW_S + 10_800) * 1000 - 1) == 10
        with pytest.raises(TokenInvalid):
            verify(VECTOR, KEY, now_ms=(NOW_S + 10_800) * 1000)

    # The original's own secret, which is short.
    @pytest.mark.filterwarnings("ignore::jwt.warnings.InsecureKeyLengthWarning")
    def test_tokens_are_compatible_with_pyjwt(self) -> None:
        """In both directions, with the same bytes."""
        options: Any = {"verify_exp": False, "verify_sub": False}
        claims = jwt.decode(VECTOR, "secret", algorithms=["HS256"], options=options)
        assert claims == {"exp": NOW_S + 10_800, "iat": NOW_S, "sub": 10}
        assert jwt.get_unverified_header(VECTOR) == {"alg": "HS256", "typ": "JWT"}
        theirs = jwt.encode({"exp": NOW_S + 10_800, "iat": NOW_S, "sub": 10}, "secret")
        assert theirs == VECTOR

    @pytest.mark.long
    def test_tokens_are_compatible_with_golang_jwt(self) -> None:
        """The library of the original."""
        program = go_programs.program("sync")

        def run_go(*arguments: str) -> str:
            ran = subprocess.run([program, *arguments], check=True, capture_output=True, text=True)
            return ran.stdout.strip()

        assert run_go("sign", "secret", "10", str(NOW_S)) == VECTOR
        now_s = wall_ms() // 1000
        assert run_go("verify", "secret", issue(12_345, now_s, KEY)) == "12345"
        theirs = run_go("sign", "secret", "77", str(now_s))
        assert theirs == issue(77, now_s, KEY)
        assert verify(theirs, KEY, now_ms=wall_ms()) == 77
        for bad in (issue(3, NOW_S, KEY), issue(3, now_s, b"other"), "nonsense"):
            with pytest.raises(subprocess.CalledProcessError):
                run_go("verify", "secret", bad)

    @given(
        position=st.integers(1, 2**63 - 1), now_s=st.integers(0, 2**40), key=st.binary(max_size=80)
    )
    def test_every_position_can_be_decoded(self, position: int, now_s: int, key: bytes) -> None:
        """Even if a float would be inexact."""
        token = issue(position, now_s, key)
        assert verify(token, key, now_ms=now_s * 1000) == position

    @pytest.mark.parametrize(
        ("claims", "place"),
        [
            ({"sub": 3}, 3),
            ({"sub": 3.9, "iat": "whenever"}, 3),
            ({"sub": -3.9}, -3),
            ({"sub": 1e300}, -(2**63)),
            ({"sub": 5, "exp": 0}, 5),
            ({"sub": 5, "nbf": NOW_S, "exp": NOW_S + 1}, 5),
            ({"sub": 5, "iat": NOW_S + 10_000, "aud": ["x"], "iss": 7}, 5),
            ({"sub": 5, "exp": 2**62}, 5),
            ({"sub": 5, "nbf": 2**63}, 5),
            ({"sub": 2**63}, -(2**63)),
            (b'{"sub":1,"sub":2}', 2),
            (b' {"sub": 10 } ', 10),
        ],
    )
    def test_valid_claims(self, claims: Any, place: int) -> None:
        """`exp` and `iat` are optional."""
        assert verify(signed(claims), KEY, now_ms=NOW_S * 1000) == place

    @pytest.mark.parametrize(
        "claims",
        [
            {},
            {"sub": "3"},
            {"sub": None},
            {"sub": True},
            {"sub": [3]},
            {"sub": 3, "exp": NOW_S},
            {"sub": 3, "exp": 0.5},
            {"sub": 3, "exp": "never"},
            {"sub": 3, "exp": None},
            {"sub": 3, "nbf": NOW_S + 1},
            {"sub": 3, "nbf": "soon"},
            [],
            b"null",
            b"3",
            b'{"sub":3}x',
            b'{"sub":NaN}',
            b'{"sub":1e400}',
            b'{"sub":1' + b"0" * 320 + b"}",
            b'{"sub":3,"more":[{"x":-1e400}]}',
            {"sub": 3, "exp": 2**63},
            {"sub": 3, "exp": 2**63 - 1},
            {"sub": 3, "exp": 1e300},
            b'{"sub":' + b"1" * 5_000 + b"}",
            b'{"sub":' + b"[" * 5_000,
            b"",
        ],
    )
    def test_invalid_claims(self, claims: Any) -> None:
        """Clients do not learn the reason."""
        with pytest.raises(TokenInvalid):
            verify(signed(claims), KEY, now_ms=NOW_S * 1000)

    @pytest.mark.parametrize(
        "header",
        [
            {"alg": "none"},
            {"alg": "HS512"},
            {"alg": "hs256"},
            {"alg": ["HS256"]},
            {"typ": "JWT"},
            [],
            b"null",
            b"{",
        ],
    )
    def test_only_hs256_is_valid(self, header: Any) -> None:
        """Regardless of the header."""
        with pytest.raises(TokenInvalid):
            verify(signed({"sub": 3}, header), KEY, now_ms=NOW_S * 1000)

    def test_other_keys_and_changed_tokens_are_invalid(self) -> None:
        """Every part is checked."""
        good = issue(3, NOW_S, KEY)
        head, body, mark = good.split(".")
        for bad in (
            signed({"sub": 3}, key=b"other"),
            "",
            "..",
            head,
            f"{head}.{body}",
            f"{head}.{body}.",
            f"{head}.{body}.{mark}=",
            f"{head}.{body}.{mark}.{mark}",
            f"{head}.{body[:-1]}.{mark}",
            f"{head}.{body}.{mark[:-2]}",
            good.replace(".", "\u2024"),
            f"{good}\udcff",
            good + "a" * 9_000,
        ):
            with pytest.raises(TokenInvalid):
                verify(bad, KEY, now_ms=NOW_S * 1000)

    def test_native_passes_are_different(self) -> None:
        """Neither is valid for the other."""
        keys = RoomKeys(b"secret")
        key = keys.derive(passes.PURPOSE)
        made = passes.sign('{"iat":0,"room":"r","made":1,"sub":"3"}', keys)
        with pytest.raises(TokenInvalid):
            verify(made, key, now_ms=NOW_S * 1000)
        with pytest.raises(passes.PassInvalid):
            passes.read(issue(3, NOW_S, key), keys)

    @given(token=st.text(max_size=80) | st.text("ab.-_", max_size=40))
    def test_random_tokens_raise_no_other_error(self, token: str) -> None:
        with pytest.raises(TokenInvalid):
            verify(token, KEY, now_ms=NOW_S * 1000)


@given(
    position=st.integers(-50, 200),
    steps=st.integers(0, 20),
    size=st.integers(1, 9),
    active=st.integers(1, 5),
)
def test_the_window_formula(position: int, steps: int, size: int, active: int) -> None:
    """Expired up to E - S*C, waiting above E, active between."""
    end = size * (1 + steps)
    view = RoomView("r", size, 1, active, 1, 0, 0, 0, 0, end, None, AdmissionRate(size, 1))
    wanted = "active"
    if position <= end - size * active:
        wanted = "expired"
    elif position > end:
        wanted = "waiting"
    assert status_of(position, view, None) == wanted


class TestCluster:
    async def test_clients_do_not_notice_an_election(self, wall: WallClock) -> None:
        node = LocalNode()
        async with asking(front(node, wall), node) as api:
            node.fail_with = NoLeader("nobody leads")
            asked = asyncio.create_task(api.call("POST", "/join"))
            await until(lambda: len(node.taken) > 0)
            node.fail_with = None
            assert (await asked).status == 200

    async def test_errors_of_the_cluster(self, wall: WallClock) -> None:
        """A stopping node closes the connection instead."""
        node = LocalNode()
        context = context_of(node, wall_ms=wall, timeout_s=0.01)
        settings = SetRoom(ROOM, 2, 30_000, 2, CHECK_EVERY_MS, only_new=True)
        made = SessionQueueFront(context, secret=KEY, settings=settings)
        headers = {"Authorization": issue(1, NOW_S, KEY)}
        async with asking(made, node) as api:
            node.fail_with = Timeout("late")
            assert (await api.call("POST", "/join")).status_and_text == (
                500,
                "failed to issue token\n",
            )
            assert (await api.get("/status", headers=headers)).status_and_text == (
                503,
                "Redis not ready\n",
            )
            node.fail_with = ShuttingDown("leaving")
            with pytest.raises(aiohttp.ClientConnectionError):
                await api.call("POST", "/join")

    async def test_other_settings_than_those_of_the_room_are_logged(self, wall: WallClock) -> None:
        """Once, with a way to change the room."""
        node = LocalNode()
        await NodeClient(node).execute(SetRoom(ROOM, 1, 5_000, 3))
        with structlog.testing.capture_logs() as logs:
            async with asking(front(node, wall), node) as api:
                tokens = [await joined(api) for _ in range(3)]
                assert await statuses(api, tokens) == ["active", "waiting", "waiting"]
        (entry,) = (log for log in logs if log["log_level"] == "warning")
        assert "PUT /v1/rooms/session-queue" in entry["event"]
        assert (entry["size"], entry["configured_size"]) == (1, 2)
        info = node.machine.rooms.view(ROOM, 0)
        assert info is not None and info.window_size == 1

    async def test_equal_settings_are_not_logged(self, api: FrontClient) -> None:
        with structlog.testing.capture_logs() as logs:
            await joined(api)
            await joined(api)
        assert [log for log in logs if log["log_level"] != "debug"] == []

    async def test_native_clients_can_join(self, api: FrontClient) -> None:
        """It is the same room."""
        await joined(api)
        await api.front._client.execute(JoinRoom(ROOM))  # type: ignore[attr-defined]
        assert await joined(api) == issue(3, NOW_S, KEY)

    async def test_settings_from_the_environment(self, wall: WallClock) -> None:
        """As in the original; without its secret, the room has a random key."""
        environ = {
            "PORT": "3000",
            "JWT_SECRET": "secret",
            "WINDOW_SIZE": "1",
            "WINDOW_INTERVAL": "0",
            "ACTIVE_WINDOW_COUNT": "2000000",
            "COTERIE_INSECURE": "on",
        }
        for secret, key in (("secret", KEY), ("", None)):
            settings = load({"node": "n1", "data": "d"}, environ | {"JWT_SECRET": secret})
            node = LocalNode()
            made = sessionqueue.make(settings, context_of(node, wall_ms=wall))
            async with asking(made, node) as api:
                early = {"Authorization": f"Bearer {issue(1, NOW_S, b'')}"}
                assert (await api.get("/status", headers=early)).status == 400
                token, room = await joined(api), node.machine.rooms.get(ROOM)
                assert room is not None
                assert token == issue(1, NOW_S, key or room.keys.derive(b"session-queue"))
                assert await status(api, token) == (1, "active")
                info = node.machine.rooms.view(ROOM, 0)
                assert info is not None
                assert (info.window_size, info.window_interval_ms) == (1, 1)
                assert info.active_windows == limits.ACTIVE_WINDOWS_MAX

    async def test_with_a_real_node(self, tmp_path: Path, wall: WallClock) -> None:
        """With replication, journal and snapshots."""
        solo = SoloNode(tmp_path)
        try:
            solo.lead()
            async with asking(front(solo.node, wall), solo.node) as api:
                tokens = [await joined(api) for _ in range(4)]
                assert (await api.get("/readyz")).status == 200
                asked = asyncio.gather(*(status(api, token) for token in tokens))
                words = [word for _, word in await asked]
                assert words == ["active", "active", "waiting", "waiting"]
                solo.advance(CHECK_EVERY_MS + 125)
                assert await statuses(api, tokens) == ["active"] * 4
        finally:
            solo.close()
            syncobj.monotonicTime = _MONOTONIC


@given(header=st.binary(max_size=60), cut=st.integers(0, 300), junk=st.binary(max_size=40))
@settings(max_examples=scaled(50))
def test_damaged_requests_do_not_affect_others(header: bytes, cut: int, junk: bytes) -> None:
    """Split at any position, or followed by random data."""

    async def run() -> None:
        node = LocalNode()
        async with asking(front(node, WallClock()), node) as api:
            head = b"GET /status HTTP/1.1\r\nHost: x\r\nAuthorization: " + header + b"\r\n\r\n"
            data = head + junk
            reader, writer = await asyncio.open_connection(*api.address)
            try:
                writer.write(data[:cut])
                await writer.drain()
                writer.write(data[cut:])
                writer.write_eof()
                answer = await asyncio.wait_for(reader.read(), 5.0)
                assert not answer or answer[9:12] == b"400"
            except ConnectionError:
                pass
            writer.close()
            assert (await api.get("/livez")).status == 200

    asyncio.run(run())


def test_the_signature_is_an_hmac() -> None:
    """Other programs with the secret can create it."""
    text, _, mark = VECTOR.rpartition(".")
    raw = hmac.new(KEY, text.encode(), hashlib.sha256).digest()
    assert base64.urlsafe_b64encode(raw).rstrip(b"=").decode() == mark


_MONOTONIC: Any = syncobj.monotonicTime
