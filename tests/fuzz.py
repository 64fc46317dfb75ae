"""The parsers that read bytes of unknown clients, as targets for the fuzzer atheris (not a dependency).

`fuzzer.py` runs a target. `test_fuzz.py` replays the inputs that it has found. A target fails if it
raises an exception, or exceeds its limits of CPU time and memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs

from coterie.api.channel import JSON, PATH
from coterie.api.cron import parse_cron
from coterie.api.limits import CRON_TEXT_MAX
from coterie.fronts.beanstalkd.parser import Parser
from coterie.fronts.gate import cookies
from coterie.fronts.gohttp import durations, queries
from coterie.fronts.goyaad.rpc import BrokenStream, RpcReader
from coterie.fronts.postgres import values, wire
from coterie.fronts.postgres.errors import SqlError
from coterie.fronts.postgres.sql import parse as parse_sql
from coterie.gateway import replies
from coterie.gateway.channel import messages as items
from coterie.gateway.credentials import passes
from coterie.gateway.credentials.jwts import JwtIssuers
from coterie.gateway.credentials.principals import ANYBODY, Principals
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import Read, ReadContext, Write
from coterie.gateway.operations.router import Router
from coterie.gateway.operations.session_secrets import NewSecrets
from coterie.gateway.operations.usage import Usage
from coterie.gateway.server import NATIVE_ROUTES, GatewaySettings
from coterie.gateway.trends import TrendStore
from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.net.signatures import JWT_HEADER
from coterie.net.websocket import BadMessage, FrameReader, handshake
from coterie.node import schedules
from coterie.peers.handshake import HandshakeRefused, Listener
from coterie.testing.local_node import LocalNode
from coterie.testing.server import QuickGateway
from coterie.wire import commands
from tests.fuzz_costs import Limit, Target
from tests.gateway.test_exchange import Pipe, turns
from tests.peers.test_handshake import NONCE_L, admission

ROUTER = Router((route.method, route.path, route) for route in NATIVE_ROUTES)
KEYS = RoomKeys(b"secret")
NODE = LocalNode()
NOW_MS = 1_800_000_000_000
HANDSHAKE = handshake(PATH, b"A" * 22 + b"==", JSON, {"Host": "a"})
KIB, MIB = 1 << 10, 1 << 20


def api(data: bytes) -> None:
    """Parse `METHOD target body`. The log must be able to carry every command that is accepted."""
    method, target, body, *_ = (*data.split(b" ", 2), b"", b"")
    path, _, query = target.decode("ascii", "ignore").partition("?")
    route = ROUTER.find(path).get(method.decode("ascii", "ignore"))
    if route is None:
        return
    is_cbor = body >= b"\x80"
    try:
        value = route.body_reader.read(body, replies.CBOR if is_cbor else replies.JSON)
        names, parameters = route.path_reader.read(path), route.query_reader.read(query)
        request = ParsedRequest(names, value, parameters, None, ANYBODY)
        if isinstance(route, Write):
            command = NewSecrets().seal(route.command(request), "")
            if route.randomize is not None:
                command = route.randomize(command)
            assert type(commands.decode(commands.encode(command))) is type(command)
        elif isinstance(route, Read):
            replies.encode(
                route.view(
                    ReadContext(NODE.machine, 0, int, Usage(), TrendStore(1), lambda *_: None),
                    request,
                ),
                is_cbor,
            )
    except replies.Problem as problem:
        problem.response(is_cbor)


def credentials(data: bytes) -> None:
    """Check an access token, a pass of a waiting room, and the cookies of its gate."""
    text = data.decode("latin-1")
    first, _, rest = data.partition(b"\n")
    # The fuzzer would hardly find JSON in Base64.
    token = b".".join(map(jwt.utils.base64url_encode, (first, rest, b"signature"))).decode()
    for cookie in (*cookies.values_of(data, "a"), data, JWT_HEADER + token.encode()):
        assert cookies.read(cookie, KEYS) is None
        assert not cookies.is_first(cookie, KEYS, 0)
    for credential in (text, token):
        with contextlib.suppress(passes.PassInvalid):
            raise AssertionError(passes.read(credential, KEYS))
        try:
            raise AssertionError(_principals().find(NODE, f"Bearer {credential}"))
        except replies.Problem as problem:
            problem.response(is_cbor=False)


def forms(data: bytes) -> None:
    """Parse forms, paths and durations of Go."""
    text = data.decode("latin-1")
    first, _, rest = data.partition(b"\n")
    queries.parse(text)
    queries.atoi(text)
    queries.clean_path(text)
    queries.parse_multipart(first.decode("latin-1"), rest)
    with contextlib.suppress(durations.BadDuration):
        durations.parse(text, days=True)


def sql(data: bytes) -> None:
    """Parse a statement of Postgres, and a parameter."""
    with contextlib.suppress(SqlError):
        parse_sql(data.decode("latin-1"))
    for oid in (values.INT8, values.INT8S, values.TEXTS, values.JSONB):
        for is_binary in (False, True):
            with contextlib.suppress(SqlError):
                values.decode(data, oid, is_binary=is_binary)


def cron(data: bytes) -> None:
    """Parse a cron expression, and compute its next due time as the leader does."""
    try:
        schedule = parse_cron(data[:CRON_TEXT_MAX].decode("latin-1"))
    except ValueError:
        return
    schedules.following(schedule, NOW_MS, NOW_MS)


@functools.cache
def _principals() -> Principals:
    public = ec.generate_private_key(ec.SECP256R1()).public_key()
    key = jwt.get_algorithm_by_name("ES256").to_jwk(public, as_dict=True)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "a.json").write_text(json.dumps({"keys": [key]}), encoding="utf-8")
        issuers = JwtIssuers({"a": "a"}, "coterie", Path(folder))
    return Principals([b"secret"], is_on=True, issuers=issuers)


class _Client(Pipe):
    """Counts the responses instead of storing them."""

    writes = 0

    def write(self, data: bytes) -> None:
        self.writes += 1
        self.written += b"internal" if b'"code":"internal"' in data else b""

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass


def _send(settings: GatewaySettings, *parts: bytes) -> None:
    """Send data to a gateway. It fails neither with a response nor with an entry in its log."""

    async def send() -> None:
        # The clock stands still, so that slow steps cause no pauses.
        protocol = QuickGateway(LocalNode(), settings, clock=lambda: 0.0).accept()
        client = _Client(protocol)
        for part in parts:
            for at in range(0, len(part), 16 * KIB):
                protocol.data_received(part[at : at + 16 * KIB])
                writes = None
                while writes != client.writes:
                    writes = client.writes
                    await turns()
        client.close()
        await turns()
        assert not client.written

    with capture_logs() as entries:
        asyncio.run(send())
    assert not [entry for entry in entries if entry["log_level"] == "error"]


def http(data: bytes) -> None:
    """Send data to a gateway without access control."""
    _send(GatewaySettings(), data)


def stranger(data: bytes) -> None:
    """Send frames on a channel without a token."""
    _send(GatewaySettings(principals=_principals()), HANDSHAKE, data)


def websocket(data: bytes) -> None:
    """The frames do not depend on how the data is split."""
    results = []
    for parts in ([data], [data[: len(data) // 2], data[len(data) // 2 :]]):
        reader, found = FrameReader(1_000), []
        with contextlib.suppress(BadMessage):
            for part in parts:
                reader.feed(part)
                found += iter(reader.next, None)
        results.append(found)
    assert results[0] == results[1]


def channel(data: bytes) -> None:
    """Parse a message of a channel, as JSON and as CBOR."""
    for is_cbor in (False, True):
        with contextlib.suppress(BadMessage):
            assert all(
                item.fields is None or bytes(item.fields) for item in items.parse(data, is_cbor)
            )


def gob(data: bytes) -> None:
    """Read requests of net/rpc."""
    requests = RpcReader()
    with contextlib.suppress(BrokenStream):
        list(requests.feed(data))
        requests.end()


def beanstalkd(data: bytes) -> None:
    """The requests do not depend on how the data is split."""
    whole, halves = Parser(1_000), Parser(1_000)
    whole.feed(data)
    expected = list(iter(whole.next, None))
    found = []
    for part in (data[: len(data) // 2], data[len(data) // 2 :]):
        halves.feed(part)
        found += iter(halves.next, None)
    assert found == expected


def postgres(data: bytes) -> None:
    """Read messages; the first byte is 0 for those before the end of the start-up."""
    messages = wire.MessageReader()
    if data[:1] != b"\0":
        messages.started()
    messages.feed(data[1:])
    readers: Mapping[bytes, Callable[[bytes], object]] = {
        b"": wire.read_startup,
        b"P": lambda body: parse_sql(wire.read_parse(body).text),
        b"Q": lambda body: parse_sql(wire.FieldReader(body).text()),
        b"B": wire.read_bind,
        b"E": wire.read_execute,
        b"D": wire.read_named,
    }
    with contextlib.suppress(wire.Malformed, SqlError):
        while (message := messages.next()) is not None:
            if message.kind in readers:
                readers[message.kind](message.body)


def peers(data: bytes) -> None:
    """Receive the start of a handshake."""
    listener = Listener(admission("n2"), NONCE_L)
    with contextlib.suppress(HandshakeRefused):
        listener.receive(data)


TARGETS = {
    parse.__name__: Target(parse, bytes_max, Limit(*cpu_us), Limit(*memory))
    for parse, bytes_max, cpu_us, memory in (
        # Base, and cost per byte: about twice that of the most expensive known input.
        (api, MIB, (10_000, 5), (512 * KIB, 200)),
        (credentials, 16 * KIB, (2_000, 1), (64 * KIB, 80)),
        (forms, MIB, (8_000, 2), (256 * KIB, 160)),
        (sql, 4 * MIB, (1_000, 8), (32 * KIB, 400)),
        (cron, CRON_TEXT_MAX, (40_000, 0), (256 * KIB, 0)),
        (http, 64 * KIB, (15_000, 15), (512 * KIB, 40)),
        (stranger, MIB, (15_000, 5), (4 * MIB, 40)),
        (websocket, MIB, (500, 1.5), (16 * KIB, 40)),
        (channel, MIB, (2_000, 1.5), (128 * KIB, 160)),
        (gob, 2 * MIB, (1_000, 8), (64 * KIB, 100)),
        (beanstalkd, 64 * KIB, (500, 10), (16 * KIB, 100)),
        (postgres, MIB, (1_000, 8), (32 * KIB, 400)),
        (peers, 64 * KIB, (2_000, 0.1), (64 * KIB, 4)),
    )
}
