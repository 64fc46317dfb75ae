"""The class of the backend's tasks."""

from __future__ import annotations

import dataclasses
from typing import Any, Self

from coterie.django.compat import base


@dataclasses.dataclass(frozen=True, kw_only=True)
class Task(base.Task):  # type: ignore[name-defined]  # of either package
    """Django's task, with more options.

    Attributes:
        is_copy: `using` has made it.
    """

    is_copy: bool = dataclasses.field(default=False, compare=False, repr=False)

    def using(self, **options: Any) -> Self:
        """Return a copy with other options."""
        return dataclasses.replace(super().using(**options), is_copy=True)
