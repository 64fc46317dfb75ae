"""Draw ratios as an SVG image with a logarithmic axis."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from html import escape
from itertools import groupby
from statistics import median

from benchmarks.results import Ratio

WIDTH, MARGIN, LINE = 880, 16, 22
BESIDE_X, PLOT_LEFT, PLOT_RIGHT = 396, 560, 810

# The image has its own background, because the theme of a page can differ from that of the browser.
_STYLE = """
svg { --paper: #fff; --ink: #1f2328; --grid: #d1d9e0; --ahead: #0969da; --behind: #bc4c00 }
@media (prefers-color-scheme: dark) {
  svg { --paper: #0d1117; --ink: #e6edf3; --grid: #3d444d; --ahead: #58a6ff; --behind: #f0883e }
}
svg { font: 13px system-ui, sans-serif; color: var(--ink); fill: currentColor }
rect { fill: var(--paper) }
line { stroke: currentColor }
.grid { color: var(--grid) }
.ahead, .behind { fill: currentColor; stroke-width: 2 }
.ahead { color: var(--ahead) }
.behind { color: var(--behind) }
.head { font-weight: 600 }
.note { font-size: 11px }
.tick { font-size: 11px; text-anchor: middle }
.value { font-weight: 600; text-anchor: end }
"""
_LEGEND = (
    "Coterie divided by the other system in the same round: median and range. "
    "Blue dot: Coterie is ahead. Orange diamond: it is behind."
)


def draw(ratios: Sequence[Ratio], notes: Sequence[str]) -> str:
    """Return the image: first the ratios for which higher is better, then the others.

    Neighbouring rows with the same title show it once.
    """
    powers = [math.log2(value) for ratio in ratios for value in ratio.rounds]
    first, last = math.floor(min(-1, *powers)), math.ceil(max(1, *powers))
    ticks = [2.0**power for power in range(first, last + 1)]

    def x_of(value: float) -> int:
        share = (math.log2(value) - first) / (last - first)
        return round(PLOT_LEFT + share * (PLOT_RIGHT - PLOT_LEFT))

    shapes, y = [], LINE + 4
    for lower_is_better, head in ((False, "Higher is better"), (True, "Lower is better")):
        if rows := [ratio for ratio in ratios if ratio.lower_is_better == lower_is_better]:
            shapes += [_text(MARGIN, y, head, "head"), _text(BESIDE_X, y, "beside", "head")]
            shapes += _axis(ticks, x_of, y, len(rows))
            for title, same in groupby(rows, lambda ratio: ratio.title):
                shapes.append(_text(MARGIN, y + LINE, title, "title"))
                for ratio in same:
                    y += LINE
                    shapes += _row(ratio, x_of, y)
            y += LINE + 12
    shapes += [_text(MARGIN, y + 16 * i, note, "note") for i, note in enumerate((_LEGEND, *notes))]
    height = y + 16 * len(notes) + MARGIN
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size}>\n<style>{_STYLE}</style>'
    return "\n".join((start, '<rect width="100%" height="100%" rx="6"/>', *shapes, "</svg>\n"))


def _axis(ticks: Sequence[float], x_of: Callable[[float], int], y: int, rows: int) -> Iterator[str]:
    for tick in ticks:
        x, style = x_of(tick), "one" if tick == 1 else "grid"
        yield _text(x, y, f"{tick:g}" if tick >= 1 else f"1/{1 / tick:g}", "tick")
        yield f'<line class="{style}" x1="{x}" x2="{x}" y1="{y + 6}" y2="{y + 6 + rows * LINE}"/>'


def _row(ratio: Ratio, x_of: Callable[[float], int], y: int) -> Iterator[str]:
    value = median(ratio.rounds)
    is_behind = value > 1 if ratio.lower_is_better else value < 1
    left, x, right, middle = x_of(min(ratio.rounds)), x_of(value), x_of(max(ratio.rounds)), y - 4
    yield _text(BESIDE_X, y, ratio.beside, "title")
    yield f'<g class="{"behind" if is_behind else "ahead"}">'
    yield f'<line x1="{left}" x2="{right}" y1="{middle}" y2="{middle}"/>'
    if is_behind:
        yield f'<path d="M{x} {middle - 6}l6 6-6 6-6-6z"/>'
    else:
        yield f'<circle cx="{x}" cy="{middle}" r="4.5"/>'
    yield _text(WIDTH - MARGIN, y, f"{value:.2f}", "value") + "</g>"


def _text(x: int, y: int, text: str, style: str) -> str:
    return f'<text class="{style}" x="{x}" y="{y}">{escape(text)}</text>'
