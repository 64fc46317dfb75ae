"""Decide whether the feature level of the cluster can be raised; see `api/schema/levels.py`."""

from __future__ import annotations

from collections.abc import Sequence

from coterie import errors
from coterie.api.schema.durations import roughly
from coterie.node.peers import NodeStatus


def level_of_all(nodes: Sequence[NodeStatus]) -> int:
    """Return the newest level that a node reads, if all nodes read it.

    Raises:
        Refused: a node does not read it, or has not reported recently.
    """
    newest = max(node.newest_level or 0 for node in nodes)
    reasons = []
    for node in nodes:
        if node.newest_level is None:
            heard_ms = node.last_heard_ms
            since = "" if heard_ms is None else f" for {roughly(heard_ms)}"
            reasons.append(f"{node.id} has not reported its version{since}; start it")
        elif node.newest_level < newest:
            reasons.append(
                f"{node.id} has version {node.version}, which reads levels up to "
                f"{node.newest_level}, not {newest}; upgrade it first"
            )
    if reasons:
        raise errors.Refused("; ".join(reasons), code="nodes_not_upgraded", status=409, reason={})
    return newest
