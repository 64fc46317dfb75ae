"""The commands `coterie import …`, one for each system."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import click

from coterie.cli.importing.items import ImportSource, SourceError
from coterie.cli.support.options import (
    async_client,
    cluster_options,
    echo_err,
    exit_with,
    stacked,
)
from coterie.cli.support.progress import progress_bar
from coterie.cli.support.rendering import table
from coterie.cli.support.strict import StrictGroup
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.cli.importing.writer import ImportCounts


FAILURES_SHOWN_MAX = 20

EPILOG = """
\b
Examples:
  coterie import goyaad journal/jobs.snapshot
  coterie import beanstalkd --dry-run /var/lib/beanstalkd

\b
Exit codes: 0 imported, 1 partly imported, 2 unreadable data or no response.
"""

_File = click.Path(exists=True, dir_okay=False, path_type=Path)
_Folder = click.Path(exists=True, file_okay=False, path_type=Path)
_common = stacked(
    cluster_options,
    click.option("--dry-run", is_flag=True, help="Show what would be imported, and write nothing."),
)


@click.group("import", cls=StrictGroup, epilog=EPILOG)
def command() -> None:
    """Import the data of another system: jobs and FIFO queues.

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


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        exit_with(2, f"coterie import: {error}")


def _import(
    read: Callable[[], ImportSource], endpoints: tuple[str, ...], dry_run: bool
) -> NoReturn:
    """Read a source, write its items to the cluster, print the counts, and exit."""
    from coterie.cli.importing.writer import Importer

    try:
        source = read()
    except SourceError as error:
        exit_with(2, f"coterie import: {error}")

    async def write() -> ImportCounts:
        async with async_client(endpoints) as client:
            with progress_bar("import") as progress:
                importer = Importer(client, progress, is_dry=dry_run)
                importer.counts.failed.extend(source.failed)
                await importer.write_all(source.items)
                return importer.counts

    try:
        counts = asyncio.run(write())
    except CoterieError as error:
        exit_with(2, f"coterie import: {error.detail}; repeat the import, nothing is added twice")
    _print(counts, source.notes, dry_run)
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
