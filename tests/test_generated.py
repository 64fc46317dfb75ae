"""Generated files are up to date."""

from __future__ import annotations

import runpy
from pathlib import Path

import generate


def test_generated_files_are_up_to_date() -> None:
    """If this fails, run `make generate`."""
    assert list(generate.stale()) == []


def test_the_types_of_the_go_client_are_up_to_date() -> None:
    """If this fails, run `make generate`."""
    generator = runpy.run_path(str(Path(__file__).parents[1] / "clients" / "go" / "generate.py"))
    assert generator["TARGET"].read_text(encoding="utf-8") == generator["source"]()


def test_the_types_for_typescript_are_up_to_date() -> None:
    """If this fails, run `make generate`."""
    module = runpy.run_path(str(Path(__file__).parents[1] / "clients/typescript/generate_api.py"))
    assert module["TARGET"].read_text(encoding="utf-8") == module["text"]()
