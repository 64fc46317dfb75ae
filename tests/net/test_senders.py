"""The address of a client behind proxies."""

from __future__ import annotations

from ipaddress import ip_network

import pytest

from coterie.net.senders import client_address

TRUSTED = (ip_network("10.0.0.0/8"), ip_network("fd00::/8"))
PROXY = "10.0.0.1:4711"


@pytest.mark.parametrize(
    ("peer", "plain", "standard", "client"),
    [
        (PROXY, None, None, PROXY),
        (PROXY, "192.0.2.1", None, "192.0.2.1"),
        ("192.0.2.9:1", "192.0.2.1", None, "192.0.2.9:1"),
        ("", "192.0.2.1", None, ""),
        (PROXY, "10.0.0.3, 192.0.2.1:80, 10.0.0.2", None, "192.0.2.1"),
        (PROXY, "192.0.2.1, unknown, 10.0.0.2", None, "10.0.0.2"),
        (PROXY, "192.0.2.1,", None, PROXY),
        (PROXY, "192.0.2.1" + ",10.0.0.2" * 100, None, "10.0.0.2"),
        ("[::ffff:10.0.0.1]:1", "2001:db8::1%text", None, "2001:db8::1"),
        ("[fd00::1]:1", None, 'for=192.0.2.1, proto=http;For="[2001:db8::1]:80"', "2001:db8::1"),
        (PROXY, None, 'for="192.0.2.1, for=192.0.2.2;by=10.0.0.1', "192.0.2.2"),
        (PROXY, None, "for=192.0.2.1, by=10.0.0.1", PROXY),
        (PROXY, "192.0.2.1", "for=192.0.2.2", "192.0.2.1"),
    ],
)
def test_only_entries_of_trusted_proxies_count(
    peer: str, plain: str | None, standard: str | None, client: str
) -> None:
    fields = {b"x-forwarded-for": plain, b"forwarded": standard}
    sent = {name: value.encode() for name, value in fields.items() if value is not None}
    assert client_address(peer, sent, TRUSTED) == client
