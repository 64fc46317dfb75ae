"""`coterie worker`: run an app, or a worker of the Python SDK, that a module defines."""

from __future__ import annotations

import inspect
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click

from coterie.cli.run.work_jobs import grace_option, prefetch_option
from coterie.cli.support import exits
from coterie.cli.support.modules import imported
from coterie.cli.support.options import Duration, Size, cluster_options
from coterie.errors import ClientClosed

EPILOG = """
\b
Examples:
  coterie worker shop.jobs:app --concurrency 8
  coterie worker shop.jobs:app --tube mail --burst
  coterie worker shop.jobs:worker
  coterie worker shop.jobs:send_mail --tube mail --concurrency 4

The module is imported from the current folder or the Python path, so coterie must be installed in the
environment of your program. On SIGTERM or Ctrl-C, no new work is started, and the worker waits for its
running jobs. After --grace or a second signal, they are interrupted. A child process is killed 3 s
later. If a thread does not end, the process exits, and other workers get its work 10 s later.

Exit codes: see coterie --help
"""


@click.command("worker", short_help="Run the jobs of a Python app.", epilog=EPILOG)
@click.argument("target", metavar="MODULE:ATTRIBUTE")
@click.option(
    "--tube",
    "tubes",
    multiple=True,
    help="Take the jobs of this tube; can be repeated.  [all tubes of the app]",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1, 1_000),
    help="Number of jobs at the same time.  [default: 1]",
)
@prefetch_option
@click.option(
    "--threads",
    is_flag=True,
    help="Run the functions of an app in this process. This needs less memory, but only coroutines can be stopped.",
)
@click.option(
    "--max-run-time",
    "max_run_ms",
    type=Duration(1),
    help="For a function with --tube: interrupt a handler that takes longer; this counts as a failure.  [no limit]",
)
@click.option("--max-jobs", type=click.IntRange(1), help="Exit after this number of attempts.")
@click.option(
    "--max-jobs-per-child",
    type=click.IntRange(1),
    help="Replace a child process after this number of attempts.",
)
@click.option(
    "--max-memory-per-child",
    type=Size(),
    help="Replace a child process between two jobs once it has used more memory than this, such as 500MiB.",
)
@click.option(
    "--burst",
    is_flag=True,
    help="Exit when no job is ready or in progress. Fail if no node responds within the first 10 s.",
)
@click.option("--quiet", is_flag=True, help="Log no line for each job. Errors are still logged.")
@click.option(
    "--reload",
    is_flag=True,
    help="For development: restart when a Python file below the current folder changes. Needs the package watchfiles.",
)
@click.option(
    "--grace",
    "grace_ms",
    type=Duration(0),
    help="Time for running handlers after a signal.  [no limit; 25s for a runner, and in Kubernetes]",
)
@cluster_options
def command(
    target: str,
    tubes: tuple[str, ...],
    concurrency: int | None,
    prefetch: int | None,
    threads: bool,
    max_run_ms: int | None,
    max_jobs: int | None,
    max_jobs_per_child: int | None,
    max_memory_per_child: int | None,
    burst: bool,
    quiet: bool,
    reload: bool,
    grace_ms: int | None,
    endpoints: tuple[str, ...],
) -> None:
    """Run the functions of a coterie.App as jobs, until SIGTERM or Ctrl-C.

    Each job runs in one of --concurrency child processes, which import the module again.

    The worker first creates the schedules of the app that are missing. To change or remove
    them, run coterie schedules apply.

    ATTRIBUTE can also be a function that handles each job of --tube, or the result of
    client.worker(…) or client.runner(…), of the sync or the asyncio client. These run in
    the worker's own process.
    """
    from coterie.client.functions.app import App
    from coterie.client.workers.reloading import is_reloaded, reload_on_changes
    from coterie.launcher import children, worker_output
    from coterie.launcher.children.limits import ChildLimits

    # Before the import, which can start programs, and change the working directory and the environment.
    is_child, folder, environ = children.is_child(), Path.cwd(), os.environ.copy()
    if reload and not is_reloaded() and not is_child:
        with _as_usage_error():
            reload_on_changes()
        return
    worker_output.print_at_once()
    found = imported(target, endpoints)
    logging.basicConfig(level=logging.INFO, handlers=[worker_output.console_handler()])
    worker_output.show_log()
    if is_child:
        children.serve(found.worker())
        return
    service = _service_for(target, found, tubes, concurrency, max_run_ms)
    with _as_usage_error():
        limits = ChildLimits(max_jobs_per_child, max_memory_per_child).checked()
    if isinstance(found, App) and not threads:
        children.use_children(service, folder, environ, limits)
    elif limits != ChildLimits():
        raise click.UsageError(
            "--max-jobs-per-child and --max-memory-per-child need an app without --threads; use --max-jobs"
        )
    _set_options(service, max_jobs, prefetch, burst=burst, quiet=quiet)
    worker_output.log_in_background()
    with exits.on_error("coterie worker"):
        _run(service, grace_ms)


def _service_for(
    target: str, found: Any, tubes: tuple[str, ...], concurrency: int | None, max_run_ms: int | None
) -> Any:
    """Return the worker or the runner for the attribute of a module."""
    from coterie.client.aio import AsyncClient
    from coterie.client.functions.app import App, JobFunction
    from coterie.client.sync.client import Client, Runner, Worker
    from coterie.client.workers.runner import AsyncRunner
    from coterie.client.workers.worker import AsyncWorker

    if isinstance(found, App):
        if max_run_ms:
            raise click.UsageError(
                'each function of an app has its own time limit; write @app.job(max_run_time="10m")'
            )
        with _as_usage_error():
            return found.worker(*tubes, concurrency=concurrency or 1)
    if isinstance(found, Worker | Runner | AsyncWorker | AsyncRunner):
        if tubes or concurrency or max_run_ms:
            raise click.UsageError(
                f"{target} has its own settings; remove --tube, --concurrency and --max-run-time"
            )
        return found
    if tubes and callable(found) and not isinstance(found, JobFunction):
        client = AsyncClient() if inspect.iscoroutinefunction(found) else Client()
        limit_s = max_run_ms / 1_000 if max_run_ms else None
        return client.worker(
            *tubes, handle=found, concurrency=concurrency or 1, max_run_time=limit_s
        )
    raise click.UsageError(
        f"{target} is a {type(found).__name__}; expected a coterie.App, a worker, a runner, or "
        "a function together with --tube"
    )


def _set_options(
    service: Any, max_jobs: int | None, prefetch: int | None, *, burst: bool, quiet: bool
) -> None:
    """Apply the options that only a worker of jobs has."""
    from coterie.client.sync.mixins import Handle, inner_of
    from coterie.client.workers.worker import AsyncWorker, setup_of

    inner = inner_of(service) if isinstance(service, Handle) else service
    if isinstance(inner, AsyncWorker):
        setup = setup_of(inner)
        setup.limit(max_jobs=max_jobs, burst=burst, prefetch=prefetch)
        setup.logs_each_job = not quiet
    elif max_jobs or burst or prefetch is not None:
        raise click.UsageError(
            "--max-jobs, --burst and --prefetch are for jobs; a runner has tasks"
        )


@contextmanager
def _as_usage_error() -> Iterator[None]:
    try:
        yield
    except (NameError, TypeError, ValueError) as error:
        raise click.UsageError(str(error)) from None


def _run(service: Any, grace_ms: int | None) -> None:
    """Run a service of either client, and make sure that none of its functions continues afterwards."""
    import asyncio

    from coterie.client.sync.mixins import run_with
    from coterie.client.workers.exiting import exit_soon
    from coterie.client.workers.service import close_if_functions_run

    run = partial(service.run, signals=True, **grace_option(grace_ms))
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
        except RuntimeError as error:
            raise click.ClickException(str(error)) from error
        finally:
            # The module may have closed its client.
            with suppress(ClientClosed):
                if is_async:
                    has_functions = loop.run(close_if_functions_run(service))
                else:
                    has_functions = run_with(service, close_if_functions_run)
                if has_functions:
                    exit_soon(code)
