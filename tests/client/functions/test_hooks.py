"""`App.around`. The tests of child processes are in `tests/launcher/children/test_contexts.py`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from functools import wraps
from typing import Any

import pytest

from coterie import App
from coterie.client.rpc.responses import JobView

pytestmark = pytest.mark.usefixtures("coterie")

TRACE: ContextVar[str | None] = ContextVar("trace", default=None)


def as_coroutine(function: Callable[[], object]) -> Callable[[], object]:
    async def work() -> object:
        await asyncio.sleep(0)
        return function()

    return work


def behind_a_plain_decorator(function: Callable[[], object]) -> Callable[[], object]:
    coroutine_function = as_coroutine(function)
    return wraps(coroutine_function)(lambda: coroutine_function())


each_kind = pytest.mark.parametrize(
    "kind", [lambda function: function, as_coroutine, behind_a_plain_decorator]
)


def run(app: App, function: Callable[[], object], **options: Any) -> JobView:
    put = app.job(name="work", keep="1h", **options)(function).put()
    app.worker(burst=True).run()
    return app.client.tube(put.tube).job(put.job)


def fail() -> None:
    raise KeyError("bolts")


def trace(job: Any) -> Iterator[None]:
    token = TRACE.set(f"trace of {job.name}")
    try:
        yield
    finally:
        TRACE.reset(token)


@each_kind
@pytest.mark.parametrize(
    "decorator", [contextmanager, lambda hook: hook, lambda hook: lambda job: hook(job)]
)
def test_the_hook_is_entered_once_around_the_function(kind: Any, decorator: Any) -> None:
    app, events = App("shop"), []

    @app.around
    @decorator
    def hook(job: Any) -> Iterator[None]:
        events.append(job is app.current_job())
        with contextmanager(trace)(job):
            yield
        events.append("left")

    assert run(app, kind(lambda: events.append(TRACE.get()))).state == "done"
    assert events == [True, "trace of work", "left"]


def test_a_direct_call_and_an_unknown_job_do_not_enter_it() -> None:
    app, entered = App("shop"), []
    app.around(lambda job: nullcontext(entered.append(job.name)))
    inner = app.job(name="inner")(lambda: 7)
    app.client.tube("shop").put({}, name="unknown")
    assert inner() == run(app, lambda: inner()).result == 7
    assert entered == ["work"]


@each_kind
def test_it_cannot_suppress_an_error(kind: Any) -> None:
    app = App("shop")
    app.around(lambda _: suppress(KeyError))
    job = run(app, kind(fail))
    assert (job.state, job.last_error.type) == ("failed", "KeyError")
    assert 'raise KeyError("bolts")' in job.traceback


@each_kind
@pytest.mark.parametrize("when", ["before", "after"])
def test_its_own_error_fails_the_attempt(kind: Any, when: str) -> None:
    app, calls = App("shop"), []

    @app.around
    def hook(_: Any) -> Iterator[None]:
        if when == "after":
            yield
        raise OSError(when)

    job = run(app, kind(lambda: calls.append(1)))
    assert (job.state, job.last_error.message, len(calls)) == ("failed", when, when == "after")


@each_kind
def test_an_error_is_logged_in_the_context_of_the_hook(
    kind: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def add_trace(record: logging.LogRecord) -> bool:
        record.trace = TRACE.get()
        return True

    monkeypatch.setattr(caplog.handler, "filters", [add_trace])
    app = App("shop")
    app.around(trace)
    run(app, kind(fail))
    assert [each.trace for each in caplog.records if each.exc_info] == ["trace of work"]


def test_it_rolls_back_if_a_coroutine_catches_its_interruption() -> None:
    app, commits = App("shop"), []

    @app.around
    def transaction(_: Any) -> Iterator[None]:
        yield
        commits.append(1)

    async def swallow() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    assert run(app, swallow, max_run_time="10ms").last_error.type == "TimeoutError"
    assert commits == []


def test_a_hook_without_yield_fails_with_a_hint() -> None:
    app = App("shop")
    app.around(lambda _: None)
    assert "add yield" in run(app, fail).last_error.message


def test_a_wrong_hook_is_refused_at_the_import() -> None:
    async def async_hook(_: Any) -> AsyncIterator[None]:
        yield

    app = App("shop")
    for hook in (async_hook, asynccontextmanager(async_hook)):
        with pytest.raises(TypeError, match="async_hook is async"):
            app.around(hook)
    for hook in (nullcontext(), lambda: nullcontext()):
        with pytest.raises(TypeError, match="must take one argument"):
            app.around(hook)
    assert app.around(trace) is trace
    with pytest.raises(ValueError, match='"shop" already has the hook trace'):
        app.around(nullcontext)
