"""Progress bars for long commands."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import click


@contextmanager
def progress_bar(label: str) -> Iterator[Callable[[int, int | None], None]]:
    """Yield a function that takes the completed amount and the total, which may be unknown.

    The bar appears with the first call, and only if standard error is a terminal.
    """
    bar: Any = None

    def update(done: int, total: int | None) -> None:
        nonlocal bar
        if bar is None and sys.stderr.isatty():
            # Without a length, click needs an iterable.
            bar = stack.enter_context(
                click.progressbar(itertools.count(), total, label, show_pos=True, file=sys.stderr)
            )
        if bar is not None:
            bar.length = total
            bar.update(done - bar.pos)

    with ExitStack() as stack:
        yield update
