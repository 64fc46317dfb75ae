"""The only timeout of these tests: no progress for a given time."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from jepsen.progress import Progress, progress, until


def test_only_a_new_maximum_counts_as_progress() -> None:
    """A node that restarts and applies its log again makes no progress."""
    seen = Progress()
    for number in (0, 3, 3, 1, 2, 3, 4):
        seen.reached("n1 applied", number)
    assert seen.marks == 2
    seen.reached("n2 applied", 1)
    assert seen.marks == 3


async def test_a_wait_without_progress_fails() -> None:
    """The message contains the condition."""
    ticks = itertools.count()

    async def never() -> bool:
        return False

    with pytest.raises(AssertionError, match="no progress for 3 s: a leader"):
        await until(never, "a leader", still_s=3.0, clock=lambda: float(next(ticks)))


async def test_a_look_that_never_ends_is_given_up_too() -> None:
    """A node may delay its response forever."""
    ticks = itertools.count()

    async def hangs() -> bool:
        return await asyncio.Event().wait()

    with pytest.raises(AssertionError, match="an answer"):
        await until(hangs, "an answer", still_s=2.0, clock=lambda: float(next(ticks)))


async def test_a_wait_continues_while_there_is_progress() -> None:
    """However long it takes."""
    ticks = itertools.count()

    def clock() -> float:
        progress.mark()
        return float(next(ticks))

    async def at_last() -> bool:
        return next(ticks) > 20

    assert await until(at_last, "the end", still_s=1.0, clock=clock)


async def test_an_exception_of_the_condition_is_passed_on() -> None:
    """Unchanged and immediately."""

    async def fails() -> bool:
        raise KeyError("n9")

    with pytest.raises(KeyError, match="n9"):
        await until(fails, "nothing")
