"""Resolve host names apart from connecting, and keep the last addresses of each.

If the first name server is dead, the system needs 5 s for every lookup (resolv.conf(5)). This is longer than an
attempt to connect, so a lookup outlives the attempt that has started it, and later attempts use its result. While
DNS is slow or fails, they use the last addresses. RFC 8767 describes the same for name servers.
"""

from __future__ import annotations

import contextlib
import ipaddress
import logging
import os
import socket
import threading
from collections.abc import Iterable
from concurrent.futures import Future, wait
from typing import Final

logger = logging.getLogger(__name__)

FRESH_S: Final = 0.1
"""How long the caller that starts a lookup waits for it if there are earlier addresses. A host may have moved."""

REFRESH_S: Final = 10.0
"""How often a client looks up its endpoints, so that a failover finds their present addresses."""


class NotResolved(OSError):
    """A name has no known address. The message begins with "DNS"."""


class _Name:
    """The last addresses of a host name, and its latest lookup."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.addresses: list[str] = []
        self.error: str | None = None
        self.is_prefetched = False
        self.lookup: Future[None] = Future()
        self.lookup.set_result(None)

    def refresh(self, timeout_s: float | None) -> float | None:
        """Start a lookup unless one is in progress; return how long the caller should wait for it."""
        is_new = self.lookup.done()
        if is_new:
            lookup: Future[None] = Future()
            lookup.set_running_or_notify_cancel()
            # Not in an executor: a lookup cannot be cancelled, and would delay the end of the process.
            threading.Thread(target=self._look_up, args=[lookup], name="DNS", daemon=True).start()
            self.lookup = lookup
        return FRESH_S * is_new if self.addresses else timeout_s

    def refresh_for_connection(self, timeout_s: float | None) -> float | None:
        """Like `refresh`, but the first connection after `prefetch` does not wait for a second lookup."""
        is_fresh, self.is_prefetched = self.is_prefetched and bool(self.addresses), False
        return 0.0 if is_fresh else self.refresh(timeout_s)

    def result(self) -> list[str]:
        """Return the last addresses, or raise NotResolved."""
        if self.addresses:
            return self.addresses
        why = self.error or "no response yet; check the name servers in resolv.conf"
        raise NotResolved(_describe(self.host, why))

    def _look_up(self, lookup: Future[None]) -> None:
        try:
            found = socket.getaddrinfo(self.host, None, type=socket.SOCK_STREAM)
            self.addresses = list(dict.fromkeys(str(each[4][0]) for each in found))
            self.error = None
        except (OSError, ValueError) as error:
            had_worked = self.addresses and self.error is None
            self.error = (getattr(error, "strerror", None) or str(error)).lower()
            if had_worked:
                logger.warning("%s; using its last address", _describe(self.host, self.error))
        finally:
            lookup.set_result(None)


_names: dict[str, _Name] = {}
if hasattr(os, "register_at_fork"):
    # The threads of the lookups do not exist in the child.
    os.register_at_fork(after_in_child=_names.clear)


def resolve(host: str, timeout_s: float | None = None) -> list[str]:
    """Return the IP addresses of a host, in the order in which to try them.

    Args:
        timeout_s: how long to wait if none is known; None: until the lookup ends.
    Raises:
        NotResolved: none is known.
    """
    if (name := _name_of(host)) is None:
        return [host]
    timeout_s = name.refresh_for_connection(timeout_s)
    wait([name.lookup], timeout_s)
    return name.result()


async def resolve_async(host: str, timeout_s: float | None = None) -> list[str]:
    """Like `resolve`, but do not block the event loop."""
    import asyncio  # noqa: PLC0415 - the blocking client starts faster without it

    if (name := _name_of(host)) is None:
        return [host]
    timeout_s = name.refresh_for_connection(timeout_s)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await asyncio.wrap_future(name.lookup)
    return name.result()


def prefetch(hosts: Iterable[str], timeout_s: float = 0.0) -> None:
    """Look up the hosts without a known address at the same time, and wait for at most `timeout_s`."""
    wait(_start_prefetch(hosts), timeout_s)


async def prefetch_async(hosts: Iterable[str], timeout_s: float) -> None:
    """Like `prefetch`, but do not block the event loop."""
    import asyncio  # noqa: PLC0415 - the blocking client starts faster without it

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for lookup in _start_prefetch(hosts):
                await asyncio.wrap_future(lookup)


def _start_prefetch(hosts: Iterable[str]) -> list[Future[None]]:
    names = [name for name in map(_name_of, hosts) if name is not None and not name.addresses]
    for name in names:
        name.is_prefetched = True
        name.refresh(None)
    return [name.lookup for name in names]


def refresh(hosts: Iterable[str]) -> bool:
    """Start a lookup of each name; return False if all hosts are IP addresses."""
    names = list(filter(None, map(_name_of, hosts)))
    for name in names:
        name.refresh(None)
    return bool(names)


def last_addresses(host: str | None) -> list[str]:
    """Return the known addresses of a name, without a lookup."""
    name = _names.get(host or "")
    return [] if name is None else name.addresses


def is_name(host: str) -> bool:
    """Return False for an IP address."""
    return _name_of(host) is not None


def last_error(host: str) -> str | None:
    """Return why the last lookup of a host has failed; None if it has not."""
    name = _names.get(host)
    return None if name is None or name.error is None else _describe(host, name.error)


def _describe(host: str, why: str) -> str:
    return f"DNS: cannot resolve {host}: {why}"


def _name_of(host: str) -> _Name | None:
    """Return None for an IP address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return _names.get(host) or _names.setdefault(host, _Name(host))
    return None
