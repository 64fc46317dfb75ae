"""Keep a client with one cluster at a time. This module has no I/O.

Every response names the id of its cluster, and every request names the id that the client knows. A node
of another cluster refuses the request. The client then asks all endpoints for their ids, as it does before
its first write:

    they differ                 no write is sent until they agree
    they agree on another id    the cluster was replaced, as by a restore: everything held is lost

Endpoints without an id do not count: they are unreachable, or belong to no cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from coterie.client.rpc.requests import Request
from coterie.errors import WrongCluster


class KnownCluster:
    """The cluster that a client uses.

    Args:
        endpoints: number of endpoints of the client.

    Attributes:
        id: None until a node has named one.
        has_several: the client has more than one endpoint.
        replacements: how often the cluster was replaced by another one.
        needs_comparison: call `compare` before the next write.
    """

    __slots__ = ("_conflict", "has_several", "id", "needs_comparison", "replacements")

    def __init__(self, endpoints: int) -> None:
        self.id: str | None = None
        self.replacements = 0
        self.needs_comparison = self.has_several = endpoints > 1
        self._conflict: str | None = None

    def accepts(self, id: str | None) -> bool:
        """Note the id in a response, and return whether the response may be used."""
        if id == self.id or id is None:
            return True
        if self.id is None:
            # An earlier comparison may have found no node of a cluster.
            self.id, self.needs_comparison = id, self.has_several
            return True
        self.needs_comparison = True
        return False

    def compare(self, ids: Mapping[str, str | None]) -> str | None:
        """Note the ids of the endpoints. If the cluster was replaced, return a description."""
        self._conflict = conflict_of(ids.items())
        self.needs_comparison = self._conflict is not None
        old, new = self.id, next(filter(None, ids.values()), self.id)
        if self._conflict is not None or new == old:
            return None
        self.id = new
        if old is None:
            return None
        self.replacements += 1
        return f"cluster {old} was replaced by cluster {new}"

    def check(self, request: Request, replacements: int) -> None:
        """Return if a request may be sent.

        Args:
            replacements: value of the attribute when the call began.

        Raises:
            WrongCluster: it may not be sent.
        """
        if self._conflict is not None and not request.is_read:
            raise WrongCluster(f"{self._conflict}; use the endpoints of one cluster")
        if replacements != self.replacements and request.is_bound:
            raise WrongCluster(
                f"the cluster was replaced by cluster {self.id}; its sessions and grants are lost"
            )


def conflict_of(ids: Iterable[tuple[str, str | None]]) -> str | None:
    """Describe which endpoint has which cluster id, if there are several ids."""
    endpoints: dict[str, list[str]] = {}
    for endpoint, id in ids:
        if id is not None:
            endpoints.setdefault(id, []).append(endpoint)
    if len(endpoints) < 2:
        return None
    found = "; ".join(f"{id} at {', '.join(some)}" for id, some in endpoints.items())
    return f"the endpoints belong to different clusters ({found})"
