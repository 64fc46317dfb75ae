"""Search jobs, count their failures, and retry or purge the jobs that were found."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import pytest

from coterie.api.jobs import PutJob
from coterie.gateway.operations import paging
from tests.gateway.conftest import Api
from tests.gateway.routes.test_jobs import act, put, reserved, state

FAILED, RETRYING, TIMED_OUT, UNNAMED, DONE, DELAYED, READY, PAYROLL = range(1, 9)


@pytest.fixture
async def shop(api: Api) -> Api:
    """Return a node that has the jobs with the ids above."""
    for end, error, fields in (
        ("fail", "KeyError", {"name": "bill", "key": "order-4711"}),
        ("release", "KeyError", {"name": "bill", "body": {"to": "Zoe"}}),
        ("fail", "Timeout", {"name": "bill", "body": "für Åsa"}),
        ("fail", None, {"body": {"base64": "/w=="}}),
        ("delete", None, {"key": "order-1", "keep": "1h"}),
    ):
        job, token = await reserved(api, **fields)
        report = {"error": {"type": error, "message": f"no address {job}"}} if error else {}
        assert (await act(api, job, end, token=token, **report)).status == 200
    await put(api, name="remind", delay="30d")
    await put(api, name="bill")
    await put(api, tube="payroll", name="bill")
    return api


async def pages(api: Api, path: str, member: str) -> list[Any]:
    """Return the rows of all pages."""
    page = (await api.get(path)).body
    rows = list(page[member])
    while "next" in page:
        page = (await api.get(f"{path}&after={page['next']}")).body
        rows += page[member]
    return rows


@pytest.mark.parametrize("steps", [1, 5_000])
async def test_both_lists_select_the_same_jobs(
    shop: Api, monkeypatch: pytest.MonkeyPatch, steps: int
) -> None:
    monkeypatch.setattr(paging, "STEPS_MAX", steps)
    for query, expected in {
        "consistency=stale": [FAILED, TIMED_OUT, UNNAMED, RETRYING, READY, DELAYED],
        "state=done,retrying": [RETRYING, DONE],
        "name=bill&error=KeyError": [FAILED, RETRYING],
        "name=": [UNNAMED],
        "error=": [UNNAMED],
        "search=4711": [FAILED],
        "search=zOE": [RETRYING],
        "search=%C3%A5sa": [TIMED_OUT],
        "search=remind": [DELAYED],
        "search=address+3": [TIMED_OUT],
        "id=5,3,1,3": [FAILED, TIMED_OUT, DONE],
        "id=5,1&state=failed": [FAILED],
        "key=order-4711": [FAILED],
        "key=order-1": [DONE],
        "key=order-1&id=1": [],
        "key=unknown": [],
    }.items():
        jobs = await pages(shop, f"/v1/tubes/mail/jobs?{query}&limit=2", "jobs")
        selections = await pages(shop, f"/v1/tubes/mail/ids?{query}", "selections")
        assert [job["job"] for job in jobs] == expected, query
        assert [(id, one["state"]) for one in selections for id in one["ids"]] == [
            (job["job"], job["state"]) for job in jobs
        ]


@pytest.mark.parametrize(
    ("search", "found", "others"),
    [
        ("4711", ["[1, 4711]", "INV4711"], ["14711", "12:00:00.471122", "4711".center(32, "f")]),
        ("order-47", ["order-4711"], ["order 47"]),
        ('"to":"ann"', ['{"to": "Ann"}', '{"to":"ann"}'], ['{"to": "anna"}']),
        ("order=7", ['{"order": 7}', "?order=7"], ["order 7", '{"order": 70}']),
        ('"order": 7 ', ['{"order":7}'], ['{"order":70}']),
        ("müller", ["MÜLLER", r'"M\u00fcller"'], [r'"\ud800"']),
    ],
)
async def test_a_search_finds_the_text_that_users_see(
    api: Api, search: str, found: list[str], others: list[str]
) -> None:
    for body in found + others:
        await put(api, body)
    jobs = await pages(api, f"/v1/tubes/mail/jobs?search={quote(search)}", "jobs")
    assert [job["body"] for job in jobs] == found


async def test_failures_are_counted_by_name_and_error_type(shop: Api) -> None:
    body = (await shop.get("/v1/tubes/mail/failures")).body
    assert [tuple(group.values()) for group in body["failures"]] == [
        ("bill", "KeyError", 2, 1, 1, FAILED, "no address 1"),
        ("", "", 1, 1, 0, UNNAMED, ""),
        ("bill", "Timeout", 1, 1, 0, TIMED_OUT, "no address 3"),
    ]
    assert body["complete"]
    assert not (await shop.get("/v1/tubes/mail/failures?limit=2")).body["complete"]
    assert (await shop.get("/v1/tubes/ma/failures")).body == {"failures": [], "complete": True}


@pytest.mark.parametrize("named", [{"ids": [DELAYED]}, {"state": "delayed"}])
async def test_a_retry_takes_a_delayed_job_only_if_it_is_named(shop: Api, named: Any) -> None:
    for body, retried in ({}, 4), ({}, 0), (named, 1):
        assert await state(shop, DELAYED) == "delayed"
        assert (await shop.post("/v1/tubes/mail/retry", body)).body["retried"] == retried


async def test_a_purge_skips_the_jobs_that_have_changed_since_the_list(shop: Api) -> None:
    [selection] = await pages(shop, "/v1/tubes/mail/ids?state=failed", "selections")
    await shop.post("/v1/tubes/mail/retry", {"ids": [FAILED]})
    await shop.delete(f"/v1/jobs/{UNNAMED}")
    await act(shop, READY, "fail", force=True)
    for body, purged in (selection, 1), ({"ids": []}, 0), ({"state": "done"}, 1):
        assert (await shop.post("/v1/tubes/mail/purge", body)).body["purged"] == purged
    assert [*shop.node.machine.jobs.store.jobs] == [FAILED, RETRYING, DELAYED, READY, PAYROLL]


async def test_a_tube_does_not_reach_the_job_of_another_one(shop: Api) -> None:
    for method, path, body in (
        ("GET", f"jobs/{PAYROLL}?tube=mail&wait=1h", None),
        ("DELETE", f"jobs/{PAYROLL}?tube=mail", None),
        ("GET", f"tubes/mail/jobs?id={PAYROLL}", None),
        ("POST", "tubes/mail/retry", {"ids": [FAILED, PAYROLL]}),
        ("POST", "tubes/mail/purge", {"ids": [FAILED, PAYROLL]}),
    ):
        got = await shop.call(method, f"/v1/{path}", body)
        assert (got.code, 'tube "mail" has no job 8' in got.body["detail"]) == (
            "job_not_found",
            True,
        )
    await shop.post("/v1/tubes/mail/purge", {"state": "ready", "ids": [PAYROLL]})
    assert [await state(shop, id) for id in (FAILED, PAYROLL)] == ["failed", "ready"]


async def test_the_ids_that_are_left_are_the_last_ones(api: Api) -> None:
    for _ in range(600):
        api.node.carry_out(PutJob("mail", b"", delay_ms=60_000, group="ann"))
    requests = 0
    for selection in await pages(api, "/v1/tubes/mail/ids?state=delayed", "selections"):
        left = len(selection["ids"])
        while left:
            body = selection | {"ids": selection["ids"][-left:]}
            left = (await api.post("/v1/tubes/mail/retry", body)).body["left"]
            requests += 1
    assert ((await api.get("/v1/tubes/mail")).body["ready"], requests > 2) == (600, True)


@pytest.mark.parametrize(
    ("path", "member"),
    [
        ("tubes/mail/purge", "ids"),
        ("tubes/mail/purge", "state"),
        ("tubes/mail/retry", "ids"),
        ("tubes/mail/retry", "state"),
        ("semaphores/gpus/revoke", "token"),
        ("resources/lab/revoke", "ticket"),
        ("pools/shards/revoke", "task"),
    ],
)
async def test_null_does_not_select_everything(shop: Api, path: str, member: str) -> None:
    got = await shop.post(f"/v1/{path}", {member: None})
    assert (got.code, member in got.body["detail"]) == ("bad_request", True)
    assert await state(shop, FAILED) == "failed"


async def test_null_does_not_select_everything_in_a_batch(shop: Api) -> None:
    await shop.post("/v1/batch", {"commands": [{"call": "purgeTube", "tube": "mail", "ids": None}]})
    assert await state(shop, FAILED) == "failed"


async def test_a_retry_names_the_job_that_has_the_key(shop: Api) -> None:
    other = await put(shop, key="order-4711")
    got = await shop.post("/v1/tubes/mail/retry", {})
    assert (got.body["retried"], got.body["left"]) == (3, 0)
    assert got.body["blocked"] == [{"job": FAILED, "blocked_by": other}]
    assert (await shop.post(f"/v1/jobs/{FAILED}/reserve", {})).code == "duplicate_key"
