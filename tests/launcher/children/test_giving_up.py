"""A function is retried only if an option asks for that, and the program learns that a job is given up."""

from __future__ import annotations

import pytest

from coterie.testing import VirtualCluster
from tests.django.working import until
from tests.launcher.children import outcome_functions
from tests.launcher.children.project import Project, each_pool, only_app, only_django


@pytest.fixture(autouse=True)
def _load(project: Project) -> None:
    project.load(outcome_functions)
    project.variables["ON_GIVEN_UP"] = "notes"


def given_up(project: Project) -> list[str]:
    events = (name for name, _ in project.events() if name.startswith("given up"))
    return sorted(each.removeprefix("given up ") for each in events)


def runs_of(project: Project, coterie: VirtualCluster, *jobs: int, **variables: str) -> list[int]:
    """Run some jobs until they are given up, and return how many attempts each one had."""
    while any(project.tube.job(each).state != "failed" for each in jobs):
        coterie.advance("2h")
        project.burst(**variables)
    return [project.tube.job(each).attempts for each in jobs]


@each_pool
def test_the_first_exception_or_time_limit_gives_a_job_up(
    project: Project, options: list[str]
) -> None:
    jobs = project.put("raises", {"kind": "KeyError"}), project.put("swallows_async")
    project.burst(*options, LIMIT="1s")
    views = [project.tube.job(each) for each in jobs]
    assert [(each.state, each.failures) for each in views] == [("failed", 1)] * 2
    assert [each.last_error.type for each in views] == ["KeyError", "TimeoutError"]
    assert given_up(project) == ["KeyError {'kind': 'KeyError'}", "TimeoutError {}"]


@pytest.mark.long
@only_app
@each_pool
def test_an_option_of_the_put_or_the_tube_asks_for_retries(
    project: Project, options: list[str]
) -> None:
    jobs = [project.put("fails", **each) for each in ({"max_failures": 25}, {"retry_delay": "5s"})]
    project.burst(*options)
    project.tube.configure(retry_delay_max="1m")
    jobs.append(project.put("fails"))
    project.burst(*options)
    assert [project.tube.job(each).state for each in jobs] == ["retrying"] * 3
    assert given_up(project) == []
    assert project.log.count("Traceback") == 3


@pytest.mark.long
@only_django
def test_only_retries_counts_for_django(project: Project) -> None:
    job = project.put("fails", max_failures=25)
    project.burst()
    assert project.tube.job(job).state == "failed"


@pytest.mark.long
@pytest.mark.parametrize("retry_on", ["", "ConnectionError"])
def test_a_failure_that_is_not_the_fault_of_the_function_gets_three_runs(
    project: Project, coterie: VirtualCluster, retry_on: str
) -> None:
    jobs = [project.put("meets_an_outage", {"many": each}) for each in (False, True)]
    jobs.append(project.put("dies", {"how": "SIGKILL"}))
    variables = {"RETRY_ON": retry_on, "RETRIES": "1"} if retry_on else {}
    assert runs_of(project, coterie, *jobs, **variables) == [3, 3, 3]
    kinds = [each.split()[0] for each in given_up(project)]
    assert kinds == ["ChildProcessError", "Definite", "PutIncomplete"]


@pytest.mark.long
def test_an_explicit_number_also_limits_these_failures(
    project: Project, coterie: VirtualCluster
) -> None:
    job = project.put("meets_an_outage", max_failures=4 if project.kind == "app" else 28)
    assert runs_of(project, coterie, job, RETRIES="3", RETRY_ON="ConnectionError") == [4]
    assert given_up(project) == ["Definite {}"]


def test_after_a_time_limit_the_hook_runs_in_a_new_child_and_gets_the_lock(
    project: Project,
) -> None:
    job = project.put("hangs_under_a_lock")
    project.burst(LIMIT="1s", ON_GIVEN_UP="locks")
    assert project.tube.job(job).state == "failed"
    assert given_up(project) == ["TimeoutError {}"]
    assert len(project.pids("locked again")) == 1


@pytest.mark.long
def test_a_new_child_gets_a_copy_of_the_error(project: Project) -> None:
    jobs = project.put("fails_beside_a_thread"), project.put("fails_with_a_local_class")
    project.burst(KILL_AFTER_MS="300")
    assert [project.tube.job(each).last_error.type for each in jobs] == [
        "CalledProcessError",
        "Local",
    ]
    assert given_up(project) == ["CalledProcessError {}", "RuntimeError {}"]


@each_pool
def test_the_job_stays_reserved_during_the_hook(project: Project, options: list[str]) -> None:
    job = project.put("fails")
    project.start(*options, ON_GIVEN_UP="waits", LIMIT="1h")
    assert project.pids("given up KeyError {}", 1) == project.pids("started")
    assert project.tube.job(job).state == "reserved"
    project.open_gate()
    assert project.until_free(job).state == "failed"


@pytest.mark.parametrize(
    ("options", "hook", "text"),
    [
        ([], "raises", "the hook is broken"),
        (["--threads"], "raises", "the hook is broken"),
        ([], "dies", "exit code 3"),
        ([], "waits", "has not ended after"),
        (["--threads"], "waits", "has not ended after"),
    ],
)
@pytest.mark.long
def test_a_broken_hook_is_logged_and_the_job_still_fails(
    project: Project, options: list[str], hook: str, text: str
) -> None:
    if hook == "waits":
        project.at_import("from coterie.client.workers import giving_up; giving_up.LIMIT_S = 2")
    broken, healthy = project.put("fails"), project.put("healthy")
    project.burst(*options, ON_GIVEN_UP=hook)
    view = project.tube.job(broken)
    assert (view.state, view.attempts, view.last_error.type) == ("failed", 1, "KeyError")
    view = project.tube.job(healthy)
    assert (view.state, view.attempts) == ("done", 1)
    # On a slow machine, the short limit can end Django's own receiver, which comes first.
    assert len(given_up(project)) <= 1
    assert text in project.log


@each_pool
def test_a_function_may_change_its_arguments(project: Project, options: list[str]) -> None:
    order = {"day": "2027-01-09"}
    done = project.put("changes_its_argument", {"order": order})
    failed = project.put("changes_its_argument", {"order": order, "fails": True})
    project.burst(*options)
    assert project.result(done) == 2027
    assert project.tube.job(failed).state == "failed"
    assert given_up(project) == [f"KeyError { ({'order': order, 'fails': True}) }"]


@each_pool
def test_a_job_rounds_as_the_import_has_chosen(project: Project, options: list[str]) -> None:
    project.at_import("import decimal; decimal.getcontext().rounding = decimal.ROUND_HALF_UP")
    jobs = project.put("bills"), project.put("bills_async")
    project.burst(*options)
    assert [project.result(each) for each in jobs] == ["2.67", "2.67"]


@each_pool
@pytest.mark.parametrize(("is_json", "kind"), [(True, "ValueError"), (False, "TypeError")])
def test_a_result_that_cannot_be_stored_gives_the_job_up_also_during_a_stop(
    project: Project, options: list[str], is_json: bool, kind: str
) -> None:
    job = project.put("returns_too_much", {"is_json": is_json}, max_failures=5)
    worker = project.start(*options, RETRIES="4")
    project.pids("started", 1)
    worker.terminate()
    until(lambda: "stopping after a signal" in project.log)
    project.open_gate()
    project.check_exit(worker)
    view = project.tube.job(job)
    assert (view.state, view.attempts, view.last_error.type) == ("failed", 1, kind)
    assert len(given_up(project)) == 1


@pytest.mark.long
@only_django
@each_pool
@pytest.mark.parametrize("name", ["postpones", "postpones_async"])
def test_a_task_postpones_itself_without_a_failure_or_a_signal(
    project: Project, coterie: VirtualCluster, options: list[str], name: str
) -> None:
    job = project.put(name)
    project.burst(*options)
    view = project.tube.job(job)
    assert (view.state, view.failures, project.pids("SUCCESSFUL")) == ("delayed", 0, [])
    coterie.advance("1h")
    project.burst(*options)
    assert (project.result(job), len(project.pids("SUCCESSFUL"))) == (job, 1)


@each_pool
def test_a_release_with_an_error_uses_a_retry_and_raises_if_none_is_left(
    project: Project, coterie: VirtualCluster, options: list[str]
) -> None:
    job, limits = project.put("asks_for_a_retry"), {"MAX_FAILURES": "2", "RETRIES": "1"}
    project.burst(*options, **limits)
    view = project.tube.job(job)
    assert (view.state, view.time_left_ms, given_up(project)) == ("retrying", 60_000, [])
    coterie.advance("1m")
    project.burst(*options, **limits)
    view = project.tube.job(job)
    assert (view.state, view.failures, given_up(project)) == ("failed", 2, ["OSError {}"])
