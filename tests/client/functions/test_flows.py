"""The flows of an app, with a worker that uses threads. `tests/launcher/children/` has those in child processes."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Any

import pytest

from coterie import App, Flow, Worker
from coterie.client.rpc import operations
from coterie.client.rpc.batches import command_in_batch
from coterie.errors import DuplicateKey
from coterie.testing import ProcessCluster, VirtualCluster
from coterie.types import JobPut, JobView, PartCounts
from tests.django.working import until

ADD = "POST /v1/jobs/{job}/parts"


@dataclass
class Size:
    day: date
    pixels: int


class Shop:
    """An app whose functions note their calls."""

    def __init__(self, **options: Any) -> None:
        self.app = app = App("shop", **options)
        self.seen: list[Any] = []
        self.broken: set[int] = set()

        @app.job(tube="photos")
        def square(n: int) -> int:
            self.seen.append(n)
            if n in self.broken:
                raise KeyError(n)
            return n * n

        @app.job
        def report() -> int:
            self.seen.append((square.results(), app.progress()))
            return sum(square.results())

        self.square, self.report = square, report

    def run(self, put: JobPut, *tubes: str) -> JobView:
        self.app.worker(*tubes, burst=True).run()
        return self.app.client.tube(put.tube).job(put.job)


@pytest.fixture
def shop(coterie: VirtualCluster, monkeypatch: pytest.MonkeyPatch) -> Shop:
    monkeypatch.setattr("coterie.client.workers.attempts.STOP_WAIT_S", 0)
    monkeypatch.setattr("coterie.client.rpc.connection.REPEAT_PAUSE_MS", 0)
    return Shop()


def counts(total: int, done: int, failed: int = 0, cancelled: int = 0) -> PartCounts:
    return PartCounts(total=total, done=done, failed=failed, cancelled=cancelled)


@contextmanager
def working(app: App, **options: Any) -> Iterator[Worker]:
    worker = app.worker(**options)
    thread = threading.Thread(target=worker.run, kwargs={"signals": False})
    thread.start()
    try:
        yield worker
    finally:
        worker.stop(grace=0)
        thread.join()


def test_the_steps_run_in_order(shop: Shop) -> None:
    square = shop.square
    flow = shop.app.flow(
        [], square.part(3), (square.part(n) for n in (1, 2)), (), shop.report.part()
    )
    put = flow.put(key="album/7", keep="1h")
    assert shop.app.progress(put.job) is None
    with pytest.raises(DuplicateKey):
        flow.put(key="album/7")
    assert "photos" not in str(shop.app.client.tube("shop").job(put.job).body)
    view = shop.run(put)
    assert (view.name, view.state, view.result) == ("coterie.flow", "done", 14)
    assert shop.seen == [3, 1, 2, ([9, 1, 4], counts(4, 3))]
    assert shop.app.progress(put.job) == counts(4, 4)


def test_an_empty_flow_is_done(shop: Shop) -> None:
    assert shop.run(shop.app.flow([], shop.app.flow()).put(keep="1h")).state == "done"


def test_a_retry_repeats_only_the_failed_part(shop: Shop) -> None:
    given_up: list[Any] = []
    shop = Shop(max_failures=1, on_given_up=lambda job, arguments, _: given_up.append(arguments))
    shop.broken = {1}
    put = shop.app.flow(map(shop.square.part, (1, 2)), shop.report.part()).put(keep="1h")
    assert (shop.run(put).last_error.type, given_up) == ("parts_failed", [{"n": 1}])
    shop.broken = set()
    shop.app.client.tube("shop").retry(ids=[put.job])
    assert (shop.run(put).result, shop.seen[:-1]) == (5, [1, 2, 1])


def test_the_last_step_learns_of_a_failure(shop: Shop) -> None:
    shop.broken, part = {1}, shop.square.part
    put = shop.app.flow([part(1), part(2)], part(3), always=shop.report.part()).put(keep="1h")
    assert shop.run(put).state == "done"
    assert shop.seen == [1, 2, ([4], counts(4, 1, failed=1, cancelled=1))]


def test_a_nested_flow_has_its_own_results_and_passes_on_those_of_its_last_step(shop: Shop) -> None:
    app, part = shop.app, shop.square.part
    chains = [app.flow(part(n), [part(n + 1), part(n + 2)]) for n in (1, 5)]
    shop.run(app.flow(chains, app.flow(shop.report.part()), shop.report.part()).put(keep="1h"))
    assert shop.seen[-2:] == [([], counts(1, 0)), ([4, 9, 36, 49], counts(8, 7))]


def test_parts_without_a_priority_get_that_of_their_flow(shop: Shop) -> None:
    app, square = shop.app, shop.square
    parts = [square.part(1), square.using(priority=0).part(2), app.flow(square.part(3))]
    app.flow(parts).put(priority=-5)
    app.worker("shop", burst=True).run()
    found = {job.body["n"]: job.priority for job in app.client.tube("photos").jobs()}
    assert found == {1: -5, 2: 0, 3: -5}


def test_a_generator_that_is_used_up_is_no_empty_step(shop: Shop) -> None:
    parts = (shop.square.part(n) for n in range(3))
    assert len([*parts]) == 3
    with pytest.raises(ValueError, match="its generator was already used up"):
        shop.app.flow(parts, shop.report.part())


@pytest.mark.parametrize("is_async", [False, True])
def test_a_function_returns_a_flow(shop: Shop, is_async: bool) -> None:
    app, seen = shop.app, shop.seen

    @app.around
    def hook(job: Any) -> Iterator[None]:
        yield
        seen.append(f"{job.name} has committed")

    def plain() -> Flow:
        return app.flow(shop.square.part(2))

    async def coroutine() -> Flow:
        return plain()

    start = app.job(name="start", keep="1h")(coroutine if is_async else plain)
    assert shop.run(start.put()).result == 4
    assert seen == ["start has committed", 2, "square has committed"]


def test_results_have_the_annotated_type(shop: Shop) -> None:
    app = shop.app

    @app.job
    async def measure(n: int) -> Size | Flow | None:
        if n == 2:
            return app.flow(measure.part(3))
        return Size(date(2027, 1, n), n) if n else None

    @app.job
    def dump() -> bytes:
        return b"\xff"

    @app.job
    def lie() -> int:
        return "seven"  # type: ignore[return-value]

    @app.job
    async def collect() -> None:
        shop.seen += [await measure.aresults(), await dump.aresults(), await app.aprogress()]
        await lie.aresults()

    first = [*map(measure.part, range(3)), dump.part(), lie.part()]
    shop.run(asyncio.run(app.flow(first, collect.part()).aput()))
    sizes = [None, Size(date(2027, 1, 1), 1), Size(date(2027, 1, 3), 3)]
    assert shop.seen == [sizes, [b"\xff"], counts(6, 5)]
    [failed] = app.client.tube("shop").jobs(name="collect")
    assert failed.last_error.message.startswith("lie: invalid result: Expected `int`")


def test_results_need_a_flow(shop: Shop) -> None:
    for call in (shop.square.results, shop.app.progress):
        with pytest.raises(RuntimeError, match="only in a part"):
            call()
    assert "is not a part" in shop.run(shop.report.put()).last_error.message


def test_a_part_has_the_options_of_its_function_and_of_using(shop: Shop) -> None:
    @shop.app.job(tube="mail", priority=5, ttr="2m", max_failures=3, retry_delay="7s")
    def send() -> None: ...

    own = send.using(delay=timedelta(hours=1), group="ann").using(max_failures=4, priority=0)
    shop.run(shop.app.flow([send.part(), own.part()]).put(), "shop")
    assert [
        (
            each.state,
            each.priority,
            each.ttr_ms,
            each.group,
            each.retry.max_failures,
            each.retry.delay_ms,
        )
        for each in sorted(shop.app.client.tube("mail").jobs(), key=lambda each: each.job)
    ] == [("ready", 5, 120_000, None, 3, 7_000), ("delayed", 0, 120_000, "ann", 4, 7_000)]


def test_a_flow_can_stay_in_the_tube_of_a_worker(shop: Shop) -> None:
    flow = shop.app.flow(shop.app.flow(shop.square.part(2)))
    assert shop.run(flow.put(tube="photos", keep="1h"), "photos").result == 4


def test_mistakes_are_errors_of_the_caller(shop: Shop) -> None:
    app, square = shop.app, shop.square
    other = App("other").job(name="square")(lambda n: n)
    for mistake, text in [
        (lambda: app.flow(square), "invalid part: <JobFunction"),
        (lambda: app.flow([[square.part(1)]]), "invalid part"),
        (lambda: app.flow(other.part(1)), 'belongs to "other"'),
        (lambda: square.part("one"), "invalid argument"),
        (lambda: square.using(key="k").part(1), "key: a part cannot"),
        (lambda: square.using(max_failures=-1).part(1), "invalid max_failures"),
        (lambda: app.flow(square.using(group="a").part(1)).put(group="b"), "could wait forever"),
        (
            lambda: app.flow([square.part(10**15)] * 3_000).put(),
            "build it in the function of a job",
        ),
        (lambda: app.job(name="coterie.flow")(lambda: None), "flows use it"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            mistake()
    assert app.client.tube("shop").jobs() == []


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        ("endless", "too many parts"),
        ("body", 'the part "note" is too large'),
        ("nested", "the flow is too large"),
        ("part", "return flow(…) of them"),
        ("list", "return flow(…) of them"),
        ("group", "could wait forever"),
    ],
)
def test_an_invalid_flow_is_given_up_at_once(shop: Shop, mistake: str, text: str) -> None:
    app = shop.app
    note = app.job(name="note")(lambda text: None)
    one = note.part("x" * 1_000)
    make = {
        "endless": lambda: app.flow(itertools.repeat(one)),
        "body": lambda: app.flow(one, note.part("x" * 70_000)),
        "nested": lambda: app.flow(one, app.flow([one] * 70)),
        "part": lambda: one,
        "list": lambda: [one],
        "group": lambda: app.flow(one, note.using(group="bob").part("")),
    }[mistake]
    start = app.job(name="start", max_failures=9, on_given_up=lambda *_: shop.seen.append("up"))(
        make
    )
    view = shop.run(start.using(group="ann").put())
    assert (view.state, view.attempts, view.parts, shop.seen) == ("failed", 1, None, ["up"])
    assert text in view.last_error.message
    assert len(app.client.tube("shop").jobs()) == 1


@pytest.mark.parametrize("result", [object(), "x" * 20_000], ids=["not JSON", "too large"])
def test_a_result_that_cannot_be_stored_gives_its_part_up(shop: Shop, result: object) -> None:
    bad = shop.app.job(name="bad", max_failures=9)(lambda: result)
    view = shop.run(shop.app.flow(bad.part(), shop.report.part()).put())
    assert (view.state, view.parts, shop.seen) == ("failed", counts(2, 0, failed=1), [])


def test_a_flow_waits_for_a_worker_that_knows_its_functions(
    shop: Shop, coterie: VirtualCluster
) -> None:
    new = Shop()
    put = new.app.flow(new.square.part(2), new.app.job(name="new")(lambda: 7).part()).put(keep="1h")
    view = shop.run(put)
    assert (view.state, view.failures, shop.seen) == ("delayed", 0, [])
    coterie.advance("2s")
    assert new.run(put).result == 7


def test_an_outage_repeats_neither_the_function_nor_a_part(
    shop: Shop, coterie: VirtualCluster
) -> None:
    flow = shop.app.flow(shop.square.part(1), shop.square.part(2))
    put = shop.app.job(name="start", keep="1h")(lambda: flow).put()
    coterie.fail_next("no_leader", times=2, on=ADD)
    coterie.fail_next("rate_limited", times=2, on=ADD)
    coterie.lose_next(times=2, on=ADD)
    assert (shop.run(put).attempts, shop.seen) == (1, [1, 2])


@pytest.mark.parametrize(
    ("code", "state"), [("upgrade_not_finished", "failed"), ("memory_full", "retrying")]
)
def test_a_refused_flow_is_kept(shop: Shop, coterie: VirtualCluster, code: str, state: str) -> None:
    put = shop.app.flow(shop.square.part(2)).put(keep="1h")
    coterie.fail_next(code, on=ADD)
    assert (shop.run(put).state, shop.seen) == (state, [])
    shop.app.client.tube("shop").retry(ids=[put.job])
    assert (shop.run(put).result, shop.seen) == (4, [2])


@pytest.mark.parametrize(
    ("event", "state"), [("stop", "ready"), ("cancel", "cancelled"), ("fail", "failed")]
)
def test_an_interrupted_flow_starts_no_part(
    shop: Shop, coterie: VirtualCluster, caplog: pytest.LogCaptureFixture, event: str, state: str
) -> None:
    app, tube = shop.app, shop.app.client.tube("shop")

    @app.job(keep="1h")
    def start() -> Flow:
        job = app.current_job()
        shop.seen.append(job)
        tube.put_parts([{}], job=job.id, token=job.token, name="report")
        coterie.fail_next("rate_limited", times=1_000_000, on=ADD)
        return app.flow(shop.square.part(2))

    put = start.put()
    with working(app):
        until(lambda: "retrying" in caplog.text)
        if event == "cancel":
            tube.cancel(put.job, running=True)
            shop.seen[0].touch()
        elif event == "fail":
            app.client.call(operations.fail_job(put.job, token=shop.seen[0].token))
            coterie.clear_faults()
        until(lambda: event == "stop" or tube.job(put.job).state == state)
    view = tube.job(put.job)
    assert (view.state, view.parts, len(shop.seen)) == (state, None, 1)


@pytest.mark.long
def test_a_burst_waits_for_the_step_after_many_failures(
    coterie_fresh_cluster: ProcessCluster,
) -> None:
    """The cluster needs several log entries to get there, in which no job is ready."""
    shop, count = Shop(), 20_000
    shop.broken, app = {1}, shop.app
    flow = app.flow([shop.square.part(1)] * count, always=shop.report.part())
    put = app.job(name="start", keep="1h")(lambda: flow).put()
    shop.run(put, "shop")
    left = count - 1
    while left:
        jobs = app.client.tube("photos").reserve(limit=min(left, 100), wait="30s")
        failing = (operations.fail_job(job.id, token=job.token) for job in jobs)
        app.client.batch([*map(command_in_batch, failing)])
        left -= len(jobs)
    assert shop.run(put).parts == counts(count + 1, 1, failed=count)


def test_a_burst_does_not_wait_for_a_delayed_part(shop: Shop) -> None:
    put = shop.app.flow(shop.app.flow(shop.square.using(delay="1h").part(1))).put()
    assert shop.run(put).state == "reserved"


@pytest.mark.long
def test_a_killed_leader_changes_no_flow(coterie_fresh_cluster: ProcessCluster) -> None:
    shop, returned = Shop(), threading.Event()

    @shop.app.job(keep="1h", ttr="5m")
    def start() -> Flow:
        flow = shop.app.flow(*[[shop.square.part(n)] * 10 for n in range(100)], shop.report.part())
        returned.set()
        return flow

    put = start.put()
    with working(shop.app, concurrency=4):
        until(returned.is_set)
        coterie_fresh_cluster.kill("leader")
        view = shop.app.client.tube("shop").job(put.job, wait="1m")
    assert (view.attempts, view.parts) == (1, counts(1_001, 1_001))
    assert view.result == 10 * sum(n * n for n in range(100))
