"""Read katexochen/sync's SQLite file: tables `fifos` and `tickets`."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from coterie.cli.importing.items import ImportItem, ImportSource, NotImportable, SourceError
from coterie.client.rpc import operations

_NS_PER_MS: Final = 1_000_000
_TIMEOUTS: Final = ("wait_timeout", "accept_timeout", "done_timeout", "unused_destroy_timeout")
TIMEOUT_MS_MAX: Final = 3_660 * 86_400_000


def read(file: Path) -> ImportSource:
    """Return the FIFO queues in the file.

    Raises:
        SourceError: it is not readable, or not a file of sync.
    """
    try:
        uri = f"{file.absolute().as_uri()}?mode=ro"
        with closing(sqlite3.connect(uri, uri=True)) as database:
            database.row_factory = sqlite3.Row
            fifos = database.execute("SELECT * FROM fifos ORDER BY created_at").fetchall()
            tickets = database.execute("SELECT * FROM tickets ORDER BY created_at").fetchall()
            return _convert(fifos, tickets)
    except sqlite3.Error as error:
        raise SourceError(f"{file}: {error}") from None
    except (IndexError, TypeError, ValueError) as error:
        raise SourceError(f"{file}: not a file of sync: {error}") from None


def _convert(fifos: list[Any], tickets: list[Any]) -> ImportSource:
    result = ImportSource()
    for row in fifos:
        uuid = str(row["uuid"])
        # Round up: 0 would mean no timeout.
        body: dict[str, object] = {
            name: f"{min(-(-max(0, int(row[name])) // _NS_PER_MS), TIMEOUT_MS_MAX)}ms"
            for name in _TIMEOUTS
        }
        body |= {"name": uuid, "allow_overrides": bool(row["allow_overrides"])}
        result.items.append(ImportItem("fifo", uuid, operations.create_fifo(**body), creates=True))
    why = (
        "its id would change, so its holder could not use it: wait until the queue is empty, or "
        "let clients take new tickets"
    )
    result.failed.extend(NotImportable("ticket", str(row["uuid"]), why) for row in tickets)
    return result
