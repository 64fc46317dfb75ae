"""`coterie lock`: run a command while holding a lock. `semaphore.py` and `claim.py` use it as well."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

import click

from coterie.cli.primitives.locks import LOCKS
from coterie.cli.support.completion import completer
from coterie.cli.support.handles import (
    VARIABLE,
    Handle,
    HoldKind,
    inherited_handle,
    parse_handle,
    refuse_handles,
)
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
from coterie.cli.support.strict import refuse_option
from coterie.client.rpc.process_name import process_name

# The key in `click.Context.meta` by which `HoldingCommand` tells `hold` that the name was left out.
_HAS_NO_NAME = f"{__name__}.has_no_name"
# The options that also apply to a hold that is acquired already.
_WITH_HANDLE = {"--hold", "--reach", "--endpoints", "--ca", "--cert", "--cert-key"}

EPILOG = """
\b
Examples:
  coterie lock nightly-backup -- ./backup.sh
  coterie lock deploy --wait 10m -- make deploy
  coterie lock catalogue --shared -- ./report        # beside other readers
  coterie lock migrate --wait forever -- ./migrate   # a terminal shows the holder
  coterie lock cron/report --wait 0 -q -- ./report   # do nothing if it runs already
  coterie lock cron/mail --at-least 1m -- ./report   # once, also if clocks differ

To hold a lock over several commands, get a handle from "coterie locks acquire NAME --ttl 10m -o name", and pass
it with --hold or in COTERIE_HOLD instead of NAME. The lock is then renewed and guarded, but not released.
If NAME is the lock of the handle in COTERIE_HOLD, that handle is used too.

The command gets COTERIE_LOCK, COTERIE_SESSION_ID and COTERIE_FENCING_TOKEN. The token increases with every grant:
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
   75  another client has the lock; the command did not start
   76  the lock was lost or revoked; the command was stopped
   77  another refusal, such as an expired token; the command did not start
  126  the command is not executable
  127  command not found

To acquire, release, revoke and list locks by hand: coterie locks --help
"""


class HoldingCommand(WrapperCommand):
    """A command whose first argument can be replaced by a handle."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert an empty name if it is left out, as in `coterie lock --hold HANDLE -- ./backup.sh`.

        Otherwise, click would take the program for the name.
        """
        before = args[: args.index("--")] if "--" in args else args
        has_handle = VARIABLE in os.environ or any(
            word.partition("=")[0] == "--hold" for word in before
        )
        has_only_options = not self._positionals(before)
        has_no_name = has_only_options and (has_handle or "--" in args)
        ctx.meta[_HAS_NO_NAME] = has_no_name
        return super().parse_args(ctx, ["", *args] if has_no_name else args)


# The options that `lock`, `semaphore` and `claim` share.
holding_options = stacked(
    command_argument,
    click.option(
        "--hold",
        "handle_text",
        metavar="HANDLE",
        envvar=VARIABLE,
        help=f"Instead of a name: use the hold of an acquire with --ttl, and do not release it.  [{VARIABLE}]",
    ),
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
    kind: HoldKind,
    name: str,
    wanted: dict[str, Any],
    variables: Callable[[str, Any], Mapping[str, str]],
    *,
    handle_text: str | None,
    ttl_ms: int,
    reach_ms: int,
    endpoints: tuple[str, ...],
    **options: Any,
) -> NoReturn:
    """Run a command while holding a lock, units or a ticket, and exit with its code.

    Args:
        kind, name, wanted: see `Handle`.
        variables, options: see `holding.HoldingRun`.
    """
    context = click.get_current_context()
    program = f"coterie {context.command.name}"
    if context.meta[_HAS_NO_NAME]:
        if handle_text is None:
            raise click.UsageError(
                f"Missing a name before --, or a handle in --hold or {VARIABLE}."
            )
        handle = parse_handle(handle_text, kind)
        for each in context.command.params:
            if isinstance(each, click.Option) and each.opts[-1] not in _WITH_HANDLE:
                refuse_option(each.opts[-1], "has no effect with a handle; give it to the acquire")
    else:
        refuse_handles(name)
        refuse_option("--hold", "replaces the name; use: --hold HANDLE -- COMMAND")
        handle = Handle(kind, name, wanted, ttl_ms)
        # A second acquire of the lock in COTERIE_HOLD would wait for itself, so use that hold. With a
        # semaphore or a resource, the same name can also be a request for more units or tickets.
        if kind == "lock" and (held := inherited_handle()) and held.has_lock(name, wanted["mode"]):
            refuse_option("--at-least", f"has no effect on the lock of {VARIABLE}")
            handle = held

    import asyncio

    from coterie.launcher.processes import Guarded

    # The guard process starts while this one imports the client.
    with Guarded() as guarded:
        from coterie.cli.run.holding import HoldingRun
        from coterie.client.aio import connection_of

        async def run() -> int:
            async with async_client(endpoints, reach_ms) as client:
                return await HoldingRun(
                    connection=connection_of(client),
                    endpoints=endpoints,
                    guarded=guarded,
                    handle=handle,
                    variables=variables,
                    session_name=process_name(f"{program} {name}"),
                    environ=child_environ(os.environ, endpoints),
                    log=lambda text: echo_err(f"{program}: {text}"),
                    **options,
                ).run()

        exit_with(asyncio.run(run()))


@click.command(
    "lock", cls=HoldingCommand, short_help="Run a command while holding a lock.", epilog=EPILOG
)
@click.argument("name", shell_complete=completer(LOCKS))
@click.option(
    "--shared", is_flag=True, help="Hold it together with other shared holders, such as readers."
)
@setting(
    "--at-least at_least_ms",
    Duration(0, 30 * 86_400_000),
    None,
    "Keep the lock for this long in all, even if COMMAND ends earlier; coterie does not wait.",
)
@note_option
@holding_options
def command(name: str, shared: bool, note: str | None, **options: Any) -> None:
    """Run COMMAND while holding the lock NAME; stop it before another client can acquire it."""
    hold(
        "lock",
        name,
        {"mode": "shared" if shared else None, "note": note},
        lambda name_in_handle, _: {"COTERIE_LOCK": name or name_in_handle},
        **options,
    )
