"""Routing of paths."""

from __future__ import annotations

import pytest

from coterie.gateway.operations.router import Router

ROUTER = Router(
    [
        ("GET", "/a", "list"),
        ("GET", "/a/{name}", "show"),
        ("POST", "/a/word", "word"),
        ("POST", "/a/{name}/do", "do"),
    ]
)


@pytest.mark.parametrize(
    ("path", "methods"),
    [
        ("/a", {"GET": "list"}),
        ("/a/b", {"GET": "show"}),
        ("/a/b%2F", {"GET": "show"}),
        ("/a/", {"GET": "show"}),
        ("/a/word", {"GET": "show", "POST": "word"}),
        ("/a/%77ord", {"GET": "show", "POST": "word"}),
        ("/a/word/do", {"POST": "do"}),
        ("/%61/%62/d%6f", {"POST": "do"}),
        ("/a/..", {"GET": "show"}),
        ("/a/../a", {}),
        ("/a/b/c", {}),
        ("/b", {}),
        ("a", {}),
        ("", {}),
    ],
)
def test_find_the_methods_of_a_path(path: str, methods: dict[str, str]) -> None:
    """Fixed segments take precedence over names, and `%61` is `a`."""
    assert ROUTER.find(path) == methods
