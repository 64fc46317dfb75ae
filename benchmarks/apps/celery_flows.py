"""The same flows for `celery worker`. A chord needs a result backend, which is the broker's Redis."""

import os
import sys

import celery

from benchmarks.apps import functions

app = celery.Celery("flows", backend=os.environ["CELERY_BROKER_URL"])
app.conf.task_acks_late = True
collect, count = app.task(functions.check), app.task(functions.count)


@app.task(name="empty")
def empty(number: int) -> int:
    """Do nothing."""
    return number


def fan_out(size: int) -> None:
    """Send a chord."""
    celery.chord(map(empty.s, range(size)))(collect.s(size))


def chain(size: int) -> None:
    """Send a chain whose last step counts."""
    celery.chain(*map(empty.si, range(size - 1)), count.si("")).delay()


if __name__ == "__main__":
    empty.delay(0).get()  # Connect first.
    functions.print_time({"fan_out": fan_out, "chain": chain}[sys.argv[1]], int(sys.argv[2]))
