"""The line in the log about the end of an attempt. It has no arguments and no result, which may be private.

job 17 of shop (welcome) is done after 12ms
job 18 of shop (welcome) failed at attempt 1 after 3ms; retried in 1s: KeyError: 'ann'
"""

from __future__ import annotations

from coterie.api.schema.durations import roughly
from coterie.client.jobs import AsyncJob, ending_of
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.parts import NewParts
from coterie.client.rpc.responses import JobMoved
from coterie.client.workers.calls import FunctionCall


def log_end(job: AsyncJob, call: FunctionCall) -> None:
    """Log the outcome that the cluster has confirmed. The worker, the function or its child process may have sent it."""
    # Not the job itself: a record that waits for a slow reader would keep its body in memory.
    name, time, ending = str(job), time_of(call), ending_of(job)
    if ending is None and call.reason == "cancel":
        # For example, its function still runs at the close. The cluster ends the job after its TTR.
        LOG.info("%s was cancelled after %s", name, time)
    elif ending is None:
        LOG.info("%s was lost after %s, and may run again", name, time)
    elif ending.moved is None and isinstance(parts := call.ended.result, NewParts) and parts.total:
        added = "1 part" if parts.total == 1 else f"{parts.total} parts"
        LOG.info("%s has added %s after %s, and is done when they are", name, added, time)
    elif (moved := ending.moved) is None:
        LOG.info("%s is done after %s", name, time)
    elif ending.error or moved.state == "failed":
        error = ": {type}: {message}".format_map(ending.error) if ending.error else ""
        text = "%s failed at attempt %d after %s; %s%s"
        LOG.warning(text, name, job.attempt, time, next_step_of(moved), error)
    elif moved.state == "cancelled":
        LOG.info("%s was cancelled after %s", name, time)
    else:
        event = "interrupted by the stop" if call.reason == "stop" else "released"
        when = f" in {roughly(moved.ready_in_ms)}" if moved.ready_in_ms else ""
        LOG.info("%s was %s after %s, and runs again%s", name, event, time, when)


def time_of(call: FunctionCall) -> str:
    """Return the duration of a call, such as `12ms`."""
    return roughly(max(1, call.duration_ms))


def next_step_of(moved: JobMoved) -> str:
    """Describe the state of a job after a failure."""
    if moved.state == "failed":
        return "given up"
    if moved.state == "cancelled":
        return "not retried, because it was cancelled"
    return f"retried in {roughly(moved.ready_in_ms)}"
