"""An actor that exports a table from a data warehouse with few connections."""

import os
import subprocess

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from limits import limited

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"]))


def should_retry(retries, error):
    """Never give a message up because the semaphore is full."""
    return isinstance(error, dramatiq.Retry) or retries < 20


@dramatiq.actor(retry_when=should_retry)
def export(table):
    """Export a table, with one connection."""
    with limited("warehouse", wait="1s"):
        subprocess.run(["export-table", table], check=True)  # noqa: S603, S607
