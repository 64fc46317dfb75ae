"""The flows for `coterie worker`. As a program, it puts one, and prints its time."""

import sys

import coterie
from benchmarks.apps import functions

app = coterie.App("flows")


@app.job
def empty(number: int) -> int:
    """Do nothing."""
    return number


@app.job
def collect(size: int) -> None:
    """Check the results of all parts."""
    functions.check(empty.results(), size)


@app.job
def fan_out(size: int) -> coterie.Flow:
    """Return the parts, which can be too many for one put."""
    return app.flow(map(empty.part, range(size)), collect.part(size))


def chain(size: int) -> None:
    """Put a flow whose last step counts."""
    app.flow(*map(empty.part, range(size - 1)), count.part("")).put()


count = app.job(functions.count)

if __name__ == "__main__":
    app.client.tube("flows").show()  # Connect first.
    functions.print_time({"fan_out": fan_out.put, "chain": chain}[sys.argv[1]], int(sys.argv[2]))
