"""Which data folders count as old copies."""

from __future__ import annotations

import pytest

from coterie.replication.copies import HISTORY_MAX, is_old_copy
from coterie.wire.frames import Position


@pytest.mark.parametrize(
    ("began", "is_copy"),
    [
        ((3, 3, 5), False),
        ((3, 3, 4), True),
        ((2, 2, 9), True),
        # Entries of an earlier leader, which the real folder has replaced since.
        ((3, 2, 9), True),
        # A later leader has replaced the acknowledged entry, which was never committed.
        ((4, 1, 2), False),
    ],
)
def test_a_later_start_begins_at_the_acknowledged_position(began: Position, is_copy: bool) -> None:
    positions = {"1": (0, 0, 1), "2": began, "3": (9, 9, 99)}
    assert is_old_copy(["1", "2", "3"], positions, {"1": (3, 3, 5)}) == is_copy


def test_an_unknown_start_is_that_of_another_copy() -> None:
    assert is_old_copy(["1", "2a"], {}, {"1": (0, 0, 0), "2b": (0, 0, 0)})


def test_a_node_that_was_restarted_very_often_is_not_a_copy() -> None:
    """Its peer was down meanwhile."""
    history = [f"{number:010}" for number in range(50, 50 + HISTORY_MAX)]
    assert not is_old_copy(history, {}, {f"{7:010}": (1, 1, 1)})
