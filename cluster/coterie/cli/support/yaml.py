"""Write JSON values as block YAML.

A string is written without quotes only if every parser of YAML 1.1 and 1.2 reads it as a string.
All other strings are quoted as in JSON, which is valid YAML.
Standard: YAML 1.2.2, sections 5.7 (escapes) and 10.3 (core schema).
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence

_PLAIN = re.compile(r"[A-Za-z][A-Za-z0-9_./@-]*(?: [A-Za-z0-9_./@-]+)*\Z")
# Words that some parsers read as true, false, null or a number.
_RESERVED = frozenset({"y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf"})


def emit(value: object) -> str:
    """Return a JSON value as a YAML document without a final newline."""
    if isinstance(value, Mapping | list | tuple) and value:
        return "\n".join(_lines(value))
    return _scalar(value)


def _lines(value: Mapping[str, object] | Sequence[object]) -> Iterator[str]:
    if isinstance(value, Mapping):
        for key, item in value.items():
            if not _is_nested(item):
                yield f"{_scalar(key)}: {_scalar(item)}"
                continue
            yield f"{_scalar(key)}:"
            # A list is not indented: its dashes are enough.
            margin = "  " if isinstance(item, Mapping) else ""
            yield from (margin + line for line in _lines(item))  # type: ignore[arg-type]
        return
    for item in value:
        if not _is_nested(item):
            yield f"- {_scalar(item)}"
            continue
        first, *rest = _lines(item)  # type: ignore[arg-type]  # nested means one of the two
        yield f"- {first}"
        yield from (f"  {line}" for line in rest)


def _is_nested(item: object) -> bool:
    return isinstance(item, Mapping | list | tuple) and bool(item)


def _scalar(value: object) -> str:
    if isinstance(value, str) and _PLAIN.match(value) and value.lower() not in _RESERVED:
        return value
    # YAML does not allow DEL and the C1 characters, and U+2028 ends a line in YAML 1.1.
    text = json.dumps(value, ensure_ascii=False)
    return re.sub(
        r"[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]", lambda at: f"\\u{ord(at[0]):04x}", text
    )
