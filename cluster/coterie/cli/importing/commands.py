"""The commands `coterie import …`, one for each system."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import click

from coterie.cli.importing.items import ImportSource, SourceError
from coterie.cli.support.options import (
    async_client,
    cluster_options,
    echo_err,
    exit_with,
    setting,
    stacked,
)
from coterie.cli.support.progress import progress_bar
from coterie.cli.support.rendering import table
from coterie.config.values import parse_address
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.cli.importing.writer import ImportCounts, Importer


FAILURES_SHOWN_MAX = 20

EPILOG = """
\b
Examples:
  coterie import goyaad journal/jobs.snapshot
  coterie import beanstalkd --dry-run /var/lib/beanstalkd
  coterie import session-queue --redis localhost:6379 --window-size 10 --window-interval 30

\b
Exit codes: 0 imported, 1 partly imported, 2 unreadable data or no response.
"""

_File = click.Path(exists=True, dir_okay=False, path_type=Path)
_Folder = click.Path(exists=True, file_okay=False, path_type=Path)
_common = stacked(
    cluster_options,
    click.option("--dry-run", is_flag=True, help="Show what would be imported, and write nothing."),
)


@click.group("import", epilog=EPILOG)
def command() -> None:
    """Import the data of another system: jobs, queues, sessions.

    Stop the other system first. You can repeat an import at any time: nothing is added twice.
    """


@command.command("goyaad", short_help="goyaad's jobs.snapshot")
@click.argument("file", type=_File)
@_common
def goyaad(file: Path, endpoints: tuple[str, ...], dry_run: bool) -> None:
    """Import the jobs of goyaad's snapshot into the tube "default", with their ids as keys.

    FILE is journal/jobs.snapshot in goyaad's data folder. goyaad writes it on SIGUSR1.
    """
    from coterie.cli.importing import goyaad as source

    _import(lambda: source.read(_read(file)), endpoints, dry_run)


@command.command("beanstalkd", short_help="beanstalkd's binlog")
@click.argument("folder", type=_Folder)
@_common
def beanstalkd(folder: Path, endpoints: tuple[str, ...], dry_run: bool) -> None:
    """Import the jobs of beanstalkd's binlog into tubes with the same names, in the same order.

    FOLDER is the folder passed to beanstalkd with -b.
    """
    from coterie.cli.importing import beanstalkd as source

    files = [file for file in folder.glob("binlog.*") if file.suffix[1:].isdecimal()]
    if not files:
        exit_with(2, f"coterie import: no files binlog.N in {folder}")
    files.sort(key=lambda file: int(file.suffix[1:]))

    _import(lambda: source.read((file.name, _read(file)) for file in files), endpoints, dry_run)


@command.command("sync", short_help="katexochen/sync's SQLite file")
@click.argument("file", type=_File)
@_common
def sync(file: Path, endpoints: tuple[str, ...], dry_run: bool) -> None:
    """Import the FIFO queues of katexochen/sync, with their UUIDs and timeouts.

    FILE is the path in FIFO_DB_PATH.
    """
    from coterie.cli.importing import sync as source

    _import(lambda: source.read(file), endpoints, dry_run)


@command.command("session-queue", short_help="session-queue's integers in Redis, and its secret")
@click.option(
    "--redis", metavar="HOST:PORT", help="Read the three integers from this Redis server."
)
@click.option("--position", type=click.IntRange(0), help="queue:current-position")
@click.option("--window-end", type=click.IntRange(0), help="queue:window-end")
@click.option("--next-increment", type=click.IntRange(0), help="queue:next-window-increment")
@click.option("--window-size", type=click.IntRange(1), required=True, help="WINDOW_SIZE")
@click.option(
    "--window-interval", type=click.IntRange(1), required=True, help="WINDOW_INTERVAL, seconds"
)
@setting("--active-windows", click.IntRange(1), 2, "ACTIVE_WINDOW_COUNT")
@click.option("--jwt-secret", envvar="JWT_SECRET", help="JWT_SECRET  [JWT_SECRET]")
@_common
def session_queue(
    *,
    redis: str | None,
    position: int | None,
    window_end: int | None,
    next_increment: int | None,
    window_size: int,
    window_interval: int,
    active_windows: int,
    jwt_secret: str | None,
    endpoints: tuple[str, ...],
    dry_run: bool,
) -> None:
    """Import the state of session-queue's waiting room, and show how its tokens stay valid.

    Use --redis, or the options for the three integers. Run the import before the first visitor joins.
    """
    from coterie.cli.importing import session_queue as source

    if redis is not None:
        try:
            address = parse_address(redis)
            queue = asyncio.run(source.from_redis(address.host, address.port))
        except (ValueError, SourceError) as error:
            exit_with(2, f"coterie import: {error}")
    elif position is None or window_end is None or next_increment is None:
        raise click.UsageError(
            "use --redis, or all of --position, --window-end and --next-increment"
        )
    else:
        queue = source.Queue(position, window_end, next_increment)

    settings = source.RoomSettings(window_size, window_interval, active_windows)

    async def write(importer: Importer) -> list[str]:
        notes = await source.write(importer, queue, settings)
        return notes if jwt_secret is None else [*notes, source.secret_note(jwt_secret)]

    _run(write, endpoints, dry_run)


@command.command("ticketd", short_help="ticketd's sessions.gob and resources.gob")
@click.argument("folder", type=_Folder)
@_common
def ticketd(folder: Path, endpoints: tuple[str, ...], dry_run: bool) -> None:
    """Import the sessions of ticketd, with their tickets and claims.

    FOLDER is the folder passed to ticketd with -snappath. The sessions get new ids, which are printed
    next to the old ones. A client that gets its new id in time can continue to use its session.
    """
    from coterie.cli.importing import ticketd as source

    try:
        sessions = source.sessions(_read(folder / "sessions.gob"))
        tickets = source.tickets(_read(folder / "resources.gob"))
    except SourceError as error:
        exit_with(2, f"coterie import: {folder}: {error}")

    _run(lambda importer: source.write(importer, sessions, tickets), endpoints, dry_run)


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        exit_with(2, f"coterie import: {error}")


def _import(
    read: Callable[[], ImportSource], endpoints: tuple[str, ...], dry_run: bool
) -> NoReturn:
    """Read a source, write its items to the cluster, print the counts, and exit."""
    try:
        source = read()
    except SourceError as error:
        exit_with(2, f"coterie import: {error}")

    async def write(importer: Importer) -> list[str]:
        importer.counts.failed.extend(source.failed)
        await importer.write_all(source.items)
        return source.notes

    _run(write, endpoints, dry_run)


def _run(
    write: Callable[[Importer], Awaitable[list[str]]], endpoints: tuple[str, ...], dry_run: bool
) -> NoReturn:
    """Write to the cluster, print the counts and the notes that `write` returns, and exit."""
    from coterie.cli.importing.writer import Importer

    async def run() -> tuple[ImportCounts, list[str]]:
        async with async_client(endpoints) as client:
            with progress_bar("import") as progress:
                importer = Importer(client, progress, is_dry=dry_run)
                return importer.counts, await write(importer)

    why: str | None = None
    try:
        counts, notes = asyncio.run(run())
    except CoterieError as error:
        why = error.detail
    except TimeoutError:
        why = "the window of the room did not move in time"
    if why is not None:
        exit_with(2, f"coterie import: {why}; repeat the import, nothing is added twice")
    _print(counts, notes, dry_run)
    exit_with(1 if counts.failed else 0)


def _print(counts: ImportCounts, notes: list[str], dry_run: bool) -> None:
    imported = "WOULD IMPORT" if dry_run else "IMPORTED"
    click.echo(table(("KIND", imported, "EXISTING", "FAILED"), counts.rows()))
    if counts.failed:
        rows = [(item.kind, item.name, item.why) for item in counts.failed[:FAILURES_SHOWN_MAX]]
        click.echo("\n" + table(("FAILED", "NAME", "REASON"), rows))
        if len(counts.failed) > FAILURES_SHOWN_MAX:
            click.echo(f"and {len(counts.failed) - FAILURES_SHOWN_MAX} more")
    for note in notes:
        echo_err(note)
