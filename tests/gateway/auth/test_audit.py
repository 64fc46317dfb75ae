"""The audit log of the HTTP API and the channel."""

from __future__ import annotations

from ipaddress import ip_network

import pytest

from coterie.errors import Overloaded, Timeout
from coterie.gateway.auth import audit
from coterie.gateway.auth.audit import SAMPLE_LINES
from coterie.gateway.credentials.principals import Principals, root_token
from tests.gateway.auth.audit_lines import AuditLines
from tests.gateway.auth.test_access import SECRET, Caller, client, guarded
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import MakeApi
from tests.polling import until


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch) -> AuditLines:
    return AuditLines(monkeypatch)


async def test_a_line_names_the_token_and_the_command(make_api: MakeApi, lines: AuditLines) -> None:
    """That of a new token has its principal and roles, but not its digest. Reads have none."""
    api, root = await guarded(make_api, audit_writes=True)
    ann = await client(root, "ann", "use jobs/ann")
    await ann.call("POST /v1/tubes/ann/jobs", {"body": "private"})
    await ann.call("GET /v1/tubes/ann")
    role, token, put = lines.take()
    assert role["commands"] == [
        {"command": "SetRole", "role": "of-ann", "rights": ["use jobs/ann"]}
    ]
    assert (token["principal"], token["token"]) == ("root", "root")
    assert token["commands"] == [
        {"command": "SetToken", "id": "ann", "principal": "ann", "roles": ["of-ann"]}
    ]
    assert put.pop("address").startswith("127.0.0.1:")
    assert put.pop("timestamp").endswith("Z")
    assert put == {
        "event": "request",
        "logger": "coterie.audit",
        "level": "info",
        "principal": "ann",
        "token": "ann",
        "call": "POST /v1/tubes/ann/jobs",
        "status": 201,
        "rights": ["use jobs/ann"],
        "index": api.node.applied_index,
        "commands": [{"command": "PutJob", "tube": "ann"}],
    }


async def test_a_line_has_the_ids_of_jobs_but_no_bodies(
    make_api: MakeApi, lines: AuditLines
) -> None:
    _, root = await guarded(make_api, audit_writes=True)
    await root.call("PUT /v1/schedules/s", {"every": "1h", "job": {"tube": "t", "body": "private"}})
    await root.call("POST /v1/tubes/t/jobs", {"body": "private"})
    [job] = (await root.call("POST /v1/tubes/t/reserve", {})).body["jobs"]
    held = {"job": job["job"], "token": job["token"]}
    await root.call("POST /v1/tubes/t/jobs/delete", {"jobs": [held]})
    await root.call(
        "POST /v1/tubes/t/jobs/put",
        {"jobs": [{"body": "private", "name": "n", "key": "k", "replace": True}] * 2},
    )
    schedule, *_, delete, puts = lines.take()
    assert puts["commands"] == [
        {"command": "PutJobs", "tube": "t", "count": 2, "names": ["n"], "replace": True}
    ]
    assert schedule["commands"][0]["job"] == {"tube": "t"}
    assert "private" not in str(schedule)
    assert delete["commands"] == [{"command": "DeleteJobs", "tube": "t", "jobs": [job["job"]]}]


async def test_by_default_only_administration_revocations_and_refused_access_have_lines(
    make_api: MakeApi, lines: AuditLines
) -> None:
    api, root = await guarded(make_api)
    ann = await client(root, "ann", "use locks/ann")
    channel = await ChannelClient.open(api, headers=ann.headers)
    session = await channel.session()
    for name in "ann/1", "ann/1", "bob/1":
        await channel.call("acquireLock", {"name": name, "session": session})
    await root.call("POST /v1/tubes/t/jobs", {"body": "x"})
    await root.call("POST /v1/locks/ann%2F1/revoke")
    await root.call(
        "POST /v1/batch", {"commands": [{"call": f"POST /v1/sessions/{session}/revoke"}]}
    )
    assert [(line["call"], line["status"]) for line in lines.take()] == [
        ("PUT /v1/roles/of-ann", 200),
        ("PUT /v1/tokens/ann", 200),
        ("POST /v1/locks/bob%2F1/acquire", 403),
        ("POST /v1/locks/ann%2F1/revoke", 200),
        ("POST /v1/batch", 200),
    ]


async def test_each_change_of_a_schedule_has_a_line(make_api: MakeApi, lines: AuditLines) -> None:
    """A client needs only `use` to change the times of a schedule, and does not become its owner."""
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "use *")
    lines.take()
    await ann.call("PUT /v1/schedules/s", {"every": "1h", "job": {"tube": "t"}})
    change = {"call": "PUT /v1/schedules/s", "jitter": "1s"}
    await ann.call("POST /v1/batch", {"commands": [change]})
    await root.call("PUT /v1/schedules/s", {"paused": False})
    await root.call("DELETE /v1/schedules/s")
    hourly = {"every_ms": 3_600_000, "cron": "", "timezone": ""}
    assert [line["commands"] for line in lines.take()] == [
        [{"command": "SetSchedule", "name": "s", "timing": hourly, "job": {"tube": "t"}}],
        [{"command": "SetSchedule", "name": "s", "timing": {"jitter_ms": 1_000}}],
        [{"command": "SetSchedule", "name": "s", "paused": False}],
        [{"command": "DeleteSchedule", "name": "s"}],
    ]


async def test_a_line_shows_that_a_role_has_lost_all_rights(
    make_api: MakeApi, lines: AuditLines
) -> None:
    _, root = await guarded(make_api)
    await root.call("PUT /v1/roles/r", {"rights": []})
    await root.call("PUT /v1/roles/r", {"rate": 5})
    assert [line["commands"][0].get("rights") for line in lines.take()] == [[], None]


async def test_a_batch_lists_its_commands(make_api: MakeApi, lines: AuditLines) -> None:
    _, root = await guarded(make_api)
    commands = [
        {"call": "setSemaphore", "name": "s", "limit": 1},
        {"call": "DELETE /v1/semaphores/other"},
    ]
    await root.call("POST /v1/batch", {"commands": commands})
    assert lines.take()[0]["commands"] == [
        {"command": "SetSemaphore", "name": "s"},
        {"command": "DeleteSemaphore", "name": "other", "refused": "semaphore_not_found"},
    ]


async def test_refused_reads_are_logged(make_api: MakeApi, lines: AuditLines) -> None:
    api, root = await guarded(make_api)
    ann = await client(root, "ann")
    lines.take()
    await ann.call("GET /v1/locks/a")
    await api.get("/v1/locks/" + "b" * 250)
    assert [(line["principal"], line["status"], len(line["call"])) for line in lines.take()] == [
        ("ann", 403, 15),
        ("", 401, 200),
    ]


async def test_only_requests_without_an_effect_are_left_out(
    make_api: MakeApi, lines: AuditLines
) -> None:
    """They are counted for each principal and status. A request with an unknown outcome keeps its line."""
    api, root = await guarded(make_api, audit_writes=True)
    channel, many = await ChannelClient.open(api), 3 * SAMPLE_LINES
    put = ("POST /v1/tubes/t/jobs", {"body": "x"})
    for _ in range(many):
        api.node.fail_with = None
        await channel.call(*put)
        await root.call("DELETE /v1/semaphores/s")
        await root.call(*put)
        for api.node.fail_with in (Overloaded("full"), Timeout("late")):
            await root.call(*put)
    statuses = [line["status"] for line in lines.take()]
    assert {status: statuses.count(status) for status in statuses} == {
        **dict.fromkeys((401, 404, 503), SAMPLE_LINES),
        **dict.fromkeys((201, 504), many),
    }
    await api.gateway.stop(0)
    assert [(line["principal"], line["status"], line["count"]) for line in lines.take()] == [
        (principal, status, many - SAMPLE_LINES)
        for principal, status in (("", 401), ("root", 404), ("root", 503))
    ]


async def test_the_count_is_logged_without_a_further_request(
    lines: AuditLines, monkeypatch: pytest.MonkeyPatch, make_api: MakeApi
) -> None:
    monkeypatch.setattr(audit, "SAMPLE_S", 0.0)
    monkeypatch.setattr(audit, "SAMPLE_LINES", 0)
    api, _ = await guarded(make_api)
    await api.get("/v1/locks")
    await until(lambda: [line["event"] for line in lines.take()] == ["requests left out"])


@pytest.mark.parametrize(
    ("trusted", "address"), [("127.0.0.1", "192.0.2.7"), ("10.0.0.1", "127.0.0.1")]
)
async def test_only_a_trusted_proxy_names_the_address(
    make_api: MakeApi, lines: AuditLines, trusted: str, address: str
) -> None:
    """On a channel, it does so in the handshake."""
    principals = Principals([SECRET], is_on=True)
    api = await make_api(
        principals=principals, audit_writes=True, trusted_proxies=[ip_network(trusted)]
    )
    root = Caller(api, root_token(SECRET))
    root.headers["X-Forwarded-For"] = "203.0.113.1, 192.0.2.7"
    for caller in (root, await ChannelClient.open(api, headers=root.headers)):
        await caller.call("POST /v1/tubes/t/jobs", {"body": "x"})
    assert [line["address"].partition(":")[0] for line in lines.take()] == [address, address]
