"""Generated files are up to date."""

from __future__ import annotations

import generate


def test_generated_files_are_up_to_date() -> None:
    """If this fails, run `make generate`."""
    assert list(generate.stale()) == []
