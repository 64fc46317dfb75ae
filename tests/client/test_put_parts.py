"""`put_parts` and `results` of a tube, and the requests for parts."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from typing import Any

import msgspec
import pytest

from coterie.client.rpc.parts import PartsEncoder
from coterie.client.rpc.retry import REPEAT_MS_MAX
from coterie.errors import CoterieError, MemoryFull, NestedGroup
from coterie.testing import VirtualCluster
from tests.django.working import until as wait_until
from tests.polling import until

ADD = "POST /v1/jobs/{job}/parts"


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.client.rpc.connection.REPEAT_PAUSE_MS", 0)


def reserved(coterie: VirtualCluster, **options: Any) -> tuple[Any, Any]:
    tube = coterie.client().tube("albums")
    tube.put("holiday", **options)
    return tube, tube.reserve()[0]


def test_the_results_have_the_order_of_the_parts(coterie: VirtualCluster) -> None:
    tube, job = reserved(coterie)
    tube.put_parts([1, "two", b"three"], job=job.id, token=job.token, name="copy", priority=3)
    tube.put_parts(["end"], job=job.id, token=job.token, step=1, name="last")
    tube.put_parts([], job=job.id, token=job.token, step=2)
    assert tube.reserve() == []
    job.done()
    for part in reversed(tube.reserve(limit=9)):
        assert (part.name, part.priority) == ("copy", 3)
        part.done(part.body)
    assert [each.result for each in tube.results(job.id, name="copy")] == [1, "two", b"three"]
    assert tube.results(job.id, name="last") == []


def test_no_part_is_added_twice(coterie: VirtualCluster) -> None:
    tube, job = reserved(coterie)
    coterie.fail_next("rate_limited", times=3, on=ADD)
    coterie.lose_next(times=3, on=ADD)
    tube.put_parts(range(1_001), job=job.id, token=job.token)
    job.done()
    assert tube.job(job.id).parts.total == 1_001


@pytest.mark.parametrize(
    ("bodies", "text"),
    [
        (range(200_001), "more than 200,000"),
        ([*range(1_000), "x" * 65_537], "a part is too large: 65537 bytes"),
        ([*range(1_000), object()], "JSON does not support"),
        ("abc", "pass a list"),
    ],
)
def test_a_mistake_fails_the_attempt_even_if_it_is_caught(
    coterie: VirtualCluster, bodies: Any, text: str
) -> None:
    tube, job = reserved(coterie, keep="1h")
    with job:
        tube.put_parts([1], job=job.id, token=job.token)
        with pytest.raises((TypeError, ValueError), match=text):
            tube.put_parts(bodies, job=job.id, token=job.token)
    assert [(view.state, view.parts) for view in tube.jobs()] == [("retrying", None)]


def test_a_block_that_catches_the_error_starts_no_part(coterie: VirtualCluster) -> None:
    tube, job = reserved(coterie, group="ann")
    with job:
        tube.put_parts([1], job=job.id, token=job.token)
        with suppress(NestedGroup):
            tube.put_parts([2], job=job.id, token=job.token, group="ann")
    [view] = tube.jobs()
    assert (view.state, view.parts, view.last_error.type) == ("retrying", None, "NestedGroup")


@pytest.mark.parametrize("is_own", [True, False])
def test_a_handler_that_catches_the_error_fails(coterie: VirtualCluster, is_own: bool) -> None:
    client = coterie.client()
    tube = (client if is_own else coterie.client()).tube("albums")
    tube.put("holiday", group="ann", max_failures=1)

    def handle(job: Any) -> None:
        tube.put_parts([1], job=job.id, token=job.token)
        with suppress(NestedGroup):
            tube.put_parts([2], job=job.id, token=job.token, group="ann")

    worker = client.worker("albums", handle=handle)
    working = threading.Thread(target=worker.run)
    working.start()
    try:
        wait_until(lambda: tube.jobs(state="failed"))
    finally:
        worker.stop()
        working.join()
    [view] = tube.jobs()
    assert (view.state, view.parts, view.last_error.type) == ("failed", None, "NestedGroup")


def test_it_does_not_wait_for_memory(coterie: VirtualCluster) -> None:
    tube, job = reserved(coterie)
    coterie.fail_next("memory_full", on=ADD)
    with pytest.raises(MemoryFull):
        tube.put_parts([1], job=job.id, token=job.token)


@pytest.mark.parametrize("is_own", [True, False])
@pytest.mark.parametrize("code", ["no_leader", "rate_limited"])
async def test_only_a_rate_limit_is_waited_for_until_the_cluster_forgets_a_key(
    coterie: VirtualCluster, code: str, is_own: bool
) -> None:
    async with coterie.async_client() as client, coterie.async_client() as other:
        await client.tube("albums").put("holiday", ttr="1d")
        [job] = await client.tube("albums").reserve()
        coterie.fail_next(code, times=1_000_000, on=ADD)
        tube = (client if is_own else other).tube("albums")
        adding = asyncio.create_task(tube.put_parts([1], job=job.id, token=job.token))
        if code == "no_leader":
            await until(lambda: coterie.advance(REPEAT_MS_MAX / 1_000) or adding.done())
            assert isinstance(adding.exception(), CoterieError)
            return
        for _ in range(4):
            await client.tube("albums").show()
            coterie.advance(REPEAT_MS_MAX / 1_000)
        coterie.clear_faults()
        await adding


def test_requests_keep_the_order_of_each_name_and_the_last_part() -> None:
    encoder = PartsEncoder()
    for body, (tube, name) in enumerate(["ax", "by", "ax", "by", "bx", "az", "bx"]):
        encoder.add(tube, body, {"name": name})
    assert [
        (each.tube, [job["body"] for job in msgspec.json.decode(each.jobs)])
        for each in encoder.finish().requests
    ] == [("a", [0, 2]), ("b", [1, 3]), ("a", [5]), ("b", [4, 6])]
