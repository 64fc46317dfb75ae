"""The database functions of go-session-lock, implemented with sessions and tasks.

Source: the plpgsql functions of promoboxx/go-session-lock.

A session is a native session with a TTL of two minutes. Its number is the token with which it was
opened, so that every node can compute the native id. A session joins the pool when it starts, because
the original includes every session when it divides the work. Each function is one command, and
therefore atomic, except for very many tasks. Tasks are native tasks: `GET /v1/pools/DATABASE`
shows who works on them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, TypeVar

from coterie.api import limits
from coterie.api.revocations import Revoked
from coterie.api.schema.base import (
    Command,
    Outcome,
    QueueFull,
    Refusal,
    SessionExpired,
    SessionNotFound,
)
from coterie.api.sessions import CloseSession, KeepAlive, OpenSession, SessionOpened
from coterie.api.tasks import (
    AssignedTask,
    FinishTasks,
    NewTask,
    PoolNotFound,
    PutTasks,
    Work,
    Worked,
)
from coterie.errors import CoterieError, Refused
from coterie.fronts.postgres.errors import SqlError
from coterie.fronts.shared.node_client import NodeClient
from coterie.machine.primitives.tasks.pools import TaskPool
from coterie.wire.commands import is_name

TTL_MS: Final = 2 * 60 * 1000 + 1
"""In the original, a session is still valid after exactly two minutes."""

_LIMIT_REACHED: Final = "53400"
_NONCE: Final = "session-lock"
_NUMBER_MAX: Final = 2**63 - 1

_COMMAND_TASKS = 100  # This number always fits into the steps of a request.
_COMMAND_BYTES: Final = 512 * 1024
"""Maximum size of the tasks in one command: half of the limit for a command."""

_OVERHEAD_BYTES: Final = 64
"""Maximum size of a task without its id and data."""

T = TypeVar("T")


class SessionLock:
    """The five functions and `add_tasks`, for one pool. All of them raise SqlError."""

    def __init__(self, client: NodeClient, pool: str):
        self._client = client
        self._pool = pool
        # Numbers of sessions are easy to guess, so the ids must also name the principal.
        self._nonce = f"sessionlock{client.mark}" if client.mark else _NONCE

    async def start_session(self) -> int:
        """Open a session, and return its number, which is larger than all earlier ones."""
        opened = await self._execute(OpenSession(self._nonce, TTL_MS))
        assert isinstance(opened, SessionOpened)
        # Join the pool.
        try:
            await self._work(opened.token, 0)
        except SqlError as error:
            if error.code == _LIMIT_REACHED:
                await self.end_session(opened.token)
            raise
        return opened.token

    async def bump_session(self, number: int | None) -> None:
        """Renew a session for two minutes, unless it has ended."""
        await self._execute(KeepAlive(self._id_of(number)))

    async def end_session(self, number: int | None) -> None:
        """End a session, if it exists; other sessions can get its tasks immediately."""
        await self._execute(
            CloseSession(self._id_of(number)), ignore=(SessionExpired, SessionNotFound)
        )

    async def get_work(
        self, number: int | None, tasks_per_session: int | None
    ) -> tuple[AssignedTask, ...]:
        """Renew a session, assign tasks up to its share, and return all of its tasks.

        Args:
            tasks_per_session: maximum number of tasks; None: only the share is the limit.
        """
        limit = tasks_per_session
        if limit is not None:
            # Clients may send any bigint.
            limit = min(max(0, limit), limits.TASKS_PER_WORKER_MAX)
        return (await self._work(number, limit)).tasks

    async def task_count(self) -> int:
        """Return the number of tasks in the pool."""
        pool = await self._read_pool()
        return 0 if pool is None else len(pool.tasks)

    async def tasks_of(self, number: int | None) -> tuple[AssignedTask, ...]:
        """Return the tasks of a session without renewing it; none if it has ended."""
        pool = await self._read_pool()
        worker = None if pool is None else pool.workers.get(self._id_of(number))
        if worker is None:
            return ()
        return tuple(task.assignment for task in worker.held.values())

    async def finish_tasks(self, ids: Iterable[str]) -> None:
        """Remove tasks from the pool, whichever session has them; ignore unknown ids."""
        without_token = ((id, None) for id in ids if is_name(id))
        for chunk in _chunks(without_token, lambda task: len(task[0].encode())):
            await self._execute(FinishTasks(None, self._pool, chunk), ignore=(PoolNotFound,))

    async def add_tasks(self, tasks: Sequence[tuple[str, bytes | None]]) -> None:
        """Add tasks, each with an id and data; replace the data of existing ones."""
        for id, data in tasks:
            if not is_name(id):
                raise SqlError(
                    "22023",
                    f"{id[:40]!r} is not a valid task id; use 1 to {limits.NAME_BYTES_MAX} bytes "
                    "without control characters",
                )
            if data is not None and len(data) > limits.TASK_DATA_BYTES_MAX:
                raise SqlError(
                    "22023",
                    f"the data of task {id[:40]!r} has {len(data)} bytes: use at most "
                    f"{limits.TASK_DATA_BYTES_MAX}",
                )
        new = (NewTask(id, data) for id, data in tasks)
        for chunk in _chunks(new, lambda task: len(task.id.encode()) + len(task.data or b"")):
            await self._execute(PutTasks(self._pool, chunk))

    async def _work(self, number: int | None, limit: int | None) -> Worked:
        command = Work(self._id_of(number), self._pool, limit, stops_at_once=True)
        outcome = await self._execute(command, ignore=(PoolNotFound,))
        if isinstance(outcome, PoolNotFound):
            # Create the pool.
            await self._execute(PutTasks(self._pool, ()))
            outcome = await self._execute(command)
        assert isinstance(outcome, Worked)
        return outcome

    def _id_of(self, number: int | None) -> str:
        """Return the native id of a session; for NULL or an invalid number, an id that no session has."""
        return f"{number if number and 0 < number <= _NUMBER_MAX else 0:x}-{self._nonce}"

    async def _read_pool(self) -> TaskPool | None:
        with _sql_errors():
            return (await self._client.read(self._pool)).tasks.pools.get(self._pool)

    async def _execute(
        self, command: Command, *, ignore: tuple[type[Refusal], ...] = ()
    ) -> Outcome:
        """Execute a command; raise SqlError if it is refused, except for these refusals."""
        with _sql_errors():
            outcome = await self._client.execute(command)
        if isinstance(outcome, ignore):
            return outcome
        if isinstance(outcome, (SessionExpired, SessionNotFound, Revoked)):
            raise session_not_found()
        if isinstance(outcome, QueueFull):
            text = f"too many {outcome.what}; the limit is {outcome.limit}"
            raise SqlError(_LIMIT_REACHED, text)
        assert not isinstance(outcome, Refusal), outcome
        return outcome


def session_not_found() -> SqlError:
    """Return the error for a session that has ended or never existed."""
    return SqlError("SL001", "Session not found.")


@contextmanager
def _sql_errors() -> Iterator[None]:
    """Convert errors of the cluster to SqlError."""
    try:
        yield
    except Refused as error:
        raise SqlError("42501", error.detail) from error
    except CoterieError as error:
        if error.definite:
            text = f"the cluster is unavailable: {error.detail}"
            raise SqlError("57P03", text) from error
        raise SqlError("08007", f"the call may have taken effect: {error.detail}") from error


def _chunks(items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[tuple[T, ...]]:
    """Split the items into parts that fit into one command."""
    chunk: list[T] = []
    size = 0
    for item in items:
        item_size = size_of(item) + _OVERHEAD_BYTES
        is_full = len(chunk) == _COMMAND_TASKS or size + item_size > _COMMAND_BYTES
        if chunk and is_full:
            yield tuple(chunk)
            chunk, size = [], 0
        chunk.append(item)
        size += item_size
    if chunk:
        yield tuple(chunk)
