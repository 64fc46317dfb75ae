"""Responses as text."""

from __future__ import annotations

from coterie.cli.support import rendering


def test_lines_for_pipes_are_not_shortened() -> None:
    """`coterie tokens create NAME > file` is the only chance to get the secret."""
    token = f"ct_0a748483_{'f' * 64}"
    text = rendering.detail({"token": token, "more": [{"note": token}]}, "lines")
    assert text == f"token\t{token}\nmore\tnote={token}"


def test_points_in_time_are_not_durations() -> None:
    for name in ("started_at_ms", "opens_at_ms", "last_error.at_ms", "since_ms", "next_due_at_ms"):
        assert rendering.cell_of(name, 60_000) == "1970-01-01 00:01:00Z"
    for name in ("since_ms_ago", "expires_in_ms"):
        assert rendering.cell_of(name, 5_000) == "5s"


def test_json_may_look_like_bytes() -> None:
    for value, text in (7, "7"), (None, "null"), ("a b", "a b"), ("aGk=", "aGk="):
        item = {"body": {"file": {"base64": value}}, "meta": {"base64": value}}
        assert rendering.detail(item, "lines") == f"body.file.base64\t{text}\nmeta.base64\t{text}"
