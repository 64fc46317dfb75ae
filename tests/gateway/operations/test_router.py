"""Routing of paths."""

from __future__ import annotations

import itertools
import re

import pytest

from coterie.gateway.operations.router import Router
from coterie.gateway.server import NATIVE_ROUTES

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


@pytest.mark.parametrize(
    "name",
    ["a", "a%2Fb", "a%2fb", "%252F", "%", "", "ä", "%61cquire", "acquire", "keepalive", "a/b"],
)
def test_a_plain_path_has_the_same_route_and_name_as_any_other(name: str) -> None:
    router = Router((route.method, route.path, route) for route in NATIVE_ROUTES)
    paths = {re.sub(r"\{\w+\}", lambda _: name, route.path) for route in NATIVE_ROUTES}
    plain = 0
    for method, path in itertools.product(("GET", "POST", "PUT", "DELETE", "HEAD"), paths):
        if (found := router.find_plain(method, path)) is not None:
            route = router.find(path)[method]
            assert found == (route, route.path_reader.read(path)), f"{method} {path}"
            plain += 1
    assert plain or name not in {"a", "a%2Fb"}
