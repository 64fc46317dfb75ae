"""`coterie claim`: run a command while holding a ticket of a resource."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, cast

import click

from coterie.cli.primitives.resources import RESOURCES
from coterie.cli.run.lock import hold, holding_options
from coterie.cli.support.completion import completer
from coterie.cli.support.options import WrapperCommand
from coterie.client.rpc.payloads import payload_of

if TYPE_CHECKING:
    from coterie.client.leases.grants import HeldBySession
    from coterie.client.tickets import Claim

EPILOG = """
\b
Examples:
  coterie claim gpus -- sh -c './train --device "$COTERIE_DATA"'
  coterie claim phones --ticket pixel-7 --wait 10m -- make test

The command gets COTERIE_RESOURCE, COTERIE_TICKET, COTERIE_DATA (the ticket's data, if it has any),
COTERIE_SESSION and COTERIE_TOKEN. The claim is revoked when the issuer revokes the ticket or ends.

Deadlines, background processes and exit codes are those of a lock: coterie lock --help

To issue tickets, and to claim and release by hand: coterie resources --help
"""


def variables(holding: HeldBySession) -> dict[str, str]:
    """Return the environment variables for the ticket; data that is not text is JSON."""
    claim = cast("Claim", holding)
    environ = {"COTERIE_RESOURCE": claim.name, "COTERIE_TICKET": claim.ticket}
    if claim.data is not None:
        data = payload_of(claim.data)
        is_text = isinstance(data, str) and "\0" not in data
        environ["COTERIE_DATA"] = cast("str", data) if is_text else json.dumps(data)
    return environ


@click.command(
    "claim",
    cls=WrapperCommand,
    short_help="Run a command while holding a ticket of a resource.",
    epilog=EPILOG,
)
@click.argument("resource", shell_complete=completer(RESOURCES))
@click.option("--ticket", help="Claim only this ticket.")
@holding_options
def command(resource: str, ticket: str | None, **options: Any) -> None:
    """Run COMMAND while holding a ticket of RESOURCE; stop it before another client can claim
    the ticket.
    """
    hold(
        f"claim {resource}",
        lambda session, on_state: session.claim(resource, ticket=ticket, on_state=on_state),
        variables,
        **options,
    )
