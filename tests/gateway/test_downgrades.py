"""Requests whose commands differ by feature level, around `coterie upgrade finish`."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api.schema import levels
from coterie.api.tasks import PutTasks
from tests.gateway.conftest import Api, ApiResponse

FAILURE = {"token": 1, "error": {"type": "E"}, "traceback": "line 1"}

pytestmark = pytest.mark.parametrize(
    ("call", "body"),
    [
        ("POST /v1/jobs/1/delete", {"token": 1, "result": "done"}),
        ("POST /v1/jobs/1/release", FAILURE),
        ("POST /v1/jobs/1/bury", FAILURE),
        ("POST /v1/batch", {"commands": [{"call": "POST /v1/jobs/1/bury", **FAILURE}]}),
        ("PUT /v1/pools/p/tasks", {"tasks": [{"id": "t", "schedule": "0 3 * * *"}]}),
    ],
)


async def send(api: Api, call: str, body: object) -> ApiResponse:
    """Send a request, always with the same key."""
    method, path = call.split()
    return await api.call(method, path, body, headers={"Idempotency-Key": "key"})


def level_of_first(api: Api) -> int:
    """Return the level that the first command of the node needs."""
    command = api.node.taken[0]
    if isinstance(command, PutTasks) and (schedule := command.tasks[0].schedule):
        return 1 if schedule.catchup_ms else 2
    return levels.needed_by(command)


async def test_a_request_can_be_repeated_after_the_upgrade(
    api: Api, call: str, body: object
) -> None:
    api.node.machine.level = 1
    first = await send(api, call, body)
    assert level_of_first(api) == 1
    api.node.machine.level = 2
    assert (await send(api, call, body)).body == first.body


async def test_a_node_that_is_behind_leaves_nothing_out(
    api: Api, monkeypatch: pytest.MonkeyPatch, call: str, body: object
) -> None:
    """Another node has already confirmed the end of the upgrade."""
    api.node.machine.level, read = 1, api.node.read

    def catch_up(*args: Any, **options: Any) -> None:
        api.node.machine.level = 2
        read(*args, **options)

    monkeypatch.setattr(api.node, "read", catch_up)
    await send(api, call, body)
    assert level_of_first(api) == 2
