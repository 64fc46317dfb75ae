"""A restored cluster begins after everything in its backup, whatever its clock shows."""

from __future__ import annotations

import pytest

from coterie.machine.machine import Machine
from tests.node.backups import backup_of
from tests.node.test_recovery import NOW_MS, restore

HIGH = 2**50


@pytest.mark.parametrize("now_ms", [0, NOW_MS])
@pytest.mark.parametrize("highest", ["index", "token", "above"])
def test_positions_tokens_and_terms_increase(highest: str, now_ms: int) -> None:
    before = {"index": 5, "token": 5, "above": 0} | {highest: HIGH}
    machine = Machine()
    machine.skip(before["index"])
    machine.tokens.last = before["token"]
    backup = backup_of(machine, term=HIGH)
    head, _, restored = restore(backup, now_ms=now_ms, above=before["above"])
    assert min(head.index, head.term, restored.tokens.last) > HIGH
