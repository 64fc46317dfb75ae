"""Run `coterie worker` or `celery worker` with its child processes, for `benchmarks.workers`."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks import processes
from benchmarks.contenders import Contender
from benchmarks.programs import REPOSITORY

if TYPE_CHECKING:
    from benchmarks.workers import Plan

APPS = {"processes": "benchmarks.apps.coterie_app", "celery": "benchmarks.apps.celery_app"}
# Both commands must log the same: nothing for a successful job. At INFO, Celery logs two lines for each.
COMMANDS = {
    "processes": ("coterie", "worker", f"{APPS['processes']}:app", "--quiet"),
    "celery": ("celery", "--app", APPS["celery"], "worker", "--loglevel", "WARNING"),
}
POLL_S = 0.005
STALL_TIMEOUT_S = 60.0


def environment_of(contender: Contender, port: int, counter: int) -> dict[str, str]:
    """Return the variables for the apps. `counter` is the descriptor of the file that counts their jobs."""
    return {
        **contender.environment(),
        "BENCH_COUNTER": f"/proc/{os.getpid()}/fd/{counter}",
        "COTERIE_ENDPOINTS": f"127.0.0.1:{port}",
        "CELERY_BROKER_URL": f"redis://127.0.0.1:{port}",
    }


def run(contender: Contender, plan: Plan, body: str) -> Iterator[list[int]]:
    """Fill a queue and start a worker. Yield its process ids after the warm-up, and after the last job.

    The first jobs wait for each other, so the warm-up begins only when all children have started.
    Close the iterator to end the processes after an error.
    """
    with ExitStack() as stack:
        counter = os.memfd_create("counter")
        stack.callback(os.close, counter)
        environment = environment_of(contender, plan.port, counter)
        jobs = (str(plan.concurrency), str(plan.warmup + plan.count), body)
        subprocess.run(
            [sys.executable, "-m", APPS[plan.client], *jobs],
            check=True,
            cwd=REPOSITORY,
            env=environment,
            preexec_fn=processes.dies_with_us(),
        )
        name, *arguments = COMMANDS[plan.client]
        program, log = Path(sys.executable).with_name(name), contender.folder / "worker.log"
        command = (str(program), *arguments, "--concurrency", str(plan.concurrency))
        worker = processes.start(command, log=log, environment=environment, folder=REPOSITORY)
        stack.callback(processes.end_tree, worker)

        def wait_for(target: int) -> None:
            previous, deadline = -1, 0.0
            while (started := os.fstat(counter).st_size) < target:
                if started > previous:
                    previous, deadline = started, time.monotonic() + STALL_TIMEOUT_S
                if worker.poll() is not None or time.monotonic() > deadline:
                    output = log.read_text()[-2_000:]
                    raise RuntimeError(f"{name} worker stopped after {started} jobs:\n{output}")
                time.sleep(POLL_S)

        wait_for(plan.concurrency)
        pids = processes.tree(worker.pid)
        for target in (plan.warmup, plan.warmup + plan.count):
            wait_for(plan.concurrency + target)
            yield pids
        if processes.tree(worker.pid) != pids:
            raise RuntimeError(f"{name} worker started or lost a process during the measurement")
