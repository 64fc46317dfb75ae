"""Some random scripts, compared with the real beanstalkd."""

from __future__ import annotations

from pathlib import Path

import pytest

from jepsen.tools import debian_programs
from tests.fronts import beanstalkd_differential
from tests.fronts.beanstalkd_differential import Side

# Two of them sleep.
SEEDS = tuple(number for number in range(1, 40) if number % 8 or number in {8, 16})


@pytest.mark.alone  # The original has real timeouts of one second.
async def test_replies_are_those_of_the_original(tmp_path: Path, seed: int) -> None:
    """Except for ids, times and figures of the process."""
    program = debian_programs.found("beanstalkd")
    compared = 0
    for number in SEEDS:
        script = seed * 1000 + number
        counts = await beanstalkd_differential.run(script, program, tmp_path)
        compared += counts.total()
    assert compared > 1_000


def test_comparable_replaces_only_what_may_differ() -> None:
    side = Side("a side", None)
    side.ids = [17, 4]
    assert side.comparable(b"INSERTED 4\r\n") == b"INSERTED @1\r\n"
    assert side.comparable(b"FOUND 17 3\r\nabc\r\n") == b"FOUND @0 3\r\nabc\r\n"
    job = b'---\nid: 4\ntube: "t"\nstate: ready\nage: 3\ndelay: 2\nttr: 9\ntime-left: 5\n'
    seen = side.comparable(b"OK %d\r\n%b\r\n" % (len(job), job))
    kept = b"number: @1\ntube: t\nstate: ready\nage: ~\ndelay: 2\nttr: 9\ntime-left: +\n"
    assert seen == b"OK\r\n---\n" + kept + b"\r\n"
    assert side.comparable(b"OK 1\r\n---\n\r\n") == b"OK 1\r\n---\n\r\n"
    assert side.resolved(b"delete @1@ @last@", 0) == b"delete 4 17"
