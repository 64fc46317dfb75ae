"""Clients that record their requests and responses.

A client only classifies a response: the request was executed (ok), certainly not executed (fail),
or this is unknown (info). The workload chooses the requests, their times and their nodes.

In the history, a client is a process: it performs one operation at a time, and gets a new number
after an operation that ended as info. Several clients can share a slot, and its connections to each
node. Every second slot uses the channel while it is open, and the others always use HTTP.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Container, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

import aiohttp
import msgspec
from msgspec.structs import replace
from yarl import URL

from jepsen.arena import Arena
from jepsen.channel import Channel
from jepsen.history import Type

CONNECT_S: Final = 1.0
TIMEOUT_S: Final = 3.0
"""Time limit for one attempt, without its wait."""

AVOID_S: Final = 1.0
"""Time for which a failed node is not used, if there is another one."""

_MAYBE_LATER: Final = frozenset({408, 429, 502, 503, 504})


class Ask(msgspec.Struct, frozen=True):
    """A request that can be sent to any node.

    Attributes:
        path: with quoted segments, and the query.
        key: Idempotency-Key, the same for all attempts.
        wait_ms: time for which the cluster may delay the response.
        headers: further header fields.
        is_read: the request changes nothing, so a missing response leaves nothing open.
    """

    method: str
    path: str
    body: Mapping[str, Any] | None = None
    key: str | None = None
    wait_ms: int = 0
    headers: Mapping[str, str] = {}
    is_read: bool = False


class Reply(msgspec.Struct, frozen=True):
    """The result of a request.

    Attributes:
        outcome: OK, FAIL or INFO.
        status: HTTP status; 0 without a response.
        body: decoded JSON, or None.
        error: code of the problem document, or of the connection error.
        index: log position that the response reflects, or None.
        node: the last node that was used.
    """

    outcome: Type
    status: int = 0
    body: Any = None
    error: str = ""
    index: int | None = None
    node: str = ""

    @property
    def is_ok(self) -> bool:
        """Return whether the request was successful."""
        return self.outcome is Type.OK


class Event(NamedTuple):
    """A message of a stream; `what` is empty if it only contains a position."""

    what: str
    id: int | None
    data: Any


def meaning(status: int, raw: bytes, node: str, index: str = "") -> Reply:
    """Classify an HTTP response.

    Any response other than a success or a problem document may come from a proxy, so the outcome is
    unknown.
    """
    body: Any = None
    try:
        body = msgspec.json.decode(raw) if raw else None
    except msgspec.DecodeError:
        return Reply(Type.INFO, status, None, "bad_answer", None, node)
    at = int(index) if index.isdecimal() else None
    if 200 <= status < 300:
        return Reply(Type.OK, status, body, "", at, node)
    if not isinstance(body, dict) or not isinstance(body.get("code"), str):
        return Reply(Type.INFO, status, body, f"http_{status}", at, node)
    outcome = Type.FAIL if body.get("definite") is True else Type.INFO
    return Reply(outcome, status, body, body["code"], at, node)


class Links:
    """The connections of all slots. Leaving the context closes them.

    Args:
        arena: contains the addresses of the nodes.
        reply_filter: may change every response. Used by tests that simulate errors, not by runs.
    """

    def __init__(self, arena: Arena, reply_filter: Callable[[Ask, Reply], Reply] | None = None):
        self.arena = arena
        self._reply_filter = reply_filter
        self._pools: dict[int, aiohttp.ClientSession] = {}
        self._channels: dict[tuple[int, str], Channel] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await asyncio.gather(*(channel.close() for channel in self._channels.values()))
        for pool in self._pools.values():
            await pool.close()

    def client(self, slot: int, name: str) -> Client:
        """Return a new process in a slot; the name is part of its random seed."""
        return Client(self, slot % self.arena.slots, name)

    async def send(self, slot: int, node: str, ask: Ask, timeout_s: float = TIMEOUT_S) -> Reply:
        """Send a request once and return the result. Network errors are not raised."""
        reply = await self._send(slot, node, self._with_secrets(ask), timeout_s)
        if isinstance(body := reply.body, dict) and body.keys() >= {"id", "session"}:
            self.arena.secrets.setdefault(body["id"], body["session"])
            body["session"] = body.pop("id")
        return reply if self._reply_filter is None else self._reply_filter(ask, reply)

    def _with_secrets(self, ask: Ask) -> Ask:
        """Return the request with secrets in place of the ids in its body."""
        if ask.body is None:
            return ask
        body, secrets = dict(ask.body), self.arena.secrets
        if "session" in body:
            body["session"] = secrets.get(body["session"], body["session"])
        if "sessions" in body:
            body["sessions"] = [secrets.get(id, id) for id in body["sessions"]]
        return replace(ask, body=body)

    async def _send(self, slot: int, node: str, ask: Ask, timeout_s: float) -> Reply:
        data = None if ask.body is None else msgspec.json.encode(ask.body)
        timeout = aiohttp.ClientTimeout(
            total=timeout_s + ask.wait_ms / 1_000, sock_connect=CONNECT_S
        )
        try:
            if slot % 2 and (channel := self.channel(slot, node)).is_open:
                headers = {name.lower(): value for name, value in ask.headers.items()}
                async with asyncio.timeout(timeout.total):
                    status, body, at = await channel.call(
                        f"{ask.method} {ask.path}", ask.body, ask.key, headers
                    )
                return meaning(status, msgspec.json.encode(body), node, str(at))
            async with self.pool(slot).request(
                ask.method,
                URL(self.arena.url(slot, node) + ask.path, encoded=True),
                data=data,
                headers=_headers(ask),
                timeout=timeout,
                allow_redirects=False,
            ) as response:
                raw = await response.read()
                index = response.headers.get("Coterie-Index", "")
                return meaning(response.status, raw, node, index)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
            # The connection failed, so nothing was sent.
            return Reply(Type.FAIL, error="unreachable", node=node)
        except TimeoutError:
            return Reply(Type.INFO, error="late", node=node)
        except (aiohttp.ClientError, OSError):
            return Reply(Type.INFO, error="lost", node=node)

    @asynccontextmanager
    async def stream(
        self, slot: int, node: str, path: str, *, last_id: int | None = None
    ) -> AsyncIterator[AsyncIterator[Event]]:
        """Return server-sent events until one side closes the stream.

        Raises:
            aiohttp.ClientError, OSError, TimeoutError: the stream could not be opened, was
                interrupted, or was silent, although a node sends something every few seconds.
        """
        headers = {"Accept": "text/event-stream"}
        if last_id is not None:
            headers["Last-Event-ID"] = str(last_id)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=20.0)
        async with self.pool(slot).get(
            URL(self.arena.url(slot, node) + path, encoded=True), headers=headers, timeout=timeout
        ) as response:
            if response.status != 200:
                raise aiohttp.ClientError(f"no stream, but status {response.status}")
            yield _events(response)

    def channel(self, slot: int, node: str) -> Channel:
        """Return the channel of a slot to a node."""
        if (slot, node) not in self._channels:
            self._channels[slot, node] = Channel(self.pool(slot), self.arena.url(slot, node))
        return self._channels[slot, node]

    def pool(self, slot: int) -> aiohttp.ClientSession:
        """Return the connections of a slot."""
        if slot not in self._pools:
            pool = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
            # aiohttp would repeat a DELETE or PUT by itself, and report only the second attempt.
            pool._retry_connection = False
            self._pools[slot] = pool
        return self._pools[slot]


class Client:
    """A client process.

    Attributes:
        process: its current number.
        slot: the slot whose links it uses.
        rng: its own random numbers.
        node: the last node that it used.
    """

    def __init__(self, links: Links, slot: int, name: str):
        self.links = links
        self.arena = links.arena
        self.slot = slot
        self.name = name
        self.rng = self.arena.rng_for(name)
        self.process = self.arena.recorder.process()
        self.node = self.rng.choice(self.arena.nodes)
        self._holds = 0
        self._avoided: dict[str, float] = {}

    def new_hold(self) -> int:
        """Return the number for the next hold of this client's session."""
        self._holds += 1
        return self._holds

    def new_key(self) -> str:
        """Return a new Idempotency-Key."""
        return f"{self.rng.getrandbits(128):032x}"

    def pick(self, but: Container[str] = ()) -> str:
        """Return a random node, if possible none that has just failed or is in `but`."""
        now = time.monotonic()
        nodes = self.arena.nodes
        fit = [node for node in nodes if self._avoided.get(node, 0.0) <= now]
        fit = [node for node in fit or nodes if node not in but] or fit or list(nodes)
        return self.rng.choice(fit)

    async def do(
        self,
        f: str,
        key: str,
        value: Mapping[str, Any],
        ask: Ask,
        *,
        at: str | None = None,
        retry_s: float = 0.0,
        timeout_s: float = TIMEOUT_S,
        unrecorded: Container[str] = (),
    ) -> Reply:
        """Perform and record one operation.

        Args:
            f: see `Line`; also `key` and `value`, which belongs to the invoke.
            ask: the request.
            at: the node; by default a random one.
            retry_s: time for which the request is repeated at other nodes while its outcome is
                unknown or it failed; it remains one operation. Only for reads, requests with an
                Idempotency-Key, and requests that may take effect twice.
            timeout_s: time limit for one attempt, without its wait.
            unrecorded: members of the response that are not recorded.
        """
        recorder = self.arena.recorder
        self.node = at or self.pick()
        named = dict(value) if ask.key is None else {**value, "request_id": ask.key}
        recorder.note(self.process, Type.INVOKE, f, key, named, node=self.node)
        try:
            reply, attempts = await self._attempts(ask, retry_s, timeout_s)
        except asyncio.CancelledError:
            self._end(Type.INFO, f, key, error="hung_up")
            raise
        kind = reply.outcome
        if kind is Type.INFO and ask.is_read:
            # A read without a response leaves nothing open.
            kind = Type.FAIL
        result = None
        if kind is not Type.INFO and isinstance(reply.body, dict):
            result = {name: part for name, part in reply.body.items() if name not in unrecorded}
        if reply.is_ok:
            result = result or {}
            if reply.index is not None:
                result["index"] = reply.index
            if attempts > 1:
                result["attempts"] = attempts
        self._end(kind, f, key, result, error=reply.error)
        return reply

    async def do_many(
        self,
        f: str,
        key: str,
        values: Sequence[Mapping[str, Any]],
        ask: Ask,
        *,
        retry_s: float = 0.0,
    ) -> list[Any]:
        """Perform one request whose response has `answers`, and record an operation for each of its parts.

        Returns:
            the responses to the parts that have succeeded.
        """
        recorder, self.node = self.arena.recorder, self.pick()
        processes = [recorder.process() for _ in values]
        for process, value in zip(processes, values, strict=True):
            recorder.note(process, Type.INVOKE, f, key, value, node=self.node)
        ends: list[tuple[Type, Any, str]] = [(Type.INFO, None, "hung_up")] * len(values)
        try:
            reply, _ = await self._attempts(ask, retry_s, TIMEOUT_S)
            ends = [(reply.outcome, None, reply.error)] * len(values)
            if reply.is_ok:
                ends = [
                    (Type.OK, one["body"] | {"index": reply.index}, "")
                    if one["status"] < 300
                    else (Type.FAIL, one["body"], one["body"]["code"])
                    for one in reply.body["answers"]
                ]
        finally:
            for process, (kind, result, error) in zip(processes, ends, strict=True):
                recorder.note(process, kind, f, key, result, node=self.node, error=error)
        return [result for kind, result, _ in ends if kind is Type.OK]

    async def pages(
        self, f: str, key: str, asks: Iterable[Ask], member: str, *, retry_s: float = 0.0
    ) -> list[Any] | None:
        """Read several lists with all their pages as one operation; they do not reflect a single
        moment.

        Args:
            f, key: see `Line`.
            asks: the requests for the first pages.
            member: name of the list in a page.
            retry_s: for each page.
        Returns:
            all items; None if a page could not be read.
        """
        recorder = self.arena.recorder
        self.node = self.pick()
        recorder.note(self.process, Type.INVOKE, f, key, {}, node=self.node)
        found: list[Any] = []
        for ask in asks:
            after: str | None = None
            while True:
                page = ask if after is None else replace(ask, path=f"{ask.path}&after={after}")
                reply, _ = await self._attempts(page, retry_s, TIMEOUT_S)
                if not reply.is_ok:
                    self._end(Type.FAIL, f, key, error=reply.error)
                    return None
                found += reply.body[member]
                after = reply.body.get("next")
                if after is None:
                    break
        self._end(Type.OK, f, key, {member: found})
        return found

    async def pause(self, seconds: float) -> None:
        """Wait for a while, even after the end of the run."""
        await asyncio.sleep(seconds)

    def note(self, f: str, key: str, value: Any, result: Any, error: str = "") -> None:
        """Record an immediate operation on a local object: ok, or refused with `error`."""
        self.arena.recorder.note(self.process, Type.INVOKE, f, key, value)
        kind = Type.FAIL if error else Type.OK
        self.arena.recorder.note(self.process, kind, f, key, result, error=error)

    def _end(self, kind: Type, f: str, key: str, value: Any = None, error: str = "") -> None:
        recorder = self.arena.recorder
        recorder.note(self.process, kind, f, key, value, node=self.node, error=error)
        if kind is Type.INFO:
            self.process = recorder.process()

    async def _attempts(self, ask: Ask, retry_s: float, timeout_s: float) -> tuple[Reply, int]:
        until = time.monotonic() + retry_s + ask.wait_ms / 1_000
        is_open = False
        pause_s = 0.05
        tried: set[str] = set()
        attempts = 0
        while True:
            attempts += 1
            reply = await self.links.send(self.slot, self.node, ask, timeout_s)
            if not is_unsettled(reply):
                if is_open and (not _is_from_machine(reply) or _hold_is_over(ask, reply)):
                    reply = replace(reply, outcome=Type.INFO)
                return reply, attempts
            self._avoided[self.node] = time.monotonic() + AVOID_S
            is_open = is_open or reply.outcome is Type.INFO
            tried.add(self.node)
            if len(tried) >= len(self.arena.nodes):
                tried.clear()
                await asyncio.sleep(pause_s * (0.5 + self.rng.random()))
                pause_s = min(2 * pause_s, 1.0)
            if not retry_s or time.monotonic() >= until:
                outcome = Type.INFO if is_open else Type.FAIL
                return replace(reply, outcome=outcome), attempts
            self.node = self.pick(tried)


def is_unsettled(reply: Reply) -> bool:
    """Return whether another attempt may have another result: the response is missing, or is an
    error of the node.
    """
    if reply.outcome is Type.OK:
        return False
    return reply.status == 0 or reply.outcome is Type.INFO or reply.status in _MAYBE_LATER


def _is_from_machine(reply: Reply) -> bool:
    """Return whether the state machine has responded, whose outcome applies to all attempts.

    Source: rule C4 in `docs/pages/reference/clients.md`.
    """
    return reply.is_ok or (reply.status in {404, 409, 410} and reply.error != "wrong_cluster")


def _hold_is_over(ask: Ask, reply: Reply) -> bool:
    """Return whether a hold has ended. The response does not say whether it was granted before."""
    return "hold" in (ask.body or ()) and reply.error in {
        "session_expired",
        "hold_ended",
        "revoked",
    }


def _headers(ask: Ask) -> dict[str, str]:
    headers = {"Accept": "application/json", **ask.headers}
    if ask.body is not None:
        headers["Content-Type"] = "application/json"
    if ask.key is not None:
        headers["Idempotency-Key"] = ask.key
    return headers


async def _events(response: aiohttp.ClientResponse) -> AsyncIterator[Event]:
    fields: dict[str, str] = {}
    async for raw in response.content:
        line = raw.decode().rstrip("\r\n")
        if line:
            name, _, value = line.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        if "id" in fields or "data" in fields:
            id = int(fields["id"]) if "id" in fields else None
            data = msgspec.json.decode(fields["data"]) if "data" in fields else None
            yield Event(fields.get("event", ""), id, data)
        fields.clear()
