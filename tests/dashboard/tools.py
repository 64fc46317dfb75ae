"""The tools that check the dashboard, as pinned in `package-lock.json`. Users need none of them.

`python -m tests.dashboard.tools` formats the dashboard, copies its libraries, and checks its types.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from coterie.gateway.openapi import document as openapi
from coterie.gateway.routes.dashboard import FOLDER
from coterie.gateway.server import NATIVE_ROUTES
from jepsen.tools.debian_programs import TOOLS

HERE = Path(__file__).parent
VENDORED = {
    "preact.mjs": "preact/dist/preact.mjs",
    "hooks.mjs": "preact/hooks/dist/hooks.mjs",
    "preact.LICENSE": "preact/LICENSE",
    "htm.mjs": "htm/dist/htm.mjs",
    "htm.LICENSE": "htm/LICENSE",
}
"""The files in `vendor/`, and their originals."""


def packages() -> Path:
    """Return the folder of the packages; install them if necessary. Without npm, skip the test."""
    if shutil.which("npm") is None:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("npm is missing; install Node.js")
    folder = TOOLS / "dashboard"
    folder.mkdir(parents=True, exist_ok=True)
    stamp = folder / "installed"
    with (HERE / "package-lock.json").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Tests run in several processes.
        wanted = lock.read()
        if not stamp.exists() or stamp.read_bytes() != wanted:
            for file in HERE.glob("package*.json"):
                shutil.copy(file, folder)
            command = ["npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"]
            subprocess.run(command, cwd=folder, check=True)
            stamp.write_bytes(wanted)
    return folder / "node_modules"


def prettier(mode: str) -> int:
    """Run Prettier with `--check` or `--write`; return its exit code."""
    options = ["--print-width=110", "--log-level=warn", mode, "**/*.{js,css,html}"]
    # A line break in a template of htm removes the spaces around it.
    options.append("--embedded-language-formatting=off")
    return subprocess.call([packages() / ".bin/prettier", *options], cwd=FOLDER)


def check_types() -> int:
    """Check the dashboard against the current OpenAPI document; return the exit code of TypeScript."""
    document = json.loads(openapi.document(NATIVE_ROUTES, "0"))
    schemas = document["components"]["schemas"]
    lines = [f"type {name} = {_type_of(schema)};" for name, schema in schemas.items()]
    lines.append("interface Reads {")
    for route in NATIVE_ROUTES:
        if route.method == "GET" and route.answer is not None:
            content = document["paths"][route.path]["get"]["responses"]["200"]["content"]
            lines.append(f'"{route.path}": {_type_of(content["application/json"]["schema"])};')
    folder = packages()
    (folder.parent / "api.d.ts").write_text("\n".join(("declare namespace Api {", *lines, "}}")))
    return subprocess.call([folder / ".bin/tsc", "--project", HERE])


def _type_of(schema: dict[str, Any]) -> str:
    match schema:
        case {"$ref": str(path)}:
            return path.rpartition("/")[2]
        case {"enum": values}:
            return " | ".join(map(json.dumps, values))
        case {"anyOf": choices} | {"oneOf": choices}:
            return " | ".join(map(_type_of, choices))
        case {"type": list(kinds)}:
            return " | ".join(_type_of(schema | {"type": kind}) for kind in kinds)
        case {"items": dict(items), "type": "array"}:
            return f"Array<{_type_of(items)}>"
        case {"properties": fields, "type": "object"}:
            members = (
                f'"{name}"{"" if name in schema.get("required", ()) else "?"}: {_type_of(field)}'
                for name, field in fields.items()
            )
            return f"{{{'; '.join(members)}}}"
        case {"type": "integer"}:
            return "number"
        case {"type": "string" | "number" | "boolean" | "null" | "object" as kind}:
            return kind
    return "unknown"


if __name__ == "__main__":
    for name, original in VENDORED.items():
        shutil.copyfile(packages() / original, FOLDER / "vendor" / name)
    raise SystemExit(prettier("--write") or check_types())
