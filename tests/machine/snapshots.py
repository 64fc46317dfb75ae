"""Save, load and compare the state of a state machine in tests."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from coterie.machine.invariants import broken_rules
from coterie.machine.machine import Machine
from coterie.wire import cbor, snapshot
from tests.machine.live_state import differences


def encoded_state(machine: Machine) -> list[bytes]:
    """Return the whole state, for comparisons."""
    return [cbor.encode(row) for row in machine.dump()]


def load_checked(rows: Iterable[list[Any]]) -> Machine:
    """Load a snapshot, and check its invariants.

    Raises:
        ValueError: it cannot be loaded, or breaks a rule.
    """
    machine = Machine.load(rows)
    if broken := [*broken_rules(machine)]:
        raise ValueError(f"invalid snapshot: {'; '.join(broken)}")
    return machine


def load_exactly(rows: list[list[Any]]) -> None:
    """Like `load_checked`; also raise ValueError if the state has other records than these."""
    if plain(load_checked(rows).dump()) != plain(rows):
        raise ValueError("invalid snapshot: no state is saved as these records")


def reloaded(machine: Machine) -> Machine:
    """Return the machine as loaded from its snapshot, and check that the state is equal."""
    before = encoded_state(machine)
    loaded = load_checked(snapshot.decode(snapshot.save(machine)))
    assert encoded_state(loaded) == before
    found = [*differences(machine, loaded)]
    assert not found, found
    return loaded


def plain(rows: Any) -> Any:
    """Return the rows as they are decoded, with lists instead of tuples."""
    return [cbor.decode(cbor.encode(row), max_bytes=10**8) for row in rows]
