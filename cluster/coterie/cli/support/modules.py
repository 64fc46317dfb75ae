"""Import an object of the user's program, for an argument such as `shop.jobs:app`."""

from __future__ import annotations

import os
import pkgutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from coterie.cli.support.options import child_environ


def imported(target: str, endpoints: Sequence[str]) -> Any:
    """Return the attribute of a module. Errors in the code of the module keep their tracebacks."""
    module, _, attribute = target.partition(":")
    if not all(part.isidentifier() for part in (*module.split("."), attribute)):
        raise click.UsageError(f'invalid name "{target}"; expected one such as shop.jobs:app')
    # Clients of the module use the same cluster.
    os.environ.update(child_environ(os.environ, endpoints))
    # Not "": if a job changes its folder to an upload, its next import would run code from there.
    sys.path.insert(0, str(Path.cwd()))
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
