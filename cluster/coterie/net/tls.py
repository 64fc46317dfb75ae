"""The certificates of clients."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable

from coterie.host.clock import wall_ms


def names_in(connection: asyncio.BaseTransport | asyncio.StreamWriter) -> tuple[str, ...]:
    """Return the names in the client's certificate; empty if it has not presented any.

    They are its subject alternative names for hosts and URIs, or else its common name.
    """
    certificate = connection.get_extra_info("peercert") or {"subject": ()}
    others = certificate.get("subjectAltName", ())
    names = tuple(name for kind, name in others if kind in {"DNS", "URI"})
    subject = (pair for pairs in certificate["subject"] for pair in pairs)
    return names or tuple(value for key, value in subject if key == "commonName")


def lacks_certificate(connection: asyncio.BaseTransport | asyncio.StreamWriter) -> bool:
    """Return whether the client should have presented a certificate, but has no valid one."""
    context = connection.get_extra_info("sslcontext")
    if context is None or context.verify_mode == ssl.CERT_NONE:
        return False
    # The certificate of a resumed TLS session is not verified again.
    left_s = _valid_for_s(connection)
    return left_s is None or left_s <= 0


def call_at_expiry(
    connection: asyncio.BaseTransport | asyncio.StreamWriter, close: Callable[[], None]
) -> asyncio.TimerHandle | None:
    """Call `close` when the certificate of the client expires; return None if it has none."""
    left_s = _valid_for_s(connection)
    return None if left_s is None else asyncio.get_running_loop().call_later(left_s, close)


def _valid_for_s(connection: asyncio.BaseTransport | asyncio.StreamWriter) -> float | None:
    certificate = connection.get_extra_info("peercert")
    if not certificate:
        return None
    return ssl.cert_time_to_seconds(certificate["notAfter"]) - wall_ms() / 1000
