"""`coterie watch`: print events as they happen."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from coterie.api.sessions import id_of
from coterie.cli.support import exits, rendering
from coterie.cli.support.completion import completer
from coterie.cli.support.options import (
    Duration,
    async_client,
    cluster_options,
    connect_timeout_option,
    echo_err,
    exit_with,
    format_option,
)
from coterie.cli.support.verbs import SESSIONS
from coterie.client.rpc import operations

if TYPE_CHECKING:
    from coterie.client.rpc.events import WatchItem

EPILOG = """
\b
Examples:
  coterie watch
  coterie watch /locks/orders /tubes/
  coterie watch /locks/ --after 1 --what granted -o json
  coterie watch /locks/orders --what released --count 1 --for 10m && echo "it is free"

Each line begins with the log position. Use it with --after to resume, even much later. If the events
after it are no longer available, the command prints "resync": read the current state instead.

Exit codes: see coterie --help; 1 if --for ends before --count events.
"""

_COLUMNS = ("index", "what", "path", "session", "token")


@click.command("watch", epilog=EPILOG)
@click.argument("paths", nargs=-1, metavar="[PATH]...")
@click.option("--session", help="Only events of this session.", shell_complete=completer(SESSIONS))
@click.option("--after", type=click.IntRange(0), help="Start after this log position.")
@click.option("--what", "kinds", multiple=True, help="Only events of this kind; can be repeated.")
@click.option("--count", type=click.IntRange(1), help="Exit after this number of events.")
@click.option("--for", "for_ms", type=Duration(1), help="Exit after this time.")
@connect_timeout_option
@cluster_options
@format_option
def command(
    paths: tuple[str, ...],
    session: str | None,
    after: int | None,
    kinds: tuple[str, ...],
    count: int | None,
    for_ms: int | None,
    timeout_ms: int,
    endpoints: tuple[str, ...],
    output: str | None,
) -> None:
    """Show events of locks, sessions, jobs and all other objects as they happen.

    With PATH, only events of these objects: /locks/orders is one lock, /locks/ is all locks, and
    '/locks/ord*' is all locks with this prefix.
    """
    form = rendering.format_of(output)

    async def run() -> None:
        async with async_client(endpoints, timeout_ms) as client:
            # `client.watch` retries forever; fail early if the cluster is unreachable.
            await client.call(operations.get_identity())
            printed = 0
            items = client.watch(*paths, session=session and id_of(session), after=after)
            async with (
                asyncio.timeout(None if for_ms is None else for_ms / 1_000),
                contextlib.aclosing(items),
            ):
                async for item in items:
                    event = _event_of(item)
                    if not kinds or event["what"] in kinds:
                        click.echo(_line(event, form))
                        printed += 1
                    if printed == count:
                        return

    try:
        with exits.on_error("coterie watch", output, is_read=True):
            asyncio.run(run())
    except TimeoutError:
        exit_with(exits.DONE if count is None else exits.REFUSED)


def _event_of(item: WatchItem) -> Mapping[str, Any]:
    """Return the fields of an event; report a resync on standard error as well."""
    from coterie.client.rpc.events import Resync

    if not isinstance(item, Resync):
        return item.details
    lost_after, at = item.lost_after, item.resumes_after
    echo_err(f"resync: events after {lost_after} are no longer available; resuming at {at}")
    return {"index": at, "what": "resync", "lost_after": lost_after}


def _line(event: Mapping[str, Any], form: str) -> str:
    if form == "json":
        return rendering.without_controls(json.dumps(event, ensure_ascii=False))
    if form == "yaml":
        return f"---\n{rendering.dump(event, 'yaml')}"
    if form == "name":
        return str(event.get("path", "-"))
    hidden = {*_COLUMNS, "seq", "kind", "name"}
    cells = [rendering.cell(event.get(name)) for name in _COLUMNS]
    cells += [f"{k}={rendering.cell(v)}" for k, v in event.items() if k not in hidden]
    if form == "lines":
        return "\t".join(cells)
    index, what, path, *more = cells
    return (
        f"{index:>8}  {rendering.styled(f'{what:<10}', bold=True)}  {path:<24}  {'  '.join(more)}"
    )
