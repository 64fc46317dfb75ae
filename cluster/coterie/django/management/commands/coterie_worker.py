"""`manage.py coterie_worker`."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from coterie.client.workers.service import GRACE
from coterie.django.backend import CoterieBackend, tasks
from coterie.errors import CoterieError


class Command(BaseCommand):
    """Runs the tasks of a backend."""

    help = "Run tasks until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        add = parser.add_argument
        add("--backend", default="default", help="its name in TASKS (default: %(default)s)")
        add("--queue", action="append", help="can be repeated (default: all QUEUES of the backend)")
        add("--concurrency", type=int, default=1, help="number of threads (default: %(default)s)")
        add(
            "--grace",
            default=GRACE,
            help="time for running tasks after a signal (default: %(default)s)",
        )

    def handle(self, *_: Any, **options: Any) -> None:
        """Run the worker."""
        alias, backends = options["backend"], tasks.task_backends
        if alias not in backends or not isinstance(backend := backends[alias], CoterieBackend):
            raise CommandError(
                f'TASKS["{alias}"] is missing or has another BACKEND; use "coterie.django.CoterieBackend"'
            )
        queues = options["queue"] or sorted(backend.queues) or [tasks.DEFAULT_TASK_QUEUE_NAME]
        try:
            worker = backend.worker(queues, options["concurrency"])
            self.stdout.write(f"Running the tasks of: {', '.join(queues)}")
            self.stdout.flush()
            worker.run(signals=True, grace=options["grace"])
        except (CoterieError, ValueError) as error:
            raise CommandError(str(error)) from error
