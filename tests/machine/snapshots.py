"""Save, load and compare the state of a state machine in tests."""

from __future__ import annotations

from typing import Any

from coterie.machine.machine import Machine
from coterie.wire import cbor, snapshot
from tests.machine.live_state import differences


def encoded_state(machine: Machine) -> list[bytes]:
    """Return the whole state, for comparisons."""
    return [cbor.encode(row) for row in machine.dump()]


def reloaded(machine: Machine) -> Machine:
    """Return the machine as loaded from its snapshot, and check that the state is equal."""
    before = encoded_state(machine)
    loaded = Machine.load(snapshot.decode(snapshot.encode(machine.dump())))
    assert encoded_state(loaded) == before
    assert [*differences(machine, loaded)] == []
    return loaded


def plain(rows: Any) -> Any:
    """Return the rows as they are decoded, with lists instead of tuples."""
    return [cbor.decode(cbor.encode(row), max_bytes=10**8) for row in rows]
