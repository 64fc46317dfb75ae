"""The functions of both apps. The size of a file in memory is the number of jobs that have started."""

import os
import time

_COUNTER = os.open(os.environ["BENCH_COUNTER"], os.O_WRONLY | os.O_APPEND)


def count(body: str) -> None:
    """Count this job, with one system call."""
    os.write(_COUNTER, b".")


def wait(jobs: int) -> None:
    """Count this job, and occupy its process until this number of jobs have started."""
    count("")
    while os.fstat(_COUNTER).st_size < jobs:
        time.sleep(0.01)
