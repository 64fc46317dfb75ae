"""The gateway for tests: it creates its documents only when they are requested.

Creating them takes longer than most tests.
"""

from __future__ import annotations

from dataclasses import replace

from coterie.gateway import health
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import Local, Route
from coterie.gateway.replies.base import Response
from coterie.gateway.routes import dashboard
from coterie.gateway.server import Gateway
from coterie.node.api import NodeApi
from coterie.version import __version__


class QuickGateway(Gateway):
    """A gateway that starts in a few milliseconds."""

    def _all_routes(self) -> list[Route]:
        # Fast, because it only covers the health routes themselves.
        rows = health.routes(self._metrics, self._clock, (), __version__)
        others = (
            self._late(row) if isinstance(row, Local) and not row.answer else row for row in rows
        )
        return [*self._routes, *others, *dashboard.ROUTES]

    def _late(self, row: Local) -> Local:
        """Return the same route, which creates the document of all routes when it is called."""

        async def act(node: NodeApi, request: ParsedRequest) -> Response:
            whole = health.routes(self._metrics, self._clock, self._routes, __version__)
            found = next(each for each in whole if each.path == row.path)
            assert isinstance(found, Local)
            return await found.act(node, request)

        return replace(row, act=act)
