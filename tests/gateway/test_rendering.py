"""Encoding of responses."""

from __future__ import annotations

from coterie.api.schema.operations import TokenChecked
from coterie.gateway import rendering
from coterie.gateway.replies import Problem, Response


def test_a_response_has_its_fields_in_one_order() -> None:
    """Fields of the response come first, then its token and location."""
    response = Response(201, TokenChecked(True, 7), 7, "/v1/x", fields=(("Coterie-Stale-Ms", "9"),))
    head, _, body = rendering.message(response, "c1", 8).partition(b"\r\n\r\n")
    lines = head.decode().split("\r\n")
    assert lines.pop(5).startswith("Date: ")
    assert lines == [
        "HTTP/1.1 201 Created",
        "Content-Type: application/json",
        "Server: Coterie",
        "Cache-Control: no-store",
        "X-Content-Type-Options: nosniff",
        "Coterie-Cluster: c1",
        "Coterie-Index: 8",
        "Coterie-Stale-Ms: 9",
        "Coterie-Token: 7",
        "Location: /v1/x",
        "Content-Length: 33",
    ]
    assert body == b'{"valid":true,"current_token":7}\n'
    assert rendering.message(response, "c1", 8, without_body=True).endswith(b"\r\n\r\n")


def test_an_empty_response_has_neither_type_nor_length() -> None:
    """204."""
    sent = rendering.message(Response(204), None, 1, cbor=True)
    assert sent.endswith(b"\r\n\r\n")
    assert b"\r\nContent-" not in sent


def test_a_problem_has_retry_after() -> None:
    """If its kind has a delay."""
    full = rendering.of_problem(Problem("overloaded", "full"), cbor=True)
    sent = rendering.message(full, None, 1, is_last=True)
    assert b"Connection: close\r\n" in sent
    assert b"Content-Type: application/problem+cbor\r\n" in sent
    assert b"Retry-After: 1\r\n" in sent
