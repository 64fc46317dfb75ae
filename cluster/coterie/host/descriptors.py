"""Share the file descriptors between the ports, and reserve some for the disk and the peers.

The operating system always returns the lowest free number, so a new descriptor shows how many are
in use, whatever they are used for.
"""

from __future__ import annotations

import math
import os
import resource
from typing import Final

KEPT_BACK: Final = 256
"""Reserved for the journal, snapshots, peers and listening sockets; at most half of all
descriptors."""


def clients_max() -> float:
    """Return how many descriptors may be in use before new clients are refused."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return math.inf if soft == resource.RLIM_INFINITY else max(soft - KEPT_BACK, soft // 2)


def is_one_left(connections: int = 0) -> bool:
    """Return whether a port may accept another client.

    Args:
        connections: number of connections of this port. It must not exceed the number of free
            descriptors, so that other ports can always accept clients too.
    """
    try:
        lowest = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    os.close(lowest)
    return lowest + connections <= clients_max()
