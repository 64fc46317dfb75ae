"""A front for tests of HTTP itself."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from coterie.api.schema.operations import BODY_BYTES_MAX
from coterie.fronts.gohttp import messages
from coterie.fronts.gohttp.messages import GoRequest, GoResponse
from coterie.fronts.gohttp.server import GoServer


@contextlib.asynccontextmanager
async def echo_front() -> AsyncIterator[tuple[str, int]]:
    """Run a server that responds with the body of a request, except at `/unknown`; yield its address."""

    async def serve(request: GoRequest) -> GoResponse:
        if request.path == "/unknown":
            return messages.not_found()
        return messages.text_response(request.body.decode("utf-8", "surrogateescape"))

    server = GoServer("test", serve, body_bytes_max=BODY_BYTES_MAX)
    await server.start("127.0.0.1", 0)
    try:
        yield server.addresses[0]
    finally:
        await server.stop(0.0)
