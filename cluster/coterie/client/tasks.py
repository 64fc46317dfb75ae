"""Pools of tasks, and runners that process their share of them.

    pool = client.pool("reports")
    await pool.put([{"id": "weekly", "schedule": {"cron": "0 6 * * 1"}}, {"id": "import 7"}])

    runner = client.runner("reports", concurrency=4)

    @runner.task
    async def do(task):
        write_report(task.id, task.token)    # returns: finished; raises: retried later

    await runner.run()                       # until cancelled or `stop`

The cluster assigns the tasks. A task whose function raises an exception is released, and assigned again
after a pause, to any runner.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, TypeVar, overload

from coterie.api.schema.durations import Length, ms_of, spell
from coterie.client.failures import failure_of
from coterie.client.leases.held import Grant
from coterie.client.leases.renewer import LOG, LeaseRenewer, call_safely
from coterie.client.leases.session import SESSION_ENDED
from coterie.client.objects import BaseObject
from coterie.client.refusals import NotFound, PoolNotFound, Revoked
from coterie.client.rpc.connection import BaseClient
from coterie.client.rpc.payloads import payload_in, payload_of
from coterie.client.rpc.retry import Request, new_key, path_of
from coterie.client.session import Session
from coterie.client.workers.attempts import MAX_FAILURES, Attempt, AttemptService
from coterie.client.workers.service import GRACE, Handler, first_of
from coterie.errors import CoterieError, LockLost, Refused

# How long one request waits for tasks.
WAIT_MS = 10_000
RELEASE_TIMEOUT_MS = 3_000
PAUSE_MS = 500
RETRY_MS_MAX = 300_000

F = TypeVar("F", bound=Handler[Any])


class Pool(BaseObject):
    """A pool of tasks.

    Examples:
        >>> await client.pool("imports").put(["customers", "orders"])
        {'pool': 'imports', 'added': 2, ...}
    """

    collection: ClassVar[str] = "pools"

    async def put(
        self,
        tasks: Iterable[Mapping[str, object] | str],
        *,
        replace: bool = False,
        cap: int | None = None,
        give_back: bool | None = None,
    ) -> dict[str, Any]:
        """Add or update tasks.

        Args:
            tasks: each is an id, or `{"id", "data"?, "schedule"?}` as in the HTTP API. The data may also
                be bytes.
            replace: remove all other tasks.
            cap: maximum number of tasks of one worker.
            give_back: whether a worker with more than its share loses the tasks that it started last.

        Examples:
            >>> schedule = {"cron": "0 6 * * MON", "timezone": "Europe/Berlin"}
            >>> await client.pool("reports").put([{"id": "weekly", "schedule": schedule}])
            {'pool': 'reports', 'added': 1, ...}
        """
        listed: list[dict[str, object]] = [
            {"id": task} if isinstance(task, str) else dict(task) for task in tasks
        ]
        for task in listed:
            if isinstance(data := task.get("data"), bytes | dict):
                task["data"] = payload_of(data)
        body: dict[str, object] = {"tasks": listed, "replace": replace}
        if cap is not None:
            body["cap"] = cap
        if give_back is not None:
            body["give_back"] = give_back
        return await self._call("PUT", body, "tasks")

    async def show(self) -> dict[str, Any]:
        """Return the pool, its workers and the first page of its tasks.

        Raises:
            PoolNotFound: the pool does not exist.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").show()
            {...'task_count': 1, ...}
        """
        return await self._call("GET")

    async def task(self, task: str) -> dict[str, Any]:
        """Return one task.

        Raises:
            NotFound: the pool or the task does not exist.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").task("sales")
            {...'id': 'sales', ...}
        """
        return await self._call("GET", None, "tasks", task)

    async def run(self, task: str) -> dict[str, Any]:
        """Run a scheduled task now. Its schedule does not change.

        Raises:
            NotFound: the pool or the task does not exist.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").run("sales")
            {...'started'...}
        """
        return await self._call("POST", None, "tasks", task, "run")

    async def pause(self, task: str) -> None:
        """Pause a schedule.

        Raises:
            TaskNotScheduled: the task has no schedule.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").pause("sales")
        """
        await self._call("POST", None, "tasks", task, "pause")

    async def resume(self, task: str) -> None:
        """Resume a paused schedule.

        Raises:
            TaskNotScheduled: the task has no schedule.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").pause("sales")
            >>> await client.pool("reports").resume("sales")
        """
        await self._call("POST", None, "tasks", task, "resume")

    async def remove(self, task: str) -> None:
        """Remove a task.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").remove("sales")
        """
        await self._call("DELETE", None, "tasks", task)

    async def delete(self) -> None:
        """Delete the pool with its tasks.

        Examples:
            >>> counts = await client.pool("reports").put([{"id": "sales", "schedule": "@daily"}])
            >>> await client.pool("reports").delete()
        """
        await self._call("DELETE")


class Task(Attempt):
    """An attempt at a task.

    Attributes:
        id: id of the task.
        pool: name of its pool.
        session: the session that holds the task.
        data: data of the task.
        slot_ms: scheduled time in ms since 1970, or None if the task has no schedule.

    Examples:
        >>> counts = await client.pool("imports").put([{"id": "orders", "data": "s3://in/7"}])
        >>> runner = client.runner("imports")
        >>> @runner.task
        ... async def load(task):
        ...     print(task.id, task.data, task.attempt)
        ...     runner.stop()
        >>> await runner.run()
        orders s3://in/7 1
    """

    kind: ClassVar[str] = "task"

    def __init__(self, session: Session, pool: str, body: dict[str, Any]):
        super().__init__(body["id"])
        self.session = session
        self.pool = pool
        self.id: str = body["id"]
        self.data: Any = payload_in(body["data"])
        self.slot_ms: int | None = body.get("slot_ms")
        self.attempt: int = body["attempt"]
        self.failures: int = body["failures"]
        self._grant = Grant(body["token"], body)
        session._held.add(self)

    def __str__(self) -> str:
        return f"task {self.id} of {self.pool}"

    @property
    def _renewer(self) -> LeaseRenewer:
        return self.session._renewer

    @property
    def is_exclusive(self) -> bool:
        """Whether its session lasts. Unless force was used, no other runner gets the task before it has stopped."""
        return self._renewer.is_exclusive

    async def done(self) -> None:
        """Finish the task.

        Examples:
            >>> counts = await client.pool("imports").put(["orders"])
            >>> runner = client.runner("imports")
            >>> @runner.task
            ... async def load(task):
            ...     runner.stop()
            ...     await task.done()
            ...     print(task.state)
            >>> await runner.run()
            free
        """
        await self._end("finish", {})

    async def release(
        self, *, delay: Length = 0, error: BaseException | None = None, final: bool = False
    ) -> None:
        """Release the task for another attempt, by any runner.

        Args:
            delay: time until the next attempt.
            error: the error if the attempt has failed. It is counted and shown.
            final: with an error: no further attempt, until the task is run manually or put again.

        Examples:
            >>> counts = await client.pool("imports").put(["orders"])
            >>> runner = client.runner("imports")
            >>> @runner.task
            ... async def load(task):
            ...     runner.stop()
            ...     await task.release(delay="10m")
            >>> await runner.run()
            >>> await client.pool("imports").task("orders")
            {...'id': 'orders', ...}
        """
        body: dict[str, object] = {"delay": f"{ms_of(delay, 'delay')}ms"}
        if error is not None:
            body |= {"error": failure_of(error), "final": final}
        await self._end("release", body)

    async def _end(self, verb: str, fields: dict[str, object]) -> None:
        self._raise_if_lost()
        # From now on, it is not a loss if the session does not hold the task any more.
        grant, self._grant = self._grant, None
        if grant is None:
            raise RuntimeError(f"{self} has ended already")
        if self._scope is not None:
            self._scope.disarm()
        tasks = [{"id": self.id, "token": grant.token}]
        body = {"session": self.session.id, "tasks": tasks, **fields}
        request = Request("POST", path_of("pools", self.pool, verb), body, key=new_key())
        refused = await self._refused(request)
        if refused:
            detail = f'task "{self.id}" (token {grant.token}) was lost: {refused[0]}'
            LOG.warning("%s", detail)
            raise LockLost(detail, kind=self.kind, name=self.id, token=grant.token)

    async def _refused(self, request: Request) -> list[Any]:
        """Send a request until there is a response or the session is lost; return its refusals.

        No other runner gets the task before that.
        """
        while True:
            limit_ms = max(1_000, self.session.left_ms)
            try:
                response = await self.session.client.call(request, timeout_ms=limit_ms)
            except Refused as error:
                if error.code in SESSION_ENDED or isinstance(error, NotFound):
                    return [error.detail]
                raise
            except CoterieError:
                self._renewer.demand()
            else:
                refused: list[Any] = response.body["refused"]
                return refused


class Runner(AttemptService):
    """Gets its share of a pool's tasks, and calls a function with each.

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

    def __init__(
        self,
        client: BaseClient,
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
    ):
        super().__init__(
            f"runner of {pool}",
            concurrency=concurrency,
            retry=retry,
            retry_ms_max=RETRY_MS_MAX,
            max_failures=max_failures,
            max_run_time=max_run_time,
        )
        self._client = client
        self._pool = pool
        self._ttl_ms = ms_of(ttl, "ttl")
        self._session_name = name
        self._tick_ms = max(1, ms_of(tick, "tick"))
        self._on_error = on_error
        self._by_id: dict[str, Handler[Any]] = {}
        self._for_all: Handler[Any] | None = None
        # Tasks assigned to the session, and their attempts, by token.
        self._assigned: dict[int, tuple[Task, asyncio.Task[None]]] = {}

    @overload
    def task(self, do: F, /) -> F: ...
    @overload
    def task(self, do: str, /) -> Callable[[F], F]: ...
    def task(self, do: F | str, /) -> F | Callable[[F], F]:
        """Register a function: `@runner.task` for all tasks, `@runner.task("weekly")` for one.

        Examples:
            >>> runner = client.runner("reports")
            >>> @runner.task("weekly")
            ... async def weekly(task):
            ...     print("report for", task.slot_ms)
        """
        if not isinstance(do, str):
            self._for_all = do
            return do
        id_ = do

        def register(function: F) -> F:
            self._by_id[id_] = function
            return function

        return register

    async def run(self, *, signals: bool = True, grace: Length = GRACE) -> None:
        """Process tasks until `stop`, SIGTERM or SIGINT, then finish those in progress.

        If the session is lost, the functions in progress are cancelled, and a new session is opened. If this
        task is cancelled, the functions are cancelled as well, and their tasks are released.

        Args:
            signals: stop on SIGTERM and SIGINT, unless the program handles them itself. A second signal
                ends the grace time.
            grace: time that functions have after a signal, before their tasks are released.

        Raises:
            Refused: the cluster has refused a request for good.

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
        if self._for_all is None and not self._by_id:
            raise RuntimeError("there is no function for the tasks; use @runner.task")
        async with self._running(signals, grace):
            while not self._stopping.is_set():
                try:
                    await self._run_once()
                except CoterieError as error:
                    if isinstance(error, Refused) and not (
                        error.retryable or error.code in SESSION_ENDED
                    ):
                        raise
                    if not isinstance(error, LockLost):
                        self._log_trouble(error)
                    self._report(None, error)
                    await self._unless_stopping(asyncio.sleep(PAUSE_MS / 1_000))

    async def _run_once(self) -> None:
        """Process tasks with one session."""
        async with Session(
            self._client, ttl=self._ttl_ms / 1_000, name=self._session_name
        ) as session:
            self._assigned.clear()
            try:
                while not self._stopping.is_set():
                    await self._unless_stopping(self._update(session))
                    session.demand()
                # The session is renewed until the functions in progress have ended.
                await self._finish_calls()
            finally:
                await self._end_calls()
                await self._leave(session)

    async def _update(self, session: Session) -> None:
        """Ask for the assigned tasks, start new ones, and wait until there may be more."""
        if len(self._abandoned) < self._concurrency:
            try:
                work = await self._work(session)
                await self._release_stopped(session, work["given_back"])
            except PoolNotFound as error:
                # The pool is created when the first tasks are put.
                self._report(None, error)
            except CoterieError as error:
                if isinstance(error, Refused) and (
                    error.code in SESSION_ENDED or not error.retryable
                ):
                    raise
                # Functions in progress continue as long as the session is not lost.
                self._log_trouble(error)
                self._report(None, error)
            else:
                self._log_recovery()
                self._assign(session, work["tasks"])
                if not self._calls:
                    return
        if busy := self._busy:
            await first_of(busy, self._tick_ms / 1_000)
        else:
            await asyncio.sleep(self._tick_ms / 1_000)

    async def _work(self, session: Session) -> dict[str, Any]:
        # Do not wait while tasks are in progress.
        wait_ms = 0 if self._calls else WAIT_MS
        body: dict[str, object] = {
            "session": session.id,
            "limit": self._concurrency - len(self._abandoned),
            "wait": f"{wait_ms}ms",
            "confirm": True,
        }
        if self._for_all is None:
            body["only"] = sorted(self._by_id)
        path = path_of("pools", self._pool, "work")
        # Repeating the request returns the same tasks.
        request = Request("POST", path, body, wait_ms=wait_ms, is_repeatable=True)
        try:
            return (await self._client.call(request)).body
        except Revoked as error:
            session._on_refusal(error, self._tick_ms)
            session.demand()
            # The other tasks continue, as long as the revoked ones are released in time.
            held = [task._grant.body for task, _ in self._assigned.values() if task._grant]
            revoked = [{"id": grant["part"], "token": grant["token"]} for grant in error.grants]
            return {"tasks": held, "given_back": revoked}

    async def _release_stopped(self, session: Session, given_back: list[dict[str, Any]]) -> None:
        """Release tasks that the cluster took away and whose functions have ended."""
        stopped = [
            task
            for task in given_back
            if task["token"] not in self._assigned or self._assigned[task["token"]][1].done()
        ]
        if stopped:
            path = path_of("pools", self._pool, "release")
            body = {"session": session.id, "tasks": stopped}
            await self._client.call(Request("POST", path, body, key=new_key()))

    def _assign(self, session: Session, tasks: list[dict[str, Any]]) -> None:
        """Start new tasks, and stop those that were taken away."""
        tokens = {task["token"] for task in tasks}
        for token in self._assigned.keys() - tokens:
            task, attempt = self._assigned[token]
            if attempt.done():
                del self._assigned[token]
            elif (grant := task._grant) is not None:
                task._compare(grant, {})
        for body in tasks:
            if body["token"] not in self._assigned:
                task = Task(session, self._pool, body)
                function = self._by_id.get(task.id, self._for_all)
                assert function is not None, "the request names the tasks with functions"
                attempt = self._start_call(self._attempt(task, function))
                self._assigned[body["token"]] = task, attempt

    async def _failed(self, held: Task, error: Exception) -> None:
        self._report(held, error)
        if held.state == "free":
            self._log_failure(held, error, "its function had ended the task")
            return
        is_last, pause_ms = self._is_last(held), self._retry_pause_ms(held)
        result = f"retried in {spell(pause_ms)} or later"
        if is_last:
            result = f"given up after {held.failures + 1} failures"
        self._log_failure(held, error, result)
        await held.release(delay=pause_ms / 1_000, error=error, final=is_last)

    def _lost(self, held: Task, loss: LockLost) -> None:
        # The loss of the session is reported once, not for each task.
        if held.session.state != "lost":
            self._report(held, loss)

    async def _leave(self, session: Session) -> None:
        """Release all unfinished tasks."""
        if session.state not in {"held", "grace"}:
            return
        path = path_of("pools", self._pool, "leave")
        try:
            await self._client.call(
                Request("POST", path, {"session": session.id}, key=new_key()),
                timeout_ms=RELEASE_TIMEOUT_MS,
            )
        except CoterieError:
            # The end of the session releases them as well.
            return

    def _report(self, task: Task | None, error: Exception) -> None:
        if self._on_error is not None:
            loop = asyncio.get_running_loop()
            call_safely(loop, "on_error", self._on_error, task, error)
