"""Explain the refusals of a node that is older than this client.

Such a node takes a new operation for a wrong path, and a new field for a misspelt one. The client knows better.
"""

from __future__ import annotations

import re

from coterie.api.hints import UPGRADE_HINT
from coterie.client.rpc.requests import Request

_UNKNOWN_OPERATION = "call: expected an operationId"
_UNKNOWN_PART = re.compile(r"is an unknown |is not an operation ")


def with_upgrade_hint(problem: dict[str, object], request: Request) -> dict[str, object]:
    """Return a problem document, with another `detail` if the node may lack a part of the request."""
    code, detail, path = problem["code"], str(problem.get("detail")), request.path.partition("?")[0]
    if str(problem.get("instance") or path).count("/") != path.count("/"):
        return problem  # A proxy has changed the path, so the node's own advice is right.
    if code in {"not_found", "method_not_allowed"} or detail.startswith(_UNKNOWN_OPERATION):
        operation = request.operation or f"{request.method} {path}"
        detail = f"the node does not have the operation {operation}"
    elif code != "bad_request" or not _UNKNOWN_PART.search(detail):
        return problem
    return problem | {"detail": f"{detail}; {UPGRADE_HINT}"}
