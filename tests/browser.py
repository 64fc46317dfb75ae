"""A real browser for tests: Chromium, controlled by Playwright.

`make programs` downloads Chromium if it is not installed. Mark tests with the fixture `page` as `long`.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import pytest

from jepsen.tools import debian_programs

if TYPE_CHECKING:
    from playwright.async_api import Page

TIMEOUT_MS = 60_000
"""Only for steps that hang; the machine may be busy."""


@contextlib.asynccontextmanager
async def open_page() -> AsyncIterator[Page]:
    """Start a browser with an empty page. Names that end in `.example` resolve to this machine."""
    from playwright.async_api import async_playwright, expect

    program = debian_programs.found("chromium")
    options = [
        "--disable-gpu",
        "--disable-quic",
        "--no-proxy-server",
        "--host-resolver-rules=MAP *.example 127.0.0.1",
    ]
    expect.set_options(timeout=TIMEOUT_MS)
    async with (
        async_playwright() as playwright,
        await playwright.chromium.launch(executable_path=program, args=options) as browser,
    ):
        context = await browser.new_context(locale="en-GB", timezone_id="UTC")
        context.set_default_timeout(TIMEOUT_MS)
        yield await context.new_page()


@pytest.fixture
async def page() -> AsyncIterator[Page]:
    """Return an empty page of a new browser. An uncaught error of a script fails the test."""
    errors: list[str] = []
    async with open_page() as page:
        page.context.on("weberror", lambda event: errors.append(event.error.stack or ""))
        yield page
    assert errors == []
