"""`coterie claim`: run a command while holding a ticket of a resource."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from typing import Any

import click

from coterie.api import limits
from coterie.cli.primitives.resources import RESOURCES
from coterie.cli.run.lock import HoldingCommand, hold, holding_options, note_option
from coterie.cli.support.completion import completer
from coterie.cli.support.options import label_option, setting
from coterie.client.rpc.responses import ClaimedTicket, TicketClaimed

EPILOG = """
\b
Examples:
  coterie claim gpus --label host=$(hostname) -- sh -c './train --device $COTERIE_DATA'
  coterie claim gpus --label host=$(hostname) --count 2 -- ./train
  coterie claim phones --ticket pixel-7 --wait 10m -- make test
  coterie claim phones --label os=android --count 2 -- make test

The command runs on this host. Without a label, its tickets can be those of any hosts.

The command gets COTERIE_RESOURCE, COTERIE_TICKET, COTERIE_DATA (the ticket's data, if it has any),
COTERIE_SESSION_ID and COTERIE_FENCING_TOKEN. With --count, these describe the first ticket; COTERIE_TICKETS has all
names, separated by spaces, and COTERIE_TICKET_N, COTERIE_DATA_N and COTERIE_FENCING_TOKEN_N describe each, from 1.
Inside another claim, it gets none of these variables from the outer one.

The claim is revoked when an issuer removes its ticket or ends.

Handles, deadlines, background processes and exit codes are those of a lock: coterie lock --help
The exit code is 77, not 75, if the resource has too few matching tickets even without other clients.

To offer tickets: coterie provide --help. To claim and release by hand: coterie resources --help
"""

# A claim sets the others in any case.
_OPTIONAL_VARIABLE = re.compile("COTERIE_DATA|COTERIE_(TICKET|DATA|FENCING_TOKEN)_[0-9]+")


def variables(resource: str, claimed: TicketClaimed) -> dict[str, str]:
    """Return the environment variables for the tickets; data that is not text is JSON."""
    tickets: Sequence[ClaimedTicket | TicketClaimed] = claimed.tickets or [claimed]
    environ = {
        "COTERIE_RESOURCE": resource,
        "COTERIE_TICKETS": " ".join(ticket.ticket for ticket in tickets),
    }
    numbered = {f"_{number}": ticket for number, ticket in enumerate(tickets, 1)}
    for suffix, ticket in {"": tickets[0], **numbered}.items():
        environ[f"COTERIE_TICKET{suffix}"] = ticket.ticket
        environ[f"COTERIE_FENCING_TOKEN{suffix}"] = str(ticket.token)
        if (data := ticket.data) is not None:
            is_text = isinstance(data, str) and "\0" not in data
            environ[f"COTERIE_DATA{suffix}"] = data if is_text else json.dumps(data)
    return environ


@click.command(
    "claim",
    cls=HoldingCommand,
    short_help="Run a command while holding a ticket of a resource.",
    epilog=EPILOG,
)
@click.argument("resource", shell_complete=completer(RESOURCES))
@click.option("--ticket", help="Claim only this ticket.")
@label_option("Claim only tickets with this label")
@setting(
    "--count",
    click.IntRange(1, limits.TICKETS_PER_CLAIM_MAX),
    1,
    "Number of tickets; they are claimed in one step, all or none.",
)
@setting("--priority", int, 0, "Priority in the queue; smaller numbers are served first.")
@note_option
@holding_options
def command(resource: str, **options: Any) -> None:
    """Run COMMAND while holding a ticket of RESOURCE; stop it before another client can claim
    the ticket.
    """
    wanted = {name: options.pop(name) for name in ("ticket", "labels", "count", "priority", "note")}
    if wanted["ticket"] is not None and (wanted["labels"] or wanted["count"] > 1):
        raise click.UsageError("--ticket cannot be used together with --label or --count")
    if wanted["count"] == 1:
        del wanted["count"]
    # Inside another claim, the command would take the data of that ticket for its own. Outside of one,
    # COTERIE_DATA is a setting of a node.
    if "COTERIE_TICKET" in os.environ:
        for name in filter(_OPTIONAL_VARIABLE.fullmatch, list(os.environ)):
            del os.environ[name]
    hold("ticket", resource, wanted, variables, **options)
