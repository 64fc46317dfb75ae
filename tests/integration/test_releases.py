"""Data folders of earlier releases; `releases.py` wrote them."""

from __future__ import annotations

import json
import zipfile
from pathlib import Path
from typing import Any

import pytest

from tests.integration.cluster import NAMES, started
from tests.integration.releases import DATA, contents

ARCHIVES = sorted(DATA.glob("cluster-*.zip"))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda file: file.name)
async def test_this_version_continues_with_the_data_of_a_release(
    archive: Path, tmp_path: Path
) -> None:
    """All nodes have everything that they had, from snapshots and from the log."""
    with zipfile.ZipFile(archive) as files:
        files.extractall(tmp_path)
    known = json.loads(archive.with_suffix(".json").read_text())
    for pool in known["/v1/pools"]["pools"]:
        # These depend on whether a schedule has become due since the release.
        del pool["run_count"], pool["free_count"], pool["share"]
    async with started(tmp_path) as cluster:
        await cluster.agree()
        for node in NAMES:
            found = await contents(cluster, node)
            assert _without_new_fields(found, known) == known


def _without_new_fields(found: Any, known: Any) -> Any:
    """Remove the lists and fields that the release did not have."""
    if isinstance(found, dict) and isinstance(known, dict):
        return {key: _without_new_fields(found[key], value) for key, value in known.items()}
    if isinstance(found, list) and isinstance(known, list):
        return [_without_new_fields(*pair) for pair in zip(found, known, strict=True)]
    return found
