"""Tasks for the tests of the backend. Django's settings must be configured before this is imported."""

from __future__ import annotations

import sys
from typing import Any

from django.utils.html import format_html

from coterie.django.backend import tasks


class OutOfStock(Exception):
    """An exception with a module."""


@tasks.task
def add(first: int, second: int = 0, tenant: int | None = None) -> int:
    return first + second


@tasks.task
async def double(number: int) -> int:
    return 2 * number


@tasks.task(takes_context=True)
def fail(context: Any, times: int = 99) -> int:
    if context.attempt <= times:
        raise OutOfStock("no\nbolts")
    return int(context.attempt)


@tasks.task
def opaque() -> object:
    return object()


@tasks.task
def bold(text: str) -> object:
    return format_html("<b>{}</b>", text)


@tasks.task
def leave() -> None:
    sys.exit(3)
