"""The copy of an exception for another child."""

from __future__ import annotations

import subprocess

import pytest

from coterie.launcher.children.failures import Failure


class Missing(Exception):
    def __init__(self, order: int):
        super().__init__(f"order {order} is missing")
        self.order = order


@pytest.mark.parametrize(
    "error",
    [Missing(7), FileNotFoundError(2, "missing", "a.csv"), subprocess.CalledProcessError(3, "ls")],
)
def test_a_copy_has_the_class_the_message_and_the_attributes(error: Exception) -> None:
    copy = Failure.of(error).exception()
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
