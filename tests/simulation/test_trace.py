"""The trace of a run."""

from __future__ import annotations

from jepsen.simulation.trace import Trace


def test_the_hash_depends_on_every_step_and_its_time() -> None:
    traces = [Trace() for _ in range(4)]
    for trace, (time_us, what) in zip(
        traces, [(1, b"a"), (1, b"a"), (2, b"a"), (1, b"b")], strict=True
    ):
        trace.mark(0, b"start")
        trace.mark(time_us, what)
    hashes = [trace.hash for trace in traces]
    assert hashes[0] == hashes[1]
    assert len(set(hashes)) == 3


def test_keeping_lines_does_not_change_the_hash() -> None:
    silent, recorded = Trace(), Trace(keep=True)
    for trace in (silent, recorded):
        trace.log(1_500_000, "n1", "starts")
        trace.mark(1, b"x")
    assert silent.hash == recorded.hash
    assert silent.text() == ""
    assert recorded.text() == "  1.500000  n1       starts"


def test_a_limited_trace_keeps_the_last_lines() -> None:
    trace = Trace(keep=True, tail_max=10)
    for number in range(100):
        trace.log(number, "n1", f"line {number}")
    lines = trace.text().splitlines()
    assert len(lines) == 10
    assert lines[-1].endswith("line 99")
