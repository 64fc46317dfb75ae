"""Run the commands of a Django project in processes."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path


def django6_python(python: str | Path, folder: Path) -> Path:
    """Make an environment with Coterie and `requirements/django6.lock`, and return its interpreter."""
    install = ["make", f"VENV={folder}", f"PYTHON={python}", folder / ".django6"]
    subprocess.run(install, cwd=Path(__file__).parents[2], check=True)
    return folder / "bin/python"


class Project:
    def __init__(
        self, folder: Path, settings: str, urls: Sequence[str], python: str | Path = sys.executable
    ) -> None:
        self._folder, self._python = folder, python
        self._variables = os.environ | {
            "COTERIE_ENDPOINTS": ",".join(urls),
            "DJANGO_SETTINGS_MODULE": settings,
        }

    def manage(self, *arguments: str) -> list[str]:
        """Run a command, and return the lines of its output."""
        with self.start(*arguments) as process:
            output = process.communicate()[0]
        assert process.returncode == 0
        return output.splitlines()

    @contextmanager
    def worker(self, *options: str) -> Iterator[None]:
        """Run a worker, which must end cleanly on SIGTERM."""
        with self.start("coterie_worker", "--concurrency", "4", *options) as process:
            try:
                assert process.stdout is not None
                assert process.stdout.readline().startswith("Running")
                yield
            finally:
                process.terminate()
        assert process.returncode == 0

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        command = [self._python, "-m", "django", *arguments]
        return subprocess.Popen(
            command,
            cwd=self._folder,
            env=self._variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        )
