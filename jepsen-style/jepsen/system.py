"""The program that the nodes of a run execute.

By default, this is Coterie. Tests with a planted bug or with another library use their own program,
with a settings file of the same format.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class System:
    """The program of a node.

    Attributes:
        name: suffix for the names of runs; empty for Coterie.
        arguments: arguments for Python, before `--config FILE`.
        environ: additional environment variables.
        options: command line options that select this system.
        has_probes: it supports `init`, `/readyz` and reads of locks, like Coterie.
    """

    name: str
    arguments: tuple[str, ...]
    environ: tuple[tuple[str, str], ...] = ()
    options: str = ""
    has_probes: bool = True


COTERIE: Final = System("", ("-P", "-m", "coterie", "serve"))
"""Coterie itself."""
