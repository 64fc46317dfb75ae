"""Make each address of a name an endpoint, so that a client can leave a frozen node for another one with that name.

A name with one address, or without a known one, stays one endpoint, which is resolved for each connection. So does a
name behind a proxy, which only the proxy resolves.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from urllib.parse import urlsplit

from coterie.client.rpc.addresses import address_of, at_address, families_differ
from coterie.client.rpc.environment import hosts_of, proxy_for, shuffled
from coterie.client.rpc.retry import Endpoints
from coterie.net import resolver


def each_address(urls: Iterable[str]) -> list[str]:
    """Return the endpoints for base URLs, by the last lookups of their names."""
    endpoints: list[str] = []
    for url in urls:
        found = resolver.last_addresses(_name_in(url))
        endpoints += [at_address(url, ip) for ip in found] if len(found) > 1 else [url]
    return endpoints


def _name_in(endpoint: str) -> str | None:
    """Return the host name that the client resolves to get the addresses of an endpoint, if there is one."""
    if address_of(endpoint) or proxy_for(endpoint):
        return None
    host = urlsplit(endpoint).hostname or ""
    return host if resolver.is_name(host) else None


class ResolvedEndpoints(Endpoints):
    """Endpoints that follow DNS, in a random order.

    New addresses are read only when the client looks for another node. So it stays with a node that works, also if
    the name no longer has that address.

    Attributes:
        unresolved: names that had no address yet. Before the first request, wait for them for `lookup_s`, and call `begin`.
    """

    def __init__(self, urls: Iterable[str]) -> None:
        super().__init__(urls)
        self._names = [name for name in map(_name_in, self.urls) if name is not None]
        # Before `begin` reads the addresses, because another thread may get them at any time.
        unresolved = [name for name in self._names if not resolver.last_addresses(name)]
        self.begin()
        self.unresolved: list[str] = unresolved
        # Calls check only this flag, so that the lookups cost later calls nothing.
        self.cluster.needs_comparison |= bool(self.unresolved)

    def lookup_s(self, limit_ms: int) -> float:
        """Return how long the first request waits for `unresolved`. With several URLs, another one may be usable."""
        return min(limit_ms / 1_000, resolver.FRESH_S) if len(self.urls) > 1 else limit_ms / 1_000

    def begin(self) -> None:
        """Begin at a random one of the present addresses."""
        self._update()
        self.reorder(shuffled(self))
        self.unresolved = []
        self.cluster.needs_comparison = len(self) > 1

    def failed(self, url: str) -> None:
        """Also look up the name of a failed address, because its nodes may have moved."""
        if url == self.current and address_of(url):
            resolver.refresh(hosts_of([url]))
        super().failed(url)

    def next(self, asked: Container[str]) -> str | None:
        """Prefer the IP version that has worked. Another address may be unreachable, or belong to the same node."""
        self._update()
        left = [url for url in self._from_current() if url not in asked]
        if self.has_answered:
            left.sort(key=lambda url: families_differ(url, self.current))
        return left[0] if left else None

    def _update(self) -> None:
        if self._names and set(found := each_address(self.urls)) != set(self._all):
            kept = [url for url in self._order if url in found]
            self._order = (*kept, *shuffled(url for url in found if url not in kept))
            self._all = tuple(found)
            self.cluster.has_several = len(found) > 1
