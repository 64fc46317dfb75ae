"""The scheduler of the event loop. The steps advance the clock, and the tests run the timers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from unittest.mock import Mock

import pytest

from coterie.net.time_share import Step, TimeShare
from coterie.shares import EVERYBODY, stranger


@dataclass(eq=False)
class Source:
    owner: str
    is_closed: bool = False

    def force_close(self) -> None:
        self.is_closed = True


class Loop:
    """An event loop whose iterations the test runs.

    Attributes:
        done: the names of the steps so far.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.done: list[str] = []
        self._timers: list[tuple[float, Any, Any]] = []

    def share(self, **options: Any) -> TimeShare:
        return TimeShare(self, lambda: self.now, 0.002, **options)

    def step(self, name: str, seconds: float = 0.001_1) -> Step:
        def run() -> None:
            self.now += seconds
            self.done.append(name)

        return run

    def call_soon(self, callback: Any) -> None:
        self.call_later(0, callback)

    def call_later(self, seconds: float, callback: Any, *arguments: object) -> None:
        self._timers.append((self.now + seconds, callback, arguments))

    def iterate(self, times: int = 1) -> None:
        for _ in range(times):
            for timer in [one for one in self._timers if one[0] <= self.now]:
                self._timers.remove(timer)
                timer[1](*timer[2])


@pytest.fixture
def loop() -> Loop:
    return Loop()


def test_steps_run_at_once_until_the_time_of_the_iteration_is_used_up(loop: Loop) -> None:
    share = loop.share()
    for name in "abcde":
        share.run(Source(EVERYBODY), loop.step(name))
    assert loop.done == [*"ab"]
    loop.iterate()
    assert loop.done == [*"abcd"]


def test_an_owner_pauses_after_a_slow_step(loop: Loop) -> None:
    """Meanwhile, the others have all the time."""
    share = loop.share()
    for _ in range(3):
        share.run_later(Source("slow"), loop.step("slow", 0.5))
        share.run_later(Source("fast"), loop.step("fast"))
    loop.iterate(10)
    assert (loop.done, len(share)) == (["slow", "fast", "fast", "fast"], 2)


def test_strangers_together_have_the_time_of_one_principal(loop: Loop) -> None:
    share = loop.share()
    for number in range(100):
        share.run_later(Source(stranger(f"10.0.0.{number}")), loop.step("stranger"))
    share.run_later(Source("ann"), loop.step("ann"))
    loop.iterate()
    assert loop.done == ["stranger", "ann"]


@pytest.mark.parametrize(("owner", "rest"), [("ann", 0), (EVERYBODY, 5)])
def test_a_stop_of_the_process_causes_no_long_pause(loop: Loop, owner: str, rest: int) -> None:
    share = loop.share(rest=rest)
    share.run_later(Source(owner), loop.step("stopped", 60))
    share.run_later(Source(owner), loop.step("next"))
    loop.iterate(3)
    assert loop.done == ["stopped"]
    loop.now += 1
    loop.iterate(2)
    assert loop.done == ["stopped", "next"]


def test_an_error_closes_only_its_source(loop: Loop) -> None:
    share, failing, other = loop.share(), Source("ann"), Source("ann")
    share.run(failing, Mock(side_effect=RuntimeError))
    share.run(other, loop.step("other"))
    assert (failing.is_closed, other.is_closed, loop.done) == (True, False, ["other"])


@pytest.mark.parametrize(
    ("keeps_up", "others_s", "steps"),
    [(False, 0.1, 2), (True, 0, 2), (True, 0.1, 46), (True, 60, 91)],
)
def test_reading_keeps_its_part_of_a_slow_loop(
    loop: Loop, keeps_up: bool, others_s: float, steps: int
) -> None:
    share = loop.share(keeps_up=keeps_up)
    for _ in range(200):
        share.run(Source("shop"), loop.step(""))
    loop.now += others_s
    loop.done.clear()
    loop.iterate()
    assert len(loop.done) == steps
