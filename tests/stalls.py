"""Run a command, and stop all its processes again and again, as an overloaded machine does.

    python -m tests.stalls --every 0.5 .venv/bin/pytest tests/client

All short tests must pass like this (`make test-stalled`).
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import signal
import subprocess
import sys
import time

STALL_S = 1.2


def children_of(parents: set[int]) -> dict[int, str]:
    """Return the state of each child of these processes, by its id."""
    table = subprocess.check_output(["ps", "-A", "-o", "pid,ppid,state"], text=True)
    rows = (line.split() for line in table.splitlines()[1:])
    return {int(pid): state for pid, parent, state in rows if int(parent) in parents}


def send(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process unless it has ended."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def stall() -> None:
    """Stop all descendants of this process for `STALL_S`, also those in other sessions."""
    # Parents stop first and continue last, so they start no other child and see no stopped one.
    with contextlib.ExitStack() as stopped:
        parents = {os.getpid()}
        while children := children_of(parents):
            for pid, state in children.items():
                # A process that a test has paused must stay paused.
                if not state.startswith("T"):
                    stopped.callback(send, pid, signal.SIGCONT)
                    send(pid, signal.SIGSTOP)
            parents = set(children)
        time.sleep(STALL_S)


def main() -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(description="Stop a command's processes again and again.")
    parser.add_argument("--every", type=float, required=True, help="mean seconds between stalls")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    # Leave no process stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    count = 0
    with subprocess.Popen(arguments.command) as process:
        while process.returncode is None:
            try:
                process.wait(arguments.every * random.uniform(0.5, 1.5))
            except subprocess.TimeoutExpired:
                stall()
                count += 1
    print(f"stopped {count} times for {STALL_S} s")
    return process.returncode


if __name__ == "__main__":
    sys.exit(main())
