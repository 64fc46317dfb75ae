"""The server side of Go's net/rpc with gob, without I/O. Error messages are those of Go.

A request is a header (method and sequence number) and an argument, which are separate gob values.
Responses contain the sequence number, and may be in any order. After an invalid header, the connection
is closed; after an invalid argument, the response is an error, and the next header is read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

from coterie.fronts.gob.decoder import NAME_LENGTH_MAX, Decoder, StructType, Value
from coterie.fronts.gob.encoder import Encoder
from coterie.fronts.gob.kinds import (
    BYTES,
    INT,
    STRING,
    UINT,
    Basic,
    GobError,
    Kind,
    Slice,
    Struct,
)
from coterie.fronts.gob.messages import MESSAGE_BYTES_MAX, Messages, Oversized

SERVICE: Final = "RPCServer"
METHOD_BYTES_MAX: Final = 1024
VALUES_MAX: Final = 200
"""In one message. Clients need fewer than 20; large types and maps would take quadratic time."""

REQUEST: Final = Struct("Request", (("ServiceMethod", STRING), ("Seq", UINT)))
RESPONSE: Final = Struct("Response", (("ServiceMethod", STRING), ("Seq", UINT), ("Error", STRING)))
JOB: Final = Struct("RPCJob", (("Body", BYTES), ("ID", STRING), ("Delay", INT)))
JOBS: Final = Slice(JOB)
NOTHING: Final = Struct("")

_INT8_MAX = 127


class BrokenStream(Exception):
    """The rest of the stream cannot be read."""


@dataclass(frozen=True, slots=True)
class RpcCall:
    """One request; `size` is that of its argument in bytes."""

    method: str
    seq: int
    argument: Any
    size: int


@dataclass(frozen=True, slots=True)
class BadCall:
    """An invalid request; `error` is the response."""

    method: str
    seq: int
    error: str


RpcRequest: TypeAlias = RpcCall | BadCall


class RpcReader:
    """Reads the requests of one connection."""

    def __init__(self) -> None:
        self._messages = Messages()
        self._decoder = Decoder(values_max=VALUES_MAX)
        self._header: tuple[str, int] | None = None
        self._has_types = False

    @property
    def is_between(self) -> bool:
        """Whether all received messages are complete."""
        return self._messages.is_between

    @property
    def buffered(self) -> int:
        """Number of bytes of the incomplete message."""
        return self._messages.buffered

    def feed(self, data: bytes) -> Iterator[RpcRequest]:
        """Add received data, and yield each complete request.

        Raises:
            BrokenStream: the next request cannot be read.
        """
        try:
            for message in self._messages.feed(data):
                request = self._handle(message)
                if request is not None:
                    yield request
        except GobError as error:
            if self._header is not None:
                yield self._bad_call(str(error))
            raise BrokenStream(str(error)) from None

    def end(self) -> BadCall | None:
        """Return an error for the last request if the stream has ended before its argument."""
        if self._header is None:
            return None
        is_clean = self._messages.is_between and not self._has_types
        return self._bad_call("EOF" if is_clean else "unexpected EOF")

    def _handle(self, message: bytes | Oversized) -> RpcRequest | None:
        if isinstance(message, Oversized):
            if self._header is None:
                raise BrokenStream(f"request header too large: {message.size} bytes")
            return self._bad_call(
                f"Rejecting job. {message.size} bytes are more than {MESSAGE_BYTES_MAX}"
            )
        try:
            value = self._decoder.message(message)
            if value is None:
                self._has_types = True
            elif self._header is None:
                self._header = self._read_header(value)
                self._has_types = False
            else:
                method, seq = self._header
                argument = _parser_of(method)(self._decoder, value)
                self._header = None
                return RpcCall(method, seq, argument, len(message))
        except GobError as error:
            if self._header is None:
                raise BrokenStream(f"rpc: server cannot decode request: {error}") from None
            return self._bad_call(str(error))
        return None

    def _read_header(self, value: Value) -> tuple[str, int]:
        found = _struct(self._decoder, value, REQUEST, "rpc.Request")
        method, seq = found.get("ServiceMethod", ""), found.get("Seq", 0)
        if len(method) > METHOD_BYTES_MAX:
            raise GobError("the name of a method is too long")
        return method, seq

    def _bad_call(self, error: str) -> BadCall:
        """End the current request with an error; that of an unknown method takes precedence."""
        assert self._header is not None
        (method, seq), self._header = self._header, None
        try:
            _parser_of(method)
        except GobError as unknown:
            error = str(unknown)
        return BadCall(method, seq, error)


class RpcWriter:
    """Encodes the responses of one connection."""

    def __init__(self) -> None:
        self._encoder = Encoder()

    def result(self, call: RpcCall, kind: Kind, value: Any) -> bytes:
        """Return a response with a result."""
        return self._response(call, "", kind, value)

    def error(self, call: RpcRequest, text: str) -> bytes:
        """Return a response with an error; like Go, with an empty struct as the result."""
        return self._response(call, text, NOTHING, {})

    def _response(self, call: RpcRequest, error: str, kind: Kind, value: Any) -> bytes:
        header = {"ServiceMethod": call.method, "Seq": call.seq, "Error": error}
        encode = self._encoder.encode
        return encode(RESPONSE, header) + encode(kind, value)


# Arguments. Values that Go would not decode into the method's type are errors.


def _struct(decoder: Decoder, value: Value, kind: Struct, go_name: str) -> dict[str, Any]:
    """Return the known fields of a struct."""
    remote = decoder.type_of(value.type_id)
    if not isinstance(remote, StructType):
        raise GobError(f"gob: type mismatch in decoder: want struct type {go_name}; got non-struct")
    local = dict(kind.fields)
    matched = False
    for name, type_id in remote.fields:
        part = local.get(name)
        if part is None:
            continue
        matched = True
        if not _fits(type_id, part):
            go, struct = _GO_TYPES[name], remote.name[:NAME_LENGTH_MAX]
            raise GobError(f"gob: wrong type ({go}) for received field {struct}.{name}")
    if remote.fields and not matched:
        short = go_name.rpartition(".")[2]
        raise GobError(f"gob: type mismatch: no fields matched compiling decoder for {short}")
    return {name: one for name, one in value.value.items() if name in local}


_GO_TYPES: Mapping[str, str] = {
    "ServiceMethod": "string",
    "Seq": "uint64",
    "Body": "[]uint8",
    "ID": "string",
    "Delay": "time.Duration",
}


def _fits(type_id: int, kind: Kind) -> bool:
    return isinstance(kind, Basic) and type_id == kind.id


def _singleton(decoder: Decoder, value: Value, kind: Kind, go_name: str) -> Any:
    if not _fits(value.type_id, kind):
        remote = decoder.name_of(value.type_id)
        raise GobError(f"gob: decoding into local type *{go_name}, received remote type {remote}")
    return value.value


def _int8(decoder: Decoder, value: Value) -> Any:
    number = _singleton(decoder, value, INT, "int8")
    if not -_INT8_MAX - 1 <= number <= _INT8_MAX:
        raise GobError('value for "*int8" out of range')
    return number


_Parser: TypeAlias = Callable[[Decoder, Value], Any]

_ARGUMENTS: Mapping[str, _Parser] = {
    "PutWithID": partial(_struct, kind=JOB, go_name="protocol.RPCJob"),
    "Cancel": partial(_singleton, kind=STRING, go_name="string"),
    "Next": partial(_singleton, kind=INT, go_name="int64"),
    "Ping": _int8,
    "InspectN": partial(_singleton, kind=INT, go_name="int"),
}


def _parser_of(method: str) -> _Parser:
    """Return the parser for a method's argument; raise GobError if the method does not exist."""
    service, dot, name = method.rpartition(".")
    if not dot:
        raise GobError(f"rpc: service/method request ill-formed: {method}")
    if service != SERVICE:
        raise GobError(f"rpc: can't find service {method}")
    if name not in _ARGUMENTS:
        raise GobError(f"rpc: can't find method {method}")
    return _ARGUMENTS[name]
