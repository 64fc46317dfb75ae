"""What a put does to the tasks of a pool: their settings, their memory, and its steps."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from coterie.api.tasks import TASK_SETTINGS, NewTask, PutTasks
from coterie.machine.kernel.accounts import OBJECT_BYTES, own_bytes
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.primitives.tasks.pools import Task, TaskPool


def takes_over(new: NewTask) -> bool:
    """Return whether a put makes its principal the owner: it names the data. No other change enlarges a task."""
    return not TASK_SETTINGS.keeps(new.named, "data")


def is_same(new: NewTask, task: Task) -> bool:
    """Return whether a put repeats all settings of a task, as most do. This is faster than a merge."""
    given = new.data, new.is_text, new.max_failures, new.permanent
    return given == (task.data, task.is_text, task.max_failures, task.permanent)


def steps_to_put(command: PutTasks, pool: TaskPool | None) -> Iterator[int]:
    """Yield the most steps that each task of a put takes; see `kernel/budget.py`."""
    for new in command.tasks:
        task = None if pool is None else pool.tasks.get(new.id)
        yield 10 if task is None else 12 if is_same(new, task) else 24


def growth(command: PutTasks, pool: TaskPool | None, principal: str) -> int:
    """Return the bytes that the tasks of a put would add to the account of its principal."""
    return sum(size for size in _changes(command, pool, principal) if size > 0)


def saving(command: PutTasks, pool: TaskPool | None, principal: str) -> int:
    """Return the bytes that a put would free at least, by tasks that shrink or are removed."""
    total = -sum(size for size in _changes(command, pool, principal) if size < 0)
    if command.replace and pool is not None:
        named = {new.id: new for new in command.tasks}
        # Examine tasks in proportion to the request, so that a small request cannot take long.
        enough = sum(2 + len(new.data or b"") // OBJECT_BYTES["tasks"] for new in command.tasks)
        # By id: the order of `pool.tasks` differs on a node that has loaded a snapshot.
        removed = (pool.tasks[id] for id in pool.ids if id not in named)
        # A held task leaves its grant behind, until its worker has stopped it.
        total += own_bytes(principal, *(one for one in islice(removed, enough) if not one.session))
    return total


def _changes(command: PutTasks, pool: TaskPool | None, principal: str) -> Iterator[int]:
    """Yield by how many bytes each named task would change the account of a principal."""
    for new in {new.id: new for new in command.tasks}.values():
        task = None if pool is None else pool.tasks.get(new.id)
        if task is None or takes_over(new):
            size = OBJECT_BYTES["tasks"] + len(new.data or b"") + text_bytes(new.id)
            yield size if task is None else size - own_bytes(principal, task)
