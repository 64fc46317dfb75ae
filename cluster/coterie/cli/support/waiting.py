"""Show what a command is waiting for."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from coterie.api.sessions import id_of
from coterie.cli.support.options import blocking_client, echo_err
from coterie.cli.support.rendering import cell
from coterie.cli.support.session_names import id_with_name
from coterie.client.rpc import operations
from coterie.client.rpc.retry import is_refusal
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient
    from coterie.client.rpc.responses import ExplainedWait

FIRST_CHECK_S = 0.5
CHECK_S = 2.0
# A provider that starts together with a script needs less than this.
SCRIPT_CHECK_S = 10.0
TIMEOUT_MS = 3_000


@contextlib.contextmanager
def showing_wait(endpoints: Sequence[str], waiter: Mapping[str, Any]) -> Iterator[None]:
    """On a terminal, print the position and the holder during the block, whenever they change.

    In a script, print only if the wait is not for another client, as after a typo.

    Args:
        waiter: its `session`, or its `fifo` and `ticket`.
    """
    context, is_terminal = click.get_current_context(), sys.stderr.isatty()
    is_over, printing = threading.Event(), threading.Lock()

    def show() -> None:
        pause_s = FIRST_CHECK_S if is_terminal else SCRIPT_CHECK_S
        if is_over.wait(pause_s):
            return
        with context.scope(cleanup=False):
            client, shown = blocking_client(endpoints, TIMEOUT_MS), ""
        while True:
            text = (_describe if is_terminal else _shortage)(client, waiter)
            with printing:
                if text not in {"", shown} and not is_over.is_set():
                    echo_err(f"{context.command_path}: {text}")
                    shown = text
            # Hundreds of builds can wait for hours, so scripts ask less and less often.
            pause_s = CHECK_S if is_terminal else 2 * pause_s
            if is_over.wait(pause_s):
                return

    threading.Thread(target=show, daemon=True).start()
    try:
        yield
    finally:
        with printing:
            is_over.set()


def _describe(client: BlockingClient, waiter: Mapping[str, Any]) -> str:
    """Return the state of a wait; empty between two of its requests."""
    try:
        if session := waiter.get("session"):
            wants = client.send(operations.explain_wait(session=id_of(session))).wants
            return "; ".join(_describe_want(client, want) for want in wants)
        if fifo := waiter.get("fifo"):
            ticket = client.send(operations.get_fifo_ticket(fifo, waiter["ticket"]))
            return f"waiting at position {ticket.position}"
        client.call(operations.get_cluster())
    except CoterieError as error:
        # The user may not have the right to read it.
        if not is_refusal(error):
            return "cannot reach the cluster; retrying"
    return "waiting"


def _shortage(client: BlockingClient, waiter: Mapping[str, Any]) -> str:
    """Return the state of a wait for tickets or units that do not exist; otherwise, an empty text."""
    with contextlib.suppress(CoterieError):
        if session := waiter.get("session"):
            wants = client.send(operations.explain_wait(session=id_of(session))).wants
            return "; ".join(_describe_want(client, want) for want in wants if _is_short(want))
    return ""


def _is_short(want: ExplainedWait) -> bool:
    return want.kind in {"ticket", "semaphore"} and want.granted_when == "later"


def _describe_want(client: BlockingClient, want: ExplainedWait) -> str:
    if _is_short(want):
        return f"waiting, but {cell(want.advice, 500)}"
    holders = _held_by(client, [each.session for each in want.holders if each.session])
    return f"waiting for {cell(want.want, 200)} at position {want.position}{holders}"


def _held_by(client: BlockingClient, sessions: list[str]) -> str:
    more = f" and {len(sessions) - 1} more" if len(sessions) > 1 else ""
    return f", held by session {id_with_name(client, sessions[0])}{more}" if sessions else ""
