"""The common part of the commands."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from coterie.django.backend import CoterieBackend
from coterie.django.compat import tasks
from coterie.errors import CoterieError


class BackendCommand(BaseCommand):
    """A command for one backend."""

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare `--backend`."""
        parser.add_argument(
            "--backend", default="default", help="its name in TASKS (default: %(default)s)"
        )

    def handle(self, *_: Any, **options: Any) -> None:
        """Find the backend, and report errors without a traceback."""
        alias, backends = options["backend"], tasks.task_backends
        if alias not in backends or not isinstance(backend := backends[alias], CoterieBackend):
            raise CommandError(
                f'TASKS["{alias}"] is missing or has another BACKEND; use "coterie.django.CoterieBackend"'
            )
        backend.require_cluster()
        try:
            self.handle_backend(backend, options)
        except (CoterieError, ValueError) as error:
            raise CommandError(str(error)) from error

    def handle_backend(self, backend: CoterieBackend, options: dict[str, Any]) -> None:
        """Do the work of the command."""
        raise NotImplementedError
