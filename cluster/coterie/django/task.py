"""The class of the backend's tasks, which can have a unique key."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from typing import Any, Self, TypeVar

from coterie.client.functions.definitions import checked_name
from coterie.client.functions.flows import FLOW_NAME
from coterie.django.compat import base

T = TypeVar("T")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Task(base.Task):  # type: ignore[name-defined]  # of either package
    """Django's task, with more options.

    Attributes:
        key: while its queue has an unfinished task with this key, an enqueue has no effect.
        replace: an enqueue cancels that task instead, unless it is running, and adds the new one.
        is_copy: `using` has made it.
    """

    key: str | None = None
    replace: bool = False
    is_copy: bool = dataclasses.field(default=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        if self.key is not None:
            checked_name("key", self.key)
        if not isinstance(self.replace, bool):
            raise ValueError(f"invalid replace: {self.replace!r}; expected True or False")
        super().__post_init__()

    def using(self, *, key: str | None = None, replace: bool | None = None, **options: Any) -> Self:
        """Return a copy with a key, or with other options of Django. None leaves an option as it is.

        Raises:
            ValueError: the key is not a valid name.
        """
        copy: Self = super().using(**options)
        return dataclasses.replace(
            copy,
            key=self.key if key is None else key,
            replace=self.replace if replace is None else replace,
            is_copy=True,
        )


def flow(_steps: object, /) -> None:
    """Stand for the function of a `FlowTask`, which Django requires."""
    raise TypeError("a flow cannot be called; enqueue it")


@dataclasses.dataclass(frozen=True, kw_only=True)
class FlowTask(Task):
    """The task in the result of an enqueued flow. A worker expands its argument instead of calling it."""

    func: Callable[..., None] = flow
    takes_context: bool = False

    @property
    def module_path(self) -> str:
        """The name of its job. It is not the path of any task, so a worker without flows leaves it to the others."""
        return FLOW_NAME


def key_of(task: Any) -> str | None:
    """Return the key of a task. One that was defined for another backend has Django's class, and no key."""
    return task.key if isinstance(task, Task) else None


def replaces(task: Any) -> bool:
    """Return whether a task replaces the one that has its key."""
    return isinstance(task, Task) and task.replace


def survivor(with_one_key: Sequence[T], is_replacing: Callable[[T], object]) -> T:
    """Return the task that remains if several with one key are put at the same moment, in this order."""
    return next(filter(is_replacing, reversed(with_one_key)), with_one_key[0])
