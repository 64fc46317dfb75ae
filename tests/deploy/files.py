"""Read the files of `deploy/`, and validate them as a node does."""

from __future__ import annotations

import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from coterie.config import settings
from coterie.config.loading import OTHER_VARIABLES, load
from coterie.config.settings import ENVIRONMENT_PREFIX, Config

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
KUBERNETES = DEPLOY / "kubernetes"
SECRET = "a secret that is long enough"
VARIABLE = re.compile(r"\bCOTERIE_[A-Z0-9_]+\b")

SETTINGS = frozenset(
    ENVIRONMENT_PREFIX + name
    for name in (*(entry.key.upper() for entry in settings.SETTINGS), *OTHER_VARIABLES)
)


def documents(file: Path) -> list[dict[str, Any]]:
    """Return the documents of a YAML file."""
    with file.open(encoding="utf-8") as text:
        return list(yaml.safe_load_all(text))


def document(file: Path) -> dict[str, Any]:
    """Return the only document of a YAML file."""
    (only,) = documents(file)
    return only


def node_of(environ: Mapping[str, str]) -> Config:
    """Return the settings of a node with these environment variables. Raises ConfigError."""
    return load({}, environ)


def example_node(folder: Path) -> Config:
    """Return the settings in coterie.toml, with the files that the manual puts beside it."""
    for name in ("secret", "ca.pem", "n1.pem", "n1.key"):
        (folder / name).write_text(SECRET)
    return load({}, {}, file=Path(shutil.copy(DEPLOY / "coterie.toml", folder)))


def dockerfile() -> list[tuple[str, str]]:
    """Return the instructions of the Dockerfile: keyword and arguments, with continued lines joined."""
    text = (DEPLOY / "Dockerfile").read_text(encoding="utf-8")
    lines = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    joined = "\n".join(lines).replace("\\\n", " ")
    return [
        (word, re.sub(r"\s+", " ", rest).strip())
        for word, _, rest in (line.partition(" ") for line in joined.splitlines() if line.strip())
    ]


def image_environ() -> dict[str, str]:
    """Return the COTERIE_ variables that the image sets."""
    pairs: dict[str, str] = {}
    for word, rest in dockerfile():
        if word == "ENV":
            pairs |= dict(re.findall(r"(\w+)=(\S+)", rest))
    return {name: value for name, value in pairs.items() if name.startswith("COTERIE_")}


def every_file() -> list[Path]:
    """Return all files of `deploy/`, without compiled ones."""
    files = (path for path in sorted(DEPLOY.rglob("*")) if path.is_file())
    return [path for path in files if path.suffix != ".pyc"]
