"""Fuzz a target of `tests/fuzz.py`, and keep the smallest set of inputs with the same coverage.

    pip install atheris
    python -m tests.fuzzer gob 600    # seconds

An input that raises an exception, or exceeds the limits of its target, is written to a file `crash-…`.
"""

from __future__ import annotations

import random
import subprocess
import sys
import tempfile
import time
from base64 import b64decode, b64encode
from pathlib import Path

from tests.fuzz_costs import stretched

SLOWDOWN = 10
"""Of code that atheris has instrumented."""

CORPUS = Path(__file__).parent / "data/fuzz"
"""One file for each target, with one input in Base64 on each line."""


def inputs(target: str) -> list[bytes]:
    """Return the corpus of a target."""
    return [b64decode(line) for line in (CORPUS / f"{target}.txt").read_bytes().split()]


def fuzz(target: str, seconds: str) -> None:
    """Find inputs with libFuzzer, choose among them, and stretch them. It never returns to its caller."""
    command = [sys.executable, "-m", "tests.fuzzer", "libfuzzer", target, "-max_len=6000"]
    with tempfile.TemporaryDirectory() as found, tempfile.TemporaryDirectory() as kept:
        for number, data in enumerate(inputs(target)):
            Path(found, str(number)).write_bytes(data)
        done = subprocess.run([*command, f"-max_total_time={seconds}", found], check=False)
        subprocess.run([*command, "-merge=1", "-use_counters=0", kept, found], check=True)
        lines = sorted(b64encode(file.read_bytes()) + b"\n" for file in Path(kept).iterdir())
    (CORPUS / f"{target}.txt").write_bytes(b"".join(lines))
    if done.returncode == 0:
        stretch(target, float(seconds) / 2)
    sys.exit(done.returncode)


def stretch(name: str, seconds: float) -> None:
    """Try large variants of the corpus, because quadratic costs do not show in small inputs."""
    from tests.fuzz import TARGETS

    target, corpus, rng = TARGETS[name], inputs(name), random.Random()
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        size = min(rng.choice((1 << 14, 1 << 16, target.bytes_max)), target.bytes_max)
        data = stretched(rng.choice(corpus), size, rng)
        try:
            target.check_cpu(data)
            target.check_memory(data)
        except BaseException:  # Also after Ctrl-C, for an input that takes minutes.
            Path(f"crash-{name}-stretched").write_bytes(data)
            raise


def libfuzzer(target: str, *options: str) -> None:
    import atheris

    # Instrumenting all libraries would take minutes.
    with atheris.instrument_imports(include=["coterie", "cronsim"]):
        from tests.fuzz import TARGETS

    def check(data: bytes) -> None:
        TARGETS[target].check_cpu(data, SLOWDOWN)
        TARGETS[target].check_memory(data)

    # To merge inputs, libFuzzer runs its first argument in a shell.
    program = f"{sys.executable} -m tests.fuzzer libfuzzer {target}"
    atheris.Setup([program, *options], check)
    atheris.Fuzz()


if __name__ == "__main__":
    if sys.argv[1] == "libfuzzer":
        libfuzzer(*sys.argv[2:])
    else:
        fuzz(*sys.argv[1:])
