"""The routes of semaphores, as `api/semaphores.py` declares them."""

from __future__ import annotations

from coterie.api.semaphores import OPERATIONS, SemaphoreNotFound, SemaphorePage, SemaphoreView
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.views import one, page_of, token_check


def _sessions(view: SemaphoreView) -> list[str]:
    return [each.session for each in view.holders] + [each.session for each in view.waiters]


ROUTES = routes(
    "semaphores",
    OPERATIONS,
    {
        "POST /v1/semaphores/{name}/check": token_check("semaphores"),
        "GET /v1/semaphores/{name}": one("semaphores", SemaphoreNotFound),
        "GET /v1/semaphores": page_of("semaphores", SemaphorePage, _sessions),
    },
)
