"""The environment variables that the SDK and the command line share; `authorization.py` has the token."""

from __future__ import annotations

import contextlib
import ipaddress
import os
import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from coterie.client.rpc.addresses import url_of
from coterie.client.rpc.retry import DEFAULT_ENDPOINTS, parse_endpoints
from coterie.errors import Refused

if TYPE_CHECKING:
    import ssl

ALLOWED_VARIABLE = "COTERIE_TEST_ENDPOINTS"

allowed_endpoints: frozenset[str] | None = None
"""In a test, the only base URLs that clients may use; see `testing/isolation.py`."""
if ALLOWED_VARIABLE in os.environ:
    allowed_endpoints = frozenset(os.environ[ALLOWED_VARIABLE].split(","))

test_nodes: list[Callable[[], str]] = []
"""In a test without a fixture, a function that starts a node and returns its URL; see `testing/shared_node.py`."""


def check_allowed(urls: Iterable[str]) -> None:
    """Raise `Refused` if a test must not use one of these base URLs. Workers would retry other errors."""
    if allowed_endpoints is None:
        return
    for url in map(url_of, urls):
        if url not in allowed_endpoints:
            raise Refused(
                f"{url} is not a test cluster, and a test is running; replace this client and the objects that it "
                "has returned, as in monkeypatch.setattr(shop, 'client', coterie.client()), or under manage.py test "
                "with default_task_backend.client; or use coterie.testing.allow_endpoints",
                code="not_a_test_cluster",
                status=400,
                reason={},
            )


def endpoints_and_tls(
    endpoints: str | Iterable[str] | None, tls: ssl.SSLContext | str | Path | None
) -> tuple[tuple[str, ...], ssl.SSLContext | None]:
    """Return the base URLs and the TLS settings for these arguments of a client."""
    import ssl  # noqa: PLC0415 - few commands need it

    if endpoints is None:
        text = test_nodes[-1]() if test_nodes else os.environ.get("COTERIE_ENDPOINTS", "")
        text = text or DEFAULT_ENDPOINTS
    else:
        text = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
    ca, cert = os.environ.get("COTERIE_CA") or None, os.environ.get("COTERIE_CERT")
    if isinstance(tls, str | Path):
        tls, ca = None, str(tls)
    elif endpoints is not None and "http://" in text:
        # The program has chosen HTTP; the variables are for another cluster.
        ca = cert = None
    urls = parse_endpoints(text, is_secure=bool(tls or ca or cert))
    if tls is None and (ca or cert):
        tls = ssl.create_default_context(cafile=ca)
        if cert:
            tls.load_cert_chain(cert, os.environ.get("COTERIE_CERT_KEY") or None)
    return urls, tls


def shuffled(urls: Iterable[str]) -> list[str]:
    """Return the order in which a client tries its endpoints: random, unless COTERIE_NO_SHUFFLE is set."""
    order = list(urls)
    if not os.environ.get("COTERIE_NO_SHUFFLE"):
        # Not the shared generator: all processes of a program may give it the same seed.
        random.Random().shuffle(order)
    return order


def hosts_of(urls: Iterable[str]) -> list[str]:
    """Return the hosts that a client connects to for these endpoints."""
    return [urlsplit(proxy_for(url) or url_of(url)).hostname or "" for url in urls]


def proxy_for(url: str) -> str | None:
    """Return the URL of the proxy for an HTTPS URL, by HTTPS_PROXY and NO_PROXY; None without one.

    Plain HTTP uses no proxy, which could read and change the requests.
    """
    if not url.startswith("https:"):
        return None
    proxy = os.environ.get("https_proxy", os.environ.get("HTTPS_PROXY"))
    if not proxy:
        return None
    from urllib.request import proxy_bypass  # noqa: PLC0415 - takes long to import

    parts = urlsplit(url_of(url))
    if proxy_bypass(parts.netloc) or _is_in_no_proxy_network(parts.hostname or ""):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _is_in_no_proxy_network(host: str) -> bool:
    """Return whether a host is an IP address in a network of NO_PROXY. As in Go, a name is not resolved for this."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    for entry in os.environ.get("no_proxy", os.environ.get("NO_PROXY", "")).split(","):
        # Other entries are names, which `proxy_bypass` has checked.
        with contextlib.suppress(ValueError):
            if address in ipaddress.ip_network(entry.strip(), strict=False):
                return True
    return False
