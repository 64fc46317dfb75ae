"""Parts over HTTP: adding them, their results, their rights, and what an operator sees."""

from __future__ import annotations

import pytest

from coterie.api.failures import Failure
from coterie.api.jobs import (
    DeleteJob,
    FailJob,
    PauseTube,
    PutJob,
    Rate,
    ReleaseJob,
    ReserveJobs,
    SetTube,
)
from coterie.api.schedules import JobTemplate, RunSchedule, SetSchedule, Timing
from coterie.gateway.operations import paging
from coterie.testing.local_node import LocalNode
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.test_object_symptoms import worst
from tests.machine.primitives.test_jobs_parts import parts

HOUR_MS = 3_600_000


def reserve(node, tube, **options):
    [job] = node.carry_out(ReserveJobs((tube,), **options)).jobs
    return job.job, job.token


def start(node, held=None, *, count=3, **options):
    """Start a job with some parts in the tube "pics", and one more in a second step."""
    if held is None:
        node.carry_out(PutJob("albums", b""))
    job, token = held or reserve(node, "albums")
    for command in (
        parts(job, token, count, **options),
        parts(job, token, step=1),
        DeleteJob(job, token),
    ):
        node.carry_out(command)
    return job


@pytest.mark.parametrize(
    ("part", "field"),
    [({"key": "k"}, "jobs"), ({"at": "2038-01-01T00:00:00Z"}, "jobs"), ({"ttr": "x"}, "jobs[1]")],
)
async def test_one_invalid_part_refuses_its_request(api, part, field):
    api.node.carry_out(PutJob("albums", b""))
    job, token = reserve(api.node, "albums")
    body = {"token": token, "tube": "pics", "jobs": [{"body": 1}, {"body": 2, **part}]}
    refused = await api.post(f"/v1/jobs/{job}/parts", body)
    assert (refused.code, refused.body["field"]) == ("bad_request", field)
    assert not api.node.machine.jobs.store.flows.by_id


async def test_parts_and_results_have_pages(api, monkeypatch):
    monkeypatch.setattr(paging, "STEPS_MAX", 2)

    async def pages(path, items):
        found = [(await api.get(path)).body]
        while "next" in found[-1]:
            found.append((await api.get(f"{path}&after={found[-1]['next']}")).body)
        return [one for page in found for one in page[items]]

    job = start(api.node, count=5, name="resize", body=b"\x01" * 600)
    listed = await pages(f"/v1/jobs/{job}/parts?state=ready", "jobs")
    assert [(one["job"], one["parent"]) for one in listed] == [(id, job) for id in range(2, 7)]
    assert await pages(f"/v1/jobs/{job}/parts?state=failed", "jobs") == []
    monkeypatch.setattr(paging, "BYTES_MAX", 1_000)
    assert len((await api.get(f"/v1/jobs/{job}/parts")).body["jobs"]) == 1
    for id, token in reversed([reserve(api.node, "pics") for _ in range(5)]):
        await api.post(f"/v1/jobs/{id}/delete", {"token": token, "result": {"n": id}})
    results = await pages(f"/v1/jobs/{job}/results?name=resize", "results")
    assert results == [{"name": "resize", "result": {"n": id}} for id in range(2, 7)]
    assert await pages(f"/v1/jobs/{job}/results?name=other", "results") == []


def fails(node, end):
    node.carry_out(end(*reserve(node, "pics"), error=Failure("OSError", "no file")))


CAUSES = {
    "no_worker": (lambda node: None, "no worker asks"),
    "paused": (lambda node: node.carry_out(PauseTube("pics", HOUR_MS)), "coterie jobs resume pics"),
    "running": (lambda node: reserve(node, "pics", worker="w1"), "in w1"),
    "failed": (lambda node: fails(node, FailJob), "coterie jobs retry pics --id 2"),
    "rate": (
        lambda node: (
            node.carry_out(SetTube("pics", rate=Rate(1, HOUR_MS))),
            node.carry_out(DeleteJob(*reserve(node, "pics"))),
        ),
        "at its rate",
    ),
    "retrying": (
        lambda node: (fails(node, ReleaseJob), reserve(node, "pics")),
        "after OSError: no file",
    ),
}


@pytest.mark.parametrize("reason", CAUSES)
async def test_explain_names_the_part_and_the_reason(api, reason):
    cause, text = CAUSES[reason]
    job = start(api.node)
    cause(api.node)
    body = (await api.get(f"/v1/jobs/{job}/explain")).body
    assert (body["reason"], body["part"], body["tube"]) == (reason, 2 + (reason == "rate"), "pics")
    assert text in f"{body['text']} {body['advice']}"


async def test_explain_names_a_postponed_part_and_the_coming_cancel(api):
    job = start(api.node, count=2)
    api.node.carry_out(ReleaseJob(*reserve(api.node, "pics"), delay_ms=HOUR_MS))
    await api.call("DELETE", "/v1/jobs/3")
    text = (await api.get(f"/v1/jobs/{job}/explain")).body["text"]
    assert text.startswith('part 2 in tube "pics" was postponed by a worker')
    assert text.endswith("another part was cancelled, so job 1 will then be cancelled")


async def test_explain_finds_a_part_of_a_part_behind_a_failed_job_of_its_group(api):
    node = api.node
    node.carry_out(SetTube("pdf", group_limit=1))
    node.carry_out(PutJob("pdf", b"", group="ann"))
    node.carry_out(FailJob(*reserve(node, "pdf")))
    job = start(node, count=1)
    start(node, reserve(node, "pics"), count=1, tube="pdf", group="ann")
    body = (await api.get(f"/v1/jobs/{job}/explain")).body
    assert body["text"] == 'part 4 in tube "pdf" waits for job 1 of its group "ann"'


async def test_rights_of_parts_and_the_rate_of_a_role(make_api):
    api, root = await guarded(make_api, clock=lambda: 0.0)
    ann = await client(root, "ann", "use jobs/albums")
    job = start(api.node)
    assert (await ann.call(f"GET /v1/jobs/{job}/parts")).body == {"jobs": []}
    hidden = (await ann.call(f"GET /v1/jobs/{job}/explain")).body
    assert (hidden["part"], "pics" in str(hidden)) == (2, False)
    api.node.carry_out(PutJob("albums", b""))
    job, token = reserve(api.node, "albums")
    call, body = f"POST /v1/jobs/{job}/parts", {"token": token, "jobs": [{"body": 1}] * 30}
    assert (await ann.call(call, body | {"tube": "pics"})).code == "forbidden"
    await root.call("PUT /v1/roles/of-ann", {"rate": 10})
    assert (await ann.call(call, body | {"tube": "albums"})).body["total"] == 30
    assert (await ann.call(call, body | {"tube": "albums"})).code == "rate_limited"


async def test_a_job_that_waits_counts_for_no_worker(api):
    node = api.node
    node.carry_out(PutJob("albums", b"", ttr_ms=1_000))
    for _ in range(2):
        reserve(node, "albums", worker="dies")
        node.advance(2_000)
    start(node, reserve(node, "albums", worker="lives"), delay_ms=100 * HOUR_MS)
    node.advance(HOUR_MS)
    assert (worst(node), (await api.get("/v1/workers")).body["activities"]) == ({}, [])
    node.carry_out(PutJob("albums", b""))
    assert "no worker asks for its jobs" in worst(node, HOUR_MS)["tube_behind"].text


def test_the_warning_of_an_overdue_run_points_to_its_parts():
    node = LocalNode(wall_ms=1_800_000_000_000)
    node.carry_out(SetSchedule("nightly", Timing(HOUR_MS), JobTemplate("albums")))
    node.carry_out(RunSchedule("nightly"))
    start(node, reserve(node, "albums"))
    for _ in range(4):
        node.advance(HOUR_MS)
    warning = worst(node)["run_overdue"]
    assert warning.text.endswith("is waiting for parts, 0 of 4")
    assert warning.advice.startswith("`coterie explain --job 1`")
