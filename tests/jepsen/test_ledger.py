"""Each rule of the long run's ledger can fail."""

from __future__ import annotations

from pathlib import Path

import pytest

from jepsen.drills.fleet import jobs
from jepsen.drills.fleet.ledger import Job, Ledger

A, B = (Job(label=label, group="ann", put="committed") for label in "ab")


def ledger_of(folder: Path, puts: list[Job], lines: str) -> Ledger:
    """Return a ledger with lines of the form `PID EVENT LABEL ATTEMPT`, separated by commas."""
    ledger = Ledger(folder / "ledger.txt")
    ledger.jobs += puts
    ledger.file.write_text("".join(f"0 {line}\n" for line in lines.split(", ") if line))
    ledger.read()
    return ledger


@pytest.mark.parametrize(
    ("puts", "lines", "violation"),
    [
        ([A, B], "1 begin a 1, 1 done a 1, 2 begin b 1, 2 done b 1", None),
        ([A], "", "a was committed, but is not done"),
        ([A], "1 begin a 1, 1 step a 1", "a was committed, but is not done"),
        ([Job(label="a", kind="hang", put="committed")], "1 begin a 1", "is not done"),
        ([Job(label="a", kind="broken", put="committed")], "1 begin a 1", None),
        ([Job(label="a", kind="broken", put="committed")], "", "is not done"),
        ([Job(label="a", kind="cancelled", put="committed")], "1 begin a 1", "is not done"),
        ([Job(label="a", kind="cancelled", put="committed", is_cancelled=True)], "", None),
        ([Job(label="a", put="unknown")], "", None),
        ([Job(label="a", put="unknown")], "1 begin a 1, 1 done a 1", None),
        ([Job(label="a", put="refused")], "1 begin a 1", "a ran after a refusal"),
        ([Job(label="a", kind="cancelled", is_cancelled=True)], "1 begin a 1", None),
        ([Job(label="a", is_cancelled=True)], "1 begin a 1, 1 done a 1", "after a cancel"),
        # The order of a group.
        ([A, B], "2 begin b 1, 2 done b 1, 1 begin a 1, 1 done a 1", "a began after b"),
        (
            [A, B],
            "1 begin a 1, 2 begin b 1, 2 done b 1, 1 begin a 2, 1 done a 2",
            "a began after b",
        ),
        # Overlaps: of one job, of a group, of a schedule, and in one process.
        ([A], "1 begin a 1, 1 step a 1, 2 begin a 2, 2 done a 2", None),
        ([A], "1 begin a 1, 2 begin a 2, 2 done a 2, 1 step a 1", "while a ran until line 4"),
        ([A, B], "1 begin a 1, 2 begin b 1, 1 done a 1, 2 done b 1", "b began in line 2, while a"),
        ([], "1 begin poll@10 1, 2 begin poll@20 1, 1 done poll@10 1", "while poll@10 ran"),
        ([], "1 begin poll@10 1, 2 begin report@10 1, 1 done poll@10 1", None),
        ([A], "1 begin a 1, 1 begin a 2, 1 done a 1", "while a ran"),
        # Only a run that was frozen may overlap, and it must stop afterwards.
        ([A], "1 begin a 1, 2 begin a 2, 2 done a 2, 1 frozen - 0, 1 step a 1", None),
        ([A], "1 begin a 1, 2 begin a 2, 2 done a 2, 3 frozen - 0, 1 step a 1", "while a ran"),
        ([A], "1 frozen - 0, 1 begin a 1, 2 begin a 2, 2 done a 2, 1 step a 1", "while a ran"),
        ([A], "1 begin a 1, 2 begin a 2, 2 done a 2, 1 frozen - 0" + ", 1 step a 1" * 6, "while a"),
        ([A], "1 begin a 1, 2 begin a 2, 1 step a 1, 1 frozen - 0, 2 done a 2", "while a ran"),
    ],
)
def test_a_ledger_is_judged(
    tmp_path: Path, puts: list[Job], lines: str, violation: str | None
) -> None:
    found = [*ledger_of(tmp_path, puts, lines).violations()]
    assert [violation in text for text in found] == [True] if violation else not found


def test_repeats_and_overlaps_are_counted(tmp_path: Path) -> None:
    flaky = Job(label="c", kind="flaky", put="committed")
    lines = (
        "1 begin a 1, 2 begin a 2, 2 done a 2, 1 frozen - 0, 1 done a 1, 2 begin c 1, 2 begin c 2"
    )
    assert [*ledger_of(tmp_path, [A, flaky], lines).figures()][2:] == [
        "repeats: 1 jobs without a fault of their own ran again; 1 jobs completed their work twice",
        "overlaps: 1 runs in a frozen process, 0 others",
    ]


def test_the_lines_of_a_job_are_read_when_they_are_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = ledger_of(tmp_path, [A, B], "")
    monkeypatch.setenv("FLEET_LEDGER", str(ledger.file))
    jobs.work("a", "plain", seconds=0, attempt=1)
    for text, unfinished in ("0 1 begin b 1\n0 1 done b", ["b"]), (" 1\n", []):
        with ledger.file.open("a") as file:
            file.write(text)
        ledger.read()
        assert ledger.unfinished() == unfinished
