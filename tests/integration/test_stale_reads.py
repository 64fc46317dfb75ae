"""The check of reads in `test_partitions.py` must detect stale ones."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.cluster import NAMES, Cluster, Reply
from tests.integration.load import Load
from tests.integration.stale_reads import Hold, check_reads


def held(token: int, granted_s: float, left_s: float | None) -> Hold:
    """Return a grant of the lock in these tests."""
    return Hold("lock", f"session-{token}", token, granted_s, left_s)


def shown(token: int | None, sent_s: float, responded_s: float) -> Reply:
    """Return a response that shows the lock as held with this token, or free."""
    holders = [] if token is None else [{"session": f"session-{token}", "token": token}]
    return Reply("n1", 200, {"holders": holders}, {}, sent_s, responded_s)


def refused(status: int, *, definite: bool) -> Reply:
    """Return an error response."""
    return Reply("n1", status, {"code": "no_leader", "definite": definite}, {}, 9.0, 9.5)


GOOD = [held(5, 1.0, 2.0), held(7, 3.0, 4.0), held(9, 5.0, None)]


@pytest.mark.parametrize(
    "reply",
    [
        shown(7, 3.5, 3.6),
        # The request was sent before the grant was known, so both responses are valid.
        shown(5, 2.9, 3.1),
        shown(7, 2.9, 3.1),
        shown(None, 2.9, 3.1),
        # The release was in progress.
        shown(None, 3.5, 4.1),
        shown(9, 6.0, 6.1),
        refused(503, definite=True),
    ],
)
def test_valid_reads(reply: Reply) -> None:
    """Current, changed meanwhile, or refused."""
    check_reads([reply], GOOD)


@pytest.mark.parametrize(
    "reply",
    [
        shown(5, 3.5, 3.6),
        shown(None, 3.5, 3.6),
        shown(7, 5.5, 5.6),
        shown(None, 6.0, 9.0),
        refused(503, definite=False),
        refused(500, definite=True),
    ],
)
def test_stale_reads_are_detected(reply: Reply) -> None:
    """And indefinite errors."""
    with pytest.raises(AssertionError):
        check_reads([reply], GOOD)


def test_loads_use_different_locks(tmp_path: Path) -> None:
    """Also after the end of the first one, because its locks are still held."""
    cluster = Cluster(tmp_path, list(range(1, 1 + 2 * len(NAMES))), settings={})
    names = [Load(cluster, clients=1, locks=1).name for _ in range(20)]
    assert len(set(names)) == len(names)
