"""Admissions for tests: nodes that introduce themselves without a cluster of their own."""

from __future__ import annotations

import random

from coterie.peers.admission import Admission
from coterie.storage.identity import Identity
from coterie.wire.members import Member, Members
from jepsen.simulation.disk import SimDisk

SECRET = b"correct horse battery staple"


def admission(
    node: str = "n1",
    *,
    cluster: str = "demo",
    secret: bytes = SECRET,
    starts: int = 1,
    identity: str | None = None,
    members: Members | None = None,
) -> Admission:
    """Create a node with an empty data folder, started this often; its identity is `disk-of-NODE`."""
    disk = SimDisk(random.Random(node))
    for _ in range(starts):
        found = Identity.open(
            disk,
            cluster=cluster,
            node=node,
            fresh_unique=f"disk-of-{node}" if identity is None else identity,
        )
    made = Admission(found, (secret,))
    made.members = members
    made.removed = () if members is None else members.removed
    return made


def members_of(*names: str, cluster_id: str = "id", removed: tuple[str, ...] = ()) -> Members:
    """Return members with the identities that `admission` gives them."""
    nodes = {name: Member("", f"disk-of-{name}") for name in names}
    return Members(cluster_id, nodes, removed)
