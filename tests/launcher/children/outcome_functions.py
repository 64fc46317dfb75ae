"""The functions for the tests of retries, results and `on_given_up`. `project.py` copies this file."""

import asyncio
import os
import subprocess
import sys
import threading
import time
from datetime import date
from decimal import Decimal
from pathlib import Path

import coterie

JOBS = []
BALLAST = []


def job(function):
    JOBS.append(function)
    return function


def note(event):
    with Path("events").open("a") as file:
        file.write(f"{event} {os.getpid()}\n")


def wait_for_the_gate():
    while not Path("gate").exists():
        time.sleep(0.01)


def given_up(arguments, kind):
    """Do the work of `on_given_up`, or of a receiver of `task_finished`."""
    note(f"given up {kind.__name__} {arguments}")
    match os.environ["ON_GIVEN_UP"]:
        case "raises":
            raise OSError("the hook is broken")
        case "dies":
            os._exit(3)
        case "waits":
            wait_for_the_gate()
        case "locks":
            with coterie.Client() as client, client.lock("report", wait=0):
                note("locked again")


@job
def hangs_under_a_lock():
    with coterie.Client() as client, client.lock("report"):
        time.sleep(600)


@job
def fails_beside_a_thread():
    threading.Thread(target=time.sleep, args=(600,)).start()
    subprocess.run([sys.executable, "-c", "raise SystemExit(3)"], check=True)


@job
def fails_with_a_local_class():
    class Local(Exception):
        pass

    threading.Thread(target=time.sleep, args=(600,)).start()
    raise Local("bolts")


@job
def meets_an_outage(many=False):
    # No node listens on this port.
    with coterie.Client("127.0.0.1:1", timeout_ms=50) as client:
        tube = client.tube("other")
        tube.put_many(["a"]) if many else tube.put("a")


@job
def changes_its_argument(order, fails=False):
    note("started")
    order["day"] = date.fromisoformat(order["day"])
    if fails:
        raise KeyError("bolts")
    return order["day"].year


@job
def bills():
    return str(Decimal("2.665").quantize(Decimal("0.01")))


@job
async def bills_async():
    return await asyncio.to_thread(bills)


@job
def returns_too_much(is_json=True):
    note("started")
    wait_for_the_gate()
    return os.urandom(20_000).hex() if is_json else object()


@job
def leaks(mebibytes):
    note("started")
    BALLAST.append(b"x" * (mebibytes << 20))


@job
def postpones(context):
    if context.job.attempt == 1:
        context.job.release(delay="1h")
    return context.job.id


@job
async def postpones_async(context):
    if context.job.attempt == 1:
        await context.job.release(delay="1h")
    return context.job.id


@job
def asks_for_a_retry(context=None):
    found = context.job if context else coterie.App("default").current_job()
    found.release(error=OSError("down"), delay="1m")
