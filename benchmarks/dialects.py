"""The requests of the benchmark for each system, over HTTP with JSON.

Both systems have leases with a TTL, and locks that are bound to a lease. A lock is released with
its token in Coterie, and with its key in etcd.
"""

from __future__ import annotations

import base64
import json
import re
from typing import Protocol

from benchmarks.exchange import request
from coterie.api.sessions import id_of

_TOKEN = re.compile(rb'"token": ?(\d+)')
_SESSION = re.compile(rb'"session": ?"([^"]+)"')
_LEASE = re.compile(rb'"ID":"?(\d+)')
_KEY = re.compile(rb'"key":"([^"]+)"')
_LEASE_ALIVE = re.compile(rb'"TTL":"?[1-9]')


class Dialect(Protocol):
    """Requests are whole HTTP messages. `session` and `grant` are ids of the system."""

    def open(self, ttl_ms: int) -> bytes:
        """Return a request for a lease."""

    def opened(self, status: int, body: bytes) -> str | None:
        """Return the lease, or None if the request was refused."""

    def renew(self, session: str) -> bytes:
        """Return a request that renews the lease."""

    def renewed(self, status: int, body: bytes) -> bool:
        """Return whether the lease was renewed."""

    def close(self, session: str) -> bytes:
        """Return a request that revokes the lease and everything bound to it."""

    def acquire(self, session: str, name: str) -> bytes:
        """Return a request for the lock."""

    def granted(self, status: int, body: bytes) -> str | None:
        """Return the token or key of the lock, or None if the request was refused."""

    def release(self, session: str, name: str, grant: str) -> bytes:
        """Return a request that releases the lock."""


class CoterieDialect:
    """The HTTP API of Coterie."""

    def open(self, ttl_ms: int) -> bytes:
        return request("POST", "/v1/sessions", b'{"ttl":"%dms"}' % ttl_ms)

    def opened(self, status: int, body: bytes) -> str | None:
        found = _SESSION.search(body) if status == 201 else None
        return None if found is None else found[1].decode()

    def renew(self, session: str) -> bytes:
        return request(
            "POST",
            f"/v1/sessions/{id_of(session)}/keepalive",
            b'{"session":"%b"}' % session.encode(),
        )

    def renewed(self, status: int, body: bytes) -> bool:
        return status == 200

    def close(self, session: str) -> bytes:
        return request(
            "POST", f"/v1/sessions/{id_of(session)}/close", b'{"session":"%b"}' % session.encode()
        )

    def acquire(self, session: str, name: str) -> bytes:
        body = b'{"session":"%b"}' % session.encode()
        return request("POST", f"/v1/locks/{name}/acquire", body)

    def granted(self, status: int, body: bytes) -> str | None:
        found = _TOKEN.search(body) if status == 200 else None
        return None if found is None else found[1].decode()

    def release(self, session: str, name: str, grant: str) -> bytes:
        body = b'{"session":"%b","token":%b}' % (session.encode(), grant.encode())
        return request("POST", f"/v1/locks/{name}/release", body)


class EtcdDialect:
    """The JSON gateway of etcd: leases and the lock service."""

    def open(self, ttl_ms: int) -> bytes:
        return request("POST", "/v3/lease/grant", b'{"TTL":%d}' % max(1, ttl_ms // 1000))

    def opened(self, status: int, body: bytes) -> str | None:
        found = _LEASE.search(body) if status == 200 else None
        return None if found is None else found[1].decode()

    def renew(self, session: str) -> bytes:
        return request("POST", "/v3/lease/keepalive", b'{"ID":"%b"}' % session.encode())

    def renewed(self, status: int, body: bytes) -> bool:
        return status == 200 and _LEASE_ALIVE.search(body) is not None

    def close(self, session: str) -> bytes:
        return request("POST", "/v3/lease/revoke", b'{"ID":"%b"}' % session.encode())

    def acquire(self, session: str, name: str) -> bytes:
        coded = base64.b64encode(name.encode())
        body = b'{"name":"%b","lease":"%b"}' % (coded, session.encode())
        return request("POST", "/v3/lock/lock", body)

    def granted(self, status: int, body: bytes) -> str | None:
        found = _KEY.search(body) if status == 200 else None
        return None if found is None else found[1].decode()

    def release(self, session: str, name: str, grant: str) -> bytes:
        return request("POST", "/v3/lock/unlock", b'{"key":"%b"}' % grant.encode())


DIALECTS: dict[str, Dialect] = {"coterie": CoterieDialect(), "etcd": EtcdDialect()}


def reason_of(status: int, body: bytes) -> str:
    """Return a short name of a refusal: status, and code or message."""
    try:
        response = json.loads(body)
        code = (
            response.get("code") if isinstance(response.get("code"), str) else response.get("error")
        )
    except (ValueError, AttributeError):
        code = None
    return f"{status} {code or ''}".strip()[:80]
