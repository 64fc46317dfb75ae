"""`manage.py coterie_worker`."""

from __future__ import annotations

import multiprocessing
import os
import threading
from argparse import ArgumentParser
from typing import Any

from coterie.client.workers.service import GRACE
from coterie.django.backend import CoterieBackend
from coterie.django.declarations import Declarations
from coterie.django.management.base import BackendCommand

# How long the process may take to exit while tasks are still running.
EXIT_S = 0.5


def _exit_now(code: int) -> None:
    """End this process, and the process pools of its tasks."""
    for child in multiprocessing.active_children():
        child.kill()
    os._exit(code)


class Command(BackendCommand):
    """Runs the tasks of a backend."""

    help = "Run tasks until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        super().add_arguments(parser)
        add = parser.add_argument
        add("--queue", action="append", help="can be repeated (default: all QUEUES of the backend)")
        add("--concurrency", type=int, default=1, help="number of threads (default: %(default)s)")
        add(
            "--grace",
            default=GRACE,
            help="time for running tasks after a signal (default: %(default)s)",
        )

    def handle_backend(self, backend: CoterieBackend, options: dict[str, Any]) -> None:
        """Run the worker."""
        queues = options["queue"] or backend.config.known_queues
        worker = backend.worker(queues, options["concurrency"])
        Declarations(backend.config, backend.client).create_missing()
        self.stdout.write(f"Running the tasks of: {', '.join(queues)}")
        self.stdout.flush()
        code = 1
        try:
            worker.run(signals=True, grace=options["grace"])
            code = 0
        finally:
            # At its exit, Python would wait for the threads of async tasks and of executors.
            if worker.has_running_tasks and self._called_from_command_line:
                deadline = threading.Timer(EXIT_S, _exit_now, [code])
                deadline.daemon = True
                deadline.start()
