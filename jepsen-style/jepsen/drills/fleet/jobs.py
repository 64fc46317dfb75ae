"""The work of a job in Python, for the app and for Django.

A job has a unique `label`, a `kind`, and a length in `seconds`. All languages know the same kinds:

| kind | the job |
|---|---|
| `plain` | works, and is done |
| `cancelled` | does the same, but its producer cancels it while it runs |
| `broken` | fails at every attempt |
| `flaky` | fails at its first attempt |
| `crash` | kills its process at its first attempt |
| `hang` | never returns from its first attempt, and ignores interruptions |
| `leak` | is done, but leaves memory and an open file behind; in Python, also a subprocess |
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from typing import Final

STEP_S: Final = 0.2
"""A running job writes a line this often. The ledger thus knows how long a killed run has lasted."""

TIME_LIMIT_S: Final = 100

_leaked: list[object] = []


def note(event: str, label: str, attempt: int) -> None:
    """Append a line to the ledger. The variables `FLEET_LEDGER` and `FLEET_WORKER` have its path, and the name of the worker."""
    process = f"{os.environ['FLEET_WORKER']} {os.getpid()}"
    with open(os.environ["FLEET_LEDGER"], "a", encoding="utf-8") as ledger:  # noqa: PTH123
        ledger.write(f"{time.time():.3f} {process} {event} {label} {attempt}\n")


def work(label: str, kind: str, seconds: float, attempt: int) -> None:
    """Run one attempt of a job."""
    note("begin", label, attempt)
    for _ in range(round(seconds / STEP_S)):
        time.sleep(STEP_S)
        note("step", label, attempt)
    if kind == "broken" or (kind == "flaky" and attempt == 1):
        raise ConnectionError("the database does not respond")
    if kind == "crash" and attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    if kind == "hang" and attempt == 1:
        # Python cannot interrupt this call, and the shell keeps writing until the guard kills it.
        line = f"$(date +%s) $FLEET_WORKER {os.getpid()} step {label} {attempt}"
        os.system(f'trap "" TERM; while sleep 0.5; do echo {line} >> "$FLEET_LEDGER"; done')
    if kind == "leak":
        file = os.open(os.devnull, os.O_RDONLY)
        _leaked.append((b"x" * (4 << 20), file, subprocess.Popen(["sleep", "1d"])))
    note("done", label, attempt)
