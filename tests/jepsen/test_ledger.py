"""Each rule of the long run's ledger can fail."""

from __future__ import annotations

from pathlib import Path

import pytest

from jepsen.drills.fleet import jobs
from jepsen.drills.fleet.ledger import Job, Ledger

A, B = (Job(label=label, group="ann", put="committed") for label in "ab")


FROZEN = "1 fault stop 0, 100s, 2 begin a 2, 2 done a 2, 1 repaired stop 0, 1 thawed - 0"
CUT = "1 fault cut 0, {}s, 2 begin a 2, 2 done a 2, 1 repaired cut 0"
CANCELLED = "1 begin a 1, 0 cancelled a 0"


def ledger_of(folder: Path, puts: list[Job], lines: str, application: str = "go") -> Ledger:
    """Return a ledger with lines of the form `PID EVENT LABEL ATTEMPT`, separated by commas.

    Each process is a worker of its own. An item such as `60s` lets time pass.
    """
    ledger, now = Ledger(folder / "ledger.txt"), 0
    ledger.jobs += puts
    with ledger.file.open("w") as file:
        for line in filter(None, lines.split(", ")):
            if line.endswith("s"):
                now += int(line[:-1])
            else:
                file.write(f"{now} {application}-{line[0]} {line}\n")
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
        ([Job(label="a", put="unknown")], "", None),
        ([Job(label="a", put="unknown")], "1 begin a 1, 1 done a 1", None),
        ([Job(label="a", put="refused")], "1 begin a 1", "a ran after a refusal"),
        ([A], "1 begin a 1, 1 done a 1, 2 begin a 1, 2 done a 1", "was put or delivered twice"),
        ([A], "1 begin a 1, 1 begin a 1, 1 done a 1, 1 done a 1", "was put or delivered twice"),
        # A cancel stops a job soon after its worker can see it.
        ([A], "0 cancelled a 0", None),
        ([A], f"{CANCELLED}, 4s, 1 done a 1", None),
        ([A], f"{CANCELLED}, 40s, 1 step a 1", "a still ran 40 s after a cancel"),
        ([A], f"{CANCELLED}, 1 fault cut 0, 40s, 1 step a 1", None),
        ([A], f"{CANCELLED}, 2 fault cut 0, 40s, 1 step a 1", "after a cancel"),
        ([A], f"{CANCELLED}, 1 fault cut 0, 5s, 1 repaired cut 0, 40s, 1 step a 1", "a cancel"),
        ([A], f"{CANCELLED}, 1 fault cut 0, 80s, 1 repaired cut 0, 1 begin a 2", "a cancel"),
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
        # A run that was frozen may overlap, but only from its freeze on, and it must stop afterwards.
        ([A], f"1 begin a 1, {FROZEN}, 1 step a 1", None),
        ([A], f"3 begin a 1, {FROZEN}, 3 step a 1", "while a ran"),
        ([A], f"1 begin a 1, {FROZEN}" + ", 1 step a 1" * 6, "while a ran"),
        (
            [A],
            "1 begin a 1, 2 begin a 2, 1 step a 1, 1 fault stop 0, 100s, 2 done a 2, 1 thawed - 0, 1 step a 1",
            "while a ran",
        ),
        # A run that ignores its interruption may overlap, but only after a fault that ends its reservation.
        ([A], f"1 begin a 1, {FROZEN}" + ", 1 ignore a 1" * 6, None),
        ([A], f"1 begin a 1, {CUT.format(80)}, 1 ignore a 1", None),
        ([A], f"1 begin a 1, {CUT.format(80)}, 1 step a 1", "while a ran"),
        ([A], f"1 begin a 1, {CUT.format(20)}, 1 ignore a 1", "while a ran"),
        ([A], "1 begin a 1, 100s, 2 begin a 2, 2 done a 2, 1 ignore a 1", "while a ran"),
    ],
)
def test_a_ledger_is_judged(
    tmp_path: Path, puts: list[Job], lines: str, violation: str | None
) -> None:
    found = [*ledger_of(tmp_path, puts, lines).violations()]
    assert [violation in text for text in found] == [True] if violation else not found


def test_django_may_repeat_the_number_of_an_attempt(tmp_path: Path) -> None:
    ledger = ledger_of(tmp_path, [A], "1 begin a 1, 2 begin a 1, 2 done a 1", application="django")
    assert not [*ledger.violations()]


def test_repeats_and_overlaps_are_counted(tmp_path: Path) -> None:
    flaky = Job(label="c", kind="flaky", put="committed")
    lines = f"1 begin a 1, {FROZEN}, 1 done a 1, 2 begin c 1, 2 begin c 2, 2 begin b 1, 2 begin b 2"
    assert [*ledger_of(tmp_path, [A, B, flaky], lines).figures()][2:] == [
        "repeats: 2 jobs without a fault of their own ran again; 1 jobs completed their work twice",
        "repeats without a fault of their worker: b",
        "overlaps: 1 runs in a frozen process, 0 that ignored the loss of their job, 0 others",
    ]


def test_only_completed_runs_are_progress(tmp_path: Path) -> None:
    lines = "1 begin poll@10 1, 5s, 1 done poll@10 1, 1 begin poll@20 1, 2 begin a 1, 2 done a 1"
    ledger = ledger_of(tmp_path, [], lines)
    assert (ledger.completions_of("go-1"), ledger.due_times_of("poll")) == ([5], [10])


def test_the_lines_of_a_job_are_read_when_they_are_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = ledger_of(tmp_path, [A, B], "")
    monkeypatch.setenv("FLEET_LEDGER", str(ledger.file))
    monkeypatch.setenv("FLEET_WORKER", "app-1")
    jobs.work("a", "plain", seconds=0, attempt=1)
    for text, unfinished in ("0 go-1 1 begin b 1\n0 go-1 1 done b", ["b"]), (" 1\n", []):
        with ledger.file.open("a") as file:
            file.write(text)
        ledger.read()
        assert ledger.unfinished() == unfinished
