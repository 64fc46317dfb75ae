"""Pools of tasks. `workers/runner.py` processes them.

pool = client.pool("imports")
await pool.put(["orders", {"id": "changes", "permanent": True}])
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping

import msgspec

from coterie.api.limits import TASKS_PER_COMMAND_MAX
from coterie.api.schema.settings import KEEP
from coterie.client.objects import BaseObject
from coterie.client.rpc import operations
from coterie.client.rpc.payloads import Default, payload_of
from coterie.client.rpc.requests import setting
from coterie.client.rpc.responses import PoolView, TaskRan, TasksPut, TaskView
from coterie.errors import CoterieError, Indefinite, Refused


async def _in_parts(
    send: Callable[[list[dict[str, object]]], Awaitable[TasksPut]],
    tasks: list[dict[str, object]],
    done: int = 0,
) -> TasksPut:
    """Put tasks; if they are too many for one request, put each half in this way.

    Args:
        done: number of tasks that earlier requests of the call have put.
    """
    if len(tasks) <= TASKS_PER_COMMAND_MAX:
        try:
            return await send(tasks)
        except CoterieError as error:
            # The field is the whole list or body only if that is too long.
            is_long = isinstance(error, Refused) and (
                error.code == "too_large" or error.reason.get("field") in {"tasks", "body"}
            )
            if len(tasks) < 2 or not is_long:
                if not done:
                    raise
                detail = f"the first {done} tasks were put; the request for the next ones failed: {error}"
                partial = Indefinite(detail, code=error.code)
                partial.retryable = error.retryable
                raise partial from error
    half = len(tasks) // 2
    first = await _in_parts(send, tasks[:half], done)
    second = await _in_parts(send, tasks[half:], done + half)
    return msgspec.structs.replace(
        second,
        added=first.added + second.added,
        updated=first.updated + second.updated,
        unchanged=first.unchanged + second.unchanged,
    )


class AsyncPool(BaseObject):
    """A pool of tasks.

    Examples:
        >>> await client.pool("imports").put(["customers", "orders"])
        TasksPut(pool='imports', added=2, ...)
    """

    async def put(
        self,
        tasks: Iterable[Mapping[str, object] | str] = KEEP,
        *,
        replace: bool = False,
        cap: int | None = KEEP,
        give_back: bool | None = KEEP,
        default: Default | None = None,
    ) -> TasksPut:
        """Add tasks, or change the given settings of tasks and of the pool. None removes a setting.

        Tasks that do not fit into one request are sent in several; after an error, repeat the call. A
        `replace` is always one request, with at most 1,000 tasks: it takes effect completely, or not at all.

        Args:
            tasks: each is an id, or `{"id", "data"?, "max_failures"?, "permanent"?}` as in the HTTP API. The
                data may also be bytes. A permanent task starts again after any end, and is never given up.
            replace: remove all other tasks, and all other settings of these.
            cap: maximum number of tasks of one worker.
            give_back: whether a worker with more than its share loses the tasks that it started last.
            default: converts objects that JSON does not support, such as a UUID, Decimal or datetime:
                `default=str`. Readers get the converted value.

        Raises:
            TooMuchWork: a `replace` would change too many tasks. Put them without it first, with None for the
                settings that it would remove.
            Indefinite: only the first tasks were put, because a later request has failed. Their number is in the message.

        Examples:
            >>> await client.pool("readers").put([{"id": "partition-0", "permanent": True}])
            TasksPut(pool='readers', added=1, ...)
        """
        if isinstance(tasks, str | Mapping):
            raise TypeError(f"tasks: {type(tasks).__name__}; pass a list, also for one task")
        listed: list[dict[str, object]] = [
            {"id": task} if isinstance(task, str) else dict(task)
            for task in (() if tasks is KEEP else tasks)
        ]
        for task in listed:
            if (data := task.get("data")) is not None:
                task["data"] = payload_of(data, default)

        async def send(part: list[dict[str, object]]) -> TasksPut:
            request = operations.put_tasks(
                self.name,
                tasks=None if tasks is KEEP else part,
                replace=replace,
                cap=setting(cap),
                give_back=setting(give_back),
            )
            return await self._connection.send(request)

        return await (send(listed) if replace else _in_parts(send, listed))

    async def show(self) -> PoolView:
        """Return the pool, its workers and the first page of its tasks.

        Raises:
            PoolNotFound: the pool does not exist.

        Examples:
            >>> counts = await client.pool("reports").put(["sales"])
            >>> await client.pool("reports").show()
            PoolView(...task_count=1, ...)
        """
        return await self._connection.send(operations.get_pool(self.name))

    async def task(self, task: str) -> TaskView:
        """Return one task.

        Raises:
            NotFound: the pool or the task does not exist.

        Examples:
            >>> counts = await client.pool("reports").put(["sales"])
            >>> await client.pool("reports").task("sales")
            TaskView(id='sales', state='free', ...)
        """
        return await self._connection.send(operations.get_task(self.name, task))

    async def run(self, task: str) -> TaskRan:
        """Retry a failed or delayed task now. For a task in another state, `run` of the result is "skipped".

        Raises:
            NotFound: the pool or the task does not exist.

        Examples:
            >>> counts = await client.pool("reports").put(["sales"])
            >>> await client.pool("reports").run("sales")
            TaskRan(run='skipped')
        """
        return await self._connection.send(operations.run_task(self.name, task))

    async def remove(self, task: str) -> None:
        """Remove a task.

        Examples:
            >>> counts = await client.pool("reports").put(["sales"])
            >>> await client.pool("reports").remove("sales")
        """
        await self._connection.call(operations.delete_task(self.name, task))

    async def delete(self) -> None:
        """Delete the pool with its tasks.

        Examples:
            >>> counts = await client.pool("reports").put(["sales"])
            >>> await client.pool("reports").delete()
        """
        await self._connection.call(operations.delete_pool(self.name))
