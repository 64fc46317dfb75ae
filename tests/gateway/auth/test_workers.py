"""A worker that has lost its right holds back no tasks, except those that it may be running."""

from __future__ import annotations

import asyncio

import pytest

from coterie.api.access import DeleteToken, SetRole, SetToken
from coterie.api.schema.base import Command
from coterie.api.sessions import OpenSession
from coterie.api.tasks import Work
from tests.gateway.auth.test_access import Caller, client, guarded
from tests.gateway.auth.test_waits import DIGEST, WAIT, session_of
from tests.gateway.conftest import MakeApi
from tests.machine.snapshots import load_checked, plain
from tests.polling import until

WORK, LEAVE = "POST /v1/pools/p/work", "POST /v1/pools/p/leave"
OTHER_RIGHTS = SetRole("of-ann", ("use locks",))


async def put(root: Caller, ids: str) -> None:
    await root.call("PUT /v1/pools/p/tasks", {"tasks": [{"id": id} for id in ids]})


async def tasks(caller: Caller, session: dict[str, str]) -> str:
    return "".join(task["id"] for task in (await caller.call(WORK, session)).body["tasks"])


async def test_a_worker_leaves_with_its_wait(make_api: MakeApi) -> None:
    """Even if its principal has another token."""
    api, root = await guarded(make_api)
    ann = await client(root, "ann", "use tasks")
    api.node.carry_out(SetToken("other", DIGEST, "ann", ("of-ann",)))
    await put(root, "")
    waiting = api.start(ann.call(WORK, await session_of(ann) | WAIT))
    await until(lambda: api.node.parked == 1)
    api.node.carry_out(DeleteToken("ann"))
    assert (await waiting).code == "withdrawn"
    await put(root, "abcd")
    assert await tasks(root, await session_of(root)) == "abcd"


@pytest.mark.parametrize("change", [OTHER_RIGHTS, DeleteToken("ann")])
@pytest.mark.parametrize("held", ["", "a"])
async def test_a_silent_worker_loses_its_share(
    make_api: MakeApi, change: Command, held: str
) -> None:
    api, root = await guarded(make_api)
    ann, bob = await client(root, "ann", "use tasks"), await client(root, "bob", "use tasks/p")
    ours, theirs = await session_of(ann), await session_of(bob)
    await put(root, held)
    assert await tasks(ann, ours) == held
    await put(root, "bcdef")
    assert await tasks(bob, theirs) == "bcd"
    api.node.carry_out(change)
    assert await tasks(bob, theirs) == "bcdef"
    rows = plain(api.node.machine.dump())
    assert plain(load_checked(rows).dump()) == rows
    # With the right, the share returns.
    await client(root, "ann", "use tasks")
    await put(root, "ghijklmn")
    assert len(await tasks(ann, ours)) == 7


@pytest.mark.parametrize(("right", "expected"), [("use tasks", "ab"), ("use locks", "abcd")])
async def test_a_worker_with_a_jwt_has_the_role_with_its_name(
    make_api: MakeApi, right: str, expected: str
) -> None:
    api, root = await guarded(make_api)
    await put(root, "")
    api.node.carry_out(SetRole("k8s:ann", (right,)))
    opened = asyncio.get_running_loop().create_future()
    api.node.submit(OpenSession("n", 30_000), opened.set_result, principal="k8s:ann")
    api.node.carry_out(Work((await opened).outcome.session, "p"))
    await put(root, "abcd")
    assert await tasks(root, await session_of(root)) == expected


async def test_a_worker_can_leave_without_the_right(make_api: MakeApi) -> None:
    """Only once, and only for itself."""
    api, root = await guarded(make_api)
    ann = await client(root, "ann", "use tasks")
    ours, theirs = await session_of(ann), await session_of(root)
    await put(root, "a")
    assert [await tasks(ann, ours), await tasks(root, theirs)] == ["a", ""]
    api.node.carry_out(OTHER_RIGHTS)
    assert [(await ann.call(LEAVE, each)).status for each in (theirs, ours, ours)] == [
        403,
        200,
        403,
    ]
    assert await tasks(root, theirs) == "a"
