"""The files that earlier versions have written, in `tests/data/releases/`. They never change.

| file | contents |
|---|---|
| `folder.tar.xz` | the secret and the data folder of a killed node, with a snapshot and a journal |
| `cluster.backup` | an earlier backup of that node |
| `coterie.toml` | a settings file |
| `outbox.sql` | the database of a Django project, with tasks that it could not put |
| `openapi.json.xz` | the OpenAPI document |
| `expected.json.xz` | what that version has read from these files, and the secrets of its clients |

The folders `0.5.0` and `format-20` have only a backup, because a node cannot open their data folders.
"""

from __future__ import annotations

import json
import lzma
import subprocess
from pathlib import Path
from typing import Any

from coterie.version import __version__

ROOT = Path(__file__).parents[3]
DATA = ROOT / "tests/data/releases"

RELEASES = {"0.6.0": "3ab64e8d", "0.7.0": "0d7f2038"}
"""The commit of each release, oldest first."""

EARLIER = [release for release in RELEASES if release != __version__]


def read_json(release: str, name: str) -> Any:
    return json.loads(lzma.decompress((DATA / release / f"{name}.json.xz").read_bytes()))


def write_json(release: str, name: str, value: object) -> None:
    (DATA / release / f"{name}.json.xz").write_bytes(lzma.compress(json.dumps(value).encode()))


def unpack_folder(release: str, target: Path) -> Path:
    """Write the secret and the data folder into a folder, and return the data folder."""
    archive = lzma.decompress((DATA / release / "folder.tar.xz").read_bytes())
    subprocess.run(["tar", "-x", "-C", target], input=archive, check=True)
    return target / "n1"


def check_out(release: str, parent: Path) -> Path:
    """Take the sources of a release from Git, and return their folder."""
    (folder := parent / release).mkdir()
    archive = subprocess.check_output(["git", "archive", RELEASES[release]], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder
