"""The asyncio client.

    async with Client("http://n1:7101,http://n2:7102") as client:
        async with client.session(ttl="10s") as session:
            async with session.lock("orders", wait="30s") as lock:
                ...                              # send lock.token with every write

The objects returned by `session`, `fifo`, `room`, `tube`, `runner` and so on renew, wait and release by
themselves. The other methods (`open_session`, `acquire`, …) send one request each, for programs that
manage sessions themselves.

All methods raise the errors of `coterie.errors`: `Refused` if the cluster has refused a request, another
`Definite` error if the request certainly had no effect, and an `Indefinite` error if it may have had one.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Mapping
from typing import Any, Literal

from coterie.api.schema.durations import Length
from coterie.client.fifos import Fifo
from coterie.client.jobs import Job, OnError, Tube, Worker
from coterie.client.leases.renewer import OnState
from coterie.client.rooms import Room
from coterie.client.rpc.connection import BaseClient
from coterie.client.semaphores import Resource, Semaphore
from coterie.client.session import Session
from coterie.client.tasks import Pool, Runner, Task
from coterie.client.workers.attempts import MAX_FAILURES
from coterie.client.workers.elections import Election
from coterie.client.workers.service import Handler


class Client(BaseClient):
    """A client of one cluster. Use it as a context manager, or call `close`.

    Args:
        endpoints: addresses of the nodes, as `host:port` or URLs, in a list or separated by commas.
        policy: retry policy.
        timeout_ms: default time limit of a call, without the time that it waits in a queue.
        clock: a monotonic clock in ms.
        tls: for HTTPS: a file with trusted certificate authorities (PEM), or an SSL context, for example
            with a client certificate. `host:port` then means HTTPS, and HTTP is rejected. Without it,
            `https://` endpoints are verified against the system's certificate authorities.
        token: access token, or a `Path` of a file that contains it; by default, that of the environment
            variable COTERIE_ACCESS_TOKEN, or of the file in COTERIE_ACCESS_TOKEN_FILE.

    Raises:
        ValueError: an endpoint is invalid, or there is none.
        OSError: the file of certificate authorities cannot be read (`ssl.SSLError`: it has none).

    A client belongs to the event loop in which it is first used.

    Examples:
        >>> async with Client("http://127.0.0.1:7101,http://127.0.0.1:7102") as client:
        ...     async with client.session() as session, session.lock("orders") as lock:
        ...         print(lock.state)
        held
    """

    def session(
        self,
        *,
        ttl: Length = "10s",
        name: str | None = None,
        meta: Mapping[str, object] | None = None,
        owner: asyncio.Task[Any] | threading.Thread | Literal["process"] | None = None,
        on_state: OnState | None = None,
        resume: str | None = None,
    ) -> Session:
        """Return a session, to be opened by `async with` or `open`. It is renewed automatically.

        Args:
            ttl: the cluster ends the session this long after its last renewal.
            name: name of the session; other clients see it.
            meta: further data about the session; other clients see it.
            owner: the session is renewed until its owner ends: by default the task or thread that opens
                it. With "process", it is renewed as long as the process refers to it.
            on_state: called with "grace", "held" or "lost" when the state changes.
            resume: the `id` of a session of a process that has ended. The new session takes over what
                it holds. If it has expired or has a revoked grant, a new session replaces it.

        Examples:
            >>> async with client.session(ttl="30s", name="importer") as session:
            ...     print(session.state)
            held
        """
        return Session(
            self, ttl=ttl, name=name, meta=meta, owner=owner, on_state=on_state, resume=resume
        )

    def semaphore(self, name: str) -> Semaphore:
        """Return a semaphore, to set or read its limit. To acquire it, use `session.semaphore`.

        Examples:
            >>> await client.semaphore("gpus").set_limit(4)
            {'name': 'gpus', 'limit': 4, ...}
        """
        return Semaphore(self, name)

    def resource(self, name: str) -> Resource:
        """Return a resource, to read its tickets. To claim one, use `session.claim`.

        Examples:
            >>> offer = await session.issue("printers", "floor-1")
            >>> await client.resource("printers").show()
            {...'floor-1'...}
        """
        return Resource(self, name)

    def fifo(self, name: str) -> Fifo:
        """Return a FIFO queue.

        Examples:
            >>> checkout = client.fifo("checkout")
            >>> settings = await checkout.create()
            >>> async with checkout.turn(wait="5m") as turn:
            ...     print(turn.state)
            held
        """
        return Fifo(self, name)

    def room(self, name: str) -> Room:
        """Return a waiting room.

        Examples:
            >>> await client.room("sale").set(window_size=100, window_interval="1m", active_windows=5)
            {...'window_size': 100, ...}
        """
        return Room(self, name)

    def tube(self, name: str) -> Tube:
        """Return a tube of jobs.

        Examples:
            >>> await client.tube("mail").put("welcome")
            PutJob(job=..., tube='mail', state='ready')
        """
        return Tube(self, name)

    def worker(
        self,
        *tubes: str,
        handle: Handler[Job],
        concurrency: int = 1,
        on_error: OnError = "release",
        retry: Length = "1s",
        max_failures: int | None = MAX_FAILURES,
        max_run_time: Length | None = None,
        on_lost: Callable[[Job], object] | None = None,
    ) -> Worker:
        """Return a worker, which reserves jobs and calls a function with each.

        Args:
            tubes: names of the tubes.
            handle: the function. When it returns, the job is done, unless the function has ended it.
                When it raises an exception, `on_error` applies.
            concurrency: number of jobs at the same time.
            on_error: "release" (retry later) or "bury", or a function that returns one of them.
            retry: pause before the first retry. It doubles with every failure, up to an hour.
            max_failures: bury a job without a dead letter after this many failures; None: never.
            max_run_time: time limit of one attempt. An attempt that takes longer has failed.
            on_lost: called with a job whose reservation was lost while it was handled.

        Examples:
            >>> async def send(job):
            ...     print(job.body)
            ...     worker.stop()
            >>> put = await client.tube("mail").put("welcome")
            >>> worker = client.worker("mail", handle=send, concurrency=4)
            >>> await worker.run()
            welcome
        """
        return Worker(
            self,
            *tubes,
            handle=handle,
            concurrency=concurrency,
            on_error=on_error,
            retry=retry,
            max_failures=max_failures,
            max_run_time=max_run_time,
            on_lost=on_lost,
        )

    def pool(self, name: str) -> Pool:
        """Return a pool of tasks.

        Examples:
            >>> await client.pool("imports").put(["customers", "orders"])
            {'pool': 'imports', 'added': 2, ...}
        """
        return Pool(self, name)

    def runner(
        self,
        pool: str,
        *,
        concurrency: int = 1,
        ttl: Length = "30s",
        name: str | None = None,
        retry: Length = "1s",
        tick: Length = "1s",
        max_failures: int | None = MAX_FAILURES,
        max_run_time: Length | None = None,
        on_error: Callable[[Task | None, Exception], object] | None = None,
    ) -> Runner:
        """Return a runner, which gets its share of a pool's tasks and calls a function with each.

        Args:
            pool: name of the pool.
            concurrency: number of tasks at the same time.
            ttl: TTL of its session. If the process dies, other runners get its tasks after this time.
            name: name of its session.
            retry: pause before the first retry of a task. It doubles with every failure, up to 5 minutes.
            tick: how often the runner asks for more tasks while it is working.
            max_failures: give a task up after this many failures, unless the task has its own limit;
                None: never.
            max_run_time: time limit of one attempt. An attempt that takes longer has failed.
            on_error: called with a task and the exception it raised, or with None and an error of the
                cluster.

        Examples:
            >>> counts = await client.pool("imports").put(["orders"])
            >>> runner = client.runner("imports", concurrency=4)
            >>> @runner.task
            ... async def load(task):
            ...     print(task.id)
            ...     runner.stop()
            >>> await runner.run()
            orders
        """
        return Runner(
            self,
            pool,
            concurrency=concurrency,
            ttl=ttl,
            name=name,
            retry=retry,
            tick=tick,
            max_failures=max_failures,
            max_run_time=max_run_time,
            on_error=on_error,
        )

    def election(
        self,
        group: str,
        *,
        name: str | None = None,
        ttl: Length = "10s",
        on_elected: Callable[[int], object] | None = None,
        on_deposed: Callable[[int], object] | None = None,
    ) -> Election:
        """Return the election of a group, to read the leader or to become a candidate.

        Args:
            group: name of the group.
            name: name of this candidate's session, shown to those who read the leader.
            ttl: if the leader dies, there is no leader for this time.
            on_elected: called with the fencing token when this candidate becomes the leader.
            on_deposed: called with the fencing token when its leadership ends, for any reason.

        Examples:
            >>> async def lead(leadership):
            ...     print("leading", leadership.group)
            >>> await client.election("scheduler", name="web-1").run(lead)
            leading scheduler
        """
        return Election(
            self, group, name=name, ttl=ttl, on_elected=on_elected, on_deposed=on_deposed
        )
