"""`manage.py coterie_apply`."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from coterie.django.backend import CoterieBackend
from coterie.django.declarations import Declarations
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
        declarations = Declarations(backend.config, backend.client)
        changes = declarations.changes() if options["dry_run"] else declarations.apply()
        for item, verb in changes.items():
            done = f"Would {verb}" if options["dry_run"] else f"{verb.capitalize()}d"
            self.stdout.write(f"{done} {item}")
        if not changes:
            self.stdout.write("No changes")
