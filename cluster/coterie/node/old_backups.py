"""Convert a backup of version 0.4.0 to the rows of this version; see `machine/snapshot.py`.

No other module knows the records of that version. If you change a record, convert its rows here.
`tests/node/test_old_backups.py` restores a backup that 0.4.0 has written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

_NOT_EXECUTED = {"backlog", "releases", "blocked"}
"""These rows have commands, whose fields have changed. No client has their outcomes, so every restore drops them."""


def converted(rows: Iterable[list[Any]]) -> Iterator[list[Any]]:
    """Yield the rows of a state of 0.4.0 as this version reads them. `Machine.load` checks them."""
    dropped = 0
    for row in rows:
        match row:
            case [str(kind), list(records)] if kind in _NOT_EXECUTED:
                dropped += len(records)
            case ["end", int(total)]:
                yield ["end", total - dropped]
            case _:
                yield row
