"""Handlers that run until they are interrupted. Their clean-up lasts until the test creates a file."""

import asyncio
import time
from pathlib import Path

from coterie import AsyncJob

MAY_END = Path.home() / "may end"


def in_thread(job: AsyncJob) -> None:
    try:
        print("started")
        while True:
            job.ensure_held()
            time.sleep(0.01)
    finally:
        print("rolling back")
        while not MAY_END.exists():
            time.sleep(0.01)
        print("rolled back")


async def in_task(job: AsyncJob) -> None:
    try:
        print("started")
        await asyncio.Future()
    finally:
        print("rolling back")
        while not MAY_END.exists():
            await asyncio.sleep(0.01)
        print("rolled back")
