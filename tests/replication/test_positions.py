"""Positions that the log proves."""

from __future__ import annotations

from coterie.replication.positions import position_at
from tests.replication.group import Make


def test_a_position_has_the_current_term_and_that_of_its_entry(make: Make) -> None:
    group = make()
    group.elect("a")
    engine = group.engine("a")
    assert position_at(engine, 1) == (engine.term, 0, 1)
    assert position_at(engine, engine.last_index) == (engine.term, engine.term, engine.last_index)
