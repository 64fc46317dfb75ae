"""Security floors: the oldest versions of libraries with which `coterie serve` starts.

The bounds in `pyproject.toml` are lower, because they also bind each application that installs the SDK. Only a node
passes the input of strangers to these libraries. So after an advisory, raise the floor here, and not the bound.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from importlib.util import find_spec
from typing import Final, NamedTuple

FLOORS: Final = {
    "aiohttp": "3.14.4",  # earlier ones have security bugs in the HTTP parser
    "pyjwt": "2.14",  # GHSA-hxm8-2xgr-2p9m, GHSA-8wjv-2p76-3863
}

STARTED_BY: Final = "_COTERIE_STARTED_BY"
"""An internal environment variable, not a setting. It has one of the next two values, or is not set."""
LAUNCHER: Final = "launcher"
"""The node belongs to `coterie dev`, `coterie demo` or a test, and must work with the application's versions."""
ITSELF: Final = "itself"
"""The node has restarted itself. No operator is watching, so it reports the problem instead of stopping."""


class Problem(NamedTuple):
    """The libraries that are below their floors, and how to upgrade them."""

    found: str
    fix: str

    def __str__(self) -> str:
        return f"{self.found}; {self.fix}"


def problem() -> Problem | None:
    """Return None if all libraries meet their floors, or if the launcher has started this node."""
    if os.environ.get(STARTED_BY) == LAUNCHER:
        return None
    found, wanted = [], []
    for name, floor in FLOORS.items():
        # PyJWT belongs to the extra `jwt`, so most nodes do not have it.
        if name == "pyjwt" and not find_spec("jwt"):
            continue
        if not meets(version := _version_of(name), floor):
            found.append(f"{name} {version or 'of unknown version'} (needs {floor})")
            # With `>=`, pip could install a next major version, which Coterie does not support.
            wanted.append(f"{name}~={floor}")
    if not found:
        return None
    if find_spec("pip"):
        install = [sys.executable, "-m", "pip", "install"]
    else:
        # The environments of uv have no pip.
        install = ["uv", "pip", "install", "--python", sys.executable]
    return Problem(
        f"libraries lack security fixes for a node: {', '.join(found)}",
        "if your application pins these versions, give the node its own virtual environment; "
        f"otherwise run: {shlex.join([*install, *wanted])}",
    )


def meets(version: str, floor: str) -> bool:
    """Return whether a version (PEP 440) is at least the floor. An invalid version is not."""
    match = re.match(r"(\d+(?:\.\d+)*)(a|b|rc|\.dev)?", version)
    if match is None:
        return False
    if match[2]:
        # A pre-release, such as 3.14.4rc1, may lack the fixes of 3.14.4.
        return _numbers(match[1]) > _numbers(floor)
    return _numbers(match[1]) >= _numbers(floor)


def _numbers(release: str) -> list[int]:
    """Return the numbers without trailing zeros, so that 2.14.0 equals 2.14."""
    return [int(number) for number in re.sub(r"(\.0)+$", "", release).split(".")]


def _version_of(name: str) -> str:
    """Return the installed version without importing the library; "" if its metadata is missing."""
    from importlib import metadata  # noqa: PLC0415 - slow, and most commands do not need it

    try:
        return metadata.version(name) or ""
    except metadata.PackageNotFoundError:
        return ""
