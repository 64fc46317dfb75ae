"""What a node logs of the errors that no task has awaited."""

from __future__ import annotations

import asyncio

import pytest

from coterie.app import _on_loop_error


@pytest.mark.parametrize(
    ("is_task", "error", "is_logged"),
    [
        (False, ConnectionResetError, False),
        (True, ConnectionResetError, True),
        (False, KeyError, True),
    ],
)
async def test_only_an_abandoned_handshake_is_not_logged(
    is_task: bool, error: type[Exception], is_logged: bool, caplog: pytest.LogCaptureFixture
) -> None:
    loop = asyncio.get_running_loop()
    future = asyncio.current_task() if is_task else loop.create_future()
    _on_loop_error(loop, {"message": "lost", "future": future, "exception": error()})
    assert bool(caplog.records) == is_logged
    caplog.clear()
