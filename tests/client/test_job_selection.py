"""List, retry, purge and cancel the selected jobs of a tube."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.failures import Failure
from coterie.api.jobs import PutJob, ReleaseJob, ReserveJob, ReserveJobs
from coterie.client.aio import AsyncClient
from coterie.client.tubes import AsyncTube
from coterie.errors import JobNotFound
from coterie.gateway.operations import paging
from coterie.testing.served_node import ServedNode


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(served.endpoint) as client:
        yield client


@pytest.fixture
async def tube(client: AsyncClient) -> AsyncTube:
    """Return a tube whose jobs 1 and 2 are failed, 3 is retrying, 4 is ready, and 5 is delayed."""
    tube = client.tube("mail")
    for order, name in enumerate(["bill", None, "bill", "bill"], 4711):
        await tube.put({"order": order}, name=name, key=f"order/{order}")
    await tube.put(b"\xff", delay="30d", key="reminder")
    first, second, third = await tube.reserve(limit=3)
    await first.fail(error=KeyError("address"))
    await second.fail()
    await third.release(error=KeyError("zip"), delay="1h")
    return tube


async def ids_in(tube: AsyncTube, **selector: Any) -> list[int]:
    return [job.job for job in await tube.jobs(**selector)]


@pytest.mark.parametrize("action", ["retry", "purge"])
@pytest.mark.parametrize(
    ("selector", "listed", "retried"),
    [
        ({}, [1, 2, 3, 4, 5], [1, 2, 3]),
        ({"ids": []}, [], []),
        ({"state": []}, [], []),
        ({"ids": [5, 4, 5]}, [4, 5], [5]),
        ({"state": ["retrying", "delayed"]}, [3, 5], [3, 5]),
        ({"key": "reminder"}, [5], []),
        ({"name": "bill", "error": "KeyError"}, [1, 3], [1, 3]),
        ({"name": "", "error": ""}, [2], [2]),
        ({"search": "ZIP"}, [3], [3]),
    ],
)
async def test_one_selector(
    tube: AsyncTube,
    monkeypatch: pytest.MonkeyPatch,
    action: str,
    selector: Any,
    listed: list[int],
    retried: list[int],
) -> None:
    """Each request covers one job, so pages can be empty, and changes have to be repeated."""
    with monkeypatch.context() as patch:
        patch.setattr(paging, "STEPS_MAX", 1)
        patch.setattr(limits, "STEPS_PER_REQUEST", 1)
        assert await ids_in(tube, **selector) == listed
        assert await ids_in(tube, limit=2, **selector) == listed[:2]
        count = await getattr(tube, action)(**selector)
    if action == "retry":
        assert (count, {*await ids_in(tube, state="ready")}) == (len(retried), {4, *retried})
    else:
        assert (count, {*await ids_in(tube)}) == (len(listed), {1, 2, 3, 4, 5} - {*listed})


async def test_more_ids_than_one_request_takes(client: AsyncClient) -> None:
    """An unknown id among the last ones prevents all changes."""
    tube = client.tube("t")
    ids = [put.job for put in await tube.put_many(["x"] * (limits.JOB_IDS_MAX + 1), delay="1h")]
    with pytest.raises(JobNotFound):
        await tube.purge(ids=[*ids, 9_999])
    assert await tube.retry(ids=ids) == len(ids)


async def test_a_tube_touches_only_its_own_jobs(client: AsyncClient, tube: AsyncTube) -> None:
    other = client.tube("reminders")
    for call in (
        other.cancel(1),
        other.job(1),
        other.job(key="reminder"),
        other.retry(ids=[1]),
        other.purge(ids=[1]),
    ):
        with pytest.raises(JobNotFound):
            await call
    assert (await tube.job(key="order/4711", wait="1m")).state == "failed"
    assert (await tube.job(key="reminder")).body == b"\xff"


async def test_ambiguous_arguments_are_refused(tube: Any) -> None:
    for call, text in (
        (tube.cancel("reminder"), "pass a key as key="),
        (tube.cancel(key=4711), "expected a str"),
        (tube.cancel(1, key="reminder"), "either"),
        (tube.job(), "either"),
        (tube.purge(key=None), "key is None"),
        (tube.purge(ids="12"), "expected a list"),
        (tube.purge(name=""), "name is empty"),
        (tube.retry(state="ready"), "use one of failed"),
    ):
        with pytest.raises((TypeError, ValueError), match=text):
            await call


async def test_a_retry_names_the_job_that_has_the_key_of_a_failed_one(
    tube: AsyncTube, caplog: pytest.LogCaptureFixture
) -> None:
    await tube.put("again", key="order/4711")
    assert await tube.retry() == 2
    assert "job 1 stays failed, because job 6 has its key" in caplog.text
    assert [(job.job, job.blocked_by) for job in await tube.jobs(state="failed")] == [(1, 6)]


@pytest.mark.parametrize(("selector", "retried"), [({}, 3), ({"state": "suspect"}, 2)])
async def test_a_retry_after_a_rollback_takes_the_suspects(
    served: ServedNode, client: AsyncClient, selector: Any, retried: int
) -> None:
    """Job 1 is a ready suspect, and 2 a retrying one. Job 3 is ready, and 4 is retrying."""
    node, tube, served.flows = served.node, client.tube("video"), False
    for ttr_ms in 1_000, 60_000:
        node.carry_out(PutJob("video", b"", ttr_ms=ttr_ms))
    for _ in range(2):
        node.carry_out(ReserveJobs(("video",), limit=2, worker="dies"))
        node.advance(90_000)
    await tube.put_many(["healthy", "broken"])
    token = node.carry_out(ReserveJob(4)).reservation.token
    node.carry_out(ReleaseJob(4, token, delay_ms=3_600_000, error=Failure("E")))
    assert await ids_in(tube, state="suspect") == [2, 1]
    assert await tube.retry(**selector) == retried
    assert await tube.purge(state="suspect") == 0
