"""Views count the time without a leader, in which cluster time stands still."""

from __future__ import annotations

import pytest

from coterie.api.jobs import PutJob, ReserveJobs
from coterie.machine.kernel.outages import OUTAGES_MAX, Outages
from coterie.machine.machine import Machine
from coterie.testing.local_node import LocalNode
from coterie.wire import snapshot

START_MS = 1_800_000_000_000


@pytest.fixture
async def api(make_api):
    return await make_api(LocalNode(wall_ms=START_MS))


@pytest.mark.parametrize("restarts", [False, True])
async def test_ages_include_outages(api, restarts):
    node, session = api.node, await api.open("1h")
    holder = {"session": session}
    await api.acquire("x", session)
    await api.call("PUT", "/v1/semaphores/x", {"limit": 1})
    await api.post("/v1/semaphores/x/acquire", holder)
    await api.post("/v1/resources/x/tickets", {"ticket": "t"})
    await api.post("/v1/resources/x/claim", holder)
    await api.call("PUT", "/v1/pools/x/tasks", {"tasks": [{"id": "t"}]})
    await api.post("/v1/pools/x/work", holder)
    await api.post("/v1/fifos", {"name": "x"})
    await api.post("/v1/fifos/x/tickets", {})
    node.carry_out(PutJob("x", b""))
    node.carry_out(ReserveJobs(("x",)))
    node.carry_out(PutJob("x", b""))
    for _ in range(2):
        node.advance(1_000)
        node.pass_without_leader(300_000)
        await api.acquire("later", await api.open("1h"), mode="shared")
    if restarts:
        node.machine = Machine.load(snapshot.decode(snapshot.save(node.machine)))

    async def get(path):
        return (await api.get(f"/v1/{path}")).body

    assert {
        (await get("locks/x"))["holders"][0]["held_for_ms"],
        (await get("semaphores/x"))["holders"][0]["held_for_ms"],
        (await get("resources/x"))["tickets"][0]["held_for_ms"],
        (await get("pools/x"))["tasks"][0]["held_for_ms"],
        (await get("fifos/x"))["tickets"][0]["age_ms"],
        (await get("jobs/1"))["reserved_for_ms"],
        (await get("jobs/1"))["age_ms"],
        (await get("tubes/x"))["oldest_ready_ms"],
        (await get(f"sessions/{session}"))["renewed_ms_ago"],
        *(one["held_for_ms"] for one in (await get("workers"))["activities"]),
    } == {602_000}
    assert [one["held_for_ms"] for one in (await get("locks/later"))["holders"]] == [301_000, 0]
    assert (await get("locks/x/history"))["grants"][0]["granted_at_ms"] == START_MS


def test_short_outages_add_up_and_the_record_is_limited():
    outages = Outages()
    for step in range(4 * OUTAGES_MAX + 1):
        outages.note(step, START_MS + 501 * step)
    assert len(outages.leads) == OUTAGES_MAX
    assert outages.age_ms(3_900, 4_000) == 100 * 501


def test_a_clock_that_is_set_back_does_not_shorten_an_age():
    outages = Outages()
    outages.note(0, START_MS)
    outages.note(5_000, START_MS - 60_000)
    assert outages.age_ms(1_000, 6_000) == 5_000
