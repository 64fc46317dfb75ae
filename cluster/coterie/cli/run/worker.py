"""`coterie worker`: run a worker of the Python SDK that a module defines."""

from __future__ import annotations

import inspect
import logging
import os
import pkgutil
import sys
from typing import Any

import click

from coterie.cli.support import exits
from coterie.cli.support.options import Duration, child_environ, cluster_options, setting

EPILOG = """
\b
Examples:
  coterie worker shop.jobs:worker
  coterie worker shop.jobs:send_mail --tube mail --concurrency 4

The module is imported from the current folder or the Python path, so coterie must be installed in the
environment of your program. On SIGTERM or Ctrl-C, no new work is started, and running handlers can
continue for --grace.

Exit codes: see coterie --help
"""


@click.command("worker", short_help="Run a worker that a Python module defines.", epilog=EPILOG)
@click.argument("target", metavar="MODULE:ATTRIBUTE")
@click.option(
    "--tube",
    "tubes",
    multiple=True,
    help="ATTRIBUTE is a function: call it with each job of this tube; can be repeated.",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1, 1_000),
    help="With --tube: number of jobs at the same time.  [default: 1]",
)
@setting("--grace grace_ms", Duration(0), "25s", "Time for running handlers after a signal.")
@cluster_options
def command(
    target: str,
    tubes: tuple[str, ...],
    concurrency: int | None,
    grace_ms: int,
    endpoints: tuple[str, ...],
) -> None:
    """Run a worker, runner or election of the Python SDK until SIGTERM or Ctrl-C.

    ATTRIBUTE is the result of client.worker(…), client.runner(…) or client.election(…), of the sync or the
    asyncio client. With --tube, it is a function that handles a job.
    """
    import asyncio

    from coterie.client.aio import AsyncClient
    from coterie.client.sync.client import Client

    if concurrency is not None and not tubes:
        raise click.UsageError("--concurrency needs --tube")
    # Clients of the module use the same cluster.
    os.environ.update(child_environ(os.environ, endpoints))
    found = _imported(target)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    if tubes and callable(found):
        client = AsyncClient() if inspect.iscoroutinefunction(found) else Client()
        found = client.worker(*tubes, handle=found, concurrency=concurrency or 1)
    elif tubes or not type(found).__module__.startswith("coterie.") or not hasattr(found, "run"):
        raise click.UsageError(
            f"{target} is a {type(found).__name__}; expected a worker, a runner or an election, or "
            "a function together with --tube"
        )
    with exits.on_error("coterie worker"):
        if inspect.iscoroutine(running := found.run(signals=True, grace=grace_ms / 1_000)):
            asyncio.run(running)


def _imported(target: str) -> Any:
    """Return the attribute of a module. Errors in the code of the module keep their tracebacks."""
    module, _, attribute = target.partition(":")
    if not all(part.isidentifier() for part in (*module.split("."), attribute)):
        raise click.UsageError(f'invalid name "{target}"; expected one such as shop.jobs:worker')
    sys.path.insert(0, "")
    try:
        found = getattr(pkgutil.resolve_name(f"{module}:"), attribute, None)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        raise click.UsageError(
            f'there is no module "{module}" here or in the Python path'
        ) from None
    if found is None:
        raise click.UsageError(f'module "{module}" has no attribute "{attribute}"')
    return found
