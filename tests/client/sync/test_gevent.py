"""The sync client under gevent, which replaces threads by greenlets: gunicorn -k gevent, Celery -P gevent.

The programs run in their own processes, because gevent patches the whole process.
"""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest

from coterie.testing.served_node import running_node

REPOSITORY = Path(__file__).parents[3]

PATCHED = """
from gevent import monkey
monkey.patch_all()
import asyncio, logging, os, sys, threading
import gevent
from coterie import Client
logging.disable()
"""

GREENLETS_TAKE_TURNS = """
count = 0

def work(number):
    global count
    with client.session(name=f"greenlet {number}") as session:
        for _ in range(3):
            with session.lock("count", wait="1m") as lock:
                seen = count
                lock.check()
                count = seen + 1

with Client(sys.argv[1]) as client, Client(sys.argv[1]) as other:
    with other.session() as session, session.lock("orders"):
        gevent.joinall([gevent.spawn(work, number) for number in range(4)], raise_error=True)
        print(count, session.state)
"""

A_TIMEOUT_ENDS_A_WAIT = """
with Client(sys.argv[1]) as client:
    with client.session() as session, client.session() as other:
        with other.lock("orders"):
            try:
                with gevent.Timeout(0.05), session.lock("orders", wait="1h"):
                    print("held")
            except gevent.Timeout:
                print("timeout")
        with session.lock("orders"):
            print("held")
"""

A_SESSION_IS_LOST_WITH_ITS_GREENLET = """
with Client(sys.argv[1]) as client:
    session = gevent.spawn(lambda: client.session(owner=threading.current_thread()).open()).get()
    while session.state != "lost":
        gevent.sleep(0.01)
    print("lost")
"""

FUNCTIONS_OF_WORKERS_USE_THE_CLIENT = """
with Client(sys.argv[1].replace("127.0.0.1", "localhost")) as client:
    tube = client.tube("mail")
    tube.put("welcome")

    def handle(job):
        with client.session() as session, session.lock("orders"):
            gevent.sleep(0.01)
            job.ensure_held()
            assert asyncio._get_running_loop() is None
            print(job.body)
        worker.stop()

    worker = client.worker("mail", handle=handle)
    worker.run()
"""

CLIENTS_LEAVE_NO_DESCRIPTORS = """
def ask():
    with Client(sys.argv[1]) as client:
        client.cluster()
    return len(os.listdir("/dev/fd"))

ask()
print(ask() == [ask() for _ in range(5)][-1])
"""

A_PROGRAM_ENDS_WITHOUT_CLOSING = """
client = Client(sys.argv[1])
client.session().open().lock("orders").acquire()
print("held")
"""


@pytest.mark.parametrize(
    ("program", "printed"),
    [
        pytest.param(GREENLETS_TAKE_TURNS, "12 held", id="greenlets take turns"),
        pytest.param(A_TIMEOUT_ENDS_A_WAIT, "timeout held", id="a timeout ends a wait"),
        pytest.param(A_SESSION_IS_LOST_WITH_ITS_GREENLET, "lost", id="lost with its greenlet"),
        pytest.param(FUNCTIONS_OF_WORKERS_USE_THE_CLIENT, "welcome", id="workers"),
        pytest.param(CLIENTS_LEAVE_NO_DESCRIPTORS, "True", id="no descriptors are left"),
        pytest.param(A_PROGRAM_ENDS_WITHOUT_CLOSING, "held", id="nothing is closed"),
    ],
)
@pytest.mark.long
async def test_programs_under_gevent(program: str, printed: str) -> None:
    """They behave as with threads."""
    async with running_node() as served:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", PATCHED + program, served.endpoint),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": str(REPOSITORY / "cluster")},
        )
        try:
            output, errors = await asyncio.wait_for(process.communicate(), 60)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    assert (output.decode().split(), errors.decode()) == (printed.split(), "")
    assert process.returncode == 0
