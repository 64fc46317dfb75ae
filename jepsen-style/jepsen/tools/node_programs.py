"""Install packages of npm as their lock files pin them, and build the TypeScript client.

Everything is written to `.tools/`, once for each version of its sources. Several processes may call these
functions at the same time.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

from jepsen.tools.go_programs import ROOT, TOOLS

CLIENT = ROOT / "clients" / "typescript"
CLIENT_FOLDERS = ("src", "test", "examples", "commonjs")


def packages(source: Path, suffix: str = "") -> Path:
    """Install the packages of the `package.json` in a folder; return their `node_modules`.

    Args:
        suffix: for the name of the folder in `.tools/`.
    """
    folder = TOOLS / f"{source.name}{suffix}"
    files = sorted(source.glob("package*.json"))

    def install() -> None:
        for file in files:
            shutil.copy(file, folder)
        command = ["npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"]
        subprocess.run(command, cwd=folder, check=True)

    _once(folder / "installed", files, install)
    return folder / "node_modules"


def client(checkout: Path = ROOT) -> Path:
    """Build the TypeScript client of a checkout with its tests and examples; return the folder of the package."""
    source = checkout / CLIENT.relative_to(ROOT)
    folder = packages(source, "" if checkout == ROOT else f"-of-{checkout.name}").parent

    def build() -> None:
        for name in (*CLIENT_FOLDERS, "dist"):
            shutil.rmtree(folder / name, ignore_errors=True)
        for name in CLIENT_FOLDERS:
            shutil.copytree(source / name, folder / name)
        shutil.copy(source / "tsconfig.json", folder)
        subprocess.run(["npm", "run", "--silent", "build"], cwd=folder, check=True)

    sources = [file for name in CLIENT_FOLDERS for file in sorted((source / name).rglob("*.*"))]
    _once(folder / "built", [*sorted(source.glob("*.json")), *sources], build)
    return folder


def driver() -> list[str]:
    """Return the command of the conformance driver of the TypeScript client."""
    return ["node", str(client() / "dist/test/driver.js")]


def _once(stamp: Path, sources: Iterable[Path], step: Callable[[], None]) -> None:
    """Run a step, unless it has already succeeded with the same sources."""
    digest = hashlib.sha256(b"\0".join(file.read_bytes() for file in sources)).hexdigest()
    stamp.parent.mkdir(parents=True, exist_ok=True)
    with stamp.open("a+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if stamp.read_bytes() != digest.encode():
            file.truncate(0)
            step()
            file.write(digest.encode())
