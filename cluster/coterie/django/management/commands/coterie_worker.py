"""`manage.py coterie_worker`."""

from __future__ import annotations

import os
from argparse import ArgumentParser, ArgumentTypeError
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from django.core import checks
from django.core.management.base import CommandError

from coterie.client.sync.client import Worker
from coterie.client.sync.mixins import inner_of
from coterie.client.workers.exiting import exit_soon
from coterie.client.workers.reloading import is_reloaded, reload_on_changes
from coterie.client.workers.service import has_functions
from coterie.client.workers.worker import setup_of
from coterie.config.values import parse_bytes
from coterie.django.backend import CoterieBackend
from coterie.django.declarations import BackendDeclarations
from coterie.django.management.base import BackendCommand
from coterie.launcher import children, worker_output
from coterie.launcher.children.limits import ChildLimits


class Command(BackendCommand):
    """Runs the tasks of a backend."""

    help = "Run tasks in child processes until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        super().add_arguments(parser)
        add = parser.add_argument
        add("--queue", action="append", help="can be repeated (default: all QUEUES of the backend)")
        add(
            "--concurrency",
            type=int,
            default=1,
            help="number of tasks at the same time, each in a child process (default: %(default)s)",
        )
        add(
            "--prefetch",
            type=int,
            help="highest number of short tasks that are reserved ahead; 0 for none (default: 100)",
        )
        add(
            "--threads",
            action="store_true",
            help="run the tasks in threads of this process; this needs less memory, but only async tasks can be stopped",
        )
        add(
            "--grace",
            help="time for running tasks after a signal (default: no limit; 25s in Kubernetes)",
        )
        add("--max-tasks", type=int, help="exit after this number of attempts")
        add(
            "--max-tasks-per-child",
            type=int,
            help="replace a child process after this number of attempts",
        )
        add(
            "--max-memory-per-child",
            type=_size,
            help="replace a child process between two tasks once it has used more memory than this, such as 500MiB",
        )
        add(
            "--batch",
            action="store_true",
            help="exit when no task is ready or in progress; fail if no node responds within the first 10 s",
        )
        add(
            "--quiet",
            action="store_true",
            help="log no line for each task; errors are still logged",
        )
        add(
            "--reload",
            action="store_true",
            help="for development: restart when a Python file changes; needs the package watchfiles",
        )

    def check(self, *args: Any, **options: Any) -> None:
        """Run the system checks. A child also needs their imports, such as the URLs, but does not repeat the report."""
        if children.is_child():
            checks.run_checks()
        else:
            super().check(*args, **options)

    def handle_backend(self, backend: CoterieBackend, options: dict[str, Any]) -> None:
        """Run the worker."""
        queues = options["queue"] or backend.config.known_queues
        # With `call_command`, the output and the log belong to the calling program, such as a test runner.
        if self._called_from_command_line:
            worker_output.print_at_once()
            worker_output.show_log()
        if children.is_child():
            children.serve(backend.worker(queues))
            return
        if options["reload"] and not is_reloaded():
            reload_on_changes()
            return
        worker = backend.worker(queues, options["concurrency"])
        setup = setup_of(inner_of(worker))
        setup.limit(
            max_jobs=options["max_tasks"], burst=options["batch"], prefetch=options["prefetch"]
        )
        setup.logs_each_job = not options["quiet"]
        if self._called_from_command_line:
            worker_output.log_in_background()
        limits = ChildLimits(options["max_tasks_per_child"], options["max_memory_per_child"])
        if not options["threads"]:
            self._use_children(worker, limits.checked())
        elif limits != ChildLimits():
            raise CommandError("with --threads, there is no child to replace; use --max-tasks")
        # If the worker starts during an outage, it repeats this step. So the steps below find a cluster that responds.
        setup.preparations.append(
            BackendDeclarations(backend.config, backend.client).create_missing
        )
        self.stdout.write(f"Running the tasks of: {', '.join(queues)}")
        self.stdout.flush()
        if options["batch"]:
            # The worker could end before the relay has looked.
            setup.preparations.append(backend.relay.put_all)
        # If the relay started before `put_all`, it could claim rows, and a batch could end before they are put.
        relaying = ExitStack()
        setup.preparations.append(lambda: relaying.enter_context(backend.relay.running()))
        code = 1
        try:
            with relaying:
                worker.run(signals=True, grace=options["grace"])
            code = 0
        except RuntimeError as error:
            raise CommandError(str(error)) from error
        finally:
            if has_functions(inner_of(worker)) and self._called_from_command_line:
                backend.client.close()
                exit_soon(code)

    def _use_children(self, worker: Worker, limits: ChildLimits) -> None:
        if self._called_from_command_line:
            children.use_children(worker, Path.cwd(), os.environ, limits)
        else:
            # A child would repeat the command line of the calling program, such as a test runner.
            children.log_threads("the worker was started with call_command")


def _size(text: str) -> int:
    try:
        return parse_bytes(text)
    except ValueError as error:
        raise ArgumentTypeError(f'"{text}" {error}') from None
