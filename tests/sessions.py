"""Sessions for tests that speak HTTP."""

from __future__ import annotations

from typing import Any

from coterie.api.sessions import id_of
from coterie.gateway.operations.session_secrets import nonce_of


class Session(str):
    """The id of a session, as paths and responses have it, together with its secret."""

    __slots__ = ("secret",)
    secret: str

    @classmethod
    def of(cls, secret: str) -> Session:
        session = cls(id_of(secret))
        session.secret = secret
        return session


UNKNOWN = Session.of(f"ffffffff-{nonce_of('0' * 32)}.{'0' * 32}")
"""A session with a valid secret that no cluster has opened."""


def with_secrets(body: Any) -> Any:
    """Return the body of a request with the secret of each `Session`. `str(session)` stays an id."""
    if isinstance(body, Session):
        return body.secret
    if isinstance(body, dict):
        return {name: with_secrets(value) for name, value in body.items()}
    if isinstance(body, list | tuple):
        return [with_secrets(value) for value in body]
    return body
