"""Compare the output of an example with its documentation.

`…` matches anything, including several lines. Ids, signed passes, durations, column widths and
numbers with several digits may differ, because they change with each run.
"""

from __future__ import annotations

import re

_FIFO_TICKET = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){2}(?:-[0-9a-f]{4}-[0-9a-f]{12})?"
# In this order: longer and more specific patterns first.
_WORDS = re.compile(
    rf"(?P<ticket>\b{_FIFO_TICKET}\b)"
    r"|(?P<word>eyJ[\w-]+\.[\w-]+\.[\w-]+|\b[0-9a-f]{32}\b|\b[0-9a-f]+-[0-9a-f]{16}\b|\b[0-9a-f]{16}\b)"
    r"|(?P<duration>(?<![\w.])(?:\d+(?:\.\d)?(?:ms|[smhd]))+\b)"
    r"|(?P<dots>…)|(?P<digit>(?<!\d)\d(?!\d))|(?P<number>\d{2,})|(?P<blank>[ \t]+)"
)
_MEANS = {
    "ticket": _FIFO_TICKET,
    "word": r"(?:eyJ[\w-]+\.[\w-]+\.[\w-]+|[0-9a-f]{32}|[0-9a-f]+-[0-9a-f]{16}|[0-9a-f]{16})",
    "duration": r"(?:\d+(?:\.\d)?(?:ms|[smhd]))+",
    "dots": ".*",
    "number": r"\d+",
    "blank": r"[ \t]+",
}


def is_shown(shown: str, printed: str) -> bool:
    """Return whether the output matches the documentation."""
    return re.fullmatch(_pattern(_lines(shown)), _lines(printed), re.DOTALL) is not None


def _pattern(shown: str) -> str:
    parts = []
    at = 0
    for found in _WORDS.finditer(shown):
        parts.append(re.escape(shown[at : found.start()]))
        kind = found.lastgroup
        assert kind is not None
        parts.append(rf"(?:{found[0]}|\d{{2,}})" if kind == "digit" else _MEANS[kind])
        at = found.end()
    return "".join((*parts, re.escape(shown[at:])))


def _lines(text: str) -> str:
    return "\n".join(line.rstrip() for line in text.strip().splitlines())
