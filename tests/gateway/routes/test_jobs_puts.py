"""A put of many jobs over HTTP, on a channel and in a batch: each job gets the response of a single put."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.gateway.routes import jobs as routes
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi

PUT = "/v1/tubes/t/jobs/put"

JOBS: list[Any] = [
    {"body": "plain"},
    {"body": {"user": 7}, "key": "k", "name": "greet", "delay": 1, "retry": {"max_failures": 2}},
    {"body": "same key", "key": "k"},
    {"body": "x", "delay": 1},
    # Each of these looks like an earlier job whose options were valid.
    {"body": "x", "delay": True},
    {"body": "x", "delay": 1, "at": "2030-01-01T00:00:00Z"},
    {"body": "x", "key": "k", "replace": True},
    {"body": "x", "replace": True},
    {"body": "x", "at": "2030-01-01T00:00:00Z"},
    {"body": "x", "at": "2030-01-01T00:00:00"},
    {"body": "x", "key": "line\nbreak"},
    {"body": None},
    {"body": "x" * 70_000},
    {"body": "x", "delay": [1]},
    {"body": "x", "delay": 2**64 - 1},
    {"body": "x", "priority": "high"},
    {"body": "x", "retry": {"tries": 3}},
    {"body": "x", "colour": "red"},
    {"key": "no body"},
    7,
    [],
    {"body": {"base64": "/w=="}, "group": "g"},
]


@pytest.mark.parametrize("way", ["json", "cbor", "channel", "batch"])
async def test_each_job_gets_the_response_of_a_single_put(make_api: MakeApi, way: str) -> None:
    many, single = await make_api(), await make_api()
    expected = [await single.post("/v1/tubes/t/jobs", job) for job in JOBS]
    assert {each.status for each in expected} == {201, 400, 409, 413}
    if way == "channel":
        channel = await ChannelClient.open(many)
        await channel.send([1, "putJobs", {"tube": "t", "jobs": JOBS}])
        body = (await channel.next(1))[1]
    elif way == "batch":
        batch = {"commands": [{"call": f"POST {PUT}", "jobs": JOBS}]}
        body = (await many.post("/v1/batch", batch)).body["answers"][0]["body"]
    else:
        body = (await many.post(PUT, {"jobs": JOBS}, as_cbor=way == "cbor")).body
    assert body["answers"] == [{"status": each.status, "body": each.body} for each in expected]
    assert (await many.get("/v1/tubes/t/jobs")).body == (await single.get("/v1/tubes/t/jobs")).body


@pytest.mark.parametrize("other", [b'{"body":"text"}', b"7", b'{"body":1,"colour":2}'])
async def test_json_is_stored_as_it_was_sent(api: Api, other: bytes) -> None:
    body = b'{"b": 1.10, "a":"\\u00e9", "n":123456789012345678901234567890}'
    await api.post(PUT, data=b'{"jobs":[%b,{"body":%b}]}' % (other, body))
    assert body in (await api.post("/v1/tubes/t/reserve", {"limit": 2})).raw


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"jobs": []},
        {"jobs": 7},
        {"jobs": [{"body": "x"}] * 1_001},
        {"jobs": [7], "atomic": True},
    ],
)
async def test_a_request_without_a_valid_list_is_refused(api: Api, body: Any) -> None:
    got = await api.post(PUT, body)
    assert (got.code, got.body["field"]) == (
        "bad_request",
        "atomic" if "atomic" in body else "jobs",
    )
    assert len(api.node.machine.jobs) == 0


@pytest.mark.parametrize("value", ["1e999", "-" + "9" * 5_000], ids=["float", "integer"])
@pytest.mark.parametrize("way", ["http", "channel"])
async def test_a_number_that_cannot_be_decoded_fails_only_its_job(
    api: Api, way: str, value: str
) -> None:
    jobs = f'"jobs":[{{"body":[1.10]}},{{"body":{{"a":{value}}}}},{{"body":"x"}}]'
    if way == "http":
        body = (await api.post(PUT, data=f"{{{jobs}}}".encode())).body
    else:
        channel = await ChannelClient.open(api)
        await channel.socket.send_str(f'[[1,"putJobs",{{"tube":"t",{jobs}}}]]')
        body = (await channel.next(1))[1]
    assert [each["status"] for each in body["answers"]] == [201, 400, 201]
    assert api.node.machine.jobs.store.jobs[1].body == b"[1.10]"


async def test_a_long_error_message_is_cut(api: Api) -> None:
    """It would make the command invalid, and so refuse the other jobs."""
    got = await api.post(PUT, {"jobs": [{"body": "x", "é" * 9_000: 1}, {"body": "x"}]})
    assert [each["status"] for each in got.body["answers"]] == [400, 201]


async def test_a_repeat_puts_no_job_twice_even_at_a_node_with_other_messages(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    body, key = {"jobs": [{"body": "x"}, {"body": "x", "replace": True}]}, {"Idempotency-Key": "k"}
    first = await api.post(PUT, body, headers=key)
    bad_request = routes.bad_request
    monkeypatch.setattr(routes, "bad_request", lambda field, _: bad_request(field, "other words"))
    stored, invalid = (await api.post(PUT, body, headers=key)).body["answers"]
    assert (stored, invalid["status"]) == (first.body["answers"][0], 400)
    assert len(api.node.machine.jobs) == 1


@pytest.mark.parametrize("rate", [1, 200])
async def test_a_rate_counts_jobs_and_a_request_uses_no_more_than_a_second_of_it(
    make_api: MakeApi, rate: int
) -> None:
    api, root = await guarded(make_api, clock=lambda: 0.0)
    ann = await client(root, "ann", "use jobs/t")
    assert (
        await ann.call("POST /v1/tubes/other/jobs/put", {"jobs": [{"body": "x"}]})
    ).code == "forbidden"
    await root.call("PUT /v1/roles/of-ann", {"rate": rate})
    jobs = [{"body": "x", "priority": number} for number in range(300)]
    answers = (await ann.call(f"POST {PUT}", {"jobs": jobs})).body["answers"]
    assert [each["status"] for each in answers] == [201] * rate + [413] * (300 - rate)
    assert (answers[-1]["body"]["code"], answers[-1]["body"]["most"]) == ("too_much_work", rate)
    assert len(api.node.machine.jobs) == rate
    refused = await ann.call(f"POST {PUT}", {"jobs": jobs})
    assert (refused.code, refused.headers["Retry-After"]) == ("rate_limited", "1")
