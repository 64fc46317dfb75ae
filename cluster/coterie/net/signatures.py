"""Signed texts for headers and cookies, with HMAC-SHA256 as in a compact JWS (RFC 7515).

A gate checks a signature for each request. These functions are several times faster than PyJWT, because
they know only the one header that nodes write.
"""

from __future__ import annotations

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

JWT_HEADER: Final = b"eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9."
"""`{"alg":"HS256","typ":"JWT"}`"""


def signed(text: bytes, key: bytes) -> bytes:
    """Return a text, followed by a dot and its signature."""
    return text + b"." + _encoded(hmac.digest(key, text, "sha256"))


def is_signed(text: bytes, key: bytes) -> bool:
    """Return whether `signed` has made a text with this key."""
    return hmac.compare_digest(text, signed(text.rpartition(b".")[0], key))


def signed_jwt(claims: bytes, key: bytes) -> bytes:
    """Return the JWT with these claims, given as JSON."""
    return signed(JWT_HEADER + _encoded(claims), key)


def unverified_claims(token: bytes) -> bytes:
    """Return the JSON in a text that begins with `JWT_HEADER`; raise ValueError if it is not base64."""
    return urlsafe_b64decode(token[len(JWT_HEADER) :].partition(b".")[0] + b"==")


def _encoded(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")
