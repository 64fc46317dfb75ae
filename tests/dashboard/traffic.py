"""The work of the shop during some hours, on a node whose clock the caller advances."""

from __future__ import annotations

import math
import random

from coterie.api.failures import Failure
from coterie.api.jobs import DeleteJob, PutJob, ReleaseJob, ReserveJobs
from coterie.api.rooms import JoinRoom, SetRoom
from coterie.gateway.trends import SAMPLE_MS
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api


def pass_time(api: Api, samples: int = 1) -> None:
    """Advance the clock, and take samples as a real node does."""
    for _ in range(samples):
        api.node.advance(SAMPLE_MS)
        api.gateway.sample(api.node.wall_ms())


async def work(api: Api, minutes: int) -> None:
    """Process mails with one outage of the mail server, import files, and open a sale. Leave no object."""
    node, rng, samples = api.node, random.Random(1), minutes * 60_000 // SAMPLE_MS
    session = await api.open("1m")
    node.carry_out(SetRoom("winter-sale", 50, 30_000, 2))
    for step in range(samples):
        progress = step / samples
        is_outage = 0.52 < progress < 0.62
        for _ in range(round(rng.gauss(14 + 5 * math.sin(9 * progress), 1.2))):
            node.carry_out(PutJob("mail", b"welcome"))
        _send_mails(node, rng, 9 if is_outage else 26, 0.8 if is_outage else 0.02)
        for _ in range(round(rng.gauss(25 if 0.55 < progress < 0.8 else 12 + 3 * progress, 1.5))):
            node.carry_out(JoinRoom("winter-sale"))
        await api.renew(session)
        tasks = [{"id": f"file-{step}-{n}"} for n in (1, 2, 5, 10) if step % (6 * n) == 0]
        await api.call("PUT", "/v1/pools/imports/tasks", {"tasks": tasks})
        work = (await api.post("/v1/pools/imports/work", {"session": session})).body
        pass_time(api)
        held = [{"id": task["id"], "token": task["token"]} for task in work["tasks"]]
        body = {"session": session, "tasks": held}
        if is_outage:
            error = {"type": "ConnectionError", "message": "smtp.example.com"}
            await api.post("/v1/pools/imports/release", body | {"error": error, "final": True})
        else:
            await api.post("/v1/pools/imports/finish", body)
    for path in ("pools/imports", "rooms/winter-sale", f"sessions/{session}"):
        await api.delete(f"/v1/{path}")
    await api.post("/v1/tubes/mail/purge", {})


def send_urgent_mails(api: Api, samples: int) -> None:
    """Keep the tube busy, without a change of the jobs that it has."""
    for _ in range(samples):
        for _ in range(16):
            api.node.carry_out(PutJob("mail", b"receipt", priority=0))
        _send_mails(api.node, random.Random(), 16, 0)
        pass_time(api)


def _send_mails(node: LocalNode, rng: random.Random, limit: int, failing: float) -> None:
    for job in node.carry_out(ReserveJobs(("mail",), limit=limit)).jobs:
        if rng.random() < failing:
            error = Failure("TimeoutError", "smtp.example.com")
            node.carry_out(ReleaseJob(job.job, job.token, delay_ms=60_000, error=error))
        else:
            node.carry_out(DeleteJob(job.job, job.token))
