"""Convert the backups of earlier formats to the rows of this version; see `machine/snapshot.py`.

Each module converts one format to the next one, and no other module knows the records of that format. A field
that a feature level adds has a default, so it needs no conversion.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from coterie.api import limits
from coterie.node.old_backups import format_15, format_20
from coterie.node.old_backups.format_20 import Fields
from coterie.version import FORMAT


def converted(found: int, rows: Iterable[Fields]) -> Iterable[Fields]:
    """Return the rows of a backup with the format `found` as this version reads them. `Machine.load` checks them."""
    if found == FORMAT:
        return rows
    return _recounted(format_20.converted(format_15.converted(rows) if found == 15 else rows))


def notes(found: int, rows: Iterable[Fields]) -> list[str]:
    """Return the paragraphs that an operator must read after the restore of these rows."""
    return format_15.notes(rows) if found == 15 else []


def _recounted(rows: Iterable[Fields]) -> Iterator[Fields]:
    """Drop empty rows, divide large ones, and put the new number of records into the last row."""
    total = 0
    for row in rows:
        match row:
            case [str(kind), list(records)]:
                total += len(records)
                for at in range(0, len(records), limits.RECORDS_PER_ROW_MAX):
                    yield [kind, records[at : at + limits.RECORDS_PER_ROW_MAX]]
            case ["end", int()]:
                yield ["end", total]
            case _:
                yield row
