"""Send single requests to a cluster from asyncio.

`core.py` decides which node to ask, and whether to repeat a request. `transport.py` does the I/O.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Mapping
from pathlib import Path
from typing import Any, Protocol, Self, TypeVar, cast
from urllib.parse import urlencode

import aiohttp
import msgspec
from yarl import URL

from coterie.client.leases.keepalives import KeepaliveBatcher, Renewals, renewed_in
from coterie.client.leases.renewer import LOG, LeaseRenewer
from coterie.client.refusals import GrantEnded, IdempotencyKeyReused
from coterie.client.responses import (
    ClusterState,
    Leadership,
    LockGrant,
    LockState,
    OpenedSession,
    RenewedSession,
    RevokeStatus,
    TokenCheck,
)
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.backoff import Backoff
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.events import EventStream, WatchItem
from coterie.client.rpc.payloads import command_of
from coterie.client.rpc.retry import (
    CLUSTER,
    DEFAULT_ENDPOINTS,
    Call,
    ClientClosed,
    Endpoints,
    Policy,
    Request,
    Response,
    error_of,
    is_refused,
    new_key,
    parse_endpoints,
    path_of,
    problem_in,
    short_polls,
    value_of,
)
from coterie.client.rpc.transport import Subscriber, Transport, read_body
from coterie.errors import CoterieError, Indefinite, Refused, WrongCluster

# `_outcome` repeats an abandoned request with this wait, and pauses between two attempts.
OUTCOME_WAIT_MS = 500
OUTCOME_PAUSE_MS = 100
# Pause between attempts to close a session that was lost in an outage.
CLOSE_PAUSE_S = 1.0
# How long `close` waits for background tasks.
CLOSE_TIMEOUT_MS = 3_000

T = TypeVar("T")

# Objects of the parent process of a fork. Collecting them would warn that they were not closed.
_PARENTS: list[object] = []


class Closeable(Protocol):
    """Something that the client closes."""

    async def close(self) -> None:
        """Close it. Can be called again."""


class BaseClient:
    """The part of `Client` that sends single requests."""

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINTS,
        *,
        policy: Policy | None = None,
        timeout_ms: int = 10_000,
        clock: Callable[[], int] = now_ms,
        tls: ssl.SSLContext | str | Path | None = None,
        token: str | Path | None = None,
    ):
        text = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
        self._endpoints = Endpoints(parse_endpoints(text, is_secure=tls is not None))
        self._tls = ssl.create_default_context(cafile=tls) if isinstance(tls, str | Path) else tls
        self._token = token
        self._policy = Policy() if policy is None else policy
        self._timeout_ms = timeout_ms
        self._clock = clock
        self._pid = os.getpid()
        self._sessions: weakref.WeakSet[Closeable] = weakref.WeakSet()
        self._leases: weakref.WeakSet[LeaseRenewer] = weakref.WeakSet()
        self._comparison: asyncio.Task[None] | None = None
        self._background: set[asyncio.Task[Any]] = set()
        self._keepalives = KeepaliveBatcher(self._send_keepalives)
        self._own_transport: Transport | None = None
        self._closing: asyncio.Task[None] | None = None
        self._is_closed = False
        # Tasks that close sessions which could not be closed in time.
        self._late: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all sessions made by `session`, then all connections. Can be called again.

        Sessions opened by `open_session` stay open; close them with `close_session`. Requests in
        progress have a few seconds to finish. After that, every use of the client raises a
        `RuntimeError`.

        Examples:
            >>> await client.close()
            >>> session.state
            'free'
        """
        self._forget_parent()
        if self._closing is None:
            self._closing = asyncio.get_running_loop().create_task(self._close())
        # Continues if the caller is cancelled: other clients wait for what the sessions hold.
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        until_ms = self._clock() + CLOSE_TIMEOUT_MS
        try:
            closing = [session.close() for session in list(self._sessions)]
            await asyncio.gather(*closing, return_exceptions=True)
            while self._background and (left_ms := until_ms - self._clock()) > 0:
                await asyncio.wait(self._background, timeout=left_ms / 1_000)
        finally:
            self._is_closed = True
            left = [*self._background, *self._late, *self._keepalives.close()]
            for task in left:
                task.cancel()
            if self._own_transport is not None:
                await self._own_transport.close()
            await asyncio.gather(*left, return_exceptions=True)

    @property
    def clock(self) -> Callable[[], int]:
        """The clock of the client, in ms."""
        return self._clock

    # Sessions.

    async def open_session(
        self,
        *,
        ttl_ms: int,
        name: str | None = None,
        meta: Mapping[str, object] | None = None,
        timeout_ms: int | None = None,
    ) -> OpenedSession:
        """Open a session without renewing it. It expires `ttl_ms` after its last renewal.

        Examples:
            >>> opened = await client.open_session(ttl_ms=60_000, name="importer")
            >>> opened.expires_in_ms
            60000
        """
        body: dict[str, object] = {"ttl": f"{ttl_ms}ms"}
        if name is not None:
            body["name"] = name
        if meta is not None:
            body["meta"] = meta
        request = Request("POST", path_of("sessions"), body, key=new_key())
        response = await self.call(request, timeout_ms=timeout_ms)
        opened = value_of(response, OpenedSession)
        return msgspec.structs.replace(opened, sent_ms=response.first_sent_ms)

    async def keepalive(
        self, session: str, *, timeout_ms: int | None = None, policy: Policy | None = None
    ) -> RenewedSession:
        """Renew a session for its whole TTL.

        Raises:
            Refused: `session_expired` or `session_not_found`: everything it held is lost.
                `revoked`: nothing was renewed, because the session must release `grants` first.

        Examples:
            >>> renewed = await client.keepalive(session.id)
            >>> renewed.expires_in_ms
            10000
        """
        # Without a key: nodes of release 0.2.0 would answer a repeat from storage.
        request = Request("POST", path_of("sessions", session, "keepalive"), is_repeatable=True)
        response = await self.call(request, timeout_ms=timeout_ms, policy=policy)
        renewed = value_of(response, RenewedSession)
        return msgspec.structs.replace(renewed, sent_ms=response.last_sent_ms)

    async def _send_keepalives(
        self, sessions: list[str], timeout_ms: int, policy: Policy
    ) -> Renewals:
        """Renew sessions, and return the result for each."""
        if len(sessions) == 1:
            [session] = sessions
            return {session: await self.keepalive(session, timeout_ms=timeout_ms, policy=policy)}
        body = {"sessions": sessions}
        request = Request("POST", path_of("sessions", "keepalive"), body, is_repeatable=True)
        response = await self.call(request, timeout_ms=timeout_ms, policy=policy)
        return renewed_in(response.body, sessions, response.last_sent_ms)

    async def close_session(self, session: str, *, timeout_ms: int | None = None) -> None:
        """Close a session. The cluster releases everything it holds immediately.

        Examples:
            >>> opened = await client.open_session(ttl_ms=60_000)
            >>> await client.close_session(opened.session)
        """
        request = Request("DELETE", path_of("sessions", session), key=new_key())
        await self.call(request, timeout_ms=timeout_ms)

    async def revoke_session(
        self, session: str, *, reason: str | None = None, force: bool = False, wait_ms: int = 0
    ) -> RevokeStatus:
        """Make the client of a session stop and close it; it cannot be renewed any more.

        The other arguments are those of `revoke`.

        Examples:
            >>> opened = await client.open_session(ttl_ms=60_000)
            >>> await client.revoke_session(opened.session, force=True)
            RevokeStatus(ended=True, ends_within_ms=0)
        """
        return await self._revoke(
            path_of("sessions", session, "revoke"), wait_ms, reason=reason, force=force
        )

    async def _revoke(self, path: str, wait_ms: int, **fields: object) -> RevokeStatus:
        body = {name: value for name, value in fields.items() if value is not None}
        request = Request(
            "POST", path, {**body, "wait": f"{wait_ms}ms"}, key=new_key(), wait_ms=wait_ms
        )
        return value_of(await self.call(request), RevokeStatus)

    def _close_session_later(self, session: str) -> None:
        """Close a session as soon as a node responds.

        After an outage, other clients then do not have to wait for the end of its TTL.
        """
        task = asyncio.get_running_loop().create_task(self._close_late(session))
        self._late.add(task)
        task.add_done_callback(self._late.discard)

    async def _close_late(self, session: str) -> None:
        while not self._is_closed:
            try:
                await self.close_session(session)
                return
            except CoterieError as error:
                if is_refused(error):
                    return
            await asyncio.sleep(CLOSE_PAUSE_S)

    # Locks.

    async def acquire(
        self,
        session: str,
        name: str,
        *,
        wait_ms: int = 0,
        is_shared: bool = False,
        priority: int = 0,
        timeout_ms: int | None = None,
    ) -> LockGrant:
        """Acquire a lock for a session opened by `open_session`, waiting at most `wait_ms`.

        Raises:
            Refused: `lock_held` with the holder, or `session_expired`.

        Examples:
            >>> opened = await client.open_session(ttl_ms=60_000)
            >>> await client.acquire(opened.session, "orders", wait_ms=5_000)
            LockGrant(name='orders', token=..., mode='exclusive', session=...)
        """
        body: dict[str, object] = {"session": session, "wait": f"{wait_ms}ms"}
        if is_shared:
            body["mode"] = "shared"
        if priority:
            body["priority"] = priority
        path = path_of("locks", name, "acquire")
        request = Request("POST", path, body, key=new_key(), wait_ms=wait_ms)
        send = self._long_poll if wait_ms else self.call
        return value_of(await send(request, timeout_ms=timeout_ms), LockGrant)

    async def release(
        self, session: str, name: str, token: int, *, timeout_ms: int | None = None
    ) -> None:
        """Release a lock acquired by `acquire`.

        Raises:
            Refused: `stale_token` or `not_holder`: the session does not hold it with this token.

        Examples:
            >>> opened = await client.open_session(ttl_ms=60_000)
            >>> grant = await client.acquire(opened.session, "orders")
            >>> await client.release(opened.session, "orders", grant.token)
        """
        body = {"session": session, "token": token}
        request = Request("POST", path_of("locks", name, "release"), body, key=new_key())
        await self.call(request, timeout_ms=timeout_ms)

    async def revoke(
        self,
        name: str,
        token: int | None = None,
        *,
        reason: str | None = None,
        force: bool = False,
        wait_ms: int = 0,
    ) -> RevokeStatus:
        """Make the holders of a lock stop and release it. If they do not, their sessions expire.

        Args:
            token: only this grant; by default, all.
            reason: shown to the holder.
            force: take the lock at once. The holder may still be working, so there can be two.
            wait_ms: how long to wait for the end of the grants.

        Raises:
            StaleToken: the lock is held, but not with this token.

        Examples:
            >>> opened = await client.open_session(ttl_ms=60_000)
            >>> grant = await client.acquire(opened.session, "orders")
            >>> await client.revoke("orders", reason="deploy 812")
            RevokeStatus(ended=False, ends_within_ms=...)
        """
        path = path_of("locks", name, "revoke")
        return await self._revoke(path, wait_ms, token=token, reason=reason, force=force)

    async def check(self, name: str, token: int, *, timeout_ms: int | None = None) -> TokenCheck:
        """Return whether a fencing token belongs to a current grant of the lock.

        Examples:
            >>> async with session.lock("orders") as lock:
            ...     await client.check("orders", lock.token)
            TokenCheck(valid=True, current_token=...)
        """
        path = path_of("locks", name, "check")
        request = Request("POST", path, {"token": token}, is_repeatable=True)
        return value_of(await self.call(request, timeout_ms=timeout_ms), TokenCheck)

    async def lock(self, name: str, *, timeout_ms: int | None = None) -> LockState:
        """Return the holders and waiters of a lock. To acquire it, use `session.lock`.

        Examples:
            >>> await client.lock("orders")
            LockState(name='orders', holders=[], waiters=[])
        """
        request = Request("GET", path_of("locks", name))
        return value_of(await self.call(request, timeout_ms=timeout_ms), LockState)

    # The cluster.

    async def cluster(self, *, timeout_ms: int | None = None) -> ClusterState:
        """Return the state of the cluster, as the responding node sees it.

        Examples:
            >>> state = await client.cluster()
            >>> state.leader
            'n1'
        """
        request = Request("GET", path_of("cluster"))
        return value_of(await self.call(request, timeout_ms=timeout_ms), ClusterState)

    async def transfer(self, to: str | None = None, *, timeout_ms: int | None = None) -> Leadership:
        """Transfer the leadership to a node, or to the most suitable one.

        Raises:
            NodeNotFound: the cluster has no such node.

        Examples:
            >>> await client.transfer("n1")
            Leadership(leader='n1', term=...)
        """
        body: dict[str, object] = {} if to is None else {"to": to}
        request = Request("POST", path_of("cluster", "transfer"), body)
        return value_of(await self.call(request, timeout_ms=timeout_ms), Leadership)

    async def explain(
        self, session: str, want: str | None = None, *, timeout_ms: int | None = None
    ) -> dict[str, Any]:
        """Explain why a session has to wait: who blocks it, since when, and what would help.

        Args:
            session: id of the session.
            want: a path such as `/locks/orders`; by default, everything the session waits for.

        Examples:
            >>> async with client.session(name="importer") as other, other.lock("orders"):
            ...     await client.explain(session.id, "/locks/orders")
            {...'position': 1, ...'holders': [{'session': ...}], ...}
        """
        query = {"session": session} if want is None else {"session": session, "want": want}
        request = Request("GET", f"{path_of('explain')}?{urlencode(query)}")
        return (await self.call(request, timeout_ms=timeout_ms)).body

    async def batch(
        self,
        commands: Iterable[Mapping[str, object]],
        *,
        atomic: bool = False,
        timeout_ms: int | None = None,
    ) -> list[dict[str, Any]]:
        """Run several commands in one step.

        Args:
            commands: each is `{"call": "POST /v1/locks/orders/acquire", "session": …}`, with the
                fields of the request body next to `call`.
            atomic: run either all commands or none.

        Returns:
            `{"status", "body"}` of each command, in the same order.

        Raises:
            BatchRefused: the batch is atomic, and a command was refused.

        Examples:
            >>> puts = [{"call": "POST /v1/tubes/mail/jobs", "body": to} for to in ("ann", "bob")]
            >>> [result["status"] for result in await client.batch(puts)]
            [201, 201]
        """
        body = {"commands": [command_of(command) for command in commands], "atomic": atomic}
        request = Request("POST", path_of("batch"), body, key=new_key())
        response = await self.call(request, timeout_ms=timeout_ms)
        answers: list[dict[str, Any]] = response.body["answers"]
        return answers

    async def watch(
        self,
        *paths: str,
        session: str | None = None,
        after: int | None = None,
        silent_ms: int = 12_000,
    ) -> AsyncGenerator[WatchItem, None]:
        """Yield events as they happen. After a failure, the watch continues at another node.

        Args:
            paths: yield only events of these paths, such as `/locks/orders`. A path that ends with `/`
                or `*` is a prefix, such as `/locks/` or `/locks/ord*`.
            session: yield only events of this session.
            after: log position after which to start; by default, now.
            silent_ms: time without data after which the connection counts as broken. Nodes send a
                comment every 5 s.

        Yields:
            `Event`, or `Resync` if events were lost, as after a restore: then read the current state
            again.

        Raises:
            Refused: the request is invalid.

        Examples:
            >>> token = await session.lock("orders").acquire()
            >>> async for event in client.watch("/locks/", after=0):
            ...     print(event.what, event.path)
            ...     break
            granted /locks/orders
        """
        query = [("path", path) for path in paths]
        if session is not None:
            query.append(("session", session))
        stream = EventStream(after, nodes=len(self._endpoints))
        backoff = Backoff(self._policy.pause_first_ms, self._policy.pause_most_ms)
        cluster = self._endpoints.cluster
        replacements = cluster.replacements
        while True:
            await self._find_node()
            if replacements != cluster.replacements:
                replacements = cluster.replacements
                stream.restart()
            expected = {} if cluster.id is None else {CLUSTER: cluster.id}
            position = [("after", stream.after)] if stream.after is not None else []
            endpoint = self._endpoints.current
            url = URL(
                f"{endpoint}{path_of('watch')}?{urlencode([*query, *position])}", encoded=True
            )
            timeout = aiohttp.ClientTimeout(
                sock_connect=self._policy.connect_ms / 1_000, sock_read=silent_ms / 1_000
            )
            transport = self._transport()
            polls, watch, began = transport.polls[endpoint], object(), transport.loop.time()
            try:
                async with asyncio.timeout(self._policy.attempt_ms / 1_000):
                    opening = await transport.pool().get(
                        url,
                        headers=authorization(self._token) | expected,
                        timeout=timeout,
                        allow_redirects=False,
                    )
                async with opening as response:
                    polls[watch] = response.close
                    if not cluster.accepts(response.headers.get(CLUSTER)):
                        await self._compare_endpoints()
                    elif response.status != 200:
                        body = await read_body(response)
                        error = error_of(response.status, problem_in(body), endpoint)
                        if not error.retryable and not isinstance(error, WrongCluster):
                            raise error
                    else:
                        backoff = Backoff(self._policy.pause_first_ms, self._policy.pause_most_ms)
                        stream.connected()
                        while not stream.is_over and (data := await response.content.readany()):
                            for item in stream.feed(data):
                                yield item
            except TimeoutError:
                transport.node_is_silent(endpoint, began)
            except (aiohttp.ClientError, OSError):
                # The next node continues after the last event.
                pass
            finally:
                polls.pop(watch, None)
            self._endpoints.failed(endpoint)
            await asyncio.sleep(backoff.next_ms() / 1_000)

    # Requests.

    async def call(
        self, request: Request, *, timeout_ms: int | None = None, policy: Policy | None = None
    ) -> Response:
        """Send any request, and repeat it after failures if that is safe.

        Args:
            request: the request, such as `Request("GET", path_of("locks", "orders"))`.
            timeout_ms: time limit of the whole call, without the request's own `wait_ms`.
            policy: retry policy of this call, instead of the client's.

        Examples:
            >>> from coterie.client.rpc.retry import Request
            >>> response = await client.call(Request("GET", "/v1/locks?prefix=orders"))
            >>> response.body["locks"]
            []
        """
        policy = self._policy if policy is None else policy
        cluster = self._endpoints.cluster
        replacements = cluster.replacements
        if cluster.needs_comparison and not request.is_read:
            await self._compare_endpoints()
        backoff = Backoff(policy.pause_first_ms, policy.pause_most_ms)
        limit_ms = self._timeout_ms if timeout_ms is None else timeout_ms
        deadline_ms = self._clock() + limit_ms + request.wait_ms
        is_repeated = False
        while True:
            if not self._endpoints.has_answered and not request.may_overlap:
                await self._find_node()
            cluster.check(request, replacements)
            call = Call(request, self._endpoints, policy, backoff, deadline_ms)
            try:
                return await self._transport().run(call, request)
            except CoterieError as error:
                if error.code != WrongCluster.code:
                    raise
                await self._compare_endpoints()
                if is_repeated or not error.definite:
                    raise
                is_repeated = True

    async def _compare_endpoints(self) -> None:
        """Ask all endpoints for their cluster. Calls at the same time share the requests."""
        transport = self._transport()
        if self._comparison is None or self._comparison.done():
            self._comparison = self._in_background(self._compare(transport))
        await asyncio.wait({self._comparison})

    async def _compare(self, transport: Transport) -> None:
        results = await transport.send_all(self._endpoints.probes(self._clock()))
        # No `await` from here on: everything is lost before a request goes to the new cluster.
        if (why := self._endpoints.compare(results)) is None:
            return
        LOG.info("%s", why)
        for endpoint in results:
            # A watch or a waiting request may still be open at a node of the old cluster.
            transport.node_is_silent(endpoint, transport.loop.time())
        for task in self._late:
            task.cancel()
        for renewer in list(self._leases):
            if not renewer.is_stopped:
                renewer.was_refused = True
                renewer.lose(why)

    def _lose_with_cluster(self, renewer: LeaseRenewer) -> None:
        """End this lease if the cluster is replaced."""
        self._leases.add(renewer)

    async def _long_poll(
        self,
        request: Request,
        *,
        timeout_ms: int | None = None,
        on_unknown: Callable[[Request], object] | None = None,
    ) -> Response:
        """Send a request with a long wait as several requests with short waits.

        Networks close connections that are silent for long. The queue position is kept in between.

        Args:
            timeout_ms: time limit of each request, without its wait.
            on_unknown: called with the last request if its outcome is unknown.
        """
        polls = short_polls(request, self._clock)
        poll = next(polls)
        while True:
            try:
                response = await self.call(poll, timeout_ms=timeout_ms)
            except (asyncio.CancelledError, Indefinite):
                if on_unknown is not None:
                    on_unknown(poll)
                raise
            except Refused as error:
                poll = polls.throw(error)
                continue
            try:
                poll = polls.send(response)
            except StopIteration as end:
                return cast("Response", end.value)

    async def _outcome(self, request: Request) -> Response | None:
        """Return the response to an abandoned request that could wait, or None if it was refused.

        Repeats the request until the outcome is known or the cluster is replaced; the caller sets a time
        limit.

        Raises:
            GrantEnded: it was granted, and the grant has ended.
        """
        assert request.body is not None
        # The same key without a wait. This settles a key whose request left the queue when we closed the
        # connection. If the request has an outcome or still waits, the key belongs to another body.
        probe = msgspec.structs.replace(request, body={**request.body, "wait": "0s"}, wait_ms=0)
        again = msgspec.structs.replace(request, wait_ms=0)
        cluster = self._endpoints.cluster
        replacements = cluster.replacements
        while cluster.replacements == replacements:
            try:
                return await self.call(probe, timeout_ms=self._timeout_ms)
            except IdempotencyKeyReused:
                pass
            except GrantEnded:
                raise
            except CoterieError as error:
                if is_refused(error):
                    return None
                await asyncio.sleep(OUTCOME_PAUSE_MS / 1_000)
                continue
            try:
                return await self.call(again, timeout_ms=OUTCOME_WAIT_MS)
            except GrantEnded:
                raise
            except CoterieError as error:
                if is_refused(error):
                    return None
                # It still waits. It leaves the queue now, because the connection was closed.
                continue
        return None

    def _in_background(self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine in a task; `close` waits for it."""
        task = asyncio.get_running_loop().create_task(coroutine)
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        return task

    def _close_at_end(self, session: Closeable) -> None:
        """Close this session when the client is closed."""
        self._sessions.add(session)

    def _subscribe(self, id: str, session: Subscriber) -> None:
        """Pass the pushes of a session to it."""
        self._transport().subscribers[id] = session

    def _keepalive_batcher(self) -> KeepaliveBatcher:
        self._forget_parent()
        return self._keepalives

    async def _find_node(self) -> None:
        """Skip nodes that do not respond, before a request that is sent to one node only."""
        if not self._endpoints.has_answered and len(self._endpoints) > 1:
            once = msgspec.structs.replace(self._policy, attempts_max=len(self._endpoints))
            with contextlib.suppress(CoterieError):
                await self.call(
                    Request("GET", "/livez"), timeout_ms=self._policy.connect_ms, policy=once
                )

    def _forget_parent(self) -> None:
        """In a forked process, replace connections and tasks: they belong to the parent process."""
        if os.getpid() != self._pid:
            _PARENTS.append(
                (self._own_transport, self._background, self._keepalives, self._closing)
            )
            self._own_transport, self._background, self._closing = None, set(), None
            self._leases, self._comparison = weakref.WeakSet(), None
            self._keepalives = KeepaliveBatcher(self._send_keepalives)
            self._pid = os.getpid()

    def _transport(self) -> Transport:
        """Return the connections.

        Raises:
            ClientClosed: the client was closed.
            RuntimeError: the client belongs to another event loop.
        """
        self._forget_parent()
        if self._is_closed:
            raise ClientClosed
        if self._own_transport is None:
            self._own_transport = Transport(self._endpoints, self._clock, self._tls, self._token)
        elif self._own_transport.loop is not asyncio.get_running_loop():
            raise RuntimeError(
                "the client belongs to another event loop; create one client per event loop"
            )
        return self._own_transport
