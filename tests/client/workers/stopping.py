"""A program with one service, and a second client that wants the same work; see `test_stopping.py`."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from typing import Any

import anyio

from coterie import AsyncClient, Client, LockLost
from coterie.client.leases.held import hold_of
from coterie.client.rpc import operations
from coterie.client.rpc.clock import now_ms
from tests.polling import until

# Only `pass_time` lets these times pass, also on a slow machine.
GRACE_S = 100
LIMIT_S = 1_000
TTL_S = 3_600


class Function:
    """A handler that works until it is interrupted, cleans up until `may_end` is set, and then ends.

    Attributes:
        steps: its progress.
    """

    held: Any

    def __init__(self, ending: str):
        self._ending = ending
        self.steps: list[str] = []
        self.may_end = threading.Event()

    @property
    def hold(self) -> Any:
        """The hold of its argument, whose state can be read without an effect."""
        return hold_of(getattr(self.held, "_inner", self.held))

    async def in_task(self, held: Any) -> None:
        # Before Python 3.13, a failed group leaves this task marked as cancelling.
        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(int, "not a number"))
        self.held, interruption = held, None
        self.steps.append("started")
        try:
            await self._until_it_may_end()
        except asyncio.CancelledError as error:
            interruption = error
            self.steps.append("interrupted")
            await self._until_it_may_end()
        self._end(interruption)

    def in_thread(self, held: Any) -> None:
        self.held, interruption = held, None
        self.steps.append("started")
        try:
            while not self.may_end.wait(0.002):
                held.ensure_held()
        except LockLost as error:
            interruption = error
            self.steps.append("interrupted")
            self.may_end.wait()
        self._end(interruption)

    async def _until_it_may_end(self) -> None:
        await until(self.may_end.is_set, deadline_s=100 * TTL_S)

    def _end(self, interruption: BaseException | None) -> None:
        self.steps.append("ended")
        if self._ending == "fails":
            raise OSError("the upload was aborted")
        if self._ending == "reads state":
            assert self.held.state == ("lost" if interruption else "held")
        elif self._ending == "skips a write":
            with contextlib.suppress(LockLost):
                _ = self.held.token
        elif self._ending != "returns" and interruption:
            raise interruption


class Program:
    """Runs a service in an event loop of its own, whose time the test can advance.

    Attributes:
        run: the outcome of the service's `run`.
        closed: the outcome of the client's `close`, once it was called.
        reports: the arguments of `on_lost` and `on_error`.
    """

    _run_task: Any
    _scope: anyio.CancelScope
    _closing: asyncio.Task[None]
    closed: Future[None] | None = None

    def __init__(self, endpoint: str, kind: str, form: str, function: Function, *, has_limit: bool):
        self._function = function
        self.reports: list[object] = []
        self._skipped_s = self._clock_skipped_s = 0.0
        self._client: Any = (Client if form == "sync" else AsyncClient)(
            endpoint, clock=lambda: now_ms() + int(self._clock_skipped_s * 1_000)
        )
        handlers = {
            "coroutine": function.in_task,
            "lambda": lambda held: function.in_task(held),
            "to_thread": partial(asyncio.to_thread, function.in_thread),
        }
        handle = handlers.get(form, function.in_thread)
        limit = LIMIT_S if has_limit else None
        if kind == "election":
            self._service = self._client.election("x", ttl=TTL_S)
        elif kind == "worker":
            self._service = self._client.worker(
                "x", handle=handle, max_run_time=limit, on_lost=self.reports.append
            )
        else:
            self._service = self._client.runner(
                "x",
                ttl=TTL_S,
                max_run_time=limit,
                on_error=lambda task, _: self.reports.append(task),
            )
            self._service.task(handle)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self.run = self._start(self._run([handle] if kind == "election" else []))

    async def stop(self, grace: float | None = None) -> None:
        await self._in_loop(lambda: self._service.stop(grace=grace))

    async def cancel(self) -> None:
        await self._in_loop(self._run_task.cancel)

    async def cancel_scope(self) -> None:
        await self._in_loop(self._scope.cancel)

    async def cancel_all(self) -> None:
        """Do the same as `asyncio.run` at its end."""
        await self._in_loop(lambda: [task.cancel() for task in asyncio.all_tasks()])

    async def close(self) -> None:
        """Begin to close the client."""

        async def close() -> None:
            self._closing = asyncio.create_task(self._call(self._client.close))
            await self._closing

        if self.closed is None:
            self.closed = self._start(close())
            await until(lambda: self.closed.done() or self._supervisor._is_closing)

    async def cancel_close(self) -> None:
        await self.close()
        await self._in_loop(lambda: self._closing.cancel())

    async def pass_time(self, seconds: float, *, for_leases: bool = False) -> None:
        """Advance the timers of the client. Its leases have another clock."""
        self._clock_skipped_s += seconds if for_leases else 0
        self._skipped_s += 1 if for_leases else seconds
        self._client_loop.time = lambda: time.monotonic() + self._skipped_s
        await self._in_loop(lambda: None)

    async def until_service_has_ended(self) -> None:
        """Wait until it has reported all outcomes, which may be after the end of `run`."""
        await until(lambda: self._supervisor.phase.name == "ENDED")

    async def end(self) -> None:
        """End the function, the client and the loop, in any state."""
        self._function.may_end.set()
        await asyncio.wrap_future(self._start(self._call(self._client.close)))
        await until(lambda: not asyncio.all_tasks(self._loop))
        await asyncio.wrap_future(self._start(self._loop.shutdown_default_executor()))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    @property
    def _supervisor(self) -> Any:
        return getattr(self._service, "_inner", self._service)._supervisor

    @property
    def _client_loop(self) -> Any:
        return self._function.hold.renewer.loop

    async def _run(self, arguments: list[object]) -> None:
        self._run_task = asyncio.current_task()
        with anyio.CancelScope() as self._scope:
            await self._call(self._service.run, *arguments, grace=GRACE_S)

    async def _call(self, method: Any, *args: object, **kwargs: object) -> None:
        if isinstance(self._client, Client):
            await asyncio.to_thread(method, *args, **kwargs)
        else:
            await method(*args, **kwargs)

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> Future[None]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    async def _in_loop(self, action: Callable[[], object]) -> None:
        """Call a function in the loop of the client, and wait for its immediate effects."""
        loop, is_done = self._client_loop, threading.Event()

        def count_down(iterations: int) -> None:
            if iterations:
                loop.call_soon(count_down, iterations - 1)
            else:
                is_done.set()

        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(lambda: (action(), count_down(20)))
        await until(lambda: is_done.is_set() or loop.is_closed())


class Rival:
    """Creates the work, takes it away like an operator, and asks for it like another worker."""

    def __init__(self, client: AsyncClient, kind: str):
        self._client, self._kind = client, kind

    async def put(self) -> None:
        """Put two jobs of an ordered group, or a task."""
        tube, pool = self._client.tube("x"), self._client.pool("x")
        if self._kind == "worker":
            await tube.configure(group_limit=1, keep="24h")
            await tube.put_many(["old address", "new address"], group="ann", ttr=TTL_S)
        elif self._kind == "runner":
            await pool.put(["x"])
        elif self._kind == "permanent":
            await pool.put([{"id": "x", "permanent": True}])

    async def revoke(self, *, force: bool) -> None:
        if self._kind == "worker":
            await self._client.call(operations.fail_job(1, force=True))
            await self._client.tube("x").retry(ids=[1])
        elif self._kind == "election":
            await self._client.revoke("election/x", force=force)
        else:
            await self._client.call(operations.revoke_tasks("x", force=force))

    async def revoke_session(self, session: str) -> None:
        await self._client.revoke_session(session)

    async def outcome(self) -> str | None:
        """Return "done", or take the work and return "again" or "failed"; None if it is not available."""
        client = self._client
        if self._kind == "election":
            return "again" if await client.lock("election/x").acquire(blocking=False) else None
        if self._kind == "worker":
            taken: Any = await client.tube("x").reserve()
            if taken and taken[0].body == "new address":
                assert (await client.tube("x").job(1)).state == "done", "the group is out of order"
                return "done"
        else:
            if not (await client.pool("x").show()).task_count:
                return "done"
            async with client.session() as session:
                request = operations.take_tasks("x", session=session.secret, limit=1)
                taken = request.decode(await client.call(request)).tasks
        if not taken:
            return None
        return "failed" if taken[0].failures else "again"
