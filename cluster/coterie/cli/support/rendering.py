"""Render responses as text: tables for terminals, tab-separated lines for pipes, JSON and YAML.

The names of our own fields say how to show them: `age_ms` is a duration. The values of `USER_FIELDS` can have any
names and any shape. So `_flat` never looks into them, and `user_text` turns them into text before they become a cell.
"""

from __future__ import annotations

import base64
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Any

import click

from coterie.api.limits import ERROR_MESSAGE_LENGTH_MAX
from coterie.api.schema.durations import roughly
from coterie.api.schema.fields import printable
from coterie.cli.support import exact_json

FORMATS = ("table", "json", "yaml", "name")
TIMESTAMP_FIELDS = re.compile(r"((\w+_)?at|expires|next_run|since|start)_ms")
"""Fields that are milliseconds since 1970; all others that end in `_ms` are durations."""
PAYLOAD_FIELDS = frozenset(["body", "data", "result"])
"""Fields with text, JSON, or bytes as `{"base64": "…"}`."""
USER_FIELDS = PAYLOAD_FIELDS | {"labels", "meta"}
CELL_WIDTH_MAX = 60
FIELD_WIDTH_MAX = ERROR_MESSAGE_LENGTH_MAX
WORD_WIDTH_MAX = 36
"""Words up to this length, such as the id of a session, are never split."""


def format_of(output: str | None) -> str:
    """Return the format given by `-o`; by default `table` in a terminal, `lines` in a pipe."""
    if output is not None:
        return output
    return "table" if sys.stdout.isatty() else "lines"


def dump(value: object, output: str) -> str:
    """Return a value as JSON or YAML."""
    if output == "yaml":
        from coterie.cli.support import yaml

        return yaml.emit(value)
    return without_controls(exact_json.dumps(value, indent=2))


def without_controls(json: str) -> str:
    """Escape the control characters that JSON allows in a string. A terminal would obey some of them."""
    return re.sub("[\x7f-\x9f]", lambda found: f"\\u{ord(found[0]):04x}", json)


def echo(output: str | None, value: object, *, name: object, text: str) -> None:
    """Print a result: `value` as JSON or YAML, `name` for `-o name`, and otherwise `text`."""
    if output in {"json", "yaml"}:
        text = dump(value, output)
    click.echo(name if output == "name" else text)


def styled(text: str, **style: Any) -> str:
    """Style a text for a terminal, unless NO_COLOR is set (https://no-color.org)."""
    return click.style(text, **style) if sys.stdout.isatty() and not os.getenv("NO_COLOR") else text


def table(head: Iterable[str], rows: Iterable[Sequence[object]]) -> str:
    """Return aligned columns below a bold heading; None is shown as a dash.

    Cells are wrapped to fit the terminal. If that is not enough, each row becomes a list of fields.
    """
    names = tuple(head)
    body = [tuple("-" if cell is None else str(cell) for cell in row) for row in rows]
    widths = _column_widths(list(zip(names, *body, strict=True)))
    if widths is None:
        return "\n\n".join(_fields(list(zip(names, row, strict=True))) for row in body)
    first, *rest = (_row(row, widths) for row in (names, *body))
    return "\n".join((styled(first, bold=True), *rest))


def terminal_width() -> int:
    """Return the number of columns; unlimited in a pipe, where a row stays one line for grep."""
    return shutil.get_terminal_size((sys.maxsize, 0)).columns


def _column_widths(columns: Sequence[Sequence[str]]) -> list[int] | None:
    """Narrow the widest columns until the table fits; return None if it cannot."""
    widths = [max(map(len, column)) for column in columns]
    excess = sum(widths) + 2 * (len(widths) - 1) - terminal_width()
    if excess <= 0 or len(columns[0]) == 1:
        return widths
    words = (max(map(len, " ".join(column).split()), default=1) for column in columns)
    least = [min(length, WORD_WIDTH_MAX) for length in words]
    for _ in range(excess):
        wide = [at for at, width in enumerate(widths) if width > least[at]]
        if not wide:
            return None
        widths[max(wide, key=lambda at: widths[at] - least[at])] -= 1
    return widths


def _wrapped(text: str, width: int) -> list[str]:
    return [text] if len(text) <= width else textwrap.wrap(text, width, break_on_hyphens=False)


def _row(cells: Sequence[str], widths: Sequence[int]) -> str:
    lines = zip_longest(*map(_wrapped, cells, widths), fillvalue="")
    return "\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)


def _fields(fields: Sequence[tuple[str, str]]) -> str:
    """Return the values beside their bold names."""
    indent = max((len(name) for name, _ in fields), default=0) + 3
    width = max(terminal_width() - indent, WORD_WIDTH_MAX)
    return "\n".join(
        styled(f"{name}:".ljust(indent - 2) if name else " " * (indent - 2), bold=True)
        + "  "
        + ("\n" + " " * indent).join(_wrapped(text, width))
        for name, text in fields
    )


def rows(items: Iterable[Mapping[str, Any]], columns: Sequence[str], output: str) -> str:
    """Return one line for each item.

    Args:
        columns: see `field_of`.
        output: `table` or `lines`; lines are neither shortened nor converted.
    """
    if output == "lines":
        cells = [[_exact_cell(name, field_of(item, name)) for name in columns] for item in items]
        return "\n".join("\t".join(line) for line in cells)
    cells = [[cell_of(name, field_of(item, name)) for name in columns] for item in items]
    return table(map(heading_of, columns), cells)


def detail(item: Mapping[str, Any], output: str) -> str:
    """Return all fields of one item; lists of objects and a traceback are below the other fields."""
    item = dict(item)
    text = item.pop("traceback", None) or ""
    traceback = [cell(line.expandtabs(4), sys.maxsize) for line in text.splitlines()]
    lists = {key: value for key, value in item.items() if _is_list_of_objects(key, value)}
    fields = list(_texts({key: value for key, value in item.items() if key not in lists}, output))
    if output == "lines":
        lines = list(map("\t".join, fields))
        for key, objects in lists.items():
            lines += ("\t".join((key, *map("=".join, _texts(each, output)))) for each in objects)
        return "\n".join(lines + [f"traceback\t{line}" for line in traceback])
    parts = [_fields(fields)]
    for key, objects in lists.items():
        flat = [field for each in objects for field in _flat(each)]
        used = {name for name, value in flat if value not in (None, [], {})}
        columns = [name for name in dict(flat) if name in used]
        parts.append(f"{styled(f'{key}:', bold=True)}\n{rows(objects, columns, output)}")
    if traceback:
        parts.append("\n".join([styled("traceback:", bold=True), *traceback]))
    return "\n\n".join(part for part in parts if part)


def field_of(item: Mapping[str, Any], column: str) -> object:
    """Return a field by its dotted name, or None; for `name#`, return the length of a list."""
    value: Any = item
    for part in column.removesuffix("#").split("."):
        value = value.get(part) if isinstance(value, Mapping) else None
    return len(value or ()) if column.endswith("#") else value


def heading_of(column: str) -> str:
    """Return the heading of a column: `held_for_ms` → `HELD FOR`."""
    words = _without_unit(column.removesuffix("#")).replace(".", " ").replace("_", " ")
    return words.upper()


def cell_of(column: str, value: object, width: int = CELL_WIDTH_MAX) -> str:
    """Return a field as text for people: `29m` instead of milliseconds, and UTF-8 instead of base64."""
    if _is_of_user(column):
        return cell(user_text(column, value), width)
    if isinstance(value, int) and _without_unit(column) != column:
        if TIMESTAMP_FIELDS.fullmatch(column.rpartition(".")[2]):
            return f"{datetime.fromtimestamp(value // 1_000, UTC):%Y-%m-%d %H:%M:%SZ}"
        return roughly(value)
    return cell(value, width)


def _exact_cell(column: str, value: object) -> str:
    """Return a field as text for programs."""
    if _is_of_user(column):
        value = user_text(column, value, decodes=False)
    return cell(value, sys.maxsize)


def user_text(field: str, value: Any, *, decodes: bool = True) -> str | None:
    """Return the value of one of the `USER_FIELDS` as its text, as `base64:…`, or as JSON; None if it is absent.

    Args:
        decodes: return bytes as text if they are UTF-8.
    """
    if _is_bytes(field, value):
        if decodes:
            with suppress(UnicodeDecodeError):
                return base64.b64decode(value["base64"]).decode()
        return f"base64:{value['base64']}"
    is_absent = value is None or (value == {} and not _is_payload(field))
    return None if is_absent else _text_or_json(value)


def cell(value: object, width: int = CELL_WIDTH_MAX) -> str:
    """Return a value as one line without control characters."""
    if value is None or value in ([], {}):
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list) and all(isinstance(each, str | int) for each in value):
        value = ",".join(map(str, value))
    text = printable(_text_or_json(value))
    return text if len(text) <= width else f"{text[: width - 1]}…"


def _text_or_json(value: object) -> str:
    return value if isinstance(value, str) else exact_json.dumps(value)


def _without_unit(name: str) -> str:
    return name.removesuffix("_ago").removesuffix("_ms")


def _texts(item: Mapping[str, Any], output: str) -> Iterable[tuple[str, str]]:
    """Yield the name and the text of each field. Each member of a user's object gets its own line."""
    for name, value in _flat(item):
        if isinstance(value, Mapping) and value and not _is_bytes(name, value):
            width = sys.maxsize if output == "lines" else FIELD_WIDTH_MAX
            yield from ((printable(key), cell(text, width)) for key, text in _members(name, value))
        elif output == "lines":
            yield name, _exact_cell(name, value)
        else:
            yield _without_unit(name), cell_of(name, value, FIELD_WIDTH_MAX)


def _flat(item: Mapping[str, Any], prefix: str = "") -> Iterable[tuple[str, object]]:
    """Yield the fields of our own nested objects with dotted names."""
    for key, value in item.items():
        if isinstance(value, Mapping) and value and not _is_of_user(key):
            yield from _flat(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value


def _members(name: str, value: object) -> Iterable[tuple[str, str]]:
    """Yield the members of a user's nested objects with dotted names, as text."""
    if isinstance(value, Mapping) and value:
        for key, each in value.items():
            yield from _members(f"{name}.{key}", each)
    else:
        yield name, _text_or_json(value)


def _is_of_user(field: str) -> bool:
    return field.rpartition(".")[2] in USER_FIELDS


def _is_payload(field: str) -> bool:
    return field.rpartition(".")[2] in PAYLOAD_FIELDS


def _is_bytes(field: str, value: object) -> bool:
    return _is_payload(field) and isinstance(value, Mapping) and value.keys() == {"base64"}


def _is_list_of_objects(field: str, value: object) -> bool:
    """Return whether a field is a list of our own objects."""
    if _is_of_user(field):
        return False
    return isinstance(value, list) and bool(value) and isinstance(value[0], Mapping)
