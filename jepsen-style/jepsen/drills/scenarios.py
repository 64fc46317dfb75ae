"""The incidents, and the table that says how each one is run and judged."""

from __future__ import annotations

import asyncio
import secrets
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

from jepsen import testbed
from jepsen.drills import limits, loads, post_mortems, web
from jepsen.drills.application import MAIL, WORK
from jepsen.drills.checks import RATE_MIN
from jepsen.drills.clock import SkippingLoop
from jepsen.drills.drill import Drill, Scenario
from jepsen.drills.sites import Site

_HOUR_S: Final = 3_600
_DAY_S: Final = 24 * _HOUR_S

# Ordinary days.


async def deploy(drill: Drill) -> None:
    """Restart all workers and candidates, one at a time."""
    for name in drill.app.services:
        await drill.app.stop_service(name)
        await asyncio.sleep(2)
        drill.app.start_service(name)


async def healthy_day(drill: Drill) -> None:
    """A healthy day with four deployments."""
    async with drill.cause():
        for _ in range(4):
            await asyncio.sleep(6 * _HOUR_S)
            await deploy(drill)


async def rolling_restart(drill: Drill) -> None:
    """The nodes restart one after another."""
    async with drill.cause():
        for name in await drill.site.roles():
            await drill.bed.terminate(name)
            await drill.site.start(name)
            await drill.site.until_healthy()


# Incidents of the application.


async def bad_deployment(drill: Drill) -> None:
    """After a deployment, all jobs of one name fail."""
    async with drill.cause(minutes=30):
        drill.app.failing = {"invoices"}
        await deploy(drill)
        advice = await drill.notice("tube_failing mail", 'tube "mail" keeps failing')
        errors = await drill.follow(advice, "jobs failures")
        drill.require("says why", "invoices" in errors, "the name of the jobs is not shown")
    drill.app.failing = set()
    await deploy(drill)
    await drill.follow(advice, "jobs retry")


async def database_down(drill: Drill) -> None:
    """The database is down for 45 minutes."""
    async with drill.cause(minutes=45):
        drill.app.failing = {*MAIL, "orders", "reports"}
        await drill.notice("tube_failing mail", 'tube "mail" keeps failing')
        of_orders = await drill.notice("tube_failing orders", 'tube "orders" keeps failing')
        of_schedules = await drill.notice(
            "schedule_failing report", 'schedule "report"', "in a row"
        )
        errors = await drill.follow(of_schedules, "schedules show")
        drill.require("says why", "database" in errors, f"the error is not shown: {errors}")
    drill.app.failing = set()
    # An ordered group waits for the backoff of its first job. All other work has to recover without help.
    await drill.follow(of_orders, "jobs retry")
    await asyncio.sleep(20 * 60)
    # The job of each schedule had an attempt each minute, and so has reached its limit.
    for tube in "mail", "cron":
        await drill.follow(await drill.diagnose(f'tube "{tube}"', "failed job"), "jobs retry")


async def killer_job(drill: Drill) -> None:
    """One job kills its worker each time."""
    for name in "mail-1", "mail-2":
        drill.app.spawn(drill.app.run_mortal(name))
    await asyncio.sleep(62)
    async with drill.cause(), drill.site.client() as client:
        await client.tube("mail").pause("1m")
        await drill.app.put_short_jobs(client, 200)
        killer = await client.tube("mail").put("a huge attachment", name="killer")
        await drill.app.put_short_jobs(client, 200)
        await client.tube("mail").resume()
        advice = await drill.notice("workers_dying mail", 'tube "mail"', "workers died")
        drill.require(
            "says why", "killer" in await drill.follow(advice, "jobs list"), "the job is not shown"
        )
        await drill.until(lambda: "jobs_failed mail" in drill.monitor.samples[-1].warnings, _HOUR_S)
        failed = [job.job for job in await client.tube("mail").jobs(state="failed")]
        drill.require(
            "contains",
            failed == [killer.job],
            f"jobs {failed} were given up, instead of {killer.job}",
        )
    await drill.follow(await drill.diagnose('tube "mail"', "1 failed job"), "jobs purge")


async def workers_crash(drill: Drill) -> None:
    """After a deployment, all workers crash for ten minutes."""
    tubes = "mail", "orders", "cron"
    for name in drill.app.services:
        if name.startswith(tubes):
            drill.app.spawn(drill.app.run_mortal(name))
    await asyncio.sleep(30)
    async with drill.cause(), drill.site.client() as client:
        await drill.app.put_short_jobs(client, 1_000)
        while (await client.tube("mail").show()).ready > 700:  # noqa: ASYNC110 - the workers are at full speed then
            await asyncio.sleep(0.001)
        drill.app.is_crashing = True
        await drill.notice("workers_dying mail", 'tube "mail"', "workers died", "rollback")
        await drill.until_minute(10)
        # Before the rollback, because a warning can end within seconds of it.
        advices = [
            await drill.diagnose(f'tube "{tube}"', "workers died")
            for tube in tubes
            if f"workers_dying {tube}" in drill.monitor.samples[-1].warnings
        ]
    drill.app.is_crashing = False
    for advice in advices:
        if "by themselves" not in advice:
            await drill.follow(advice, "jobs retry")
    # The cluster learns of the last deaths only when their reservations time out.
    await asyncio.sleep(75)
    async with drill.site.client() as client:
        for tube in tubes:
            failed = await client.tube(tube).jobs(state="failed")
            drill.require("contains", not failed, f"{len(failed)} jobs of {tube} were given up")


async def handler_hangs(drill: Drill) -> None:
    """A handler hangs, in an ordered group."""
    async with drill.cause():
        drill.app.hanging = {"orders"}
        advice = await drill.notice("tube_behind orders", 'tube "orders"', "has run for")
        await drill.until_minute(20)
        done = sum(at > drill.began for at in drill.app.finished["orders"])
        offered = (drill.app.now() - drill.began) / drill.app.periods_s["orders"]
        drill.require("contains", done > 0.75 * offered, "the other four groups have slowed down")
        await drill.follow(advice, "jobs fail")
        await asyncio.sleep(30)
        await drill.follow(await drill.diagnose('tube "orders"', "which is failed"), "jobs retry")


async def holder_hangs(drill: Drill) -> None:
    """The holder of a lock hangs."""
    async with drill.cause(minutes=20):
        drill.app.hanging = {"locks"}
        advice = await drill.notice("lock_wait stock", 'lock "stock"')
    await drill.follow(advice, "locks revoke")


async def workers_gone(drill: Drill) -> None:
    """All workers of a tube are gone for eight hours."""
    async with drill.cause(minutes=8 * 60):
        for name in "mail-1", "mail-2":
            await drill.app.stop_service(name)
        await drill.notice("tube_behind mail", 'tube "mail"', "start its workers")
    for name in "mail-1", "mail-2":
        drill.app.start_service(name)


async def campaign(drill: Drill) -> None:
    """A campaign makes a million jobs due at once."""
    # The date must follow the last put, so measure how long the puts take on this machine.
    began = drill.app.now()
    await loads.put_backlog(drill.site, 50_000)
    puts_s = 20 * (drill.app.now() - began)
    await drill.site.coterie("jobs", "purge", "bulk", "--timeout", "1m")
    due = datetime.now(UTC) + timedelta(seconds=1.3 * puts_s)
    await loads.put_backlog(drill.site, 1_000_000, at=due)
    spare_s = (due - datetime.now(UTC)).total_seconds()
    drill.figures.append(f"The last job was put {spare_s:.0f} s before the date.")
    async with loads.bulk_worker(drill.site), drill.site.client() as client:
        await asyncio.sleep((due - datetime.now(UTC)).total_seconds())
        async with drill.cause(), asyncio.timeout(_HOUR_S):
            while (tube := await client.tube("bulk").show()).ready or tube.delayed:  # noqa: ASYNC110 - remote state
                await asyncio.sleep(1)
    drill.figures.append(f"One worker needed {drill.ended - drill.began:.0f} s for the campaign.")


async def short_programs(drill: Drill) -> None:
    """12,000 short programs come and go in 40 minutes."""
    async with drill.cause():
        await loads.short_programs(drill.site, drill.app, 12_000, every_s=0.2)
    drill.require_no_failed_calls()


# Incidents of the cluster.


async def follower_away(drill: Drill) -> None:
    """A follower is away for an hour."""
    follower = (await drill.site.roles())[-1]
    async with drill.cause(minutes=60):
        await drill.site.kill(follower)
        await drill.notice(
            f"node_unreachable {follower}", f"{follower} is unreachable", "start the nodes"
        )
    await drill.site.start(follower)


async def follower_behind(drill: Drill) -> None:
    """A follower returns to 300,000 jobs, while clients put large jobs as fast as they can."""
    follower = (await drill.site.roles())[-1]
    async with loads.flood(drill.site, "large-jobs") as puts:
        async with drill.cause(minutes=1):
            await drill.site.kill(follower)
        await drill.site.start(follower)
        await drill.site.coterie("status", "--wait", "3m", may_fail=True)
        seconds = drill.app.now() - drill.ended
        drill.require("recovers", seconds < 180, "the follower does not catch up")
        loaded = sum("snapshot installed" in line for line in drill.bed.output(follower))
        drill.require("recovers", loaded <= 1, f"the follower has loaded {loaded} snapshots")
    drill.figures.append(
        f"The follower needed {seconds:.0f} s to catch up, beside {loads.total(puts).done / 20 / len(puts):.1f} MB of puts a second."
    )


async def slow_link(drill: Drill) -> None:
    """The link to a follower carries half of what the writes need."""
    *others, follower = await drill.site.roles()
    network = drill.bed.network
    async with drill.site.client("bulk") as client:

        async def upload(number: int) -> None:
            body = secrets.token_urlsafe(15_000)
            await client.tube("bulk").put(body, key=str(number % 1_000), replace=True, delay="1d")

        # 20 jobs of 20 kB are 400 kB a second.
        async with loads.arriving(drill.app, "uploads", upload, per_s=20):
            async with drill.cause(minutes=3):
                for other in others:
                    for link, stream in network.streams(other, follower):
                        await network.add_toxic("bandwidth", link, stream=stream, rate=200)
                await drill.notice(f"node_not_ready {follower}", follower, "behind the majority")
                await drill.notice("no_spare_voter", "tolerates no failure")
                await drill.until_minute(2.5)
                await drill.diagnose(f"{follower} is not ready", "its link")
                status = await drill.site.coterie("status", may_fail=True)
                drill.require("says why", "tolerates 1" not in status, f"status shows: {status}")
                is_ready = await drill.bed.is_ready(follower)
                drill.require("notices", is_ready is False, f"/readyz of {follower} does not fail")
            await network.repair_all()
            await drill.site.coterie("status", "--wait", "1m", may_fail=True)
            is_ready = await drill.bed.is_ready(follower)
            drill.require("recovers", is_ready, f"{follower} is not ready after a minute")
    drill.require_no_failed_calls()


async def all_restart(drill: Drill) -> None:
    """All nodes are killed and restart at once, with 100,000 jobs."""
    async with drill.cause():
        await drill.site.kill(*drill.site.names)
    await drill.site.start(*drill.site.names)


async def majority_away(drill: Drill) -> None:
    """The majority is away for ten minutes; then 200 workers return together."""
    for number in range(3, 200):
        drill.app.start_service(f"mail-{number}")
        await asyncio.sleep(0.1)
    majority = (await drill.site.roles())[:2]
    async with drill.cause(minutes=10):
        await drill.site.kill(*majority)
        await drill.notice("no_leader", "no leader", "start the nodes")
    await drill.site.start(*majority)


async def leader_freezes(drill: Drill) -> None:
    """The leader freezes for three minutes, and clients have only one address."""
    leader = (await drill.site.roles())[0]
    async with drill.cause(minutes=3):
        drill.bed.pause(leader)
        await drill.notice(f"node_unreachable {leader}", f"{leader} is unreachable")
    drill.bed.resume(leader)


async def slow_disk(drill: Drill) -> None:
    """The disk of the leader needs 100 ms for a sync, instead of 1 ms."""
    leader = (await drill.site.roles())[0]
    async with drill.cause(minutes=5):
        drill.bed.disks[leader].slow_syncs(100)
        await drill.notice(f"disk_slow {leader}", f"the disk of {leader}", "for a sync")
    drill.bed.disks[leader].reset_faults()


async def full_disk(drill: Drill) -> None:
    """The disk of the leader fills up at once, and is freed."""
    leader = (await drill.site.roles())[0]

    async def restart_as_systemd() -> None:
        while True:
            drill.bed.excuse(leader, testbed.FATAL)
            if await drill.bed.ended(leader) == testbed.UNUSABLE:
                return
            await asyncio.sleep(1)
            await drill.site.start(leader)

    drill.app.spawn(restart_as_systemd())
    async with drill.cause(minutes=3):
        drill.bed.disks[leader].fail_writes(full=True)
        await drill.notice(
            f"node_unreachable {leader}", f"{leader} is unreachable", "check their logs"
        )
        log = "".join(drill.bed.output(leader)[-3:])
        drill.require(
            "says why", "No space left" in log, f"the log does not end with the cause: {log}"
        )
    drill.bed.disks[leader].reset_faults()


async def overload(drill: Drill) -> None:
    """Callers send three times the capacity for a minute, give up after 0.5 s, and retry twice."""
    async with drill.cause():
        capacity = await loads.capacity(drill.site)
        async with loads.flood(
            drill.site, "impatient", 3 * capacity, 60, capacity / 3, 600
        ) as seconds:
            noticing = drill.app.spawn(drill.notice("overloaded", "is overloaded"))
            await asyncio.sleep(60)
            ended = drill.app.now()
            await asyncio.sleep(60)
        noticing.cancel()
    drill.ended = ended
    slow = [at for at, one in enumerate(seconds[60:], 1) if one.done < RATE_MIN * capacity / 3]
    drill.require(
        "recovers",
        loads.total(seconds[-10:]).done > RATE_MIN * 10 * capacity / 3,
        "a third of the capacity is not served afterwards",
    )
    drill.figures += (
        f"The capacity was {capacity:.0f} calls a second. Under overload, {loads.total(seconds[:60]).done / 60:.0f} succeeded.",
        f"Afterwards, a third of the capacity was not served in {len(slow)} of 60 seconds.",
    )


async def overload_ends(drill: Drill) -> None:
    """With each SDK, impatient callers send three times the capacity for 6 s, and then half of it."""
    async with drill.cause():
        for sdk in "Go", "TypeScript", "Python":
            half = await loads.capacity(drill.site, sdk) / 2
            phases = half, 10, 6 * half, 6, half, 600
            async with loads.flood(drill.site, "impatient", *phases, sdk=sdk) as seconds:
                await drill.until(lambda: len(seconds) >= 26, 60)
            failed = [one.refused + one.unknown for one in seconds[:10]]
            problem = f"{sdk}: calls failed before the overload; by second: {failed}"
            drill.require("contains", not any(failed), problem)
            share = loads.total(seconds[21:26]).done / 5 / half
            figure = f"{sdk}: 5 to 10 s after the overload, {share:.0%} of {half:.0f} calls a second succeeded"
            drill.require("recovers", share >= 0.8, figure)
            drill.figures.append(f"{figure}.")


async def batch_flood(drill: Drill) -> None:
    """1,000 callers send large batches for a minute and a half."""
    async with loads.flood(drill.site, "batches") as seconds, drill.cause(minutes=1.5):
        noticing = drill.app.spawn(drill.notice("overloaded", "is overloaded"))
    noticing.cancel()
    done, refused, unknown = loads.total(seconds)
    drill.require(
        "says why",
        unknown <= (done + refused) / 100,
        "more than 1% of the batches have an unknown outcome",
    )
    drill.figures.append(
        f"Of the batches, {done} succeeded, {refused} were refused, and {unknown} have an unknown outcome."
    )


async def _with_old_token(site: Site) -> None:
    await site.secure()
    await site.new_token("mail", "--id", "old", "--ttl", "30d")
    await site.kill(*site.names)
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SkippingLoop)
    loop.skip(30 * _DAY_S - 15 * 60)
    await site.start(*site.names)
    await site.until_healthy()


async def token_expires(drill: Drill) -> None:
    """The access token of some workers expires."""
    await asyncio.sleep(10 * 60)
    async with drill.cause(minutes=20):
        await drill.until_minute(5)
        advice = await drill.notice("token_expires old", 'token "old" of "mail" expired')
    drill.site.token_file("mail").write_text(
        await drill.follow(advice, "tokens create", "-o", "name")
    )
    await drill.follow(advice, "tokens delete")


async def certificate_expires(drill: Drill) -> None:
    """The certificates of all nodes expire."""
    certs, expiry = drill.site.certs, datetime.now(UTC) + timedelta(seconds=45)
    authority = serialization.load_pem_private_key((certs / "ca.key").read_bytes(), None)
    assert isinstance(authority, EllipticCurvePrivateKey)
    for file in (certs / f"{name}.pem" for name in drill.site.names):
        old = x509.load_pem_x509_certificate(file.read_bytes())
        new = x509.CertificateBuilder(
            old.issuer,
            old.subject,
            old.public_key(),
            old.serial_number,
            extensions=[*old.extensions],
        )
        new = new.not_valid_before(old.not_valid_before_utc).not_valid_after(expiry)
        file.write_bytes(
            new.sign(authority, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        )
    await drill.notice("certificate_expires n1", "a certificate of n1 expires", "replace the files")
    await asyncio.sleep((expiry - datetime.now(UTC)).total_seconds())
    async with drill.cause(minutes=2):
        await drill.until_minute(1)
        await drill.diagnose("has expired", "replace the files")
    await drill.site.renew_certificates()


_JOBS: Final = (*MAIL, "orders", "reports")
_TOO_SHORT: Final = {"notices": "it ends before an operator could act"}
_NO_MAJORITY: Final = {"contains": "all work needs a majority"}
_SMALL_CONTAINER: Final = {"memory_max": "256MiB"}
"""The default in a container of 512 MiB."""

# fmt: off
SCENARIOS: Final = (
    Scenario(script=healthy_day, virtual_nodes=1, period_s=60),
    Scenario(script=rolling_restart),
    Scenario(script=bad_deployment, virtual_nodes=1, affected=("invoices",)),
    Scenario(script=database_down, virtual_nodes=1, affected=_JOBS, drains_within_s=_HOUR_S),
    Scenario(script=killer_job, virtual_nodes=1),
    Scenario(script=workers_crash, affected=_JOBS, may_lose=_JOBS, drains_within_s=1_000),
    Scenario(script=handler_hangs, virtual_nodes=1, affected=("orders",), may_lose=("orders",)),
    Scenario(script=holder_hangs, virtual_nodes=1, affected=("locks",), may_lose=("locks",)),
    Scenario(script=workers_gone, virtual_nodes=1, period_s=20, affected=MAIL, drains_within_s=4 * _HOUR_S),
    Scenario(script=limits.producer_loops, real_nodes=1, is_heavy=True),
    Scenario(script=limits.tenant_loops, real_nodes=1, is_heavy=True),
    Scenario(script=limits.small_memory, settings=_SMALL_CONTAINER, is_heavy=True),
    Scenario(script=campaign, may_warn=("tube_behind bulk",), is_heavy=True),
    Scenario(script=short_programs, virtual_nodes=1, settings={"memory_max": "1GiB"}),
    Scenario(script=web.client_per_request, is_heavy=True),
    Scenario(script=follower_away, virtual_nodes=3),
    Scenario(script=follower_behind, prepare=partial(loads.put_backlog, jobs=300_000), exemptions=_TOO_SHORT, is_heavy=True),
    Scenario(script=slow_link),
    Scenario(script=all_restart, prepare=partial(loads.put_backlog, jobs=100_000), affected=WORK, may_lose=WORK, exemptions=_TOO_SHORT | _NO_MAJORITY),
    Scenario(script=majority_away, affected=WORK, may_lose=WORK, exemptions=_NO_MAJORITY, drains_within_s=1_000),
    Scenario(script=web.django_outage, affected=WORK, may_lose=WORK, drains_within_s=1_000),
    Scenario(script=leader_freezes, prepare=Site.balance),
    Scenario(script=slow_disk, has_disk_faults=True),
    Scenario(script=full_disk, has_disk_faults=True),
    Scenario(script=limits.backlog_on_small_disk, affected=_JOBS, is_heavy=True),
    Scenario(script=overload, is_heavy=True),
    Scenario(script=overload_ends, may_warn=("overloaded",), exemptions=_TOO_SHORT, is_heavy=True),
    Scenario(script=batch_flood, is_heavy=True),
    Scenario(script=token_expires, virtual_nodes=1, prepare=_with_old_token, affected=MAIL, may_lose=MAIL),
    Scenario(script=certificate_expires, prepare=Site.secure),
    Scenario(script=post_mortems.slow_jobs, affected=MAIL, drains_within_s=600),
    Scenario(script=post_mortems.hot_lock, affected=MAIL, drains_within_s=600),
    Scenario(script=post_mortems.searches, prepare=partial(loads.put_backlog, jobs=200_000), is_heavy=True),
    Scenario(script=post_mortems.debug_records, is_heavy=True),
    Scenario(script=post_mortems.connections_dropped, prepare=Site.balance),
)
# fmt: on
