"""The errors that a worker stores have no credentials."""

from __future__ import annotations

from tests.launcher.children import credential_functions
from tests.launcher.children.project import Project, each_pool

TOKEN = "an-unusual-token"


@each_pool
def test_the_arguments_of_a_failed_subprocess_are_masked(
    project: Project, options: list[str]
) -> None:
    project.load(credential_functions)
    job = project.put("dumps_the_database", {"token": TOKEN})
    project.burst(*options, COTERIE_ACCESS_TOKEN=TOKEN)
    view = project.tube.job(job)
    assert view.last_error is not None
    for text in (view.last_error.message, view.traceback or ""):
        assert "'--token=***', 'postgres://shop:***@db/shop'" in text
        assert TOKEN not in text
        assert "s3cret" not in text
