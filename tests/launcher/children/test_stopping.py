"""An interrupted job is not done, a completed one is, and neither is free while its processes live."""

from __future__ import annotations

import asyncio
import os
import signal
import socket

import pytest

from coterie.client.rpc import operations
from coterie.testing import VirtualCluster
from tests.client.network import Proxy
from tests.django.working import until
from tests.launcher.children.project import Project, each_pool, only_app, only_django, send
from tests.polling import DEADLINE_S

# The outcome.


def test_a_function_that_swallows_its_interruption_is_not_done(project: Project) -> None:
    names = "swallows", "swallows_async", "swallows_while_blocking", "swallows_in_a_task"
    jobs = [project.put(name) for name in (*names, "replaces_the_exception")]
    worker = project.start("--concurrency", "5", "--grace", "0s")
    project.pids("started", 5)
    worker.terminate()
    project.check_exit(worker)
    views = map(project.tube.job, jobs)
    assert [(each.state, each.failures) for each in views] == [("ready", 0)] * 5
    assert [name for name, _ in project.events()[5:]] == ["swallowed"] * 4


def test_a_cancel_interrupts_only_its_own_function(project: Project) -> None:
    names = "swallows", "swallows_async", "replaces_the_exception"
    jobs = [project.put(name, ttr="10s") for name in names]
    jobs.append(project.put("waits_for", {"name": "gate"}, ttr="10s"))
    other = project.put("gated")
    worker = project.start("--concurrency", "5")
    project.pids("started", 5)
    assert [project.tube.cancel(each, running=True) for each in jobs] == [False] * 4
    views = map(project.until_free, jobs)
    assert [(each.state, each.failures) for each in views] == [("cancelled", 0)] * 4
    assert len(project.pids("cancel_requested=True")) == (project.kind == "app")
    project.open_gate()
    assert project.until_free(other).state == "done"
    worker.terminate()
    project.check_exit(worker)


def test_a_function_that_swallows_its_time_limit_has_failed(project: Project) -> None:
    jobs = [project.put(name) for name in ("swallows", "swallows_async")]
    project.burst("--concurrency", "2", LIMIT="500ms")
    assert [project.tube.job(each).last_error.type for each in jobs] == ["TimeoutError"] * 2
    assert project.pids("SUCCESSFUL") == []


def test_a_function_that_has_returned_is_done_although_the_signal_arrives_at_once(
    project: Project,
) -> None:
    jobs = [project.put(name) for name in ("returns_just_in_time", "returns_just_in_time_async")]
    project.burst()
    views = map(project.tube.job, jobs)
    assert [(each.state, each.attempts) for each in views] == [("done", 1)] * 2
    first, second = project.pids("started")
    assert first != second, "a signalled child was reused"


def test_a_function_that_has_returned_is_done_after_a_loss(project: Project) -> None:
    """The lease ends by the worker's clock, but cluster time stands still, so the token is valid."""
    job = project.put("gated", ttr="5s")
    worker = project.start()
    [child] = project.pids("started", 1)
    worker.send_signal(signal.SIGSTOP)
    project.open_gate()
    until(lambda: project.are_dead([child]))
    # On a very slow machine, the guard was faster than the function.
    has_returned = bool(project.pids("finished"))
    worker.send_signal(signal.SIGCONT)
    if has_returned:
        view = project.until_free(job)
        assert (view.state, view.attempts) == ("done", 1)


@pytest.mark.parametrize("project", ["django"], indirect=True)
def test_an_outcome_counts_although_a_receiver_of_its_signal_is_killed(project: Project) -> None:
    project.at_import(
        "import functions; from coterie.django.compat import signals\n"
        "def receive(**_): functions.note('receiving'); functions.wait_for('gate')\n"
        "signals.task_finished.connect(receive)"
    )
    returns, fails = project.put("healthy", {"value": 7}), project.put("fails")
    worker = project.start("--concurrency", "2", "--grace", "0s", KILL_AFTER_MS="100")
    project.pids("receiving", 2)
    worker.terminate()
    project.check_exit(worker)
    assert (project.result(returns), project.tube.job(fails).state) == (7, "failed")
    assert "its process was killed" in project.log


@pytest.mark.parametrize("project", ["django"], indirect=True)
@pytest.mark.parametrize(
    ("ending", "text"), [("sys.exit", "has failed"), ("os._exit", "exit code 3")]
)
def test_a_task_is_done_although_a_receiver_of_its_signal_exits(
    project: Project, ending: str, text: str
) -> None:
    project.at_import(
        "import sys; from coterie.django.compat import signals\n"
        f"signals.task_finished.connect(lambda **_: {ending}(3), weak=False)"
    )
    job = project.put("healthy", {"value": 7})
    project.burst()
    assert (project.result(job), text in project.log) == (7, True)


def test_a_coroutine_that_has_returned_is_done_although_its_thread_is_killed(
    project: Project,
) -> None:
    job = project.put("abandons_a_thread")
    worker = project.start("--grace", "0s", KILL_AFTER_MS="100")
    project.pids("returned", 1)
    worker.terminate()
    project.check_exit(worker)
    assert project.result(job) == 7


def test_the_log_reports_an_interruption_that_the_parent_has_not_asked_for(
    project: Project,
) -> None:
    """The guard sends the same signal when a lease is about to end."""
    job = project.put("gated")
    project.start()
    os.kill(project.pids("started", 1)[0], signal.SIGUSR2)
    project.pids("started", 2)
    until(lambda: "was interrupted, and will run again" in project.log)
    assert project.tube.job(job).failures == 0


def test_a_lost_job_is_interrupted_and_its_worker_continues(
    project: Project, coterie: VirtualCluster
) -> None:
    job = project.put("swallows")
    project.start()
    [child] = project.pids("started", 1)
    coterie.client().call(operations.fail_job(job, force=True))
    assert project.until_free(project.put("healthy")).state == "done"
    assert (project.pids("swallowed"), project.are_dead([child])) == ([child], True)
    assert project.tube.job(job).state == "failed"


def take_lock_away(coterie: VirtualCluster, how: str) -> None:
    client = coterie.client()
    if how == "revocation":
        client.call(operations.revoke_lock("report"))
    else:
        [holder] = client.lock("report").show().holders
        client.revoke_session(holder.session, force=True)


@pytest.mark.parametrize(("how", "is_deaf"), [("revocation", False), ("end of the session", True)])
def test_the_loss_of_a_lock_interrupts_the_function_in_its_block(
    project: Project, coterie: VirtualCluster, how: str, is_deaf: bool
) -> None:
    """Otherwise, it would work beside the next holder until the end of the block."""
    job = project.put("holds_a_lock", {"is_deaf": is_deaf})
    project.start(KILL_AFTER_MS="500")
    [child] = project.pids("started", 1)
    take_lock_away(coterie, how)
    view = project.until_free(job)
    assert project.are_dead([child, *project.pids("subprocess")])
    assert (view.state, view.failures, view.last_error.type) == ("retrying", 1, "LockLost")
    assert 'lock "report"' in view.last_error.message
    # Django finds the class of the error in the traceback.
    assert view.traceback.startswith("coterie.errors.base.LockLost: ")
    assert project.until_free(project.put("healthy")).state == "done"


def test_a_thread_of_a_coroutine_is_killed_before_the_lost_lock_can_be_granted_again(
    project: Project, coterie: VirtualCluster
) -> None:
    """The cancellation of the block does not end its thread. The usual time until the kill is too long."""
    job = project.put("holds_a_lock_for_a_thread", {"ttl": "15s"})
    project.start(KILL_AFTER_MS="3600000")
    [child] = project.pids("started", 1)
    take_lock_away(coterie, "revocation")
    view = project.until_free(job)
    assert project.are_dead([child])
    assert (view.state, view.failures, view.last_error.type) == ("retrying", 1, "LockLost")


@pytest.mark.long
def test_a_coroutine_that_blocks_its_loop_keeps_its_lock(project: Project) -> None:
    jobs = project.put("blocks_its_loop_under_a_lock"), project.put("blocks_between_two_locks")
    project.burst("--concurrency", "2")
    assert [*map(project.result, jobs)] == ["held"] * 2


@pytest.mark.long
def test_a_coroutine_that_blocks_its_loop_is_interrupted_at_a_loss(
    project: Project, coterie: VirtualCluster
) -> None:
    job = project.put("blocks_until_its_lock_is_lost")
    project.start()
    project.pids("started", 1)
    take_lock_away(coterie, "revocation")
    error = project.until_free(job).last_error
    assert (error.type, "revoked" in error.message) == ("LockLost", True)
    assert project.pids("cleaned up")


@pytest.mark.long
def test_a_function_that_blocks_the_renewals_of_its_lock_is_killed(project: Project) -> None:
    """Its process cannot notice the loss, and would work beside the next holder."""
    job = project.put("holds_the_gil_under_a_lock")
    project.start()
    [child] = project.pids("started", 1)
    view = project.until_free(job)
    assert project.are_dead([child])
    assert (view.state, view.failures, view.last_error.type) == ("retrying", 1, "LockLost")
    assert 'lock "report"' in view.last_error.message
    assert "blocked" in view.last_error.message
    assert "did not end after its interruption" not in project.log


@only_app
@pytest.mark.long
def test_only_a_lock_in_use_has_to_be_renewed(project: Project) -> None:
    cases = "renews", "leaves", "releases", "closes"
    jobs = [project.put("outlasts_a_lease", {"how": each}) for each in cases]
    project.burst("--concurrency", "4")
    assert [project.tube.job(each).state for each in jobs] == ["done"] * 4


@only_app
def test_the_loss_of_a_lock_interrupts_a_function_that_has_finished_its_job(
    project: Project, coterie: VirtualCluster
) -> None:
    job = project.put("holds_a_lock_after_its_job")
    project.start(KILL_AFTER_MS="500")
    [child] = project.pids("started", 1)
    take_lock_away(coterie, "revocation")
    until(lambda: project.are_dead([child]))
    assert project.tube.job(job).state == "done"
    assert project.until_free(project.put("healthy")).state == "done"


def test_the_loss_of_a_lock_cancels_a_coroutine_only_once(
    project: Project, coterie: VirtualCluster
) -> None:
    job = project.put("holds_a_lock_for_a_thread", {"ttl": "10m"})
    project.start()
    project.pids("started", 1)
    take_lock_away(coterie, "revocation")
    project.pids("cleaned up", 1)
    project.open_gate()
    assert project.until_free(job).last_error.type == "LockLost"


@pytest.mark.parametrize("name", ["finds_the_loss_itself", "finds_the_loss_itself_async"])
@pytest.mark.parametrize("is_handled", [False, True])
def test_a_function_that_finds_the_loss_first_has_the_same_outcome(
    project: Project, name: str, is_handled: bool
) -> None:
    """Otherwise, a race with the signal would decide whether its job is retried, given up or done."""
    job = project.put(name, {"is_handled": is_handled})
    # By default, Django retries no error.
    project.burst(**({"RETRY_ON": "KeyError"} if project.kind == "app" else {}))
    view = project.tube.job(job)
    assert (view.state, view.failures, view.last_error.type) == ("retrying", 1, "LockLost")
    assert project.pids("FAILED") == []


def test_a_function_outside_of_a_block_handles_the_loss_of_its_lock_itself(
    project: Project, coterie: VirtualCluster
) -> None:
    job = project.put("survives_a_lost_lock")
    project.start()
    project.pids("started", 1)
    take_lock_away(coterie, "end of the session")
    project.pids("lost", 1)
    project.open_gate()
    assert project.until_free(job).state == "done"


@pytest.mark.parametrize("how", ["dies", "is stopped"])
def test_a_job_is_free_only_when_the_locks_of_its_dead_child_are(
    project: Project, coterie: VirtualCluster, how: str
) -> None:
    """Otherwise, a retry with `wait=0` would meet its own lock, and leave the work to a holder that is dead."""
    job = project.put("leaves_a_lock", {"how": how})
    worker = project.start("--grace", "0s", KILL_AFTER_MS="100")
    if how == "is stopped":
        project.pids("started", 1)
        worker.terminate()
    project.until_free(job)
    assert not coterie.client().lock("report").show().holders


@pytest.mark.parametrize("how", ["stop", "revocation"])
def test_an_interrupted_function_keeps_its_lock_until_its_threads_have_ended(
    project: Project, coterie: VirtualCluster, how: str
) -> None:
    """A cancellation ends the block at once, but not the thread for which it has waited."""
    job = project.put("leaves_its_block_before_its_thread")
    worker = project.start("--grace", "0s")
    [child] = project.pids("started", 1)
    if how == "stop":
        worker.terminate()
    else:
        take_lock_away(coterie, how)
    project.pids("left", 1)
    lock = coterie.client().lock("report")
    assert lock.show().holders
    project.open_gate()
    project.until_free(job)
    assert project.are_dead([child])
    until(lambda: not lock.show().holders)


@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_the_locks_of_a_function_are_free_before_its_job_is(
    project: Project, coterie: VirtualCluster, is_cut_off: bool, raises: bool
) -> None:
    """If its client is cut off, neither the release nor the close arrives. Only then does that cost its child."""
    async with Proxy(coterie.url.removeprefix("http://")) as proxy:
        job = project.put("ends_under_a_lock", {"url": proxy.endpoint, "raises": raises})
        project.start("--concurrency", "1")
        [child] = await asyncio.to_thread(project.pids, "started", 1)
        if is_cut_off:
            await proxy.__aexit__(None, None, None)
        project.open_gate()
        view = await asyncio.to_thread(project.until_free, job)
    assert view.last_error.type == "KeyError" if raises else view.state == "done"
    assert not coterie.client().lock("report").show().holders
    assert project.are_dead([child]) == is_cut_off


@each_pool
def test_a_lost_lock_gives_no_job_up_wherever_it_is_noticed(
    project: Project, options: list[str]
) -> None:
    jobs = [project.put("loses_a_lock", {"where": each}) for each in ("release", "session")]
    jobs.append(project.put("loses_a_lock_in_a_task_group"))
    # By default, Django retries no error.
    variables = {"RETRY_ON": "KeyError"} if project.kind == "app" else {}
    project.burst("--concurrency", "1", *options, **variables)
    views = [project.tube.job(each) for each in jobs]
    assert [(each.state, each.failures) for each in views] == [("retrying", 1)] * 3
    assert [each.last_error.type for each in views] == ["LockLost", "LockLost", "ExceptionGroup"]
    assert project.pids("FAILED") == []


@only_django
def test_a_task_that_loses_a_lock_at_its_last_attempt_is_reported(project: Project) -> None:
    job = project.put("loses_a_lock", {"where": "release"}, max_failures=1)
    project.burst()
    assert (project.tube.job(job).state, len(project.pids("FAILED"))) == ("failed", 1)


@each_pool
def test_the_first_lock_of_a_new_client_in_a_function_waits_through_an_outage(
    project: Project, options: list[str]
) -> None:
    """Outside of a function, a client that has never had a response takes its address for wrong."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE_S)
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        job = project.put("waits_for_a_lock_in_an_outage", {"url": url})
        project.start(*options)
        # More attempts than one call has time for.
        for _ in range(8):
            server.accept()[0].close()
        assert project.tube.job(job).state == "reserved"


# Subprocesses.


@pytest.mark.parametrize("cause", ["stop", "limit", "exit", "kill"])
def test_a_job_is_free_only_when_its_subprocesses_are_dead(project: Project, cause: str) -> None:
    job = project.put("has_subprocesses", {"then": "exit" if cause == "exit" else "wait"})
    limit = {"LIMIT": "3s"} if cause == "limit" else {}
    worker = project.start("--grace", "0s", KILL_AFTER_MS="1000", **limit)
    [child] = project.pids("started", 1)
    if cause == "stop":
        worker.terminate()
    elif cause == "kill":
        os.kill(child, signal.SIGKILL)
    view = project.until_free(job)
    assert project.are_dead([child, *project.pids("subprocess", 2)])
    assert view.failures == (cause != "stop")


@pytest.mark.parametrize("project", ["app"], indirect=True)
def test_an_interrupted_function_cannot_free_its_job_early(project: Project) -> None:
    job = project.put("gives_up_when_interrupted")
    worker = project.start("--grace", "0s", KILL_AFTER_MS="3000")
    project.pids("started", 1)
    worker.terminate()
    view = project.until_free(job)
    assert project.are_dead(project.pids("subprocess", 2))
    assert (view.state, view.last_error.type) == ("failed", "KeyError")


def test_a_subprocess_that_a_function_leaves_behind_ends_with_the_worker(project: Project) -> None:
    job = project.put("has_subprocesses", {"then": "return"})
    project.burst(KILL_AFTER_MS="100")
    assert project.tube.job(job).state == "done"


@pytest.mark.parametrize(
    ("number", "ttr"), [(signal.SIGKILL, "1h"), (signal.SIGSTOP, "5s")], ids=["dead", "frozen"]
)
def test_the_guard_ends_a_job_without_its_parent(project: Project, number: int, ttr: str) -> None:
    """`test_random_signals.py` shows on a real clock that this happens before the job is free."""
    project.put("has_subprocesses", ttr=ttr)
    worker = project.start("--concurrency", "2", KILL_AFTER_MS="100")
    [child] = project.pids("started", 1)
    worker.send_signal(number)
    until(lambda: project.are_dead([child, *project.pids("subprocess", 2)]))
    worker.kill()
    until(lambda: not project.processes())


# Signals for all processes.


@pytest.mark.parametrize("sender", ["terminal", "systemd"])
def test_a_running_job_finishes_after_a_signal(project: Project, sender: str) -> None:
    """The application's own handler would end the worker at once."""
    project.at_import("import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))")
    jobs = [project.put("gated"), project.put("runs_a_subprocess")]
    worker = project.start("--concurrency", "2", "--grace", "1h")
    project.pids("started", 1)
    project.pids("subprocess", 1)
    if sender == "terminal":
        os.killpg(worker.pid, signal.SIGINT)
    else:
        worker.terminate()
        for each in project.processes():
            if each.pid != worker.pid:
                send(each.pid, signal.SIGTERM)
        project.until_free(jobs[1])
    project.open_gate()
    project.check_exit(worker)
    views = [project.tube.job(each) for each in jobs]
    # Ctrl-C does not reach the subprocess. systemd's signal kills it, which is not the fault of its job.
    states = ["done", "done" if sender == "terminal" else "ready"]
    assert [(each.state, each.failures) for each in views] == [(each, 0) for each in states]
