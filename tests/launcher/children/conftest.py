"""Each test runs for an app and for Django. Django starts slowly, so its runs have the mark `long`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.testing import VirtualCluster
from tests.launcher.children.project import Project


@pytest.fixture(params=["app", pytest.param("django", marks=pytest.mark.long)])
def project(
    request: pytest.FixtureRequest, tmp_path: Path, coterie: VirtualCluster
) -> Iterator[Project]:
    """Yield a project whose cluster time stands still, so that no job is retried unless the test wants it."""
    if sys.platform != "linux":
        pytest.skip("it finds processes in /proc")
    with Project(request.param, tmp_path, coterie.client(), [coterie.url]) as found:
        yield found
