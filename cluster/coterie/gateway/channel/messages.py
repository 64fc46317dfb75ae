"""Parse and encode the messages of a channel. A message is an array of items, in JSON or CBOR.

The fields of an operation stay encoded until it has its turn, and its token is checked.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Annotated, Any, Final, Generic, TypeVar

import msgspec
from msgspec.structs import astuple, replace

from coterie.api.channel import ITEMS_MAX, Headers, Text
from coterie.gateway import replies
from coterie.gateway.operations.parsing import BODY_DEPTH_MAX, TOO_MANY_VALUES, VALUES_MAX
from coterie.gateway.replies import Response
from coterie.net import websocket
from coterie.wire import cbor

B = TypeVar("B")


class Item(msgspec.Struct, Generic[B], array_like=True):
    """An operation, or its cancellation. After `parse`, its fields are still encoded, or None."""

    # JavaScript has no larger integers.
    id: Annotated[int, msgspec.Meta(ge=1, lt=2**53)]
    call: Text
    fields: B = None  # type: ignore[assignment]  # msgspec does not support `Raw | None`
    key: Text | None = None
    headers: Headers | None = None

    @property
    def text_length(self) -> int:
        """The length of everything but its fields."""
        size = len(self.call) + len(self.key or "")
        return (
            size
            if self.headers is None
            else size + len("".join(filter(None, astuple(self.headers))))
        )

    def headers_with(self, handshake: Headers) -> Headers:
        """Return its header fields, with the access token of the handshake unless it has its own."""
        if self.headers is None:
            return handshake
        if self.headers.authorization is None:
            return replace(self.headers, authorization=handshake.authorization)
        return self.headers


class _CborMessage(msgspec.Struct):
    items: Annotated[list[Item[Any]], msgspec.Meta(max_length=ITEMS_MAX)]


def parse(payload: bytes, is_cbor: bool) -> list[Item[Any]]:
    """Return the items of a client's message.

    Raises:
        BadMessage: it is not an array of items.
    """
    if is_cbor and cbor.has_more_values(payload, VALUES_MAX):
        raise websocket.BadMessage(websocket.INVALID_DATA, f"the message {TOO_MANY_VALUES}")
    items: list[Item[Any]]
    try:
        if is_cbor:
            value = cbor.decode(payload, max_bytes=len(payload), max_depth=BODY_DEPTH_MAX + 2)
            items = cbor.convert({"items": value}, _CborMessage).items
            for item in items:
                item.fields = None if item.fields is None else cbor.encode(item.fields)
        else:
            items = _decode_json(payload)
    except (msgspec.DecodeError, ValueError, TypeError, RecursionError) as error:
        reason = f"expected [[id, call, fields, key, headers], ...]: {error}"
        raise websocket.BadMessage(websocket.INVALID_DATA, reason) from None
    return items


def response_item(id: int, response: Response, index: int, is_cbor: bool) -> bytes:
    """Return the item `[id, status, body, index, headers]`."""
    headers = {name.lower(): value for name, value in response.fields} if response.fields else {}
    if is_cbor:
        body = replies.encode(response.body, True) if response.raw is None else response.raw[0]
        before, after = cbor.encode((id, response.status)), cbor.encode((index, headers))
        return b"\x85" + before[1:] + body + after[1:]
    value = response.body if response.raw is None else msgspec.Raw(response.raw[0].rstrip())
    return replies.encode_json((id, response.status, value, index, headers))


def push_item(id: int, name: str, data: object, index: int | None, is_cbor: bool) -> bytes:
    """Return the item `[id, name, data, index]`."""
    item = (id, name, data, index)
    return replies.encode(item, is_cbor) if is_cbor else replies.encode_json(item)


def watch_items(id: int, events: bytes, is_cbor: bool) -> list[bytes]:
    """Return the pushes of a watch, given its server-sent events."""
    head = b"\x84" + cbor.encode(id) if is_cbor else b"[%d" % id
    return [head + rest for rest in _pushes_without_id(events, is_cbor)]


@lru_cache(maxsize=8)
def _pushes_without_id(events: bytes, is_cbor: bool) -> list[bytes]:
    """Return the pushes from the end of their id. Many watchers get the same events at the same time."""
    pushes = []
    for event in events.split(b"\n\n")[:-1]:
        fields = dict(line.partition(b": ")[::2] for line in event.split(b"\n"))
        position = int(fields[b"id"]) if b"id" in fields else None
        name, data = fields.get(b"event", b"heartbeat").decode(), fields.get(b"data", b"{}")
        # In both formats, the start of the array and the id 0 have two bytes.
        pushes.append(push_item(0, name, msgspec.Raw(data), position, is_cbor)[2:])
    return pushes


def frame_of(items: list[bytes], is_cbor: bool) -> bytes:
    """Return the WebSocket frame with these items."""
    if is_cbor:
        array = b"\x9a" + len(items).to_bytes(4)
        return websocket.frame(websocket.BINARY, array + b"".join(items))
    return websocket.frame(websocket.TEXT, b"[%b]" % b",".join(items))


_decode_json: Final = msgspec.json.Decoder(
    Annotated[list[Item[msgspec.Raw]], msgspec.Meta(max_length=ITEMS_MAX)]
).decode
