"""`coterie semaphore`: run a command while holding units of a semaphore."""

from __future__ import annotations

from typing import Any

import click

from coterie.cli.primitives.semaphores import SEMAPHORES
from coterie.cli.run.lock import HoldingCommand, hold, holding_options, note_option
from coterie.cli.support.completion import completer
from coterie.cli.support.options import setting

EPILOG = """
\b
Examples:
  coterie semaphore downloads --limit 3 -- ./download.sh    # three at a time
  coterie semaphore downloads -n 2 --wait 10m -- ./download.sh --fast

The command gets COTERIE_SEMAPHORE, COTERIE_UNITS, COTERIE_SESSION_ID and COTERIE_FENCING_TOKEN.

Handles, deadlines, background processes and exit codes are those of a lock: coterie lock --help

To change limits, and to acquire and release by hand: coterie semaphores --help
"""


@click.command(
    "semaphore",
    cls=HoldingCommand,
    short_help="Run a command while holding units of a semaphore.",
    epilog=EPILOG,
)
@click.argument("name", shell_complete=completer(SEMAPHORES))
@setting("-n --units", click.IntRange(1), 1, "Number of units.")
@setting(
    "--limit",
    click.IntRange(1),
    None,
    "Units in all: create the semaphore if necessary, and fail if it has another limit.",
)
@note_option
@holding_options
def command(name: str, units: int, note: str | None, **options: Any) -> None:
    """Run COMMAND while holding units of the semaphore NAME; stop it before another client can
    acquire them.
    """
    hold(
        "semaphore",
        name,
        {"units": units, "note": note},
        lambda held, granted: {"COTERIE_SEMAPHORE": held, "COTERIE_UNITS": str(granted.units)},
        **options,
    )
