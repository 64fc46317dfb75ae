"""Import the state of session-queue: three integers in Redis."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any, Final

from coterie.cli.importing.items import NotImportable, SourceError
from coterie.cli.importing.writer import Importer
from coterie.client.rpc import operations
from coterie.client.rpc.batches import command_in_batch
from coterie.errors import Refused

ROOM: Final = "session-queue"
KEYS: Final = ("queue:current-position", "queue:window-end", "queue:next-window-increment")
REDIS_S: Final = 5.0
POSITION_MAX: Final = 5_000_000
JOINS_PER_BATCH: Final = 1_000
INTERVAL_MS_MIN: Final = 100
POLLS_MAX: Final = 300
_LINE_BYTES_MAX: Final = 1024


@dataclass(frozen=True, slots=True)
class Queue:
    """The state of the queue; `next_increment_s` is in seconds since 1970."""

    position: int
    window_end: int
    next_increment_s: int


async def from_redis(host: str, port: int) -> Queue:
    """Read the three integers from a Redis server.

    Raises:
        SourceError: it does not respond, or has no queue.
    """
    words = ["MGET", *KEYS]
    request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    try:
        async with asyncio.timeout(REDIS_S):
            reader, writer = await asyncio.open_connection(host, port, limit=_LINE_BYTES_MAX)
            try:
                writer.write(request.encode())
                head = await reader.readline()
                if head != f"*{len(KEYS)}\r\n".encode():
                    error = head.decode(errors="replace").strip()[:200]
                    raise SourceError(f"unexpected response of Redis: {error}")
                numbers = [await _number(reader, key) for key in KEYS]
            finally:
                writer.close()
    except (OSError, TimeoutError, ValueError) as error:
        raise SourceError(f"Redis at {host}:{port}: {str(error) or 'no response'}") from None
    return Queue(*numbers)


async def _number(reader: asyncio.StreamReader, key: str) -> int:
    head = (await reader.readline()).strip()
    if head == b"$-1":
        raise SourceError(f"{key} does not exist in Redis: session-queue has not used this server")
    text = (await reader.readline()).strip() if head.startswith(b"$") else head[1:]
    try:
        return int(text)
    except ValueError:
        raise SourceError(f"{key} is not a number in Redis: {text[:50]!r}") from None


@dataclass(frozen=True, slots=True)
class RoomSettings:
    """Settings from the environment of session-queue's servers."""

    size: int
    interval_s: int
    active: int


async def write(importer: Importer, queue: Queue, settings: RoomSettings) -> list[str]:
    """Create a room in the state of the queue; return notes for the user.

    The API creates every room at position 1 with a window of one step. Therefore the room gets the
    window that the queue had one step earlier, then the window moves once, which expires positions,
    and then all positions in use are assigned by joining. Expired positions may be valid again until
    the window has moved `active` times. If this function is repeated, it continues.
    """
    importer.expect(2)
    if queue.position > POSITION_MAX:
        why = f"over the limit of {POSITION_MAX} positions"
        importer.add_failed(NotImportable("position", str(queue.position), why))
        queue = Queue(0, settings.size, queue.next_increment_s)
    elif queue.window_end - settings.size >= max(queue.position, settings.size):
        why = f"the window's end {queue.window_end} is beyond the last position"
        importer.add_failed(NotImportable("window", str(queue.window_end), why))
        queue = Queue(queue.position, settings.size, queue.next_increment_s)
    if importer.is_dry:
        importer.add_imported("room")
        importer.add_imported("position")
        return []
    room = await _room(importer)
    if room is not None and not _may_continue(room, queue, settings):
        why = "it exists and is in use: delete it, or run the import before the first visitor joins"
        importer.add_failed(NotImportable("room", ROOM, why))
        return []
    if room is not None and _is_complete(room, queue, settings):
        importer.add_existing("room")
        importer.add_existing("position")
        return []
    await _create(importer, queue, settings, room)
    importer.add_imported("room")
    await _join(importer, queue.position)
    importer.add_imported("position")
    return [f"the window moves again within {settings.interval_s} s"]


def secret_note(secret: str) -> str:
    """Return the setting with which existing tokens stay valid."""
    return (
        "existing tokens stay valid with this setting on every node:\n"
        f"  COTERIE_FRONT_SESSION_QUEUE_SECRET={secret}"
    )


def _may_continue(room: dict[str, Any], queue: Queue, settings: RoomSettings) -> bool:
    """Return whether the room was created by an earlier import, complete or not."""
    if room["joined"] > queue.position or room["window_end"] > max(queue.window_end, settings.size):
        return False
    is_created: bool = room["window_end"] == max(1, queue.window_end)
    is_being_created: bool = room["window_interval_ms"] == INTERVAL_MS_MIN
    return is_created or is_being_created


def _is_complete(room: dict[str, Any], queue: Queue, settings: RoomSettings) -> bool:
    """Return whether an earlier import has finished."""
    return (room["joined"], room["window_size"], room["window_interval_ms"]) == (
        queue.position,
        settings.size,
        settings.interval_s * 1000,
    )


async def _create(
    importer: Importer, queue: Queue, settings: RoomSettings, room: dict[str, Any] | None
) -> None:
    end, size = max(1, queue.window_end), settings.size
    begin = end - size if end > size else end
    if room is None:
        await _set(importer, begin, INTERVAL_MS_MIN, settings.active)
        room = await _room(importer)
        assert room is not None
    if room["window_end"] < end:
        await _set(importer, size, INTERVAL_MS_MIN, settings.active)
        await _join(importer, begin + 1)
        for _ in range(POLLS_MAX):
            if (room := await _room(importer)) is None or room["window_end"] >= end:
                break
            await asyncio.sleep(INTERVAL_MS_MIN / 1000)
        else:
            raise TimeoutError
    await _set(importer, size, settings.interval_s * 1000, settings.active)


async def _room(importer: Importer) -> dict[str, Any] | None:
    try:
        return (await importer.call(operations.get_room(ROOM))).body
    except Refused as error:
        if error.code != "room_not_found":
            raise
        return None


async def _set(importer: Importer, size: int, interval_ms: int, active: int) -> None:
    await importer.call(
        operations.set_room(
            ROOM, window_size=size, window_interval_ms=interval_ms, active_windows=active
        )
    )


async def _join(importer: Importer, position: int) -> None:
    """Join until this number of positions has been assigned."""
    join = command_in_batch(operations.join_room(ROOM))
    while (room := await _room(importer)) is not None and room["joined"] < position:
        count = min(JOINS_PER_BATCH, position - room["joined"])
        await importer.call(operations.run_batch(commands=[join] * count))
