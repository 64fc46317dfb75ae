"""`coterie transfer`: transfer leadership to another node."""

from __future__ import annotations

import time

import click

from coterie.cli.support import exits, rendering
from coterie.cli.support.options import blocking_client, request_options
from coterie.client.rpc import operations
from coterie.errors import CoterieError

EPILOG = """
\b
Examples:
  coterie transfer              # to the most up-to-date node
  coterie transfer --to n2 -o name

Exit codes: see coterie --help
"""

# On a busy cluster, the target may need a moment to catch up.
RETRY_S_MAX = 2.0


@click.command("transfer", epilog=EPILOG)
@click.option("--to", metavar="NODE", help="The new leader.  [the most up-to-date node]")
@request_options
def command(
    to: str | None, timeout_ms: int, endpoints: tuple[str, ...], output: str | None
) -> None:
    """Transfer leadership to another node, for example before maintenance.

    If a healthy voter has a higher `leader_priority` than the new leader, it takes over after 10 s or more.
    To prevent this, stop or demote it.
    """
    client = blocking_client(endpoints, timeout_ms)
    request = operations.transfer_leadership(to=to or None)
    end_s = time.monotonic() + RETRY_S_MAX
    with exits.on_error("coterie transfer", output):
        while True:
            try:
                result = client.send(request)
                break
            except CoterieError as error:
                if error.code != "no_candidate" or time.monotonic() >= end_s:
                    raise
            time.sleep(0.1)
    leader = result.leader
    text = f"new leader: {leader}" if leader else "transferred; the new leader is not known yet"
    rendering.echo(output, {"leader": leader, "term": result.term}, name=leader, text=text)
