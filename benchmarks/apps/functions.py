"""The functions of all apps. The size of a file in memory is the number of jobs that have started."""

import os
import time
from collections.abc import Callable

_COUNTER = os.open(os.environ["BENCH_COUNTER"], os.O_WRONLY | os.O_APPEND)


def count(body: str) -> None:
    """Count this job, with one system call."""
    os.write(_COUNTER, b".")


def wait(jobs: int) -> None:
    """Count this job, and occupy its process until this number of jobs have started."""
    count("")
    while os.fstat(_COUNTER).st_size < jobs:
        time.sleep(0.01)


def check(results: list[int], size: int) -> None:
    """Count the final job of a flow, if it has got the result of each part."""
    if results == list(range(size)):
        count("")


def print_time(put: Callable[[int], object], size: int) -> None:
    """Put a flow, and print the seconds until its final job has counted itself."""
    before, began = os.fstat(_COUNTER).st_size, time.perf_counter()
    put(size)
    while os.fstat(_COUNTER).st_size == before:
        if time.perf_counter() - began > 60 + size / 20:
            raise TimeoutError("the flow has not ended; see the log of the worker")
        time.sleep(0.005)
    print(time.perf_counter() - began)
