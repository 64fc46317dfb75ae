"""The app for `coterie worker`. The cluster is in COTERIE_ENDPOINTS."""

import sys
from concurrent.futures import ThreadPoolExecutor

import coterie
from benchmarks.apps import functions

app = coterie.App("bench")
wait, count = app.job(functions.wait), app.job(functions.count)

if __name__ == "__main__":
    waits, counts, body = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
    for _ in range(waits):
        wait.put(waits)
    with ThreadPoolExecutor(32) as threads:
        list(threads.map(count.put, [body] * counts))
