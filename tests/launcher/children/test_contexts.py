"""Each job has its own context variables, and its error is logged with them."""

from __future__ import annotations

import pytest

from tests.launcher.children.project import Project

REPORTER = """
import functions, logging
logging.getLogger().addHandler(functions.Reporter())
"""
SENTRY = """
import functions, logging, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
sentry_sdk.init(
    "http://key@127.0.0.1:1/1",
    integrations=[LoggingIntegration(level=None, event_level=logging.ERROR)],
    before_send=lambda event, _: functions.note(f"error of {event.get('user', {}).get('id')}"),
)
functions.set_user = lambda user: sentry_sdk.set_user({"id": user})
"""


@pytest.mark.parametrize(
    ("service", "retries"),
    # `make check` does not install Sentry.
    [(REPORTER, "0"), (REPORTER, "1"), pytest.param(SENTRY, "0", marks=pytest.mark.long)],
    ids=["given up", "retried", "sentry"],
)
@pytest.mark.parametrize("options", [[], ["--threads"]], ids=["children", "threads"])
def test_an_error_names_the_user_of_its_job(
    project: Project, options: list[str], service: str, retries: str
) -> None:
    project.at_import(service + "functions.set_user('the import')")
    for function in ("serves", "serves_async"):
        project.put(function, {"user": f"ann {function}", "fails": True})
        project.put(function, {"user": "bob"})
        project.put(function, {"fails": True})
    project.burst(*options, RETRIES=retries)
    errors = sorted(event for event, _ in project.events() if event.startswith("error"))
    assert errors == [f"error of {each}" for each in (None, None, "ann serves", "ann serves_async")]
