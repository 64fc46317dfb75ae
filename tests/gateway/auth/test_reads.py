"""Reads whose right depends on their query, or on the owner of a session."""

from __future__ import annotations

from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import MakeApi

RIGHTS = {
    "/v1/usage?all=true": "read cluster",
    "/v1/trends?kind=pool&name=a": "read tasks/a",
    "/v1/explain?session={session}&want=/locks/a": "read locks/a",
}


async def test_a_read_needs_exactly_the_right_that_its_refusal_names(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    for number, (target, right) in enumerate(RIGHTS.items()):
        name, others = f"client{number}", ("admin locks/b", "admin jobs")
        caller = await client(root, name, *others)
        session = (await caller.call("POST /v1/sessions", {"ttl": "1h"})).body["id"]
        call = f"GET {target.format(session=session)}"
        refused = await caller.call(call)
        assert refused.status == 403, (call, refused.body)
        assert "{verb} {kind}/{name}".format_map(refused.body).rstrip("/") == right
        await root.call(f"PUT /v1/roles/of-{name}", {"rights": [*others, right]})
        assert (await caller.call(call)).status == 200, call


async def test_only_its_owner_reads_a_session_without_a_right(make_api: MakeApi) -> None:
    _, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use locks"), await client(root, "bob", "use locks")
    session = (await ann.call("POST /v1/sessions", {"ttl": "1h"})).body["id"]
    for call in (f"GET /v1/sessions/{session}", f"GET /v1/explain?session={session}"):
        assert [(await caller.call(call)).status for caller in (ann, bob)] == [200, 403], call
