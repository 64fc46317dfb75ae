"""Descriptions and exit codes of processes."""

from __future__ import annotations

import pytest

from coterie.launcher import processes


@pytest.mark.parametrize(("returncode", "code"), [(0, 0), (7, 7), (-9, 137), (-15, 143)])
def test_exit_codes_are_those_of_a_shell(returncode: int, code: int) -> None:
    """128 and the number of the signal."""
    assert processes.exit_code_of(returncode) == code


@pytest.mark.parametrize(
    ("returncode", "words"),
    [
        (3, "ended with exit code 3"),
        (-9, "was killed by SIGKILL"),
        (-99, "was killed by signal 99"),
    ],
)
def test_the_end_of_a_process_is_described(returncode: int, words: str) -> None:
    """With the name of the signal, if it has one."""
    assert processes.ending_of(returncode) == words


def test_signalling_a_group_that_has_ended_does_nothing() -> None:
    """No process has such a large id."""
    processes.signal_group(2**30, 9)
