"""Tasks for the tests of flows. Django's settings must be configured before this is imported."""

from __future__ import annotations

from typing import Any

from coterie.django import aresults_of, part, results_of
from coterie.django.compat import tasks

seen: list[Any] = []
backend: Any = tasks.default_task_backend


@tasks.task(takes_context=True)
def square(context: Any, number: int, tenant: str | None = None) -> int:
    seen.append((number, context.job.group) if tenant else number)
    if number < 0:
        raise KeyError(number)
    return number * number


@tasks.task(takes_context=True)
def report(context: Any) -> list[int]:
    seen.append(backend.progress(context))
    return results_of(context, square)


@tasks.task(takes_context=True)
async def async_report(context: Any) -> list[int]:
    seen.append(await backend.aprogress(context))
    return await aresults_of(context, square)


@tasks.task
def fan_out(count: int, tenant: str | None = None) -> Any:
    squares = backend.flow(part(square, number, tenant=tenant) for number in range(count))
    return backend.flow(squares, part(report))


@tasks.task
async def async_fan_out() -> Any:
    return backend.flow(part(square, 3), part(async_report))


@tasks.task
def too_large() -> Any:
    return backend.flow(part(square, 1), part(square, "x" * 70_000))


@tasks.task(takes_context=True)
def postpone(context: Any) -> None:
    context.job.release(delay="1h")


@tasks.task(takes_context=True)
def priority(context: Any) -> None:
    seen.append(context.task_result.task.priority)
