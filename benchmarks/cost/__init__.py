"""Count the bytecodes, calls, wake-ups and syncs of an operation: `python -m benchmarks.cost`."""
