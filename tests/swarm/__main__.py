"""Run a range of seeds: `python -m tests.swarm 0:10000`."""

from __future__ import annotations

import sys
import traceback
from collections import defaultdict

from tests.swarm.laws import run


def main(seeds: range) -> int:
    """Print the first failure at each line of the code, and a summary. Return the exit code."""
    failures: dict[str, list[int]] = defaultdict(list)
    for seed in seeds:
        try:
            run(seed)
        except Exception as error:  # noqa: BLE001 - any exception would end a node
            frame = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{type(error).__name__} in {frame.name}, line {frame.lineno}"
            if place not in failures:
                traceback.print_exc()
            failures[place].append(seed)
    for place, failed in failures.items():
        print(f"{place}: seeds {failed}")
    count = sum(map(len, failures.values()))
    print(f"{len(seeds) - count} passed, {count} failed")
    return 1 if failures or not seeds else 0


if __name__ == "__main__":
    sys.exit(main(range(*map(int, sys.argv[1].split(":")))))
