"""Responses as text."""

from __future__ import annotations

from coterie.cli.support import rendering


def test_lines_for_pipes_are_not_shortened() -> None:
    """`coterie tokens create NAME > file` is the only chance to get the secret."""
    token = f"ct_0a748483_{'f' * 64}"
    text = rendering.detail({"token": token, "more": [{"note": token}]}, "lines")
    assert text == f"token\t{token}\nmore\tnote={token}"
