"""Pages of long lists."""

from __future__ import annotations

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from coterie.gateway.operations import paging


def page(weights: dict[str, int], after: str | None, limit: int) -> tuple[list[str], str | None]:
    """Return a page of rows that are their own keys."""
    rows = ((name, name) for name in sorted(weights) if after is None or name > after)
    return paging.page(rows, limit, weights.__getitem__)


@given(
    st.dictionaries(st.text(min_size=1, max_size=3), st.integers(0, 30_000), max_size=40),
    st.integers(1, 12),
)
def test_all_pages_are_the_whole_list(weights: dict[str, int], limit: int) -> None:
    """Rows are in order, and pages respect both limits."""
    seen: list[str] = []
    after: str | None = None
    while True:
        rows, following = page(weights, after, limit)
        assert len(rows) <= limit
        assert len(rows) <= 1 or sum(weights[row] for row in rows) <= paging.WEIGHT_MAX
        seen += rows
        if following is None:
            break
        assert following == rows[-1]
        after = following
    assert seen == sorted(weights)


def test_a_large_row_has_its_own_page() -> None:
    """Even if it is larger than the limit."""
    assert page({"a": 10**9, "b": 1}, None, 10) == (["a"], "a")


def test_rows_with_many_fields_end_a_page_earlier() -> None:
    """A page of 1,000 jobs would be a slow read, after which the node rests."""
    wide = msgspec.defstruct("Wide", [(f"field_{n}", int, 0) for n in range(25)])
    narrow = msgspec.defstruct("Narrow", [("field", int, 0)])
    rows, following = paging.page(((str(n), wide()) for n in range(1_000)), 1_000)
    assert 100 < len(rows) < 500
    assert following == str(len(rows) - 1)
    assert paging.page(((str(n), narrow()) for n in range(1_000)), 1_000)[1] is None


def test_a_search_and_its_rows_share_one_budget() -> None:
    """The first row uses half of the page, so only half of the steps are left."""
    candidates = ((str(n), 1, None if n else "row") for n in range(paging.STEPS_MAX))
    _, following = paging.scan(candidates, str, limit=10, weight=lambda _: paging.WEIGHT_MAX // 2)
    assert following == str(paging.STEPS_MAX // 2 - 1)
