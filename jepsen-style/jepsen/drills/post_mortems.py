"""Incidents from public post-mortems of other queues and stores. They were chosen without a look at our code."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from functools import partial

from coterie.client.jobs import AsyncJob
from coterie.errors import CoterieError
from jepsen.drills import loads
from jepsen.drills.drill import Drill


async def slow_jobs(drill: Drill) -> None:
    """Without an index, the jobs of one name take 10 s instead of 0.5 s.

    No job fails, but the slow ones occupy all workers of their tube.
    Source: GitLab, https://gitlab.com/gitlab-com/gl-infra/production/-/issues/21046
    """
    async with drill.cause():
        drill.app.first_steps["invoices"] = partial(asyncio.sleep, 9.5)
        await drill.notice("tube_behind mail", 'tube "mail"', "all workers are busy", "invoices")
        await asyncio.sleep(150)
    drill.app.first_steps.clear()


async def hot_lock(drill: Drill) -> None:
    """The jobs of one name all take the same lock, and hold it for 5 s.

    No holder hangs. The workers wait for the lock, some give up, and their jobs are retried.
    Source: GitLab, https://gitlab.com/gitlab-com/gl-infra/production/-/issues/18494
    """
    async with drill.site.client("shop") as client:

        async def update_statistics() -> None:
            async with client.session() as session, session.lock("statistics"):
                await asyncio.sleep(5)

        async with drill.cause():
            drill.app.first_steps["invoices"] = update_statistics
            await drill.notice("lock_wait statistics", 'lock "statistics"', "workers do not help")
            warned = drill.app.now()
            await drill.notice("tube_behind mail", 'tube "mail"', "invoices")
            # The alert for a lock needs eight minutes.
            await asyncio.sleep(max(150, warned + 510 - drill.app.now()))
        drill.app.first_steps.clear()
        # The last waiters still need the client.
        await asyncio.sleep(40)


async def searches(drill: Drill) -> None:
    """Five web requests a second each search 200,000 jobs, and end after 30 s at the latest.

    With Redis, such calls of KEYS blocked all other clients.
    Source: https://sagarbudhathoki.com/writing/redis-keys-outage/
    """
    succeeded: list[int] = []
    async with drill.site.client("bulk") as client:

        async def search(number: int) -> None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(30):
                    await client.tube("bulk").jobs(search=f"customer-{number}")
                succeeded.append(number)

        async with drill.cause(), loads.arriving(drill.app, "searches", search, per_s=5):
            await drill.notice("overloaded", "is overloaded", "searches")
            await drill.until_minute(3)
    drill.figures.append(f"Of about 900 searches, {len(succeeded)} succeeded.")


async def debug_records(drill: Drill) -> None:
    """A release stores a debug record for each request, each in a tube of its own.

    Nothing reads or deletes the records. With Redis, each was a key, and all writes failed when the store was full.
    Source: Gemfury, https://status.fury.co/incidents/pqwknx0p4n4n
    """
    numbers, stored = itertools.count(), list[int]()
    async with drill.site.client("bulk") as client:

        async def store() -> None:
            # Batches bring the records of a day into a few minutes.
            while True:
                calls = [f"POST /v1/tubes/debug-{next(numbers)}/jobs" for _ in range(100)]
                with contextlib.suppress(CoterieError):
                    puts = await client.batch({"call": call, "body": "x" * 500} for call in calls)
                    stored.extend(put.body["job"] for put in puts if put.status == 201)
                await asyncio.sleep(0.02)

        async with drill.cause():
            storing = drill.app.spawn(store())
            await drill.notice("cluster_full", "limit of 100,000 tubes", '"debug-')
            await asyncio.sleep(120)
            storing.cancel()
        for first in range(0, len(stored), 100):
            jobs = stored[first : first + 100]
            await client.batch({"call": f"DELETE /v1/jobs/{job}"} for job in jobs)
    drill.require_no_failed_calls()


async def connections_dropped(drill: Drill) -> None:
    """A firewall silently drops all open connections of the clients, just before long jobs end.

    New connections work. With Celery, the acknowledgements were lost, and the finished tasks ran again.
    Source: "When Your Celery Workers Ran Tasks Twice", https://www.zkhan.in/tags/devops
    """
    runs: list[int] = []

    async def compute_prices(job: AsyncJob) -> None:
        runs.append(job.id)
        await asyncio.sleep(70)

    async with drill.site.client("bulk") as client:
        worker = client.worker("prices", handle=compute_prices, concurrency=4)
        working = drill.app.spawn(worker.run(signals=False))
        jobs = await client.tube("prices").put_many(["catalog"] * 4)
        await asyncio.sleep(68)
        async with drill.cause():
            drill.site.balancer.forget_connections()
        # A job without an acknowledgement returns after its TTR.
        await asyncio.sleep(90)
        worker.stop(grace=0)
        await working
    drill.require("contains", len(runs) == len(jobs), f"{len(jobs)} jobs ran {len(runs)} times")
    drill.require_no_failed_calls()
