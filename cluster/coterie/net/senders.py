"""Who sends a request: the address of a client, also behind trusted proxies."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Final, TypeAlias

Networks: TypeAlias = Sequence[IPv4Network | IPv6Network]

SENDER: Final[ContextVar[tuple[str, str]]] = ContextVar("SENDER", default=("", ""))
"""The name of the front that the current task serves, and the address of its client."""

_HOPS_MAX: Final = 16
_HOP_LENGTH_MAX: Final = 256
_FOR: Final = re.compile(r'(?:^|;)\s*for="?([^";]*)', re.IGNORECASE)


def address_text(name: object) -> str:
    """Return `host:port` for the name of a socket; empty if it has no IP address."""
    if not isinstance(name, tuple):
        return ""
    return f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"


def client_address(peer: str, fields: Mapping[bytes, bytes], trusted: Networks) -> str:
    """Return `peer`, or if that is a trusted proxy, the IP address of its client.

    Each proxy appends the address of its client to X-Forwarded-For, or else to Forwarded (RFC 7239). A
    client can send any entries itself, so the list is read from the right, as long as a trusted proxy has
    written it.

    Args:
        peer: host and port of the other end of the connection.
        fields: header fields of the request by lower-case name.
    """
    plain = fields.get(b"x-forwarded-for")
    hops = (plain or fields.get(b"forwarded", b"")).decode("latin-1").rsplit(",", _HOPS_MAX)
    client, address = peer, parse_address(peer)
    for hop in reversed(hops[-_HOPS_MAX:]):
        if address is None or not any(address in network for network in trusted):
            break
        text = hop[:_HOP_LENGTH_MAX]
        if not plain:
            text = found[1] if (found := _FOR.search(text)) else ""
        if (address := parse_address(text.strip())) is not None:
            client = str(address)
    return client


@lru_cache(1024)
def parse_address(text: str) -> IPv4Address | IPv6Address | None:
    """Return the address in a text that may also have a port; None if there is none."""
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
