"""`coterie provide`: offer tickets of a resource while this command runs."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

import click

from coterie.api.schema.durations import roughly
from coterie.api.sessions import id_of
from coterie.cli.primitives.resources import RESOURCES
from coterie.cli.support import exits
from coterie.cli.support.completion import completer
from coterie.cli.support.options import (
    Duration,
    blocking_client,
    child_environ,
    cluster_options,
    connect_timeout_option,
    echo_err,
    exit_with,
    label_option,
    setting,
)
from coterie.cli.support.strict import check_text
from coterie.cli.support.verbs import payload
from coterie.client.leases.session import SESSION_ENDED
from coterie.client.rpc import operations, requests
from coterie.client.rpc.authorization import new_token_may_help
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.process_name import process_name
from coterie.errors import CoterieError, NotFound, NotIssuer, Refused, Revoked
from coterie.launcher.processes import exit_code_of

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient
    from coterie.client.rpc.responses import TicketView

EPILOG = """
\b
Examples:
  coterie provide gpus $(hostname)-0=0 $(hostname)-1=1 --label host=$(hostname)
  coterie provide phones pixel-7=10.0.0.7:5037 --label os=android -- adb -a server nodaemon

The names of tickets are global: a provider on another host takes over those with the same names. So put the
host into them, and into a label, with which a claim can ask for the devices of one host.

DATA is for the client that claims the ticket, such as an address. With COMMAND, the tickets are offered until
it ends or is asked to stop: it gets SIGINT, SIGTERM and SIGHUP, and must end its own children. Without,
they are offered until SIGINT or SIGTERM.

At the end, the tickets are deleted, or return to a previous provider. If one is claimed, all stay
for the TTL, and no further claim gets them. After a crash, they stay for the TTL and can be claimed. A provider
that starts within this time takes them over, and no holder is disturbed. Otherwise, the holders are stopped.
A ticket that an operator has drained is still drained when it is offered again.

If the session expires, for example in a long outage, the tickets are offered again in a new one.

\b
Exit codes: 0, or that of COMMAND, 128 + N if signal N ended it, or
   69  the cluster is unreachable; COMMAND did not start
   76  the session was revoked; COMMAND got SIGTERM
   77  refused at the start, or access was denied for a whole TTL;
       it waits longer for a new token in a file
  126  COMMAND is not executable
  127  COMMAND not found

For a ticket that needs no provider: coterie resources issue --permanent
"""
_ACCESS_DENIED = {"access_token_invalid", "access_token_missing", "forbidden"}
_COMMAND = f"{__name__}.command"


@dataclass(slots=True)
class Provider:
    """Keeps tickets issued.

    It does not use the sessions of the SDK, which protect a holder by giving up before the cluster does. A
    provider holds nothing, and its session must last as long as possible, even after its own end.

    Attributes:
        tickets: data by name.
        unissued: tickets that the present session has yet to issue.
    """

    client: BlockingClient
    resource: str
    tickets: Mapping[str, object]
    labels: Mapping[str, str] | None
    ttl_ms: int
    session: str | None = field(default=None, repr=False)
    unissued: deque[str] = field(default_factory=deque)
    is_stopping: bool = False

    def offer(self) -> None:
        """Renew the session or open one, and issue the tickets that it lacks."""
        if self.is_stopping:
            self._renew()
            return
        if self.session is not None:
            try:
                self._renew()
            except Refused as error:
                if error.code not in SESSION_ENDED:
                    raise
                _log("the session has ended, and its tickets with it; opening a new one")
                self.session = None
        if self.session is None:
            name = process_name(f"coterie provide {self.resource}")
            opening = operations.open_session(ttl_ms=self.ttl_ms, name=name).without_key()
            self.session, self.unissued = self.client.send(opening).session, deque(self.tickets)
        while self.unissued:
            # If this ticket is refused, the next attempt begins with another one.
            self.unissued.rotate(-1)
            self._issue(self.unissued[-1])
            self.unissued.pop()
            if self.unissued:
                self._renew()  # Issuing many tickets can take longer than the TTL.

    def _renew(self) -> None:
        assert self.session is not None
        self.client.send(operations.renew_session(id_of(self.session), session=self.session))

    def _issue(self, ticket: str) -> None:
        issued = self.client.send(
            operations.issue_ticket(
                self.resource,
                session=self.session,
                ticket=ticket,
                data=requests.setting(self.tickets[ticket]),
                labels=requests.setting(self.labels),
            )
        )
        taken = f", taken over from session {issued.taken_from}" if issued.taken_from else ""
        _log(f'offering "{ticket}"{taken}')

    def withdraw(self) -> None:
        """Drain the tickets, and close the session unless the next provider has something to take over.

        Tickets are not removed: they return to a previous provider that still runs.
        """
        if self.session is None:
            return
        claimed = self.drain()
        if not claimed:
            self.client.call(operations.close_session(id_of(self.session), session=self.session))
            return
        self._renew()
        restart = f"start again within {roughly(self.ttl_ms)}"
        _log(f"still claimed: {', '.join(claimed)}; {restart}, or their holders are stopped")

    def drain(self) -> list[str]:
        """Let no further claim get the tickets. Return those that are claimed."""
        own, claimed = self._own_tickets(), []
        self.is_stopping = True
        for one in own:
            if self._drain(one.ticket):
                claimed.append(one.ticket)
            with suppress(Revoked):
                self._renew()
        return claimed

    def _own_tickets(self) -> list[TicketView]:
        try:
            view = self.client.send(operations.get_resource(self.resource))
        except NotFound:
            return []
        return [ticket for ticket in view.tickets if ticket.issuer == id_of(self.session or "")]

    def _drain(self, ticket: str) -> bool:
        """Drain a ticket until it is issued again; return whether a client holds it."""
        request = operations.drain_ticket(self.resource, ticket, session=self.session)
        try:
            return self.client.send(request).claimant is not None
        except (NotFound, NotIssuer):
            return False  # It has just been removed, or the next provider has it.


def _log(text: str) -> None:
    # The terminal may have been closed.
    with suppress(OSError):
        echo_err(f"coterie provide: {text}")


class Run:
    """One run of `coterie provide`, with or without a command."""

    def __init__(self, provider: Provider):
        self._provider = provider
        self._child: subprocess.Popen[bytes] | None = None
        # The exit code, after a None for each signal. Unlike an Event, a SimpleQueue can be used in a
        # signal handler.
        self._ends: SimpleQueue[int | None] = SimpleQueue()

    def __call__(self, command: Sequence[str], environ: Mapping[str, str]) -> int:
        """Offer the tickets until the end, and return the exit code."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # Ignored signals stay ignored, as `nohup` expects.
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._on_signal)
        try:
            self._provider.offer()
        except CoterieError as error:
            code, message = exits.not_acquired(error)
            _log(message)
            return code
        if command and self._ends.empty():
            try:
                self._child = subprocess.Popen(command, env=environ)  # noqa: S603 - the user's own command
            except OSError as error:
                code, message = exits.not_started(command[0], error)
                _log(message)
                return code
            if not self._ends.empty():
                # A signal has arrived during the start.
                self._ends.get()
                self._on_signal(signal.SIGTERM)
            threading.Thread(target=self._wait_for, args=(self._child,), daemon=True).start()
        return self._keep_offering()

    def _keep_offering(self) -> int:
        failure, offered_ms = None, now_ms()
        while True:
            is_signalled = False
            with suppress(Empty):
                pause_s = 1 if failure else self._provider.ttl_ms / 5_000
                if (code := self._ends.get(timeout=pause_s)) is not None:
                    return code
                is_signalled = True
            try:
                if is_signalled:
                    # The command may need a while to end.
                    self._provider.drain()
                    _log("stopping; no further claim gets the tickets")
                self._provider.offer()
            except Revoked as error:
                return self._stop(error, exits.LOST)
            except CoterieError as error:
                is_denied = error.code in _ACCESS_DENIED and not new_token_may_help(error.code)
                # Until the tickets have ended, a restored right can save them.
                if is_denied and now_ms() > offered_ms + self._provider.ttl_ms:
                    return self._stop(error, exits.NOT_ALLOWED)
                if failure != error.code:
                    _log(f"{error.detail}; trying again")
                failure = error.code
            else:
                if failure:
                    _log("the tickets are offered again")
                failure, offered_ms = None, now_ms()

    def _stop(self, error: CoterieError, code: int) -> int:
        """Report an error, end the command, and return `code`."""
        _log(exits.message_of(error))
        self._on_signal(signal.SIGTERM)
        while self._ends.get() is None:
            pass
        return code

    def _wait_for(self, child: subprocess.Popen[bytes]) -> None:
        self._ends.put(exit_code_of(child.wait()))

    def _on_signal(self, number: int, _frame: object = None) -> None:
        if self._child is None:
            self._ends.put(0)
        else:
            self._child.send_signal(number)
            # SIGHUP often means only to reload.
            if number != signal.SIGHUP:
                self._ends.put(None)


class ProvideCommand(click.Command):
    """Has any number of tickets, so only `--` tells where the command begins."""

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Include the command in the usage line."""
        return [*super().collect_usage_pieces(ctx), "[-- COMMAND...]"]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Keep the words after `--` for the command."""
        end = args.index("--") if "--" in args else len(args)
        ctx.meta[_COMMAND] = args[end + 1 :]
        return super().parse_args(ctx, args[:end])


@click.command(
    "provide", cls=ProvideCommand, short_help="Offer tickets while this runs.", epilog=EPILOG
)
@click.argument("resource", shell_complete=completer(RESOURCES))
@click.argument(
    "tickets", nargs=-1, required=True, type=click.UNPROCESSED, metavar="TICKET[=DATA]..."
)
@label_option("A label of all these tickets")
@setting(
    "--ttl ttl_ms",
    Duration(1_000, 30 * 86_400_000),
    "1m",
    "How long the tickets outlast a crash or a restart of this provider.",
)
@connect_timeout_option
@cluster_options
def command(
    resource: str,
    tickets: tuple[str, ...],
    labels: dict[str, str] | None,
    ttl_ms: int,
    timeout_ms: int,
    endpoints: tuple[str, ...],
) -> None:
    """Offer tickets of RESOURCE to "coterie claim" and other clients, while this runs."""
    parts = [ticket.partition("=") for ticket in tickets]
    data = {name: payload(value) if sign else None for name, sign, value in parts}
    for name in data:
        check_text(name, "TICKET")
    if len(data) < len(tickets):
        raise click.UsageError("name each ticket only once")
    provider = Provider(blocking_client(endpoints, timeout_ms), resource, data, labels, ttl_ms)
    words = click.get_current_context().meta[_COMMAND]
    code = Run(provider)(words, child_environ(os.environ, endpoints))
    try:
        provider.withdraw()
    except CoterieError as error:
        _log(f"cannot withdraw the tickets, which end with the TTL: {exits.message_of(error)}")
    exit_with(code)
