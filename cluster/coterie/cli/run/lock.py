"""`coterie lock`: run a command while holding a lock. `semaphore.py` and `claim.py` use it as well."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NoReturn

import click

from coterie.cli.primitives.locks import LOCKS
from coterie.cli.support.completion import completer
from coterie.cli.support.options import (
    Duration,
    Wait,
    WrapperCommand,
    async_client,
    child_environ,
    cluster_options,
    command_argument,
    echo_err,
    exit_with,
    setting,
    stacked,
)
from coterie.client.rpc.process_name import process_name

if TYPE_CHECKING:
    from coterie.client.leases.grants import HeldBySession
    from coterie.client.leases.renewer import OnState
    from coterie.client.session import AsyncSession


EPILOG = """
\b
Examples:
  coterie lock nightly-backup -- ./backup.sh
  coterie lock deploy --wait 10m -- make deploy
  coterie lock catalogue --shared -- ./report        # beside other readers
  coterie lock migrate --wait forever -- ./migrate   # a terminal shows the holder
  coterie lock cron/report --wait 0 -q -- ./report   # do nothing if it runs already

The command gets COTERIE_LOCK, COTERIE_SESSION and COTERIE_FENCING_TOKEN. The token increases with every grant:
send it with every write, and let the receiver reject smaller ones.

COMMAND and everything it starts run only while the lock is held. If the session cannot be renewed, they
get SIGTERM and then SIGKILL before the TTL is over: with the default of 10 s, 8 s and 9 s after the
last successful renewal was sent. If the cluster reports a loss, they get SIGKILL at once. The same
deadlines apply if coterie itself is killed or stopped.

After "coterie locks revoke NAME", they get SIGTERM at once, and SIGKILL at its usual deadline, or at once
with --force. The lock is released when they have ended.

When COMMAND has ended, coterie waits for processes that it left running ("serve &" in a script), and
stops them at these deadlines. A daemon with its own process session ("setsid serve") is not stopped, and
continues without the lock.

\b
Exit codes: that of the command, 128 + N if signal N ended it, or
   69  the cluster is unreachable; the command did not start
   75  the lock was not acquired in time; the command did not start
   76  the lock was lost or revoked; the command was stopped
  126  the command is not executable
  127  command not found

To acquire, release, revoke and list locks by hand: coterie locks --help
"""


# The options that `lock`, `semaphore` and `claim` share.
holding_options = stacked(
    command_argument,
    setting(
        "--wait wait_ms",
        Wait(),
        "30s",
        "How long to wait in the queue, or forever; 0: do not wait.",
    ),
    setting(
        "--ttl ttl_ms",
        Duration(1_000, 30 * 86_400_000),
        "10s",
        "How long other clients have to wait if this machine fails.",
    ),
    setting(
        "--reach reach_ms",
        Duration(100, 3_600_000),
        "10s",
        "Time limit for connecting to the cluster.",
    ),
    click.option(
        "-q",
        "--quiet",
        "is_quiet",
        is_flag=True,
        help="Print nothing if another client holds it (exit code 75), so that cron sends no mail.",
    ),
    cluster_options,
)
note_option = setting("--note", None, None, "What it is held for, as text; other clients see it.")


def hold(
    name: str,
    create: Callable[[AsyncSession, OnState], HeldBySession],
    variables: Callable[[HeldBySession], Mapping[str, str]],
    *,
    reach_ms: int,
    endpoints: tuple[str, ...],
    **options: Any,
) -> NoReturn:
    """Run a command while holding a lock, units or a ticket, and exit with its code.

    Args:
        name: the command line without options, such as `lock orders`.
        create, variables, options: see `holding.HoldingRun`.
    """
    import asyncio

    from coterie.launcher.processes import Guarded

    # The guard process starts while this one imports the client.
    with Guarded() as guarded:
        from coterie.cli.run.holding import HoldingRun

        async def run() -> int:
            async with async_client(endpoints, reach_ms) as client:
                return await HoldingRun(
                    client=client,
                    endpoints=endpoints,
                    guarded=guarded,
                    create=create,
                    variables=variables,
                    session_name=process_name(f"coterie {name}"),
                    environ=child_environ(os.environ, endpoints),
                    log=lambda text: echo_err(f"coterie {name.partition(' ')[0]}: {text}"),
                    **options,
                ).run()

        exit_with(asyncio.run(run()))


@click.command(
    "lock", cls=WrapperCommand, short_help="Run a command while holding a lock.", epilog=EPILOG
)
@click.argument("name", shell_complete=completer(LOCKS))
@click.option(
    "--shared", is_flag=True, help="Hold it together with other shared holders, such as readers."
)
@note_option
@holding_options
def command(name: str, shared: bool, note: str | None, **options: Any) -> None:
    """Run COMMAND while holding the lock NAME; stop it before another client can acquire it."""
    hold(
        f"lock {name}",
        lambda session, on_state: session.lock(name, shared=shared, note=note, on_state=on_state),
        lambda _: {"COTERIE_LOCK": name},
        **options,
    )
