"""The routes of barriers, as `api/barriers.py` declares them."""

from __future__ import annotations

from coterie.api.barriers import OPERATIONS, BarrierNotFound, BarrierPage, BarrierView
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.views import one, page_of


def _sessions(view: BarrierView) -> list[str]:
    return [each.session for each in view.members] + [each.session for each in view.waiters]


ROUTES = routes(
    "barriers",
    OPERATIONS,
    {
        "GET /v1/barriers/{name}": one("barriers", BarrierNotFound),
        "GET /v1/barriers": page_of("barriers", BarrierPage, _sessions),
    },
)
