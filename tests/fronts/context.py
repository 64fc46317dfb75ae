"""The context of a front without a cluster."""

from __future__ import annotations

import random
from collections.abc import Callable

from coterie.fronts.shared.front import FrontContext
from coterie.fronts.shared.node_client import TIMEOUT_S, NodeClient
from coterie.node.api import NodeApi

WALL_MS = 1_700_000_000_000


def context_of(
    node: NodeApi,
    *,
    clock: Callable[[], float] = lambda: 0.0,
    wall_ms: Callable[[], int] = lambda: WALL_MS,
    timeout_s: float = TIMEOUT_S,
) -> FrontContext:
    """Return a context with this node; its random bytes are the same in every test."""
    return FrontContext(
        node=node,
        client=NodeClient(node, timeout_s=timeout_s),
        clock=clock,
        wall_ms=wall_ms,
        random_bytes=random.Random(7).randbytes,
        version="1.2.3",
    )
