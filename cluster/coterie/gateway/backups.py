"""Send a backup over HTTP, at the speed of the client."""

from __future__ import annotations

import asyncio
import contextlib

from coterie.net.connection import Connection
from coterie.storage.backups import BackupInvalid, BackupStream


async def send_backup(
    backup: BackupStream, connection: Connection, loop: asyncio.AbstractEventLoop
) -> None:
    """Send a backup, and close it, also if the caller is cancelled.

    Raises:
        BackupInvalid: the process that writes the backup failed.
        ConnectionError: the client has disconnected.
    """
    try:
        while data := await _read(backup, loop):
            await connection.write(data)
        backup.on_sent()
    finally:
        try:
            backup.kill()
            # Waiting for the process itself would block the event loop while it releases its memory.
            with contextlib.suppress(BackupInvalid):
                while await _read(backup, loop):
                    pass
        finally:
            backup.close()


async def _read(backup: BackupStream, loop: asyncio.AbstractEventLoop) -> bytes:
    while (data := backup.read()) is None:
        readable = asyncio.Event()
        loop.add_reader(backup.pipe, readable.set)
        try:
            await readable.wait()
        finally:
            # While the client is slow, the pipe stays readable.
            loop.remove_reader(backup.pipe)
    return data
