"""Report the progress of a node that loads its snapshot, before the gateway exists.

Loading blocks the event loop. If it takes long, a thread refuses all requests meanwhile, with the progress as the reason.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from concurrent.futures import Future

import structlog
from aiohttp import web

from coterie.gateway import replies
from coterie.storage.background import in_thread

_EVERY_S = 2.0

_log = structlog.get_logger("coterie.gateway")


class LoadingProgress:
    """Shows the progress in the log, and at the address of the gateway."""

    def __init__(
        self, host: str, port: int, tls: ssl.SSLContext | None, clock: Callable[[], float]
    ) -> None:
        self._host, self._port, self._tls = host, port, tls
        self._clock = clock
        self._report_at = clock() + _EVERY_S
        self._percent = 0
        self._serving: Future[None] | None = None
        self._closed: Future[None] = Future()

    def report(self, share: float) -> None:
        """Note the share of the snapshot that is loaded. After `close`, this has no effect."""
        self._percent = int(100 * share)
        if self._clock() >= self._report_at and not self._closed.done():
            self._report_at = self._clock() + _EVERY_S
            _log.info("loading the snapshot", percent=self._percent)
            self._serving = self._serving or in_thread(lambda: asyncio.run(self._serve()))

    def close(self) -> None:
        """Free the address."""
        self._closed.set_result(None)
        if self._serving is not None:
            # The gateway reports an address that cannot be used.
            with contextlib.suppress(OSError):
                self._serving.result()

    async def _serve(self) -> None:
        runner = web.ServerRunner(web.Server(self._refuse, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        try:
            await web.TCPSite(runner, self._host, self._port, ssl_context=self._tls).start()
            await asyncio.wrap_future(self._closed)
        finally:
            await runner.cleanup()

    async def _refuse(self, request: web.BaseRequest) -> web.Response:
        problem = replies.Problem("not_ready", f"loading its snapshot: {self._percent} %")
        response = web.Response(
            status=problem.status,
            body=replies.encode(problem.document(), wants_cbor=False),
            content_type=replies.PROBLEM_JSON,
        )
        response.force_close()
        return response
