"""Names and limits of the channel: many operations of the HTTP API on one WebSocket.

`docs/pages/reference/channel.md` describes the protocol.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from coterie.api.schema.fields import Ms

PATH: Final = "/v1/channel"

JSON: Final = "coterie.v1.json"
CBOR: Final = "coterie.v1.cbor"
"""The WebSocket subprotocols."""

CANCEL: Final = "cancel"

OPERATIONS_MAX: Final = 512
"""Operations without a response on one channel. Renewals and releases may exceed it."""

BODIES_BYTES_MAX: Final = 8 * 1024 * 1024
"""Sum of their request bodies."""

WATCHES_MAX: Final = 32
"""Watches among them."""

ITEMS_MAX: Final = 1024
MESSAGE_BYTES_MAX: Final = 1152 * 1024
"""Limits of one message from a client. There is room for the largest body of the API."""

UNIDENTIFIED_CBOR_BYTES_MAX: Final = 16 * 1024
"""Limit of a CBOR message until the handshake or an operation has had a valid token, if access control is on. Unlike JSON
bodies, these are decoded before the token is checked, which can take most of a second per megabyte."""

TEXT_LENGTH_MAX: Final = 8192
"""Length of a call, or of a header value."""

SESSIONS_MAX: Final = 10_000
"""Sessions for which one channel gets pushes."""

DRAINED: Final = 4000
"""Close code of a node that shuts down. Operations without a response were not started."""


Text = Annotated[str, msgspec.Meta(max_length=TEXT_LENGTH_MAX)]


class Headers(msgspec.Struct, frozen=True, gc=False, rename="kebab"):
    """The header fields that an operation can have. Others are ignored."""

    authorization: Text | None = None
    traceparent: Text | None = None
    last_event_id: Text | None = None


class SessionExpiring(msgspec.Struct, frozen=True):
    """Less than a third of the session's TTL is left: renew it now."""

    session: str
    expires_in_ms: Ms


class NodeDraining(msgspec.Struct, frozen=True):
    """The node is shutting down. `nodes`: base URLs of other nodes; may be empty."""

    nodes: list[str]
