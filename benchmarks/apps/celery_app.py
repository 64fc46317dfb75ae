"""The app for `celery worker`, without a result backend. The broker is in CELERY_BROKER_URL."""

import sys

import celery

from benchmarks.apps import functions

app = celery.Celery("bench")
app.conf.task_acks_late = True
wait, count = app.task(functions.wait), app.task(functions.count)

if __name__ == "__main__":
    waits, counts, body = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
    for _ in range(waits):
        wait.delay(waits)
    for _ in range(counts):
        count.delay(body)
