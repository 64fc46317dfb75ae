"""Run the programs of `shop/` with this version or an earlier one."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import coterie
from tests.cli import running

APP_WORKER = "coterie", "worker", "shop.jobs:app"
DJANGO_WORKER = "django", "coterie_worker"


def lines_of_app(label: str) -> list[str]:
    """Return what the worker prints for the jobs of a label."""
    return [f"ship {label} 7 2027 19.90 Address(city='Zürich', floor=0)", f"notify {label}"]


def lines_of_django(label: str) -> list[str]:
    """Return what the worker prints for the task of a label."""
    return [f"bill {label} [{{'bolts': 3}}] Zoë"]


class Programs:
    """Runs Python modules in a folder.

    Args:
        source: the folder with the package `coterie`; by default that of this process.
    """

    def __init__(
        self, folder: Path, endpoints: Sequence[str], token: str = "", source: Path | None = None
    ) -> None:
        self.folder = folder
        self._environ = running.clean_environ(
            PYTHONPATH=f"{source or Path(coterie.__file__).parents[1]}:{Path(__file__).parent}",
            PYTHONUTF8="1",
            COTERIE_ENDPOINTS=",".join(endpoints),
            DJANGO_SETTINGS_MODULE="shop.settings",
            **({"COTERIE_ACCESS_TOKEN": token} if token else {}),
        )

    def start(self, *words: str, **streams) -> AbstractAsyncContextManager:
        """Return a context in which a module runs."""
        python = sys.executable, "-m"
        return running.coterie(
            *words, program=python, environ=self._environ, cwd=self.folder, **streams
        )

    async def run(self, *words: str, stdin: str = "") -> list[str]:
        """Run a module, which must succeed, and return the lines of its output."""
        async with self.start(*words) as process:
            out, err = await process.communicate(stdin.encode())
        assert process.returncode == 0, (out + err).decode()
        return out.decode().splitlines()
