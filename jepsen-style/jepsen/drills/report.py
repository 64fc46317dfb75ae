"""The results of drills: a table, and a chart of each run."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from html import escape
from itertools import pairwise
from typing import Final

from jepsen.drills.checks import CHECKS, Record, failures

HEAD: Final = (
    "incident",
    "warning after",
    "alert after",
    "recovery after",
    "all clear after",
    *CHECKS,
)
_SUMMARY_HEAD: Final = ("incident", "warning", "all clear", "result")

_WIDTH, _LEFT, _RIGHT, _TOP, _ROW = 760, 76, 744, 52, 22
_BINS_MAX: Final = 120
_RATE_SHOWN_MAX: Final = 2
_RESOURCES: Final = {
    "memory": "main process, MiB",
    "processes": "processes",
    "total memory": "their memory, MiB",
    "total descriptors": "their descriptors",
}


def duration(seconds: float | None) -> str:
    """Return a time for the table."""
    if seconds is None or math.isinf(seconds):
        return "-" if seconds is None else "never"
    if seconds < 0:
        return "in advance"
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7_200 else f"{seconds / 3_600:.0f} h"


def row(record: Record) -> list[str]:
    """Return the cells for `HEAD`."""
    exempt = {*record.exemptions, *([] if record.transcript else ["says why"])}
    verdicts = [
        "FAILED" if why else "-" if check in exempt else "yes"
        for check, why in failures(record).items()
    ]
    return [
        record.incident,
        *map(duration, (record.warning_s, record.alert_s, record.recovery_s, record.clear_s)),
        *verdicts,
    ]


def summary(record: Record) -> list[str]:
    """Return the cells of the shorter table in the manual, which names only the failed checks."""
    failed = ", ".join(f'"{check}"' for check, why in failures(record).items() if why)
    return [
        record.incident,
        duration(record.warning_s),
        duration(record.clear_s),
        f"**fails {failed}**" if failed else "passes",
    ]


def details(record: Record) -> Iterator[str]:
    """Yield the failures, the exemptions, and what the operator has seen and done."""
    yield from (
        f"FAILED {check}: {why}" for check, reasons in failures(record).items() for why in reasons
    )
    yield from (f'"{check}" does not apply: {why}' for check, why in record.exemptions.items())
    yield from (*record.transcript, *record.figures)
    if record.errors:
        yield f"failed calls: {', '.join(f'{error} ({count})' for error, count in record.errors.items())}"


def markdown(rows: Sequence[Sequence[str]]) -> str:
    """Return the table for the manual, with rows from `summary`."""
    lines = (_SUMMARY_HEAD, ["---"] * len(_SUMMARY_HEAD), *rows)
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def page(records: Sequence[Record]) -> str:
    """Return the whole report as HTML."""
    parts = [
        "<!doctype html><meta charset=utf-8><title>Drills</title><style>body{font:15px sans-serif;max-width:64em;margin:2em auto}",
        "td,th{padding:.2em .6em;text-align:left}pre{white-space:pre-wrap}</style><h1>Drills</h1><table>",
        f"<tr><th>{'<th>'.join(HEAD)}",
        *(f"<tr><td>{'<td>'.join(map(escape, row(record)))}" for record in records),
        "</table>",
    ]
    for record in records:
        parts += (
            f"<h2>{record.name}</h2>",
            chart(record),
            usage_chart(record) if record.usage else "",
            "<pre>",
            *map(escape, details(record)),
            "</pre>",
        )
    return "\n".join(parts)


def chart(record: Record) -> str:
    """Return an SVG with the finished work of each kind over time, up to twice its normal rate."""
    bottom = _TOP + _ROW * len(record.finished)

    def x(at: float) -> float:
        return round(_LEFT + (_RIGHT - _LEFT) * at / record.length, 1)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" viewBox="0 0 {_WIDTH} {bottom + 26}" font-family="sans-serif" font-size="11" fill="#1f2933">',
        '<rect width="100%" height="100%" rx="6" fill="#fff"/>',
        f'<text x="12" y="20" font-size="13" font-weight="bold">{escape(record.incident)}</text>',
        '<text x="12" y="40">Finished work; the cause is shaded</text>',
        f'<path d="M{x(record.began)} {_TOP}H{x(record.ended) + 1}V{bottom}H{x(record.began)}" fill="#fde3e0"/>',
    ]
    for number, kind in enumerate(record.finished, 1):
        base = _TOP + _ROW * number
        steps = "".join(
            f"V{base - round((_ROW - 2) * rate / _RATE_SHOWN_MAX)}H{x(end)}"
            for end, rate in _rates(record, kind)
        )
        parts.append(f'<text x="{_LEFT - 6}" y="{base - 2}" text-anchor="end">{kind}</text>')
        parts.append(f'<path d="M{_LEFT} {base}{steps}V{base}" fill="#5b8db8"/>')
    marks = (
        ("warning", "#b45309", record.began, record.warning_s),
        ("alert", "#b91c1c", record.began, record.alert_s),
        ("recovery", "#15803d", record.ended, record.recovery_s),
    )
    for number, (label, color, since, after_s) in enumerate(marks):
        if after_s is not None:
            parts.append(
                f'<text x="{360 + 130 * number}" y="40" fill="{color}">▎{label}: {duration(after_s)}</text>'
            )
            parts.append(
                f'<path d="M{x(min(since + after_s, record.length))} {_TOP - 4}V{bottom + 4}" stroke="{color}" stroke-width="1.5"/>'
            )
    tick_s = next(
        step
        for step in (60, 120, 300, 600, 1_800, 3_600, 7_200, 21_600)
        if record.length < 10 * step
    )
    unit, unit_s = ("min", 60) if tick_s < 3_600 else ("h", 3_600)
    for at in range(0, int(record.length), tick_s):
        parts.append(
            f'<text x="{x(at)}" y="{bottom + 17}" text-anchor="middle">{at // unit_s} {unit}</text>'
        )
    return "\n".join((*parts, "</svg>", ""))


def usage_chart(record: Record) -> str:
    """Return an SVG with a row for each program, and a plot of each of its resources. Each plot begins at zero.

    A node forks to write a snapshot. The sum then counts the pages twice that both processes share.
    """
    width, height, left = 156, 44, 132
    bottom = _TOP + height * len(record.usage)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" viewBox="0 0 {_WIDTH} {bottom + 8}" font-family="sans-serif" font-size="11" fill="#1f2933">',
        '<rect width="100%" height="100%" rx="6" fill="#fff"/>',
        f'<text x="12" y="20" font-size="13" font-weight="bold">Resources during {(record.ended - record.began) / 60:.0f} minutes; each plot shows its maximum</text>',
        *(
            f'<text x="{left + width * column}" y="44">{title}</text>'
            for column, title in enumerate(_RESOURCES.values())
        ),
    ]
    for number, (program, series) in enumerate(record.usage.items(), 1):
        base = _TOP + height * number - 4
        parts.append(
            f'<text x="{left - 8}" y="{base - 12}" text-anchor="end">{escape(program)}</text>'
        )
        for column, resource in enumerate(_RESOURCES):
            if samples := series.get(resource):
                x, top = left + width * column, max(value for _, value in samples)
                peaks = _peaks(samples, record.began, record.ended)
                steps = "".join(
                    f"V{base - (height - 8) * peak / (top or 1):.0f}h1" for peak in peaks
                )
                parts.append(f'<path d="M{x} {base}{steps}V{base}" fill="#5b8db8"/>')
                parts.append(
                    f'<text x="{x + _BINS_MAX + 4}" y="{base - height + 17}">{top:.0f}</text>'
                )
    return "\n".join((*parts, "</svg>", ""))


def _peaks(samples: Sequence[tuple[float, float]], begin: float, end: float) -> Iterator[float]:
    """Yield the largest sample of each bin. A bin without one repeats the last sample."""
    times = [at for at, _ in samples]
    edges = [
        bisect_left(times, begin + (end - begin) * number / _BINS_MAX)
        for number in range(_BINS_MAX + 1)
    ]
    for first, last in pairwise(edges):
        yield max(
            (value for _, value in samples[first:last]), default=samples[max(first - 1, 0)][1]
        )


def _rates(record: Record, kind: str) -> Iterator[tuple[float, float]]:
    """Yield the end of each bin, and its rate as a multiple of the normal one."""
    times, period_s = record.finished[kind], record.periods_s[kind]
    # Whole periods, with the edges between two pieces, so that steady work is a flat line.
    pieces = math.ceil(max(record.length / _BINS_MAX, 5) / period_s)
    first = (times[0] if times else 0) - period_s / 2
    edges = [
        first + number * pieces * period_s
        for number in range(int((record.length - first) / period_s / pieces) + 1)
    ]
    for begin, end in pairwise(edges):
        yield (
            end,
            min((bisect_left(times, end) - bisect_left(times, begin)) / pieces, _RATE_SHOWN_MAX),
        )
