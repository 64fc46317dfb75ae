"""Saved results: one file for each benchmark, so that those of separate runs can be combined."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import Any

import msgspec

from benchmarks import figures

FOLDER = Path(__file__).parent / "results"


class Ratio(msgspec.Struct, frozen=True, kw_only=True):
    """A value of Coterie and of the system `beside` it, for each round."""

    title: str
    beside: str
    lower_is_better: bool = False
    ours: list[float]
    theirs: list[float]

    @property
    def rounds(self) -> list[float]:
        """Return the ratio within each round."""
        return [ours / theirs for ours, theirs in zip(self.ours, self.theirs, strict=True)]


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one benchmark.

    Attributes:
        machine: see `figures.machine`.
        variations: the options that change the conditions of a measurement, such as `--delay`.
        text: its report in Markdown, without the ratios.
        values: all single measurements.
    """

    machine: dict[str, Any]
    variations: list[str]
    rounds: int
    seconds: float
    text: str
    ratios: list[Ratio]
    values: Any

    def save(self, folder: Path, name: str) -> None:
        """Replace the result of a benchmark."""
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{name}.json").write_bytes(msgspec.json.format(msgspec.json.encode(self)))


def read(folder: Path, names: Iterable[str]) -> dict[str, Result]:
    """Return the results of those benchmarks that have one."""
    return {
        name: msgspec.json.decode(file.read_bytes(), type=Result)
        for name in names
        if (file := folder / f"{name}.json").exists()
    }


def table(ratios: Iterable[Ratio]) -> str:
    """Return the table of the ratios, with the medians of both sides."""
    rows = [
        (
            ratio.title,
            ratio.beside,
            *(_number(median(side)) for side in (ratio.ours, ratio.theirs)),
            figures.spread(ratio.rounds),
            "lower" if ratio.lower_is_better else "higher",
        )
        for ratio in ratios
    ]
    return figures.table(("", "beside", "Coterie", "the other", "ratio (range)", "better is"), rows)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"
