"""Pools for Dramatiq: limit how many actors use a resource at the same time, on all workers."""

import os
from contextlib import contextmanager

import dramatiq

from coterie import Client
from coterie.errors import SemaphoreFull

# One client for all threads of the process.
client = Client(os.environ["COTERIE_ENDPOINTS"])


@contextmanager
def pool(name, *, slots=1, wait="5s", ttl="30s"):
    """Hold slots of a pool. If it stays full, free the thread and retry the message later."""
    with client.session(ttl=ttl, name=f"dramatiq {os.getpid()}") as session:
        try:
            with session.semaphore(name, units=slots, wait=wait) as units:
                yield units
        except SemaphoreFull as refusal:
            raise dramatiq.Retry(str(refusal), delay=1000) from None
