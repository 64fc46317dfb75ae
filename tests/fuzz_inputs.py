"""Expensive inputs of the fuzz targets. Random changes do not find them: their parts must match."""

from __future__ import annotations

import json
from collections.abc import Callable

from coterie.fronts.gob import kinds
from coterie.fronts.gob.encoder import Encoder, _put, integer, unsigned
from coterie.fronts.goyaad.rpc import JOB, REQUEST
from coterie.net import websocket
from coterie.wire import cbor

Make = Callable[[int], bytes]
"""Returns an input of about this size."""

SESSION = b"POST /v1/sessions "
JOBS = b"POST /v1/tubes/t/jobs "
CHUNKED = b"POST /v1/sessions HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
MULTIPART = b"multipart/form-data; boundary=b\n--b\r\n"
PING = {"ServiceMethod": "RPCServer.Ping"}
PUT = {"ServiceMethod": "RPCServer.PutWithID"}


def repeated(before: bytes, part: bytes, after: bytes = b"", most: int = 1 << 30) -> Make:
    return lambda size: before + part * min(size // len(part), most) + after


def schedules(template: str) -> Make:
    """Set different schedules in a batch; the template may use a minute, an hour and an offset."""

    def schedule(number: int) -> str:
        return template.format(minute=number % 60, hour=number // 60 % 24, offset=number % 12)

    def make(size: int) -> bytes:
        numbers = range(min(size // (len(schedule(0)) + 50), 10_000))
        calls = [{"call": f"PUT /v1/schedules/{n}", "cron": schedule(n)} for n in numbers]
        return b"POST /v1/batch " + json.dumps({"commands": calls}).encode()

    return make


def cbor_array(before: bytes, item: bytes) -> Make:
    def make(size: int) -> bytes:
        length = min(size // len(item), 99_000)
        return before + b"\x9a" + length.to_bytes(4) + item * length

    return make


def framed(make: Make) -> Make:
    return lambda size: websocket.frame(websocket.TEXT, make(size), b"mask")


def gob_requests(kind: Callable[[int], kinds.Struct]) -> Make:
    """Define a large type once, and use it in many requests."""

    def make(size: int) -> bytes:
        encoder, argument = Encoder(), kind(min(size // 2, 200_000))
        first, other = (
            encoder.encode(REQUEST, PUT) + encoder.encode(argument, {}) for _ in range(2)
        )
        return first + other * (size // 2 // len(other))

    return make


def gob_message(body: bytes | bytearray) -> bytes:
    return unsigned(len(body)) + body


def gob_definition(type_id: int, definition: object) -> bytes:
    body = bytearray(integer(-type_id))
    _put(body, kinds.WIRE_KIND, definition)
    return gob_message(body)


def gob_equal_hashes(size: int) -> bytes:
    """The hash of a complex number is that of its real part plus 1,000,003 times that of the other."""
    encoder, length = Encoder(), size // 12
    body = bytearray(integer(70) + b"\0" + unsigned(length))
    for number in range(length):
        _put(body, kinds.COMPLEX, complex(-1_000_003 * number, number))
        _put(body, kinds.INT, 0)
    definition = gob_definition(70, {"MapT": {"Key": kinds.COMPLEX.id, "Elem": kinds.INT.id}})
    return definition + encoder.encode(REQUEST, PING) + gob_message(body)


def gob_omitted_structs(size: int) -> bytes:
    """Each of 30 nested slices declares as many structs as there are bytes left."""
    fields = [{"Name": "a", "Id": 71}, {"Name": "b", "Id": kinds.BYTES.id}]
    types = gob_definition(70, {"StructT": {"Field": fields}}) + gob_definition(
        71, {"SliceT": {"Elem": 70}}
    )
    value = integer(70) + (b"\1" + unsigned(3_000)) * 30 + b"\2" + unsigned(3_000) + bytes(3_000)
    encoder = Encoder()
    first, other = (encoder.encode(REQUEST, PING) + gob_message(value) for _ in range(2))
    return types + first + other * (size // len(other))


def postgres_parameters(size: int) -> bytes:
    length = min(size // 4, 32_767)
    body = bytes(4) + length.to_bytes(2) + bytes(4 * length + 2)
    return b"xB" + (len(body) + 4).to_bytes(4) + body


def channel_operations(size: int) -> bytes:
    frame = framed(repeated(b"[", b'[1,"GET /v1/locks"],', b'[1,""]]'))(4_000)
    return repeated(b"", frame)(size)


EXPENSIVE: dict[str, dict[str, Make]] = {
    "api": {
        "empty arrays": repeated(JOBS + b'{"body":[', b"[[[[[[[[]]]]]]]],", b"0]}", 11_000),
        "empty CBOR maps": cbor_array(JOBS + b"\xa1\x64body", b"\xa0"),
        "CBOR references": cbor_array(JOBS + b"\xa1\x64body\xd8\x1c", b"\xd8\x1d\x00"),
        "CBOR big number": lambda size: JOBS + b"\xa1\x64body\xc2" + cbor.encode(b"\xff" * size),
        "CBOR declared lengths": repeated(JOBS, b"\x9a\x7f\xff\xff\xff"),
        "CBOR arrays as keys": lambda size: (
            JOBS + cbor.encode({"body": {(number,): 0 for number in range(size // 12)}})
        ),
        "deep JSON": repeated(JOBS + b'{"body":', b"["),
        "long numbers": repeated(JOBS + b'{"body":[', b"9" * 4_000 + b",", b"0]}"),
        "long fraction": repeated(SESSION + b'{"ttl":0.', b"9", b"}"),
        "long duration": repeated(SESSION + b'{"ttl":"', b"1s", b'"}'),
        "quotes": repeated(JOBS, b'"'),
        "field like an error message": repeated(SESSION + b'{"', b"` - at `$.a", b'":0}'),
        "batch": repeated(
            b'POST /v1/batch {"commands":[',
            b'{"call":"POST /v1/sessions","ttl":1},',
            b'{"call":""}]}',
            999,
        ),
        "percent signs in a batch": repeated(
            b'POST /v1/batch {"commands":[{"call":"POST /v1/locks/', b"%", b'/acquire"}]}'
        ),
        "cron lists": schedules("{minute} {hour} * * " + "1," * 42 + "1"),
        "cron ranges that wrap": schedules("{minute} {hour} * * " + "6-0," * 20 + "1"),
        "cron steps": schedules("*/1," * 21 + "1 {minute} {hour} * * *"),
        "cron without a due time": schedules("{minute} {hour} */31 * 1#2"),
        "time zones": schedules("TZ=Etc/GMT+{offset} * * * * *"),
    },
    "credentials": {
        "deep JSON": repeated(b"", b"["),
        "large claims": repeated(b'{"alg":"ES256"}\n{"iss":"a","b":[', b"[],", b"0]}"),
        "long numbers": repeated(b'{"alg":"ES256"}\n{"iss":[', b"9" * 4_000 + b",", b"0]}"),
    },
    "forms": {
        "long fraction": repeated(b"0.", b"9", b"s", 990),
        "long fraction of zeros": repeated(b"0.", b"0", b"1s", 990),
        "not ASCII": repeated(b"", b"\xff"),
        "escapes": repeated(b"", b"%41"),
        "header lines": repeated(MULTIPART, b"a\r\n", b"\r\n\r\n--b--"),
        "escaped name": repeated(
            MULTIPART + b'Content-Disposition: form-data; name="', b'\\"', b'"\r\n\r\n\r\n--b--'
        ),
    },
    "sql": {
        "comment": repeated(b"/*", b"*", b"/"),
        "escapes": repeated(b"SELECT E'", b"\\n", b"'"),
        "columns": repeated(b"SELECT 1", b",1"),
        "statements": repeated(b"", b"END;"),
        "array": repeated(b"{", b"1,", b"1}"),
        "escapes in an array": repeated(b'{"', b"\\n", b'"}'),
    },
    "cron": {
        "no due time": lambda _: b"0 0 */31 * 1#2",
        "last second": lambda _: b"TZ=Europe/Berlin 58,59 58,59 * * * *",
        "time zone": lambda _: b"TZ=" + b"a/" * 40 + b"a * * * * *",
    },
    "http": {
        "pipelined requests": repeated(b"", b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"),
        "small chunks": repeated(CHUNKED, b"1\r\n \r\n"),
        "percent signs": repeated(
            b"GET /v1/", b"%", b"/a" * 14 + b" HTTP/1.1\r\nHost: a\r\n\r\n", 16_000
        ),
    },
    "stranger": {
        "pings": repeated(b"", websocket.frame(websocket.PING, b"", b"mask")),
        "too many items": framed(repeated(b"[", b'[1,""],', b'[1,""]]')),
        "operations": channel_operations,
        "percent signs": framed(
            repeated(b"[", b'[1,"GET /v1/' + b"%" * 8_000 + b"/a" * 14 + b'"],', b'[1,""]]')
        ),
        "percent signs in a query": framed(
            repeated(b"[", b'[1,"GET /v1/locks?prefix=' + b"%" * 8_000 + b'"],', b'[1,""]]')
        ),
        "deep JSON": framed(repeated(b'[[1,"",', b"[")),
    },
    "websocket": {"empty fragments": repeated(b"\x01\x80mask", b"\x00\x80mask")},
    "channel": {
        "too many items": repeated(b"[", b'[1,""],', b'[1,""]]'),
        "empty CBOR maps": cbor_array(b"\x81\x83\x01\x60", b"\xa0"),
    },
    "gob": {
        "many fields": gob_requests(
            lambda size: kinds.Struct("", (("", kinds.INT),) * (size // 3) + JOB.fields)
        ),
        "some fields": gob_requests(lambda _: kinds.Struct("", (("", kinds.INT),) * 90)),
        "long name": gob_requests(lambda size: kinds.Struct("a" * size, (("ID", kinds.INT),))),
        "equal hashes": gob_equal_hashes,
        "omitted structs": gob_omitted_structs,
    },
    "beanstalkd": {"empty lines": repeated(b"", b"\r\n")},
    "postgres": {
        "parameters": postgres_parameters,
        "empty queries": repeated(b"x", b"Q\0\0\0\5\0"),
    },
}
