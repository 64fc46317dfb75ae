"""An app: its functions, its worker, and its deployments."""

from __future__ import annotations

import asyncio
import logging
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from coterie import App, AsyncJob, Client, Job
from coterie.client.functions.app import declarations_of, redirect_apps
from coterie.client.leases.held import hold_of
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.retry import Policy
from coterie.client.sync.mixins import inner_of
from coterie.client.workers.worker import setup_of
from coterie.errors import Definite, DuplicateKey, Forbidden, Timeout
from coterie.testing import ProcessCluster, VirtualCluster, allow_endpoints
from tests.docs.pages import ROOT
from tests.polling import DEADLINE_S, until

pytestmark = pytest.mark.usefixtures("coterie")

# Those of a job whose function a worker does not know; 20 minutes together.
DELAYS_S = [2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 90]


def burst(app: App, *tubes: str, concurrency: int = 1) -> None:
    app.worker(*tubes, concurrency=concurrency, burst=True).run()


def delays_s_of(coterie: VirtualCluster, app: App, job: int) -> list[int]:
    """Let a worker release a job as often as `DELAYS_S` expects, and return the delays."""
    tube, delays_s = coterie.client().tube("shop"), []
    for _ in DELAYS_S:
        burst(app)
        assert tube.job(job).state == "delayed"
        delays_s.append(tube.job(job).time_left_ms // 1_000)
        coterie.advance(delays_s[-1])
    return delays_s


def nothing() -> None: ...


@dataclass
class Refund:
    amount: Decimal


def test_a_job_is_an_ordinary_one(coterie: VirtualCluster) -> None:
    app, tube = App("shop"), coterie.client().tube("mail")

    @app.job(tube="mail", max_failures=5, keep="1h", priority=3)
    def welcome(user_id: int) -> str:
        return f"welcome {user_id}"

    later = welcome.using(delay="1h", key="welcome/7").using(priority=1)
    job = tube.job(later.put(user_id=7).job)
    assert (job.name, job.body, job.state) == ("welcome", {"user_id": 7}, "delayed")
    assert (job.key, job.priority, job.retry and job.retry.max_failures) == ("welcome/7", 1, 5)
    with pytest.raises(DuplicateKey):
        later.put(user_id=7)
    # Other clients may send JSON, or its text.
    bodies: list[Any] = [{"user_id": 1}, '{"user_id": 2}', b'{"user_id": 3}']
    puts = [*tube.put_many(bodies, name="welcome", keep="1h"), welcome.put(4)]
    burst(app)
    assert [tube.job(put.job).result for put in puts] == [f"welcome {n}" for n in (1, 2, 3, 4)]
    assert (welcome(5), welcome.__name__, tube.show().total_jobs) == ("welcome 5", "welcome", 5)


def test_plain_functions_and_coroutines_run_side_by_side() -> None:
    app, seen, met = App("shop"), {}, threading.Event()

    @app.job
    def plain() -> None:
        assert met.wait(DEADLINE_S)
        job = app.current_job()
        assert isinstance(job, Job)
        seen["plain"] = job.attempt, job.token > 0, job.due_at == job.created_at

    @app.job
    async def coroutine() -> None:
        job = app.current_job()
        assert isinstance(job, AsyncJob)
        await job.touch()
        met.set()
        await follow_up.aput("aput")
        follow_up.put("put")

    @app.job(tube="later")
    def follow_up(way: str) -> None:
        seen[way] = True

    plain.put()
    coroutine.put()
    burst(app, concurrency=2)
    assert seen == {"plain": (1, True, True), "aput": True, "put": True}
    assert app.current_job() is None


def test_a_function_can_end_its_job(coterie: VirtualCluster) -> None:
    app = App("shop")

    @app.job
    def give_up() -> None:
        app.current_job().fail(error=ValueError("no such user"))

    put = give_up.put()
    burst(app)
    assert app.client.tube("shop").job(put.job).state == "failed"


@pytest.mark.coterie_nodes(1)
def test_aput_works_in_any_event_loop_and_does_not_block_it(
    coterie_fresh_cluster: ProcessCluster,
) -> None:
    job = App("shop").job(nothing)

    async def put_during_a_pause() -> None:
        for node in coterie_fresh_cluster.nodes:
            coterie_fresh_cluster.pause(node)
        cancelled, waiting = asyncio.create_task(job.aput()), asyncio.create_task(job.aput())
        await asyncio.sleep(0)
        cancelled.cancel()
        for node in coterie_fresh_cluster.nodes:
            coterie_fresh_cluster.resume(node)
        assert (await waiting).state == "ready"
        assert cancelled.cancelled()

    assert asyncio.run(job.aput()).job == 1
    asyncio.run(put_during_a_pause())


async def test_the_fixture_replaces_the_cluster_of_an_app(coterie: VirtualCluster) -> None:
    job = App("shop", endpoints="https://production.invalid", token="secret").job(nothing)
    assert (await job.aput()).job == 1
    coterie.cut()
    with pytest.raises(Timeout):
        await job.aput()


def test_defining_an_app_starts_nothing() -> None:
    code = (
        "import coterie, threading\n"
        "app = coterie.App('shop', tls='missing.pem')\n"
        "app.job(every='1h')(lambda: None)()\n"
        "assert threading.active_count() == 1"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"name": "taken"}, 'two functions have the name "taken"'),
        ({"name": "a\nb"}, "invalid name"),
        ({"tube": ""}, "invalid tube"),
        ({"max_failures": -1}, "invalid max_failures"),
        ({"priority": "high"}, "invalid priority"),
        ({"retry_delay": "soon"}, "retry_delay"),
        ({"retry_on": "OSError"}, "invalid retry_on: 'OSError'"),
        ({"retry_on": (OSError, ValueError())}, "expected classes of exceptions"),
        ({"max_run_time": 0}, "max_run_time"),
        ({"cron": "0 25 * * *"}, "invalid hour"),
        ({"cron": "@daily", "timezone": "Berlin"}, "not a known time zone"),
        ({"cron": "@daily", "every": "1h"}, "exclude each other"),
        ({"every": "1h", "timezone": "UTC"}, "timezone needs cron"),
        ({"every": "1ms"}, "every"),
        ({"every": "1h", "overlap": "never"}, "invalid overlap"),
        ({"jitter": "1m"}, "need cron or every"),
    ],
)
def test_a_wrong_option_is_an_error_at_the_import(options: dict[str, Any], text: str) -> None:
    app = App("shop")
    app.job(name="taken")(nothing)
    with pytest.raises(ValueError, match=text):
        app.job(**options)(nothing)


def test_a_function_that_a_job_cannot_call_is_refused() -> None:
    app = App("shop")
    with pytest.raises(TypeError, match=r'cannot pass "\*ids" by name'):
        app.job(lambda *ids: None)
    with pytest.raises(TypeError, match="generator function"):
        app.job(lambda: (yield))
    with pytest.raises(TypeError, match="'day'; a schedule passes none"):
        app.job(cron="@daily")(lambda day: None)
    with pytest.raises(TypeError, match="name each option"):
        app.job("mail")  # type: ignore[call-overload]


def test_an_app_whose_modules_were_not_imported_is_refused() -> None:
    apply(version(report={"cron": "@daily"}))
    for use in (App.worker, apply):
        with pytest.raises(ValueError, match="has no function"):
            use(App("shop"))


def test_jobs_share_no_context_variables() -> None:
    """With a context of Flask from the import, they would share one transaction."""
    app, session, seen = App("shop"), ContextVar("session", default="none"), []

    @app.job
    def plain() -> None:
        seen.append(session.get())
        session.set("of a job")

    @app.job
    async def coroutine() -> None:
        plain()

    session.set("of the import")
    for each in (plain, coroutine, plain):
        each.put()
    burst(app)
    assert seen == ["none"] * 3


@pytest.mark.parametrize("has_hook", [False, True])
def test_an_exception_that_is_a_frozen_dataclass_keeps_its_type(has_hook: bool) -> None:
    """`contextmanager` would fail on it, because it sets the traceback."""

    @dataclass(frozen=True)
    class Declined(Exception):
        pass

    app = App("shop")
    if has_hook:
        app.around(nullcontext)

    @app.job
    def charge() -> None:
        raise Declined

    job = charge.put().job
    burst(app)
    assert app.client.tube("shop").job(job).last_error.type == "Declined"


def test_a_result_is_converted_like_an_argument() -> None:
    app = App("shop")
    put = app.job(keep="1h")(lambda: Refund(Decimal("1.50"))).put()
    burst(app)
    assert app.client.tube("shop").job(put.job).result == {"amount": "1.50"}


@pytest.mark.long
def test_a_type_checker_finds_wrong_arguments(tmp_path: Path) -> None:
    lines = [
        "import coterie",
        "app = coterie.App('shop')",
        "@app.job(tube='mail')",
        "def welcome(user_id: int) -> str: return ''",
        "@app.job",
        "async def clean_up() -> None:",
        "    await welcome.using(delay='1h').aput(user_id=7)",
        "    await welcome.using(delay='1h').aput(user_id='7')  # wrong",
        "    clean_up.put(1)  # wrong",
        "    number: int = welcome(7)  # wrong",
        "    job: coterie.AsyncJob = app.current_job()",
        "    job.release()  # wrong",
    ]
    (tmp_path / "shop.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", "--no-error-summary", str(tmp_path / "shop.py")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    found = {int(line.split(":")[1]) for line in done.stdout.splitlines() if "error" in line}
    assert found == {at for at, line in enumerate(lines, 1) if line.endswith("wrong")}


# The end of a run.


@pytest.mark.parametrize("limit", [{"burst": True}, {"max_jobs": 2}])
def test_failures_count_although_the_worker_ends(limit: dict[str, Any]) -> None:
    app = App("shop")

    @app.job(max_failures=1)
    def divide(by: int) -> float:
        return 1 / by

    divide.put(0)
    divide.put(0)
    app.worker(concurrency=8, **limit).run()
    jobs = app.client.tube("shop").jobs()
    assert [(job.state, job.failures) for job in jobs] == [("failed", 1)] * 2
    assert "in divide" in (app.client.tube("shop").job(1).traceback or "")
    assert "coterie/client" not in (app.client.tube("shop").job(1).traceback or "")


def test_a_worker_reserves_no_more_than_max_jobs() -> None:
    app = App("shop")
    job = app.job(nothing)
    for _ in range(5):
        job.put()
    app.worker(concurrency=4, max_jobs=3).run()
    assert [each.attempts for each in app.client.tube("shop").jobs()] == [0, 0]


def test_a_burst_runs_whole_groups_and_leaves_jobs_that_cannot_start() -> None:
    app, done = App("shop"), []
    app.client.tube("shop").configure(group_limit=1, rate=100, per="1h")
    app.client.tube("paused").pause("1h")

    @app.job(max_failures=1)
    def book(number: int) -> None:
        done.append(10 // number)

    for group, number in [("ann", 10), ("ann", 5), ("ann", 2), ("bob", 0), ("bob", 1)]:
        book.using(group=group).put(number)
    book.using(delay="1m").put(1)
    app.job(tube="paused")(nothing).put()
    burst(app, concurrency=4)
    assert done == [1, 2, 5]


async def test_a_burst_waits_for_the_rate(coterie: VirtualCluster) -> None:
    app = App("shop")
    tube, job = app.client.tube("shop"), app.job(nothing)
    tube.configure(rate=1, per="1m")
    job.put()
    job.put()
    with ThreadPoolExecutor() as threads:
        running = threads.submit(burst, app)
        await until(lambda: tube.show().deletes)
        # A burst that does not wait has ended when a later one has.
        await asyncio.to_thread(burst, app, "other")
        coterie.advance("61s")
        await until(running.done)
    assert tube.show().deletes == 2


@pytest.mark.parametrize("options", [{}, {"cron": "@daily"}])
@pytest.mark.parametrize(
    "response", [None, (404, "Not found"), (502, ""), (200, "<html>"), (200, "{}")]
)
async def test_a_burst_fails_if_no_node_has_ever_responded(
    aiohttp_raw_server: Any, options: dict[str, Any], response: tuple[int, str] | None
) -> None:
    async def respond(_: web.BaseRequest) -> web.Response:
        assert response is not None
        return web.Response(status=response[0], text=response[1])

    ports = [1, 2] if response is None else [(await aiohttp_raw_server(respond)).port for _ in "ab"]
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    with (
        allow_endpoints(*urls),
        Client(urls, policy=Policy(attempts_max=2)) as client,
        redirect_apps(lambda: client),
        pytest.raises(Definite) as raised,
    ):
        await asyncio.to_thread(burst, version(report=options))
    assert f"no node has responded at {urls[0]}, {urls[1]}" in str(raised.value)


async def test_another_worker_waits_for_its_first_response(
    coterie: VirtualCluster, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("shop")
    app.job(nothing).put()
    coterie.cut()
    with ThreadPoolExecutor() as threads:
        running = threads.submit(app.worker(max_jobs=1).run)
        await until(lambda: "cannot reach the cluster" in caplog.text)
        coterie.heal()
        await asyncio.wrap_future(running)


@pytest.mark.long  # The outage lasts for 8 s.
def test_a_job_whose_reservation_was_lost_in_an_outage_does_not_wait_for_its_ttr(
    coterie: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = App("shop")
    put = app.job(keep="1h")(nothing).put()

    async def begin_outage(*arguments: Any) -> Any:
        coterie.fail_next("no_leader", times=80, on="/reserve")
        return await find_outcome(*arguments)

    find_outcome = Connection.outcome
    monkeypatch.setattr(Connection, "outcome", begin_outage)
    coterie.lose_next(on="/reserve")
    burst(app)
    job = app.client.tube("shop").job(put.job)
    assert (job.state, job.failures) == ("done", 0)


async def hang() -> None:
    await asyncio.Future()


async def swallow() -> None:
    with suppress(asyncio.CancelledError):
        await hang()


@pytest.mark.parametrize("function", [hang, swallow])
def test_a_coroutine_is_interrupted_at_its_time_limit(
    function: Any, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("shop")
    put = app.job(max_run_time="1ms")(function).put()
    burst(app)
    error = app.client.tube("shop").job(put.job).last_error
    assert error is not None and error.type == "TimeoutError"
    assert "cannot stop a plain function" not in caplog.text


def test_a_time_limit_does_not_stop_a_plain_function_in_a_thread(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = App("shop")

    @app.job(max_run_time="1s", keep="1h")
    def slow() -> str:
        while hold_of(inner_of(app.current_job())).interruption is None:
            time.sleep(0.001)
        return "complete"

    put = slow.put()
    burst(app)
    assert app.client.tube("shop").job(put.job).result == "complete"
    assert "cannot stop a plain function in a thread (slow)" in caplog.text


async def test_a_stop_ends_a_plain_function_that_checks_its_job_without_a_failure(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = App("shop")

    @app.job
    def endless() -> None:
        worker.stop(grace=0)
        while True:
            app.current_job().ensure_held()
            time.sleep(0.001)

    put, worker = endless.put(), app.worker()
    await asyncio.to_thread(worker.run)
    await until(lambda: app.client.tube("shop").show().ready)
    assert (app.client.tube("shop").job(put.job).failures, caplog.text) == (0, "")


# Deployments.


@pytest.mark.parametrize(
    ("name", "body", "text"),
    [
        ("refund", {"order": 1}, 'unknown function "refund"'),
        (None, {"order": 1}, "it has no name"),
        ("ship", {"order": 1, "express": True}, "unexpected keyword argument 'express'"),
        ("ship", {"order": "A-1"}, 'invalid argument "order"'),
        ("ship", {"order": 1, "refunds": [{"amount": "1", "dry_run": True}]}, 'field "dry_run"'),
        ("ship", {}, "missing a required argument"),
        ("ship", [1], "expected a JSON object"),
    ],
)
def test_a_job_of_another_version_waits_and_is_reported(
    coterie: VirtualCluster, caplog: pytest.LogCaptureFixture, name: str, body: Any, text: str
) -> None:
    old, tube = App("shop"), coterie.client().tube("shop")

    @old.job
    def ship(order: int, refunds: tuple[Refund, ...] = ()) -> None: ...

    put = tube.put(body, name=name, max_failures=1)
    assert delays_s_of(coterie, old, put.job) == DELAYS_S
    assert (tube.job(put.job).state, tube.job(put.job).failures) == ("ready", 0)
    levels = [each.levelno for each in caplog.records if text in each.getMessage()]
    assert levels == [logging.WARNING] * len(DELAYS_S)

    # No deployment takes this long. From now on, operators see the job and its error.
    burst(old)
    job = tube.job(put.job)
    assert (job.state, job.failures) == ("failed", 1)
    assert text in job.last_error.message


FORGED = "\x1b[2J\njob 7 of shop (ship) is done"


@pytest.mark.parametrize(
    "body",
    [{FORGED: "x"}, {"refund": {"amount": "1", FORGED: 1}}, {"note": FORGED}],
    ids=["argument", "field", "error"],
)
def test_a_body_forges_no_line_in_the_log(
    coterie: VirtualCluster, caplog: pytest.LogCaptureFixture, body: Any
) -> None:
    app = App("shop")

    @app.job
    def ship(refund: Refund | None = None, note: str = "", **counts: int) -> None:
        app.current_job().fail(error=ValueError(note))

    job = coterie.client().tube("shop").put(body, name="ship", max_failures=1).job
    if "note" not in body:
        delays_s_of(coterie, app, job)
    worker = app.worker(burst=True)
    setup_of(inner_of(worker)).logs_each_job = True
    worker.run()
    messages = [each.getMessage() for each in caplog.records]
    assert any("\\x1b[2J\\njob 7" in each for each in messages)
    assert all(map(str.isprintable, messages))
    assert FORGED not in caplog.text


def test_a_retry_lets_a_job_wait_for_the_whole_deployment_again(coterie: VirtualCluster) -> None:
    old, tube = App("shop"), coterie.client().tube("shop")
    old.job(nothing)
    job = tube.put({}, name="refund", max_failures=1).job
    for _ in range(3):
        assert delays_s_of(coterie, old, job) == DELAYS_S
        burst(old)
        assert tube.job(job).state == "failed"
        tube.retry()


def test_a_newer_worker_runs_the_jobs_that_have_waited(
    coterie: VirtualCluster, caplog: pytest.LogCaptureFixture
) -> None:
    old, new, done = App("shop"), App("shop"), []
    old.job(nothing)

    @new.job(max_failures=1)
    def refund(order: int) -> None:
        done.append(order)

    for order in range(30):
        refund.put(order)
    burst(old)
    assert caplog.text.count("waits for a worker of another version") == 1
    coterie.advance("2s")
    burst(new)
    assert done == [*range(30)]


ADVICE = "; if this code is the newest, run coterie schedules apply to "


def version(**schedules: dict[str, Any]) -> App:
    app = App("shop")
    for name, options in schedules.items():
        app.job(name=name, **options)(nothing)
    return app


def apply(app: App) -> dict[str, str]:
    changes = declarations_of(app, app.client).apply()
    return {item.name: verb for item, verb in changes.items()}


def test_a_schedule_runs_its_function(coterie: VirtualCluster) -> None:
    app, runs = App("shop"), []

    @app.job(cron="0 3 * * *", timezone="Europe/Berlin", tube="night")
    async def clean_up(days: int = 30) -> None:
        runs.append((days, app.current_job().due_at))

    midnight = coterie.wall
    burst(app)
    assert [each.name for each in app.client.schedules()] == ["shop.schedules/clean_up"]
    coterie.advance("150m")
    burst(app)
    assert runs == [(30, midnight + timedelta(hours=2))]


def test_an_old_worker_reverts_nothing(caplog: pytest.LogCaptureFixture) -> None:
    old = version(report={"cron": "@daily"}, obsolete={"every": "1h"})
    new = version(report={"every": "2h"}, added={"cron": "@hourly"})
    old.client.schedule("shop/by hand").set(every="1h", tube="shop")
    burst(old)
    assert apply(old) == {}
    burst(new)
    assert caplog.messages == [
        f'schedule "obsolete" is no longer in the code, but still in the cluster{ADVICE}remove it',
        f'schedule "report" is changed in the code, but not in the cluster{ADVICE}change it',
    ]
    assert apply(new) == {"report": "change", "obsolete": "remove"}
    burst(old)
    assert f'schedule "obsolete" is missing in the cluster{ADVICE}create it' in caplog.messages
    assert apply(new) == {}
    names = [each.name for each in new.client.schedules()]
    assert names == ["shop.schedules/added", "shop.schedules/report", "shop/by hand"]


def test_a_worker_warns_of_the_last_schedule_too(
    coterie: VirtualCluster, caplog: pytest.LogCaptureFixture
) -> None:
    old, new = version(report={"cron": "@daily"}), version(report={})
    burst(new)
    burst(old)
    assert caplog.messages == []
    # It has nothing to create, so it does not wait for a deployment.
    with coterie.client().lock("shop.schedules"):
        burst(new)
    assert caplog.messages == [
        f'schedule "report" is no longer in the code, but still in the cluster{ADVICE}remove it'
    ]


@pytest.mark.parametrize("options", [{}, {"cron": "@daily"}])
def test_an_outage_at_the_start_is_waited_out_and_logged_once(
    coterie: VirtualCluster, caplog: pytest.LogCaptureFixture, options: dict[str, Any]
) -> None:
    app = version(report=options)
    put = app.client.tube("shop").put({}, name="report", keep="1h")
    coterie.fail_next("no_leader", times=2)
    burst(app)
    assert app.client.tube("shop").job(put.job).state == "done"
    assert len(app.client.schedules()) == len(options)
    outage, recovery = caplog.messages
    assert "cannot reach the cluster" in outage
    assert "accepts requests again" in recovery


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_a_worker_needs_further_rights_only_for_schedules(
    coterie_fresh_cluster: ProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = coterie_fresh_cluster
    with using(cluster, "use jobs/shop"):
        burst(version(report={}))
        assert caplog.messages == []
        burst(version(report={"cron": "@daily"}))
    [warning] = caplog.messages
    assert "cannot create the declared schedules" in warning


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_the_rights_that_the_page_names(
    coterie_fresh_cluster: ProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = coterie_fresh_cluster
    old, new, other = App("team-a/shop"), App("team-a/shop"), App("team-ab/shop")
    mail = old.job(tube="team-a/mail", keep="1h", cron="@yearly", name="mail")(lambda: "sent")
    new.job(nothing)
    foreign = other.job(cron="@yearly")(nothing)
    with using(cluster, "use */team-a/"):
        burst(old)
    with using(cluster, "use jobs/team-a/"):
        put = mail.put()
    with using(cluster, "admin */team-a/"):
        assert apply(new) == {"mail": "remove"}
    assert caplog.messages == []
    with using(cluster, "use */team-a/"):
        # It must read the record of the deployment.
        burst(old)
        assert old.client.schedules() == []
    [warning] = caplog.messages
    assert warning.startswith('schedule "mail" is missing')
    with using(cluster, "use jobs/team-a/"):
        assert old.client.tube(put.tube).job(put.job).result == "sent"
    with using(cluster, "admin */team-a/"):
        for call in (foreign.put, partial(burst, other), partial(apply, other)):
            with pytest.raises(Forbidden):
                call()


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_the_role_of_the_manual_can_remove_a_schedule(
    coterie_fresh_cluster: ProcessCluster,
) -> None:
    page = (ROOT / "docs/pages/systemd.md").read_text("utf-8")
    role = page.partition("$ coterie roles set shop ")[2].partition("\n")[0]
    with using(coterie_fresh_cluster, *shlex.split(role)):
        assert apply(version(report={"cron": "@daily"})) == {"report": "create"}
        assert apply(version(report={})) == {"report": "remove"}


@contextmanager
def using(cluster: ProcessCluster, *rights: str) -> Iterator[None]:
    """Within the block, let all apps have only these rights."""
    token = cluster.token(*rights)
    with (
        ExitStack() as clients,
        redirect_apps(lambda: clients.enter_context(Client(cluster.urls, token=token))),
    ):
        yield


@pytest.mark.parametrize(
    "options",
    [
        {"timezone": "Asia/Tokyo"},
        {"overlap": "allow"},
        {"jitter": "1m"},
        {"tube": "night"},
        {"priority": 1},
        {"ttr": "5m"},
        {"keep": "1h"},
        {"keep": 0},
        {"max_failures": 0},
        {"retry_delay": "1m", "retry_delay_max": "2h"},
    ],
)
def test_each_option_reaches_the_schedule_and_can_be_removed(options: dict[str, Any]) -> None:
    plain, other = version(report={"cron": "@daily"}), version(report={"cron": "@daily", **options})
    assert apply(plain) == {"report": "create"}
    for app in (other, plain):
        assert (apply(app), apply(app)) == ({"report": "change"}, {})


def test_put_many_has_the_checks_and_options_of_the_function(coterie: VirtualCluster) -> None:
    app, seen = App("shop"), []

    @app.job(priority=3)
    def bill(user_id: int, amount: Decimal = Decimal(1)) -> None:
        seen.append((user_id, amount))

    for calls, problem in (
        ([(1,), ("two",)], r"calls\[1\]: .*user_id"),
        ([[1]], r"calls\[0\]: list; pass a dict"),
        ({"user_id": 1}, "calls: dict; pass a list"),
    ):
        with pytest.raises(TypeError, match=problem):
            bill.put_many(calls)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="pass keys"):
        bill.using(key="k").put_many([(1,)])
    puts = bill.using(group="g").put_many(
        iter([(1,), {"user_id": 2, "amount": Decimal("2.50")}]), keys=["k", None]
    )
    puts += asyncio.run(bill.aput_many([(3,)]))
    jobs = [coterie.client().tube("shop").job(put.job) for put in puts]
    assert [(job.priority, job.group, job.key) for job in jobs] == [
        (3, "g", "k"),
        (3, "g", None),
        (3, None, None),
    ]
    burst(app)
    assert sorted(seen) == [(1, 1), (2, Decimal("2.50")), (3, 1)]
