"""`manage.py coterie_apply`."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from coterie.client.functions.declarations import apply_and_describe
from coterie.django.backend import CoterieBackend
from coterie.django.declarations import BackendDeclarations
from coterie.django.management.base import BackendCommand


class Command(BackendCommand):
    """Applies the declarations of a backend."""

    help = "Create, change and remove schedules, group limits and rates, as declared in TASKS."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        super().add_arguments(parser)
        parser.add_argument("--dry-run", action="store_true", help="only show the changes")

    def handle_backend(self, backend: CoterieBackend, options: dict[str, Any]) -> None:
        """Make the changes, and list them."""
        declarations = BackendDeclarations(backend.config, backend.client)
        for line in apply_and_describe(declarations, dry_run=options["dry_run"]):
            self.stdout.write(line)
