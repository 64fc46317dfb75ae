"""The production client in the simulator: it opens and renews sessions.

Only the connection to a node and the event loop are simulated. `coterie.client` decides what to
send and repeat, and `coterie.gateway` creates the responses.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import unquote

import msgspec

from coterie.api.schema.base import Command
from coterie.api.sessions import CloseSession, KeepAlive, KeepAliveMany, OpenSession
from coterie.client.rpc import retry
from coterie.client.rpc.backoff import Backoff
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import Request, Response
from coterie.client.rpc.retry import Policy
from coterie.gateway.replies import from_outcome
from coterie.gateway.replies.base import Problem, encode, from_error
from coterie.node.pending import RequestAnswered, RequestFailed
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.world import Call, World

T = TypeVar("T")

LOST_SHARE = 0.1
"""Requests whose response never arrives."""


@dataclass(slots=True)
class Until:
    """An effect: start an operation; its result is the value that it passes to its argument."""

    start: Callable[[Callable[[Any], None]], None]

    def __await__(self) -> Generator[Until, Any, Any]:
        return (yield self)


def driven(coroutine: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
    """Run a coroutine of the client that awaits only `Until`."""
    value = None
    while True:
        try:
            effect = coroutine.send(value)
        except StopIteration as end:
            result: T = end.value
            return result
        value = yield effect


class SdkConnection(Connection):
    """A connection that sends its requests to simulated nodes.

    Args:
        new_key: returns a random Idempotency-Key, which depends only on the seed.
    """

    def __init__(self, world: World, rng: random.Random, lane: int, new_key: Callable[[], str]):
        self.world = world
        self.rng = rng
        self.lane = lane
        self._new_key = new_key
        nodes = rng.sample(world.names, len(world.names))
        offset_ms = rng.randrange(10**9)
        super().__init__(
            [f"{node}:1" for node in nodes],
            policy=retry.Policy(attempt_ms=rng.choice((500, 5_000))),
            clock=lambda: offset_ms + world.now_us // MS,
        )
        self._endpoints.reorder(self._endpoints)  # The order depends only on the seed.

    async def call(
        self,
        request: Request,
        *,
        timeout_ms: int | None = None,
        policy: Policy | None = None,
        **_: object,
    ) -> Response:
        """Send a request like the production client."""
        if request.key is not None:
            request = msgspec.structs.replace(request, key=self._new_key())
        policy = policy or self._policy
        backoff = Backoff(policy.pause_first_ms, policy.pause_most_ms, self.rng)
        deadline_ms = self.clock() + (timeout_ms or self.timeout_ms)
        call = retry.Call(request, self._endpoints, policy, deadline_ms, backoff)
        command = _command_of(request, f"{self.rng.getrandbits(64):x}")
        end = await Until(lambda resume: Calling(self, call, command, request.key, resume).start())
        if isinstance(end, retry.Failed):
            raise end.error
        answer: Response = end.response
        return answer


class Calling:
    """The attempts of a call."""

    def __init__(
        self,
        client: SdkConnection,
        call: retry.Call,
        command: Command,
        key: str | None,
        resume: Callable[[Any], None],
    ) -> None:
        self._client = client
        self._world = client.world
        self._call = call
        self._command = command
        self._key = key
        self._resume = resume
        self._attempts: dict[str, Call] = {}
        self._steps = 0
        self._is_over = False

    def start(self) -> None:
        self._take(self._call.begin(self._client.clock()))

    def _take(self, step: retry.Step) -> None:
        self._steps += 1
        if isinstance(step, retry.Done | retry.Failed):
            self._is_over = True
            for endpoint, attempt in self._attempts.items():
                self._host(endpoint).abandon(attempt)
            self._attempts.clear()
            self._resume(step)
            return
        if isinstance(step, retry.Send):
            self._send(step)
        if step.pause_ms is not None:
            self._after(step.pause_ms * MS, self._pause_ended, self._steps)

    def _pause_ended(self, steps: int) -> None:
        if steps == self._steps:
            self._take(self._call.resumed(self._client.clock()))

    def _send(self, sent: retry.Send) -> None:
        now_us = self._world.now_us

        def on_done(reply: RequestAnswered | RequestFailed | None) -> None:
            is_lost = not self._world.is_calm and self._client.rng.random() < LOST_SHARE
            if self._attempts.get(sent.endpoint) is attempt and not is_lost:
                del self._attempts[sent.endpoint]
                self._take(self._answered(sent, reply))

        def on_late() -> None:
            if self._attempts.get(sent.endpoint) is attempt:
                del self._attempts[sent.endpoint]
                host.abandon(attempt)
                self._take(self._call.failed(sent, "late", "no answer", self._client.clock()))

        def on_refused() -> None:
            # Another node may have responded meanwhile.
            if not self._is_over:
                self._take(self._call.failed(sent, "unsent", "refused", self._client.clock()))

        attempt = Call(
            what=self._command,
            key=self._key,
            timeout_ms=sent.timeout_ms,
            on_done=on_done,
            began_us=now_us,
            due_us=now_us + sent.timeout_ms * MS * 5 // 4 + 4 * SECOND,
        )
        host = self._host(sent.endpoint)
        if host.ask(attempt):
            self._attempts[sent.endpoint] = attempt
            self._after(sent.timeout_ms * MS, on_late)
        else:
            self._after(MS, on_refused)

    def _answered(
        self, sent: retry.Send, reply: RequestAnswered | RequestFailed | None
    ) -> retry.Step:
        now_ms = self._client.clock()
        if reply is None:
            return self._call.failed(sent, "lost", "connection closed", now_ms)
        try:
            if isinstance(reply, RequestFailed):
                raise from_error(reply.error)
            assert reply.outcome is not None
            answer = from_outcome(reply.outcome)
        except Problem as problem:
            body = encode(problem.document(), wants_cbor=False)
            return self._call.answered(sent, problem.status, problem.headers, body, now_ms)
        body = b"" if answer.body is None else encode(answer.body, wants_cbor=False)
        return self._call.answered(sent, answer.status, {}, body, now_ms)

    def _host(self, endpoint: str) -> Any:
        return self._world.hosts[endpoint.removeprefix("http://").removesuffix(":1")]

    def _after(self, delay_us: int, callback: Callable[..., None], *args: Any) -> None:
        self._world.after(delay_us, callback, *args, lane=self._client.lane)


def _command_of(request: Request, nonce: str) -> Command:
    """Execute a request about sessions as the HTTP server does."""
    body: Any = request.body or {}
    parts = [unquote(part) for part in request.path.split("/")[3:]]
    if parts[1:] == ["close"]:
        return CloseSession(parts[0])
    if not parts:
        return OpenSession(nonce, int(body["ttl"].removesuffix("ms")), name=body["name"])
    if parts == ["keepalive"]:
        return KeepAliveMany(tuple(body["sessions"]))
    return KeepAlive(parts[0])
