"""The tools that check the dashboard, as pinned in `package-lock.json`. Users need none of them.

`python -m tests.dashboard.tools` formats the dashboard, copies its libraries, and checks its types.
`tests/clients/test_linters.py` also uses the Oxlint of this lock file for all other scripts.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from coterie.gateway.routes.dashboard import FOLDER
from jepsen.tools import node_programs

HERE = Path(__file__).parent
VENDORED = {
    "preact.mjs": "preact/dist/preact.mjs",
    "hooks.mjs": "preact/hooks/dist/hooks.mjs",
    "preact.LICENSE": "preact/LICENSE",
    "htm.mjs": "htm/dist/htm.mjs",
    "htm.LICENSE": "htm/LICENSE",
    "uplot.mjs": "uplot/dist/uPlot.esm.js",
    "uplot.css": "uplot/dist/uPlot.min.css",
    "uplot.LICENSE": "uplot/LICENSE",
    "swagger-ui-bundle.js": "swagger-ui-dist/swagger-ui-bundle.js",
    "swagger-ui-bundle.js.LICENSE.txt": "swagger-ui-dist/swagger-ui-bundle.js.LICENSE.txt",
    "swagger-ui.css": "swagger-ui-dist/swagger-ui.css",
    "swagger-ui.LICENSE": "swagger-ui-dist/LICENSE",
    "swagger-ui.NOTICE": "swagger-ui-dist/NOTICE",
}
"""The files in `vendor/`, and their originals."""


def packages() -> Path:
    """Return the folder of the packages; install them if necessary. Without npm, skip the test."""
    if shutil.which("npm") is None:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("npm is missing; install Node.js")
    return node_programs.packages(HERE)


def prettier(mode: str) -> int:
    """Run Prettier with `--check` or `--write`; return its exit code."""
    options = ["--print-width=110", "--log-level=warn", mode, "**/*.{js,css,html}", "!vendor"]
    # A line break in a template of htm removes the spaces around it.
    options.append("--embedded-language-formatting=off")
    return subprocess.call([packages() / ".bin/prettier", *options], cwd=FOLDER)


def check_types() -> int:
    """Check the dashboard against the types of the API; return the exit code of TypeScript."""
    return subprocess.call([packages() / ".bin/tsc", "--project", HERE])


if __name__ == "__main__":
    for name, original in VENDORED.items():
        shutil.copyfile(packages() / original, FOLDER / "vendor" / name)
    raise SystemExit(prettier("--write") or check_types())
