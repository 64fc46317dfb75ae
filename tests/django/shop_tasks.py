"""Tasks for the tests of the backend. Django's settings must be configured before this is imported."""

from __future__ import annotations

import asyncio
import queue
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from functools import wraps
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connections, transaction
from django.utils.html import format_html

from coterie.django.compat import tasks

steps: queue.SimpleQueue[str] = queue.SimpleQueue()
may_end = threading.Event()
connected: list[Any] = []


class OutOfStock(Exception):
    """An exception with a module."""


class Shortages(ExceptionGroup):
    """A group with a module."""


@tasks.task
def fail_many(is_own: bool, count: int) -> None:
    errors = [ExceptionGroup("inner", [OutOfStock("x" * 2_000)]) for _ in range(count)]
    raise (Shortages if is_own else ExceptionGroup)("outer", errors)


@tasks.task
def add(first: int, second: int = 0, tenant: int | None = None) -> int:
    return first + second


@tasks.task
async def double(number: int) -> int:
    return 2 * number


@tasks.task(takes_context=True)
def fail(context: Any, tenant: str = "nobody", times: int = 99, text: str = "no\nbolts") -> int:
    if context.attempt <= times:
        raise OutOfStock(text)
    return int(context.attempt)


@tasks.task(takes_context=True)
def ends_its_job(context: Any, method: str, options: dict[str, Any]) -> int:
    getattr(context.job, method)(**options)
    options["day"] = date(2027, 1, 9)
    return context.job.attempt


@tasks.task(takes_context=True)
async def postpones(context: Any) -> None:
    await context.job.release(delay="1h")


@tasks.task(takes_context=True)
def asks_for_a_retry(context: Any) -> None:
    context.job.release(delay="1h", error=OSError())


@tasks.task(takes_context=True)
def own_id(context: Any) -> str:
    return str(context.task_result.id)


@tasks.task(takes_context=True)
def times(context: Any) -> list[str]:
    return [context.created_at.isoformat(), context.due_at.isoformat()]


@tasks.task
def value(kind: str) -> object:
    return {
        "decimal": Decimal(1),
        "noise": random.Random(0).randbytes(30_000).hex(),
        "long": ["row"] * 20_000,
        "bytes": (b"text", {"base64": "x"}),
        "html": format_html("<b>{}</b>", kind),
    }[kind]


@tasks.task
def leave() -> None:
    sys.exit(3)


@tasks.task
def invert(number: int) -> float:
    with transaction.atomic():
        add.using(queue_name="mail").enqueue(number)
        return 1 / number


def with_price(function: Any) -> Any:
    return wraps(function)(lambda *args: function(5, *args))


@tasks.task
@with_price
def cost(price: int, count: int) -> int:
    return price * count


@tasks.task
async def query() -> None:
    def connect() -> None:
        connections["default"].ensure_connection()
        connected.append(connections["default"])

    await sync_to_async(connect)()


@tasks.task
def block() -> None:
    steps.put("started")
    may_end.wait()


@tasks.task
async def hang(returns: bool = False) -> None:
    try:
        steps.put("started")
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        steps.put("interrupted")
        await asyncio.to_thread(may_end.wait)
        steps.put("cleaned up")
        if not returns:
            raise


@tasks.task
async def offload(how: str) -> None:
    executor = ThreadPoolExecutor() if how == "executor" else None
    try:
        await sync_to_async(block.func, thread_sensitive=how == "sensitive", executor=executor)()
    finally:
        steps.put("interrupted")
        if executor is not None:
            executor.shutdown(wait=False)
