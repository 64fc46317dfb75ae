"""Threads that use a type of msgspec for the first time. Without `prepare`, the process can crash."""

from __future__ import annotations

import subprocess
import sys

import pytest

_PROGRAM = """
import sys, threading

{setup}

# msgspec evaluates the annotations of a class while the class around it is half built.
threads, failures = [], []
threading.excepthook = failures.append

def interrupt(frame, event, _):
    if event == "call" and frame.f_code.co_name == "get_class_annotations":
        if frame.f_locals["obj"].__name__ in ("TicketView", "SessionOpened"):
            threads.append(threading.Thread(target=work))
            threads[-1].start()
            threads[-1].join(0.2)  # It should have to wait.

sys.setprofile(interrupt)
work()
sys.setprofile(None)
for thread in threads:
    thread.join()
assert not failures, failures
"""

_SNAPSHOT = """
from coterie.api.sessions import OpenSession
from coterie.machine import snapshot
from coterie.machine.machine import Machine
from coterie.testing.local_node import LocalNode
node = LocalNode()
node.carry_out(OpenSession("a", 1_000))
rows = list(node.machine.dump())
snapshot.prepare_threads()
work = lambda: Machine.load(rows)
"""

_RESPONSE = """
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Response
body = {"name": "r", "tickets": [], "waiters": [], "ticket_count": 0, "free_count": 0, "queue_length": 0}
work = lambda: operations.get_resource("r").decode(Response(200, body, None, "http://n1", 0, 0))
"""


@pytest.mark.parametrize("setup", [_SNAPSHOT, _RESPONSE], ids=["snapshot", "response"])
def test_several_threads_can_begin_together(setup: str) -> None:
    program = _PROGRAM.format(setup=setup)
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, "")
