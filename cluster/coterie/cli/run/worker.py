"""`coterie worker`: run a worker of the Python SDK that a module defines."""

from __future__ import annotations

import inspect
import logging
import os
import pkgutil
import sys
from contextlib import suppress
from functools import partial
from typing import Any

import click

from coterie.cli.support import exits
from coterie.cli.support.options import Duration, child_environ, cluster_options, setting
from coterie.errors import ClientClosed

EPILOG = """
\b
Examples:
  coterie worker shop.jobs:worker
  coterie worker shop.jobs:send_mail --tube mail --concurrency 4

The module is imported from the current folder or the Python path, so coterie must be installed in the
environment of your program. On SIGTERM or Ctrl-C, no new work is started, and running handlers can
continue for --grace. Then they are interrupted. If a thread does not end, the process exits, and other
workers get its work 10 s later.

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
    """Run a worker or runner of the Python SDK until SIGTERM or Ctrl-C.

    ATTRIBUTE is the result of client.worker(…) or client.runner(…), of the sync or the
    asyncio client. With --tube, it is a function that handles a job.
    """
    from coterie.client.aio import AsyncClient
    from coterie.client.sync.client import Client, Runner, Worker
    from coterie.client.workers.runner import AsyncRunner
    from coterie.client.workers.worker import AsyncWorker

    if concurrency is not None and not tubes:
        raise click.UsageError("--concurrency needs --tube")
    # Clients of the module use the same cluster.
    os.environ.update(child_environ(os.environ, endpoints))
    found = _imported(target)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    if tubes and callable(found):
        client = AsyncClient() if inspect.iscoroutinefunction(found) else Client()
        found = client.worker(*tubes, handle=found, concurrency=concurrency or 1)
    elif tubes or not isinstance(found, Worker | Runner | AsyncWorker | AsyncRunner):
        raise click.UsageError(
            f"{target} is a {type(found).__name__}; expected a worker, a runner, or "
            "a function together with --tube"
        )
    with exits.on_error("coterie worker"):
        _run(found, grace_ms)


def _run(service: Any, grace_ms: int) -> None:
    """Run a service of either client, and make sure that none of its functions continues afterwards."""
    import asyncio

    from coterie.client.sync.mixins import run_with
    from coterie.client.workers.exiting import exit_soon
    from coterie.client.workers.service import close_if_functions_run

    run = partial(service.run, signals=True, grace=grace_ms / 1_000)
    is_async = inspect.iscoroutinefunction(run)
    # The exit code of Python after an exception.
    code = 1
    with asyncio.Runner() as loop:
        try:
            if is_async:
                loop.run(run())
            else:
                run()
            code = exits.DONE
        finally:
            # The module may have closed its client.
            with suppress(ClientClosed):
                if is_async:
                    has_functions = loop.run(close_if_functions_run(service))
                else:
                    has_functions = run_with(service, close_if_functions_run)
                if has_functions:
                    exit_soon(code)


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
