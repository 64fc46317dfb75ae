"""Parsing and checks of requests: body, query, path and header fields.

An invalid request is a Problem that names the field, and says what to write instead.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from typing import Annotated, Any, Final, Generic, TypeVar, cast, get_args, get_type_hints
from urllib.parse import parse_qsl, unquote_to_bytes

import msgspec

from coterie.api.limits import (
    HOLD_WAIT_MS_MAX,
    NAME_BYTES_MAX,
    SESSION_ID_LENGTH_MAX,
    WAIT_MS_MAX,
    WALL_MS_MAX,
)
from coterie.api.schema import durations
from coterie.api.schema.operations import Body, Query
from coterie.gateway.credentials.principals import ANYBODY, Principal
from coterie.gateway.operations import as_sent
from coterie.gateway.replies import JSON, Problem
from coterie.wire import cbor

KEY_LENGTH_MAX: Final = 255
META_BYTES_MAX: Final = 4096
JSON_DEPTH_MAX: Final = 100
# A payload is at most five levels deep in its body, as the data of a task in a batch.
BODY_DEPTH_MAX: Final = JSON_DEPTH_MAX + 5
QUERY_FIELDS_MAX: Final = 16

VALUES_MAX: Final = 100_000
"""In a body. A megabyte can have a million empty arrays, whose creation would stop a node for a second."""

TOO_MANY_VALUES: Final = f"has more than {VALUES_MAX:,} values; send it in several parts"


B = TypeVar("B")


class ParsedRequest(msgspec.Struct, frozen=True, gc=False):
    """A parsed request.

    Attributes:
        path: the decoded names in the path.
        body: an instance of the route's body class.
        query: every parameter of the route, with defaults.
        authorization: the header field, unchecked.
        principal: who sends it.
    """

    path: Mapping[str, str]
    body: Any
    query: Mapping[str, Any]
    authorization: str | None = None
    principal: Principal = ANYBODY


class BodyReader(Generic[B]):
    """Parses the bodies of a route. `query` has the names of its query parameters, for error messages."""

    def __init__(self, kind: type[B], query: Collection[str] = ()):
        self._query = query
        self._kind = kind
        self._decoder = msgspec.json.Decoder(kind)
        # None for a dict.
        self._members: Any = getattr(kind, "__struct_fields__", None)

    def read(self, data: bytes, content_type: str | None) -> B:
        """Parse a body.

        Args:
            data: the whole body; its length was checked.
            content_type: the header field; None if there is none.

        Raises:
            Problem: `unsupported_media_type`, or `bad_request` that names the field.
        """
        if not data:
            # Valid if every field has a default, whatever the content type is.
            data = b"{}"
        elif content_type != JSON and is_cbor(content_type):
            return self._cbor(data)
        elif len(data) > VALUES_MAX and _values_in_json(data) > VALUES_MAX:
            raise bad_request("body", TOO_MANY_VALUES)
        try:
            body: Any = self._decoder.decode(data)
        except msgspec.ValidationError as error:
            raise self._explain(error) from None
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise bad_request("body", f"is not JSON ({error})") from None
        if body and not as_sent.NAMES.isdisjoint(body if self._members is None else self._members):
            as_sent.keep_payloads(body, data)
        return body  # type: ignore[no-any-return]  # `cast` would be a call in each request

    def _cbor(self, data: bytes) -> B:
        if cbor.has_more_values(data, VALUES_MAX):
            raise bad_request("body", TOO_MANY_VALUES)
        try:
            value = cbor.decode_plain(data, max_bytes=len(data), max_depth=BODY_DEPTH_MAX)
        except cbor.WireError as error:
            raise bad_request("body", str(error)) from None
        return self.convert(value)

    def convert(self, value: object) -> B:
        """Convert a decoded body.

        Raises:
            Problem: `bad_request` that names the field.
        """
        try:
            return msgspec.convert(value, self._kind)
        except msgspec.ValidationError as error:
            raise self._explain(error) from None

    def _explain(self, error: msgspec.ValidationError) -> Problem:
        """Return the error with the name of the field first."""
        text = str(error)
        if match := _UNKNOWN.fullmatch(text):
            if _under(match) in self._query:
                return bad_request(
                    _under(match), "is not a field of the body; send it in the query of the URL"
                )
            known = ", ".join(self._fields_at(match["at"] or "")) or "none"
            return bad_request(_under(match), f"is an unknown field; expected one of: {known}")
        if match := _MISSING.fullmatch(text):
            return bad_request(_under(match), "is missing, and required")
        if match := _AT.fullmatch(text):
            what, field = match.groups()
            if what.startswith("Invalid enum value"):
                what += f"; expected one of: {', '.join(self._choices(field))}"
            return bad_request(field.strip(".") or "body", _plain(what))
        return bad_request("body", _plain(text))

    @cached_property
    def _schemas(self) -> tuple[tuple[dict[str, Any], ...], dict[str, Any]]:
        """The schema of the body, and its parts. One request can have a thousand invalid items that need them."""
        return msgspec.json.schema_components([self._kind], ref_template="{name}")

    def _fields_at(self, path: str) -> Iterable[str]:
        """Return the fields of an object in the body, such as the one at `.tasks[0]`."""
        (schema,), parts = self._schemas
        try:
            for step in re.finditer(r"\.(\w+)|\[", path):
                name = step[1]
                schema = parts[schema["$ref"]]["properties"][name] if name else schema["items"]
                kinds = schema.get("anyOf", [schema])
                schema = next(kind for kind in kinds if "$ref" in kind or "items" in kind)
            return cast("Iterable[str]", parts[schema["$ref"]]["properties"])
        except (KeyError, StopIteration):
            return ()  # The name of the unknown field only looks like the path in an error message.

    def _choices(self, field: str) -> list[str]:
        """Return the valid values of a field. Its name has one meaning in the whole body."""
        name = field.rpartition(".")[2]
        _, parts = self._schemas
        kinds = [part["properties"][name] for part in parts.values() if name in part["properties"]]
        return [
            value
            for kind in kinds
            for each in kind.get("anyOf", [kind])
            for value in each.get("enum", ())
        ]


class ListReader(BodyReader[B]):
    """Parses a body with a list of independent items. In the place of an invalid item, the list has its `Problem`."""

    def __init__(self, kind: type[B], member: str):
        super().__init__(kind)
        items, length = get_args(get_type_hints(kind, include_extras=True)[member])
        field: Any = member, Annotated[list[Any], length]
        self._member = member
        self._unchecked = BodyReader[Any](
            msgspec.defstruct("Unchecked", [field], bases=(Body,), frozen=True)
        )
        self._item = BodyReader[Any](*get_args(items))

    def read(self, data: bytes, content_type: str | None) -> B:
        try:
            return super().read(data, content_type)
        except Problem:
            if (fields := self.read_apart(data, content_type)) is None:
                raise
            return self.convert(fields)

    def read_apart(self, data: bytes, content_type: str | None) -> dict[str, Any] | None:
        """Return the fields of JSON with each item read by itself; None if that cannot help.

        One item can make the whole text fail to decode, for example with the number 1e999.
        """
        if is_cbor(content_type) or _values_in_json(data) > VALUES_MAX:
            return None
        try:
            texts = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
            items = msgspec.json.decode(texts.pop(self._member), type=list[msgspec.Raw])
            fields = {name: msgspec.json.decode(text) for name, text in texts.items()}
        except (KeyError, ValueError, msgspec.DecodeError, RecursionError):
            return None
        self._unchecked.convert({self._member: items})  # Their number, before any of them is read.
        read = partial(self._item.read, content_type=JSON)
        return fields | {self._member: [_or_problem(read, bytes(item)) for item in items]}

    def convert(self, value: object) -> B:
        try:
            return super().convert(value)
        except Problem:
            items = getattr(self._unchecked.convert(value), self._member)
        convert = self._item.convert
        checked = [item if type(item) is Problem else _or_problem(convert, item) for item in items]
        return cast("B", cast("Any", self._kind)(checked))


def _or_problem(parse: Callable[[Any], object], item: object) -> object:
    try:
        return parse(item)
    except Problem as problem:
        # Without the traceback, whose frames would make a reference cycle with the request.
        return Problem(problem.code, problem.detail, problem.reason)


def bad_request(field: str, detail: str) -> Problem:
    """Return the problem of a request with an invalid `field`."""
    return Problem("bad_request", f"{field}: {detail}", {"field": field})


def is_cbor(content_type: str | None) -> bool:
    """Return whether a content type is CBOR. The default is JSON.

    Raises:
        Problem: `unsupported_media_type`.
    """
    try:
        return _TYPES[content_type]
    except KeyError:
        pass
    assert content_type is not None  # None is in the table
    essence = content_type.partition(";")[0].strip().lower()
    if essence not in _TYPES:
        # Bytes that are not ASCII were decoded to surrogates, which cannot be encoded again.
        shown = essence[:80].encode("ascii", "replace").decode()
        raise Problem(
            "unsupported_media_type",
            f'Content-Type "{shown}" is not supported; use application/json (with curl: '
            "--json) or application/cbor",
        )
    return _TYPES[essence]


def _values_in_json(data: bytes) -> int:
    """Return the number of values in all arrays and objects; an empty one counts as having one."""
    return sum(map(as_sent.without_strings(data).count, b",[{"))


def wants_cbor(accept: str | None, content_type: str | None) -> bool:
    """Return whether to respond in CBOR: as Accept says, or else in the type of the request.

    If Accept allows neither JSON nor CBOR, the response is JSON.
    """
    if accept is None or accept == "*/*":
        # Nearly every request: compare before parsing.
        if content_type == "application/json":
            return False
        return content_type is not None and _essence(content_type) == "application/cbor"
    if "application/cbor" not in accept:
        return (
            "application/json" not in accept
            and "*/*" in accept
            and content_type is not None
            and _essence(content_type) == "application/cbor"
        )
    weights = {"application/cbor": 0.0, "application/json": 0.0}
    for part in accept.split(","):
        essence, _, parameters = part.partition(";")
        essence = essence.strip().lower()
        if essence in weights:
            match = _WEIGHT.search(parameters)
            weights[essence] = float(match[1]) if match else 1.0
    return weights["application/cbor"] > 0 and (
        weights["application/cbor"] >= weights["application/json"]
    )


def check_name(text: str, field: str) -> str:
    """Return `text` if it is a valid name.

    Raises:
        Problem: empty, over 200 bytes, or with control characters.
    """
    # Nearly every name is short and printable; only others need the exact checks.
    if 0 < len(text) <= NAME_BYTES_MAX // 4 and text.isprintable():
        return text
    if not text:
        raise bad_request(field, "is empty; a name has 1..200 bytes of UTF-8")
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise bad_request(field, "is not UTF-8") from None
    if size > NAME_BYTES_MAX:
        raise bad_request(field, f"has {size} bytes; a name has at most {NAME_BYTES_MAX}")
    if _CONTROL.search(text):
        raise bad_request(field, "contains a control character, which names do not allow")
    return text


def check_session(text: str, field: str = "session") -> str:
    """Return `text` if it can be the id or the secret of a session.

    Raises:
        Problem: empty, over 100 characters, or with control characters.
    """
    if len(text) > SESSION_ID_LENGTH_MAX:
        raise bad_request(field, f"is not a valid session id: {len(text)} characters")
    return check_name(text, field)


def check_id(text: str, field: str) -> int:
    """Return the number of an object in the path, such as a job.

    Raises:
        Problem: `text` is not a number from 1 to 2**62 as the API writes it.
    """
    if _ID.fullmatch(text) and int(text) <= 2**62:
        return int(text)
    raise bad_request(
        field, f'"{text[:40]}" is not a valid id; expected a positive integer such as 17'
    )


def length_ms(value: Any, field: str, least_ms: int, most_ms: int) -> int:
    """Return a duration in milliseconds.

    Raises:
        Problem: `bad_request`: the value is not a duration, or is out of range.
    """
    try:
        return durations.ms_of(value, least_ms=least_ms, most_ms=most_ms)
    except (TypeError, ValueError) as error:
        raise bad_request(field, str(error)) from None


def wall_ms(value: Any, field: str) -> int:
    """Return a point in time in milliseconds since 1970.

    Args:
        value: ISO 8601 text with a zone, or seconds since 1970 as a number or text.

    Raises:
        Problem: `bad_request` for anything else.
    """

    def invalid(problem: str) -> Problem:
        shown = json_text(value, field)[:40].decode(errors="replace")
        return bad_request(field, f"{shown} {problem}")

    try:
        if isinstance(value, str) and not _SECONDS.fullmatch(value):
            # A time without a zone cannot be subtracted: TypeError.
            ms = (datetime.fromisoformat(value) - _EPOCH) // _MILLISECOND
        elif isinstance(value, bool | bytes):
            raise TypeError
        else:
            ms = round(float(value) * 1_000)
    except (TypeError, ValueError, OverflowError):
        raise invalid('is not a time with a zone; write it as "2026-03-01T08:00:00Z"') from None
    if not 0 <= ms <= WALL_MS_MAX:
        raise invalid("is not between 1970 and 9999; a number is seconds since 1970")
    return ms


def wait_ms(request: ParsedRequest) -> int:
    """Return `wait` of the body or the query in milliseconds; by default 0.

    Raises:
        Problem: it is in both, is not a duration, or is over an hour (with `hold`, a year).
    """
    in_body, in_query = request.body.wait, request.query["wait"]
    if in_body is None:
        return in_query or 0
    if in_query is not None:
        raise bad_request("wait", "is in the body and in the query; give it once")
    is_numbered = getattr(request.body, "hold", None) is not None
    return length_ms(in_body, "wait", 0, HOLD_WAIT_MS_MAX if is_numbered else WAIT_MS_MAX)


def poll_ms(body: Any) -> int:
    """Return `poll` of an acquire in milliseconds; by default an hour."""
    return WAIT_MS_MAX if body.poll is None else length_ms(body.poll, "poll", 0, WAIT_MS_MAX)


def meta_json(meta: Mapping[str, Any] | None) -> bytes | None:
    """Return an object as JSON with sorted keys, so that equal objects are equal bytes.

    Raises:
        Problem: it is not valid JSON, nests too deep, or is too long.
    """
    if meta is None:
        return None
    text = json_text(meta, "meta")
    if len(text) > META_BYTES_MAX:
        raise bad_request("meta", f"has {len(text)} bytes as JSON; at most {META_BYTES_MAX}")
    return text


def json_text(value: object, field: str) -> bytes:
    """Return a value as JSON; the bytes are the same for equal values.

    Raises:
        Problem: JSON or CBOR does not support it, or it nests too deep.
    """
    check_plain(value, JSON_DEPTH_MAX, field)
    try:
        return _canonical.encode(value)
    except UnicodeEncodeError:
        raise bad_request(field, "is not UTF-8") from None


def check_key(key: str) -> None:
    """Check an Idempotency-Key.

    Raises:
        Problem: it is empty, too long, or has characters other than visible ASCII.
    """
    if not _KEY.fullmatch(key):
        expected = f"expected 1..{KEY_LENGTH_MAX} visible ASCII characters without spaces"
        raise bad_request("Idempotency-Key", expected)


def parse_query(raw: str) -> list[tuple[str, str]]:
    """Return the decoded names and values in a query string, or raise a Problem."""
    try:
        return parse_qsl(
            raw, keep_blank_values=True, errors="strict", max_num_fields=QUERY_FIELDS_MAX
        )
    except ValueError:
        raise bad_request(
            "query", f"is not UTF-8, or has more than {QUERY_FIELDS_MAX} parameters"
        ) from None


class QueryReader:
    """Parses the query strings of a route."""

    __slots__ = ("_known", "defaults")

    def __init__(self, queries: Iterable[Query]):
        self._known = {query.name: query for query in queries}
        self.defaults: dict[str, Any] = {
            query.name: query.default for query in self._known.values()
        }

    def read(self, raw: str) -> Mapping[str, Any]:
        """Return every parameter of the route, with defaults.

        Args:
            raw: the percent-encoded query string.

        Raises:
            Problem: a parameter is unknown, repeated or invalid.
        """
        return self.read_pairs(parse_query(raw)) if raw else self.defaults

    def read_pairs(self, pairs: list[tuple[str, str]]) -> Mapping[str, Any]:
        """Return every parameter of the route, given decoded names and values; see `read`."""
        if len(pairs) > QUERY_FIELDS_MAX:
            raise bad_request("query", f"has more than {QUERY_FIELDS_MAX} parameters")
        given: dict[str, Any] = {}
        for name, text in pairs:
            query = self._known.get(name)
            if query is None:
                names = ", ".join(self._known) or "none"
                raise bad_request(
                    name[:80], f"is an unknown query parameter; expected one of: {names}"
                )
            if query.is_repeatable:
                given.setdefault(name, []).append(self.parse(name, text))
                continue
            if name in given:
                raise bad_request(name, "is given twice")
            given[name] = self.parse(name, text)
        return self.defaults | given

    def parse(self, name: str, text: str) -> Any:
        """Parse the value of a known parameter.

        Raises:
            Problem: it is invalid.
        """
        try:
            return self._known[name].parse(text)
        except ValueError as error:
            raise bad_request(name, str(error)) from None


class PathReader:
    """Extracts the names from the paths of a route.

    It decodes strictly, unlike the router. Otherwise, two different paths could have the same name.
    """

    __slots__ = ("_positions", "names")

    def __init__(self, path: str):
        self._positions = [
            (index, segment[1:-1])
            for index, segment in enumerate(path.split("/"))
            if segment.startswith("{")
        ]
        self.names = tuple(name for _, name in self._positions)

    def read(self, raw_path: str) -> Mapping[str, str]:
        """Return the decoded names.

        Args:
            raw_path: path of the request line without its query, still percent-encoded.

        Raises:
            Problem: a segment is not percent-encoded UTF-8.
        """
        segments = raw_path.split("/")
        if "%" not in raw_path and raw_path.isascii():
            return {field: segments[index] for index, field in self._positions}
        return {field: path_segment(segments[index], field) for index, field in self._positions}


def path_segment(raw: str, field: str) -> str:
    """Decode a percent-encoded segment of a path.

    Raises:
        Problem: it is not UTF-8, or has a percent sign without two hex digits.
    """
    if _BROKEN_PERCENT.search(raw):
        raise bad_request(field, "has a percent sign without two hex digits; write % as %25")
    try:
        return unquote_to_bytes(raw.encode("utf-8")).decode("utf-8")
    except UnicodeError:
        raise bad_request(field, "is not UTF-8") from None


def check_plain(value: object, depth: int, field: str, *, is_as_sent: bool = False) -> None:
    """Refuse values that JSON would change or CBOR does not support, and deep nesting.

    Args:
        is_as_sent: its text is stored, so its integers can have any size.
    """
    if depth == 0:
        raise bad_request(field, f"nests deeper than {JSON_DEPTH_MAX}")
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise bad_request(field, "has a key that is not text; JSON needs text keys")
            check_plain(item, depth - 1, field, is_as_sent=is_as_sent)
    elif isinstance(value, list):
        for item in value:
            check_plain(item, depth - 1, field, is_as_sent=is_as_sent)
    elif isinstance(value, bytes):
        raise bad_request(field, "contains bytes, which JSON does not support; write them as text")
    elif isinstance(value, int) and not is_as_sent and not -(2**63) <= value < 2**64:
        raise bad_request(field, "contains a number of more than 64 bits; write it as text")
    elif isinstance(value, float) and not math.isfinite(value):
        raise bad_request(field, "contains a number that JSON does not support; write it as text")


def _essence(content_type: str) -> str:
    return content_type.partition(";")[0].strip().lower()


def _plain(text: str) -> str:
    for old, new in (("Expected", "expected"), ("Invalid enum", "invalid"), ("`", "")):
        text = text.replace(old, new)
    return text


def _under(match: re.Match[str]) -> str:
    parent = (match["at"] or "").strip(".")
    return f"{parent}.{match['field']}" if parent else match["field"]


_TYPES: Final[Mapping[str | None, bool]] = {
    None: False,
    "application/json": False,
    "application/cbor": True,
}
_UNKNOWN = re.compile(
    r"Object contains unknown field `(?P<field>.*?)`(?: - at `\$(?P<at>.*)`)?", re.DOTALL
)
_MISSING = re.compile(r"Object missing required field `(?P<field>.*?)`(?: - at `\$(?P<at>.*)`)?")
_AT = re.compile(r"(.*?) - at (?:`key` in )?`\$(.*)`", re.DOTALL)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_SECONDS = re.compile(r"[0-9]{1,12}(?:\.[0-9]{1,9})?")
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_KEY = re.compile(r"[!-~]{1,255}")
_ID = re.compile(r"[1-9][0-9]{0,18}")
_WEIGHT = re.compile(r"\bq\s*=\s*(0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?)\b")
_BROKEN_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")
_canonical: Final = msgspec.json.Encoder(order="deterministic")
