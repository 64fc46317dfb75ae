"""The cookies of a visitor, in the order in which it gets them.

1. The first cookie only proves that a client keeps cookies. It has its own name, so that a request which
   arrives without cookies, such as one from another site, cannot replace anything of value.
2. A place has the position in the queue.
3. An admission token replaces the place. It is a JWT (RFC 7519, HS256), which a site can verify. The
   recipe for nginx recognizes it by its first letters, `eyJ`.

Each kind has its own key, which belongs to one room, so no cookie can be used as another one.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Annotated, Final, NamedTuple

import msgspec

from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.net import signatures

FIRST_S: Final = 120
"""How long a first cookie is valid."""

COOKIES_MAX: Final = 3
"""Cookies of one name that are checked. Another host of the domain can set further ones."""

_TOKEN_BYTES_MAX: Final = 2048
_FIRST: Final = re.compile(rb"([0-9]{1,12})\.[0-9a-f]{16}\.[\w-]{43}")
_PLACE: Final = re.compile(rb"([0-9]{1,19})\.([0-9]{1,12})\.[\w-]{43}")

_Seconds = Annotated[int, msgspec.Meta(ge=0, le=2**40)]


class Place(NamedTuple):
    """A position in the queue, and when the visitor joined, in seconds since 1970."""

    position: int
    joined_s: int


class Admission(msgspec.Struct, frozen=True):
    """The claims of an admission token. Times are in seconds since 1970.

    Attributes:
        sub: the position, as text, as RFC 7519 requires.
        auth_time: when the stay began.
        kid: the version of the key.
    """

    room: str
    sub: Annotated[str, msgspec.Meta(max_length=19)]
    auth_time: _Seconds
    exp: _Seconds
    kid: _Seconds


_decode_admission: Final = msgspec.json.Decoder(Admission).decode


def values_of(field: bytes, name: str) -> list[bytes]:
    """Return the values of the cookies with a name in the header field Cookie."""
    # Repeated header fields were joined with a comma.
    field = b";" + field.replace(b",", b";").replace(b" ", b"")
    _, *rests = field.split(f";{name}=".encode(), COOKIES_MAX)
    return [rest.partition(b";")[0] for rest in rests]


def first(keys: RoomKeys, now_s: int, nonce: bytes) -> bytes:
    """Return a first cookie, given 8 random bytes."""
    return signatures.signed(b"%d.%s" % (now_s, nonce.hex().encode()), _key(keys, b"first"))


def is_first(text: bytes, keys: RoomKeys, now_s: int) -> bool:
    """Return whether a text is a first cookie of a room that has not expired."""
    if not (found := _FIRST.fullmatch(text)) or now_s > int(found[1]) + FIRST_S:
        return False
    return signatures.is_signed(text, _key(keys, b"first"))


def of_place(place: Place, keys: RoomKeys) -> bytes:
    """Return the cookie of a place."""
    return signatures.signed(b"%d.%d" % place, _key(keys, b"places"))


def of_admission(admission: Admission, keys: RoomKeys) -> bytes:
    """Return an admission token."""
    key = _admission_key(keys, admission.kid)
    return signatures.signed_jwt(msgspec.json.encode(admission), key)


def read(text: bytes, keys: RoomKeys) -> Place | Admission | None:
    """Return the content of a cookie that a room has signed, also if it has expired; else None."""
    if found := _PLACE.fullmatch(text):
        is_valid = signatures.is_signed(text, _key(keys, b"places"))
        return Place(int(found[1]), int(found[2])) if is_valid else None
    if len(text) > _TOKEN_BYTES_MAX or not text.startswith(signatures.JWT_HEADER):
        return None
    try:
        admission = _decode_admission(signatures.unverified_claims(text))
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None
    return admission if signatures.is_signed(text, _admission_key(keys, admission.kid)) else None


_key: Final = lru_cache(1024)(RoomKeys.derive)


@lru_cache(1024)
def _admission_key(keys: RoomKeys, number: int) -> bytes:
    return keys.admission_key(number).encode()
