"""Access control over HTTP: the rights that each request needs."""

from __future__ import annotations

import hashlib
import itertools
from typing import Any

import pytest

from coterie.api.channel import CBOR, UNIDENTIFIED_CBOR_BYTES_MAX
from coterie.gateway.credentials.principals import KINDS, Principal, Principals, root_token
from coterie.gateway.operations.route import Backup, Write
from coterie.gateway.operations.router import Router
from coterie.gateway.server import NATIVE_ROUTES
from coterie.wire import cbor
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, ApiResponse, MakeApi
from tests.gateway.example_requests import EXAMPLES
from tests.sessions import Session

SECRET = b"the secret of this cluster"

OWN = {"GET /v1/whoami", "GET /v1/usage"}
"""Every client may do this."""

FOUNDING = {"POST /v1/cluster/init", "POST /v1/cluster/upload"}
"""They succeed only at empty nodes, so their examples are refusals."""

LISTS = {
    f"{route.method} {route.path}"
    for route in NATIVE_ROUTES
    if any(query.name == "prefix" for query in route.query)
}
"""They show only what the client may read."""

ALLOWED = {"call": "PUT /v1/semaphores/eve-pool", "limit": 1}
"""A command that one of the clients may send, alone or in a batch."""


class Caller:
    """Sends requests with a token."""

    def __init__(self, api: Api, token: str) -> None:
        self.api, self.token = api, token
        self.headers = {"Authorization": f"Bearer {token}"}

    async def call(self, call: str, body: Any = None, **headers: str) -> ApiResponse:
        method, path = call.split(" ")
        return await self.api.call(method, path, body, headers=self.headers | headers)


async def guarded(make_api: MakeApi, **settings: Any) -> tuple[Api, Caller]:
    """Return an API with access control, and its root."""
    api = await make_api(principals=Principals([SECRET], is_on=True), **settings)
    return api, Caller(api, root_token(SECRET))


async def client(root: Caller, principal: str, *rights: str) -> Caller:
    """Return a client with these rights."""
    assert (await root.call(f"PUT /v1/roles/of-{principal}", {"rights": rights})).status == 200
    body = {
        "digest": hashlib.sha256(b"secret").hexdigest(),
        "principal": principal,
        "roles": [f"of-{principal}"],
    }
    assert (await root.call(f"PUT /v1/tokens/{principal}", body)).status == 200
    return Caller(root.api, f"ct_{principal}_secret")


async def test_the_use_of_the_memory_has_only_readable_tubes(make_api: MakeApi) -> None:
    api, root = await guarded(make_api)
    api.node.memory_quota = 1 << 20
    ann = await client(root, "ann", "read cluster", "use jobs/mail")
    await root.call("PUT /v1/roles/of-ann", {"memory_limit": 350_000})
    await root.call("POST /v1/tubes/secret/jobs", {"body": "x"})
    while (await ann.call("POST /v1/tubes/mail/jobs", {"body": "x" * 5_000})).status == 201:
        pass
    view = (await ann.call("GET /v1/cluster")).body
    assert [tube["name"] for tube in view["memory_use"]["tubes"]] == ["mail"]
    [reached] = (group["worst"][0]["text"] for group in view["warnings"])
    assert reached.startswith('the limit of memory of one principal has refused 1 request of "ann"')


async def test_a_limit_names_only_readable_objects(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, root = await guarded(make_api)
    monkeypatch.setattr("coterie.api.limits.TASKS_PER_POOL_MAX", 0)
    ann = await client(root, "ann", "read cluster", "read tasks/mail")
    for pool in "mail", "secret":
        refused = await root.call(f"PUT /v1/pools/{pool}/tasks", {"tasks": [{"id": "a"}]})
        assert refused.status == 429
    view = (await ann.call("GET /v1/cluster")).body
    assert [one["name"] for one in view["warnings"][0]["worst"]] == ["mail", ""]
    assert "secret" not in str(view)


async def test_backups_have_their_own_right(make_api: MakeApi) -> None:
    """It also shows the cluster, but changes nothing. No right to read includes it."""
    _, root = await guarded(make_api)
    saver = await client(root, "saver", "admin backups")
    assert (await saver.call("GET /v1/cluster/backup")).status == 200
    assert (await saver.call("GET /v1/cluster")).status == 200
    assert (await saver.call("DELETE /v1/cluster/members/n2")).status == 403
    other = await client(root, "other", "use *", "admin cluster")
    assert (await other.call("GET /v1/cluster/backup")).status == 403


async def test_requests_need_a_token(make_api: MakeApi) -> None:
    """Only health checks and the documentation are open."""
    api, root = await guarded(make_api)
    for path in ("/livez", "/readyz", "/openapi.json", "/docs"):
        assert (await api.get(path)).status == 200
    for path in ("/metrics", "/v1/cluster", "/v1/locks", "/v1/whoami", "/v1/watch"):
        got = await api.get(path)
        assert (got.status, got.code) == (401, "access_token_missing")
    for token in ("", "x", "ct_root_", "ct_root_ü", "ct_nobody_secret"):
        got = await Caller(api, token).call("GET /v1/locks")
        assert (got.status, got.code) == (401, "access_token_invalid")
    assert (await root.call("GET /v1/whoami")).body["rights"] == ["admin *"]
    assert (await root.call("GET /metrics")).status == 200


async def test_a_right_is_for_names_with_a_prefix(make_api: MakeApi) -> None:
    """The refusal names the right that is missing."""
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "use locks/ann-")
    session = Session.of((await ann.call("POST /v1/sessions", {"ttl": "30s"})).body["session"])
    assert (await ann.call("POST /v1/locks/ann-1/acquire", {"session": session})).status == 200
    got = await ann.call("POST /v1/locks/bob-1/acquire", {"session": session})
    assert (got.status, got.code) == (403, "forbidden")
    assert [got.body[key] for key in ("verb", "kind", "name")] == ["use", "locks", "bob-1"]


async def test_every_operation_needs_its_right(make_api: MakeApi) -> None:
    """Each example of the documentation is first sent by a client without any right, and by one with rights
    for other names, alone and in a batch, over HTTP and on a channel. All are refused, and leave the state
    unchanged.
    """
    api, root = await guarded(make_api)
    nobody = await client(root, "nobody")
    eve = await client(root, "eve", "admin */eve-")
    # The token of an operation replaces that of the handshake.
    channel = await ChannelClient.open(api, headers=root.headers)
    tried = set(OWN)
    kept: dict[str, Any] = {}
    router = Router((route.method, route.path, route) for route in NATIVE_ROUTES)
    for original in EXAMPLES:
        example = original.filled(kept)
        call, body = example.call.replace(" ", "%20").replace("%20", " ", 1), example.body
        if (example.status < 300 or call in FOUNDING) and example.target.startswith("/v1/"):
            route = example.route(router)
            assert route is not None
            requests = [(call, body)]
            if isinstance(route, Write) and route.path != "/v1/batch":
                fields = {key: value for key, value in (body or {}).items() if key != "wait"}
                commands = [ALLOWED, {"call": call, **fields}]
                requests.append(("POST /v1/batch", {"commands": commands}))
            before = api.node.machine.full_digest(cbor.encode)
            name = f"{route.method} {route.path}"
            for caller in () if name in OWN or route.is_open else (nobody, eve):
                if caller is eve and (name == "POST /v1/sessions" or example.streams):
                    # Any right to use an object allows sessions. Streams show only readable objects.
                    continue
                for request in requests:
                    got = await caller.call(*request)
                    same = await channel.call(
                        *request, authorization=caller.headers["Authorization"]
                    )
                    if isinstance(route, Backup):
                        assert same.status == 400
                    else:
                        assert (same.status, same.body) == (got.status, got.body), request
                    if caller is eve and name in LISTS:
                        assert got.status == 403 or [] in got.body.values(), got.body
                    else:
                        assert (got.status, got.code) == (403, "forbidden"), (
                            f"{request}: {got.body}"
                        )
            assert api.node.machine.full_digest(cbor.encode) == before, call
            tried.add(name)
        if not example.streams:
            got = await root.call(call, body, **example.headers)
            assert got.status == example.status, f"{call}: {got.body}"
            kept |= example.kept(got.body)
    assert {f"{route.method} {route.path}" for route in NATIVE_ROUTES} == tried


async def test_watching_shows_only_what_may_be_read(make_api: MakeApi) -> None:
    """By stream and by page: the events of own sessions and readable objects."""
    api, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use */ann-"), await client(root, "bob", "use */bob-")
    for caller, name in ((ann, "ann-1"), (bob, "bob-1")):
        session = Session.of(
            (await caller.call("POST /v1/sessions", {"ttl": "30s"})).body["session"]
        )
        assert (
            await caller.call(f"POST /v1/locks/{name}/acquire", {"session": session})
        ).status == 200
    events = (await ann.call("GET /v1/events?after=0")).body["events"]
    assert [event["what"] for event in events] == ["opened", "granted"]
    assert events[1]["name"] == "ann-1"
    url = f"http://{api.host}:{api.port}/v1/watch?after=0"
    async with api.session.get(url, headers=ann.headers) as response:
        text = b""
        while text.count(b"\n\n") < 3:
            text += await response.content.readline()
    assert b"ann-1" in text
    assert b"bob" not in text
    assert [lock["name"] for lock in (await ann.call("GET /v1/locks")).body["locks"]] == ["ann-1"]
    assert (await ann.call("GET /v1/locks?prefix=bob")).status == 403


@pytest.mark.parametrize("is_temporary", [False, True])
async def test_a_session_belongs_to_its_principal(make_api: MakeApi, is_temporary: bool) -> None:
    """Others cannot act for it, even with its secret and the same rights."""
    _, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use locks"), await client(root, "bob", "use locks")
    wanted = {"ttl": "30s"}
    if not is_temporary:
        wanted = {
            "session": Session.of((await ann.call("POST /v1/sessions", wanted)).body["session"])
        }
    grant = (await ann.call("POST /v1/locks/l/acquire", wanted)).body
    session = wanted.get("session") or Session.of(grant["session"])
    held = {"session": session, "token": grant["token"]}
    for call, body in (
        ("POST /v1/locks/l/release", held),
        (f"POST /v1/sessions/{session}/close", {"session": session}),
        (f"POST /v1/sessions/{session}/keepalive", {"session": session}),
        (f"POST /v1/sessions/{session}/revoke", None),
        ("POST /v1/sessions/keepalive", {"sessions": [session]}),
        (f"GET /v1/sessions/{session}", None),
        (f"GET /v1/explain?session={session}", None),
        (f"GET /v1/watch?session={session}", None),
    ):
        assert (await bob.call(call, body)).status == 403, call
    assert (await ann.call("POST /v1/sessions/keepalive", {"sessions": [session]})).status == 200
    assert (await root.call("POST /v1/locks/l/release", held)).status == 200


async def test_a_keepalive_checks_the_owner_of_each_session(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use locks"), await client(root, "bob", "use locks")
    own, also_own, other = [
        Session.of((await each.call("POST /v1/sessions", {"ttl": "30s"})).body["session"])
        for each in (ann, ann, bob)
    ]
    for sessions in itertools.permutations((own, also_own, other)):
        assert (await ann.call("POST /v1/sessions/keepalive", {"sessions": sessions})).status == 403
    assert (
        await ann.call("POST /v1/sessions/keepalive", {"sessions": [own, also_own]})
    ).status == 200


async def test_idempotency_keys_belong_to_their_principal(make_api: MakeApi) -> None:
    """Two clients with the same key each get their own response."""
    _, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use jobs"), await client(root, "bob", "use jobs")
    key = {"Idempotency-Key": "1"}
    jobs = [
        (await caller.call("POST /v1/tubes/t/jobs", {"body": "x"}, **key)).body["job"]
        for caller in (ann, bob, ann, bob)
    ]
    assert jobs == [1, 2, 1, 2]


async def test_clients_cannot_choose_the_principal_of_a_key(make_api: MakeApi) -> None:
    """In the state, it follows a space. A key can have any length that is allowed without tokens."""
    api, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use jobs"), await client(root, "bob", "use jobs")
    mark = Principal("bob", ()).mark
    for number, key in enumerate(("1", "2" + mark, "~" * 255, "~" * 254 + "-"), 1):
        for caller, job in ((ann, 2 * number - 1), (bob, 2 * number), (ann, 2 * number - 1)):
            call = caller.call("POST /v1/tubes/t/jobs", {"body": "x"}, **{"Idempotency-Key": key})
            assert (await call).body["job"] == job
    stored = [key.split(" ") for key in api.node.machine.requests.keys.by_name]
    assert {principal for _, principal in stored} == {Principal("ann", ()).mark[1:], mark[1:]}
    assert max(len(" ".join(parts)) for parts in stored) <= 255
    spaced = {"Idempotency-Key": f"1 {mark[1:]}"}
    assert (await ann.call("POST /v1/tubes/t/jobs", {"body": "x"}, **spaced)).status == 400
    got = await ann.call("POST /v1/tubes/t/jobs", {"body": "y"}, **{"Idempotency-Key": "1"})
    assert (got.status, 'Key "1" was used' in got.body["detail"]) == (422, True)


async def test_a_job_needs_the_right_for_its_tube(make_api: MakeApi) -> None:
    """A job that does not exist yet cannot be deleted in advance."""
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "use jobs/ann")
    assert (await root.call("POST /v1/tubes/bob/jobs", {"body": "x"})).body["job"] == 1
    assert (await ann.call("DELETE /v1/jobs/1")).status == 403
    assert (await ann.call("DELETE /v1/jobs/2")).code == "job_not_found"
    assert (await ann.call("POST /v1/tubes/ann/jobs", {"body": "x"})).body["job"] == 2
    assert (await ann.call("DELETE /v1/jobs/2")).status == 200
    assert (await ann.call("DELETE /v1/jobs/2")).status == 200
    # The name of a worker is not the name of a tube.
    assert (await ann.call("POST /v1/tubes/ann/reserve", {"worker": "web-1"})).status == 200
    assert (await ann.call("POST /v1/tubes/bob/reserve", {"worker": "ann"})).status == 403


async def test_the_cancel_of_a_running_job_needs_only_the_right_to_use_its_tube(
    make_api: MakeApi,
) -> None:
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "use jobs/ann", "read jobs/bob")
    for job, (tube, status) in enumerate((("ann", 200), ("bob", 403)), 1):
        await root.call(f"POST /v1/tubes/{tube}/jobs", {"body": "x"})
        await root.call(f"POST /v1/tubes/{tube}/reserve", {})
        assert (await ann.call(f"DELETE /v1/jobs/{job}?running=true")).status == status
        assert (await root.call(f"GET /v1/jobs/{job}")).body["cancel_requested"] == (status == 200)


async def test_a_refusal_does_not_name_the_tube_of_a_foreign_job(make_api: MakeApi) -> None:
    """Ids of jobs are consecutive, so a client could list the tubes of all others."""
    _, root = await guarded(make_api)
    await root.call("POST /v1/tubes/merger/jobs", {"body": "x"})
    ann = await client(root, "ann", "use jobs/ann")
    for got in (
        await ann.call("GET /v1/jobs/1"),
        await ann.call("DELETE /v1/jobs/1"),
        await ann.call("POST /v1/batch", {"commands": [{"call": "DELETE /v1/jobs/1"}]}),
    ):
        assert got.code == "forbidden"
        assert "merger" not in str(got.body)
    reader = await client(root, "bob", "read jobs/merger")
    assert (await reader.call("DELETE /v1/jobs/1")).body["name"] == "merger"


async def test_totals_of_tubes_need_the_right_to_read_all_of_them(make_api: MakeApi) -> None:
    """They include the jobs of other teams."""
    _, root = await guarded(make_api)
    await root.call("POST /v1/tubes/bob/jobs", {"body": "x"})
    ann = await client(root, "ann", "use jobs/ann")
    assert (await ann.call("GET /v1/tubes")).body == {"tubes": []}
    assert (await root.call("GET /v1/tubes?prefix=ann")).body["totals"]["jobs"] == 1


async def test_a_team_at_its_memory_limit_can_still_work_off_its_jobs(make_api: MakeApi) -> None:
    """Other teams are not affected."""
    api, root = await guarded(make_api)
    api.node.memory_quota = 10**9
    ann, bob = await client(root, "ann", "use jobs"), await client(root, "bob", "use jobs")
    await root.call("PUT /v1/roles/of-ann", {"rights": ["use jobs"], "memory_limit": 100_000})
    put = "POST /v1/tubes/mail/jobs", {"body": "x" * 40_000}
    got = [await ann.call(*put) for _ in range(3)]
    assert [one.status for one in got] == [201, 201, 429]
    assert 'memory_limit of the role "of-ann"' in got[2].body["detail"]
    assert (await bob.call(*put)).status == 201
    shares = (await ann.call("GET /v1/usage")).body["shares"]
    assert [one["limit"] for one in shares if one["quota"] == "memory-bytes"] == [100_000]
    [job] = (await ann.call("POST /v1/tubes/mail/reserve")).body["jobs"]
    await ann.call(f"POST /v1/jobs/{job['job']}/delete", {"token": job["token"]})
    assert (await ann.call(*put)).status == 201


async def test_settings_can_be_changed_at_the_memory_limit(make_api: MakeApi) -> None:
    """A schedule stays within its owner's limit when an administrator changes its time."""
    api, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "admin *"), await client(root, "bob", "admin *")
    room, tasks = "PUT /v1/rooms/r", "PUT /v1/pools/p/tasks"
    task = {"id": "t", "data": "x"}
    schedule, settings = "PUT /v1/schedules/s", {"every": "1h", "job": {"tube": "mail"}}
    await ann.call(schedule, settings)
    await ann.call(room, {"window_size": 2, "window_interval": "1s"})
    await ann.call("PUT /v1/semaphores/s", {"limit": 2})
    await ann.call(tasks, {"tasks": [task]})
    await root.call("PUT /v1/roles/of-ann", {"memory_limit": 1})
    for call, body, status in (
        (room, {"paused": True, "window_size": 1}, 200),
        (room, {"active_windows": 100}, 429),
        ("PUT /v1/semaphores/s", {"limit": 1}, 200),
        (tasks, {"tasks": [task], "cap": 1}, 200),
        (tasks, {"tasks": [task | {"data": "longer"}]}, 429),
        (tasks, {"tasks": [{"id": "new"}]}, 429),
        (schedule, settings | {"every": "5m", "paused": True}, 200),
        (schedule, {"job": {"body": "longer"}}, 429),
        ("PUT /v1/schedules/new", settings, 429),
    ):
        assert (await ann.call(call, body)).status == status, body
    for admin in (root, bob):
        assert (await admin.call(schedule, {"every": "2h"})).status == 200
    assert api.node.machine.core.accounts.of("ann").numbers["schedules"] == 1


async def test_a_built_in_role_keeps_its_rights(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    assert (await root.call("PUT /v1/roles/reader", {"rate": 5})).body["rights"] == ["read *"]


async def test_each_right_of_a_role_needs_a_known_kind(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    got = await root.call("PUT /v1/roles/ops", {"rights": ["read */a", "use lock/a"]})
    assert (got.status, got.body["field"]) == (400, "rights[1]")
    assert f'"lock" is unknown; use * or one of: {", ".join(KINDS)}' in got.body["detail"]


async def test_a_token_cannot_have_the_principal_of_other_clients(make_api: MakeApi) -> None:
    """It would own their sessions. Its roles must exist."""
    _, root = await guarded(make_api)
    body = {"digest": "0" * 64, "principal": "ann", "roles": ["reader"]}
    for principal in ("root", "fronts:old", "cert:ann", "k8s:ann"):
        got = await root.call("PUT /v1/tokens/t", body | {"principal": principal})
        assert (got.status, got.body["field"]) == (400, "principal")
    assert (await root.call("PUT /v1/tokens/root", body)).body["field"] == "id"
    assert (await root.call("PUT /v1/tokens/t", body | {"roles": ["x"]})).code == "role_not_found"
    assert (await root.call("PUT /v1/tokens/t", body)).status == 200


async def test_changes_take_effect_immediately(make_api: MakeApi) -> None:
    """Roles, deleted tokens, and expired ones."""
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "read locks")
    assert (await ann.call("GET /v1/locks")).status == 200
    await root.call("PUT /v1/roles/of-ann", {"rights": []})
    assert (await ann.call("GET /v1/locks")).status == 403
    await root.call("DELETE /v1/tokens/ann")
    assert (await ann.call("GET /v1/locks")).status == 401


@pytest.mark.parametrize("is_taken", [False, True])
@pytest.mark.parametrize(
    ("path", "verb", "more"),
    [
        ("locks/x", "acquire", {}),
        ("semaphores/x", "acquire", {}),
        ("resources/x", "claim", {"ticket": "t"}),
    ],
)
async def test_a_holder_can_release_after_it_has_lost_the_right(
    make_api: MakeApi, path: str, verb: str, more: dict[str, str], is_taken: bool
) -> None:
    """Otherwise, its renewals would keep the grant for ever, or fail for ever."""
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "use sessions", "use locks", "use semaphores", "use tickets")
    issuer = Session.of((await root.call("POST /v1/sessions", {"ttl": "1m"})).body["session"])
    await root.call("PUT /v1/semaphores/x", {"limit": 1})
    await root.call("POST /v1/resources/x/tickets", {"session": issuer, "ticket": "t"})
    own = {
        "session": Session.of((await ann.call("POST /v1/sessions", {"ttl": "1m"})).body["session"]),
        **more,
    }
    release = own | {"token": (await ann.call(f"POST /v1/{path}/{verb}", own)).body["token"]}
    await root.call("PUT /v1/roles/of-ann", {"rights": ["use sessions"]})
    if is_taken:
        await root.call(f"POST /v1/{path}/revoke", {"force": True})

    assert (await ann.call(f"POST /v1/{path}y/release", release)).status == 403
    assert (await ann.call(f"POST /v1/{path}/release", release)).status == (
        409 if is_taken else 200
    )
    assert (
        await ann.call(f"POST /v1/sessions/{own['session']}/keepalive", {"session": own["session"]})
    ).status == 200
    assert (await ann.call(f"POST /v1/{path}/release", release)).status == 403


@pytest.mark.parametrize(
    ("call", "body"),
    [
        ("POST /v1/resources/x/tickets", {"ticket": "t"}),
        ("DELETE /v1/resources/x/tickets/t", None),
        ("POST /v1/resources/x/tickets/t/drain", None),
        ("POST /v1/resources/x/tickets/t/resume", None),
    ],
)
async def test_changing_a_ticket_without_a_session_needs_admin(
    make_api: MakeApi, call: str, body: dict[str, str] | None
) -> None:
    _, root = await guarded(make_api)
    await root.call("POST /v1/resources/x/tickets", {"ticket": "t"})
    user = await client(root, "user", "use tickets")
    operator = await client(root, "operator", "admin tickets/x")
    batch = {"commands": [{"call": call, **(body or {})}]}
    assert (await user.call(call, body)).status == 403
    assert (await user.call("POST /v1/batch", batch)).status == 403
    assert (await operator.call(call, body)).status == 200


async def test_tokens_count_while_access_control_is_off(make_api: MakeApi) -> None:
    """So that sessions and keys stay the same when it is turned on."""
    api = await make_api(principals=Principals([SECRET]))
    root = Caller(api, root_token(SECRET))
    ann = await client(root, "ann")
    assert (await ann.call("GET /v1/whoami")).body["principal"] == "ann"
    session = Session.of((await ann.call("POST /v1/sessions", {"ttl": "30s"})).body["session"])
    assert session.endswith(Principal("ann", ()).mark)
    assert "totals" in (await ann.call("GET /v1/tubes")).body
    assert (await api.get("/v1/whoami")).body["principal"] == ""
    assert (await api.close_session(session)).status == 204


async def test_a_release_by_number_needs_no_right_for_its_object(make_api: MakeApi) -> None:
    """A client that has lost the right repeats it until it succeeds."""
    _, root = await guarded(make_api)
    ann = await client(root, "ann", "use locks/own")
    hold = {
        "session": (await ann.call("POST /v1/sessions", {"ttl": 30})).body["session"],
        "hold": 1,
    }
    assert (await ann.call("POST /v1/locks/other/release", hold)).status == 200
    assert (await ann.call("POST /v1/locks/other/release", hold | {"after": "1h"})).status == 403


async def test_a_deleted_token_stops_working_on_an_open_channel(make_api: MakeApi) -> None:
    """Its pushes and watches end too. Other clients never get them."""
    api, root = await guarded(make_api)
    ann, bob = [
        await ChannelClient.open(api, headers=(await client(root, name, f"use */{name}")).headers)
        for name in ("ann", "bob")
    ]
    session = await ann.session()
    keepalive = f"POST /v1/sessions/{session}/keepalive"
    unknown = await ChannelClient.open(api)
    assert (await unknown.call(keepalive)).code == "access_token_missing"
    assert (await bob.call(keepalive, {"session": session})).status == 403
    await root.call("POST /v1/locks/ann/acquire", {"session": session})
    await root.call("POST /v1/locks/ann/revoke")
    assert [name for name, _ in await ann.pushes()] == ["revoked"]
    await ann.send([1, "GET /v1/watch"])
    assert (await ann.next(1))[0] == "open"
    await root.call("DELETE /v1/tokens/ann")
    assert (await ann.call(keepalive)).code == "access_token_invalid"
    await root.call(f"POST /v1/sessions/{session}/close", {"session": session})
    while (name := (await ann.next(1))[0]) != "bye":
        assert name == "heartbeat"
    assert [await each.pushes() for each in (ann, bob, unknown)] == [[], [], []]


async def test_long_cbor_messages_need_a_valid_token(make_api: MakeApi) -> None:
    """Without this limit, any client could keep the node busy with decoding them."""
    api, root = await guarded(make_api)
    put = [1, "POST /v1/tubes/t/jobs", {"body": "x" * UNIDENTIFIED_CBOR_BYTES_MAX}]
    known = await ChannelClient.open(api, CBOR, headers=root.headers)
    unknown = await ChannelClient.open(api, CBOR, headers=Caller(api, "ct_no_secret").headers)
    for channel in (known, unknown):
        await channel.call("GET /v1/whoami")
        await channel.call("GET /livez")
        await channel.send(put)
    assert (await known.next(1))[0] == 201
    assert (await unknown.socket.receive()).data == 1009


async def test_a_stream_ends_when_its_rights_change(make_api: MakeApi) -> None:
    """The client then connects again, and gets the events that its new rights allow."""
    api, root = await guarded(make_api)
    ann = await client(root, "ann", "read *")
    url = f"http://{api.host}:{api.port}/v1/watch?after=0"
    async with api.session.get(url, headers=ann.headers) as response:
        await root.call("DELETE /v1/tokens/ann")
        session = Session.of((await root.call("POST /v1/sessions", {"ttl": "30s"})).body["session"])
        text = (await response.content.read()).decode()
        assert "your rights have changed" in text
        assert session not in text
    assert (await ann.call("GET /v1/watch")).status == 401


async def test_sessions_are_listed_and_revoked_by_principal(make_api: MakeApi) -> None:
    """Revoked sessions keep their memory until they end, or are revoked by force."""
    api, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use locks"), await client(root, "bob", "use locks")
    for caller in (ann, bob, ann):
        await caller.call("POST /v1/sessions", {"ttl": "30s"})
    assert (await bob.call("POST /v1/sessions/revoke", {"principal": "ann"})).status == 403
    assert (await root.call("DELETE /v1/tokens/ann?revoke_sessions=true")).status == 204
    listed = (await root.call("GET /v1/sessions?principal=ann")).body["sessions"]
    assert [(one["principal"], len(one["revoked"])) for one in listed] == [("ann", 1)] * 2
    got = await root.call("POST /v1/sessions/revoke", {"principal": "ann", "force": True})
    assert got.body == {"principal": "ann", "sessions": 2}
    assert [*api.node.quotas()["memory-bytes"].used] == ["root", "bob"]


@pytest.mark.parametrize("is_on", [False, True])
async def test_objects_show_their_principal(make_api: MakeApi, is_on: bool) -> None:
    api = await make_api(principals=Principals([SECRET], is_on=is_on))
    root = Caller(api, root_token(SECRET))
    caller = await client(root, "ann", "admin *") if is_on else root
    await caller.call("PUT /v1/semaphores/a", {"limit": 1})
    await caller.call("POST /v1/resources/a/tickets", {"ticket": "a"})
    await caller.call("POST /v1/fifos", {"name": "a"})
    await caller.call("PUT /v1/rooms/a", {"window_size": 1, "window_interval": "1s"})
    await caller.call("POST /v1/tubes/a/jobs", {"body": "x"})
    await caller.call("PUT /v1/pools/a/tasks", {"tasks": [{"id": "a"}]})
    kinds = ("semaphores", "resources", "fifos", "rooms", "tubes", "pools")
    views = [(await root.call(f"GET /v1/{kind}")).body[kind][0] for kind in kinds]
    for path in (
        *(f"{kind}/a" for kind in kinds),
        "resources/a/tickets/a",
        "jobs/1",
        "pools/a/tasks/a",
    ):
        got = await root.call(f"GET /v1/{path}")
        assert got.status == 200
        views.append(got.body)
    assert {view.get("principal", "absent") for view in views} == {"ann" if is_on else "absent"}
