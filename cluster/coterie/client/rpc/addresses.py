"""The form of an endpoint that is one of several addresses of a name. This module has no I/O.

It is the base URL with the address, as messages show it: `https://coterie.example:7101 (10.0.0.1)`. The client connects to
the address, and uses the name for TLS and the `Host` header. Any other endpoint is only a base URL.
"""

from __future__ import annotations


def at_address(url: str, ip: str) -> str:
    """Return the endpoint for one address of a base URL."""
    return f"{url} ({ip})"


def url_of(endpoint: str) -> str:
    """Return the base URL of an endpoint."""
    return endpoint.partition(" (")[0]


def address_of(endpoint: str) -> str | None:
    """Return the IP address of an endpoint; None if it is only a base URL."""
    return endpoint.partition(" (")[2].removesuffix(")") or None


def families_differ(one: str, other: str) -> bool:
    """Return whether one endpoint is an IPv4 address of a name, and the other an IPv6 address."""
    first, second = address_of(one), address_of(other)
    return first is not None and second is not None and (":" in first) != (":" in second)
