"""A request changes only the settings that it names; see `api/schema/settings.py`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from types import NoneType
from typing import Any, NamedTuple, get_args

import msgspec
import pytest

from coterie.api.contract import OPERATIONS
from coterie.api.schema.settings import KEEP
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, MakeApi

Path = tuple[str, ...]
TASKS, TASK = "PUT /v1/pools/{pool}/tasks", "/v1/pools/x/tasks/t"
SCHEDULE = "PUT /v1/schedules/{name}"
DATES = ("2100-01-01T00:00:00Z", "2101-01-01T00:00:00Z")


class Case(NamedTuple):
    """An operation, the path of its object, and a body with a pair of values for each setting."""

    call: str
    view: str
    body: dict[str, Any]


def task(**settings: Any) -> dict[str, Any]:
    return {"tasks": [{"id": "t", **settings}]}


RULES = {
    "overlap": ("allow", "buffer"),
    "catchup_window": ("5s", "6s"),
    "jitter": ("1s", "2s"),
    "paused": (True, False),
}
CRON = {"cron": ("0 1 * * *", "0 2 * * *"), "timezone": ("Asia/Tokyo", "Europe/Rome")}
JOB = {
    "tube": ("a", "d"),
    "body": ("a", [1]),
    "priority": (1, 2),
    "ttr": ("1s", "2s"),
    "key": ("a", "b"),
    "group": ("a", "b"),
    "keep": ("1s", "2s"),
    "name": ("a", "b"),
    "retry": {"max_failures": (1, 2), "delay": ("1s", "2s"), "delay_max": ("3s", "4s")},
}
CASES = [
    Case(
        "PUT /v1/tubes/{tube}",
        "/v1/tubes/x",
        {
            "group_limit": (1, 2),
            "failed_blocks_group": (False, True),
            "rate": {"limit": (5, 6), "per": ("1m", "2m")},
            "keep": ("1h", "2h"),
            "retry": {"max_failures": (1, 2), "delay": ("1s", "2s"), "delay_max": ("3s", "4s")},
        },
    ),
    Case(
        "PUT /v1/rooms/{room}",
        "/v1/rooms/x",
        {
            "window_size": (1, 2),
            "window_interval": ("1m", "2m"),
            "active_windows": (3, 4),
            "opens_at": DATES,
            "paused": (True, False),
        },
    ),
    Case(
        "PUT /v1/rooms/{room}",
        "/v1/rooms/x",
        {
            "rate": {"limit": (5, 6), "per": ("1m", "2m")},
            "gate": (True, False),
            "stay": ("1m", "2m"),
            "stay_max": ("1h", "2h"),
            "paused": (True, False),
        },
    ),
    Case(
        "PUT /v1/roles/{role}",
        "/v1/roles?prefix=x",
        {"rights": (["read *"], []), "rate": (1, 2), "memory_limit": (1, 2)},
    ),
    Case(
        "POST /v1/resources/{name}/tickets",
        "/v1/resources/x/tickets/t",
        {"ticket": "t", "data": ("a", [1]), "labels": ({"a": "b"}, {"c": "d"})},
    ),
    Case(TASKS, "/v1/pools/x", {"cap": (1, 2), "give_back": (True, False)}),
    Case(TASKS, TASK, task(data=("a", [1]), max_failures=(1, 2), permanent=(True, False))),
    Case(SCHEDULE, "/v1/schedules/x", CRON | RULES | {"job": JOB}),
    Case(
        SCHEDULE, "/v1/schedules/x", {"every": ("1h", "2h"), "start": DATES, "job": {"tube": "a"}}
    ),
]
NOT_SETTINGS = {
    (TASKS, ("replace",)),
    ("PUT /v1/semaphores/{name}", ("only_new",)),
    # A token is a new credential, which must not inherit the expiry of an old one.
    ("PUT /v1/tokens/{id}", ("ttl",)),
}


def optional_fields(kind: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield the optional fields of a body, at any depth."""
    for inner in get_args(kind):
        yield from optional_fields(inner, path)
    for field in msgspec.structs.fields(kind) if isinstance(kind, type(msgspec.Struct)) else ():
        if not field.required:
            yield (*path, field.name), field
        yield from optional_fields(field.type, (*path, field.name))


SETTINGS = {
    (operation.call, path): field
    for operation in OPERATIONS
    for path, field in optional_fields(operation.body)
    if operation.method == "PUT"
    or (field.default is KEEP and field.name not in operation.command.selectors)
}


def settings_in(body: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield each setting of a case, with its second value if it has one."""
    for name, value in (body[0] if isinstance(body, list) else body).items():
        if isinstance(value, tuple):
            yield (*path, name), value[1]
        elif isinstance(value, dict | list):
            yield (*path, name), None
            yield from settings_in(value, (*path, name))


def body_of(body: Any, path: Path = (), new: Any = KEEP, *, alone: bool = False) -> Any:
    """Return a body with the first values, and `new` at a path; `alone`: without other settings."""
    if isinstance(body, list):
        return [body_of(body[0], path, new, alone=alone)]
    if not isinstance(body, dict):
        return body[0] if isinstance(body, tuple) else body
    made = {
        name: body_of(value)
        for name, value in body.items()
        if not (alone and isinstance(value, tuple | dict))
    }
    if path:
        made[path[0]] = body_of(body[path[0]], path[1:], new, alone=alone) if path[1:] else new
    return {name: value for name, value in made.items() if value is not KEEP}


async def send(api: Api, call: str, body: Any, *, in_batch: bool = False) -> tuple[int, Any]:
    call = re.sub(r"{\w+}", "x", call)
    if in_batch:
        got = await api.post("/v1/batch", {"commands": [{"call": call, **body}]})
        return got.body["answers"][0]["status"], got.body["answers"][0]["body"]
    got = await api.call(*call.split(), body)
    return got.status, got.body


def test_the_cases_cover_all_settings_of_the_contract() -> None:
    covered = {(case.call, path) for case in CASES for path, _ in settings_in(case.body)}
    assert covered == SETTINGS.keys() - NOT_SETTINGS


@pytest.mark.parametrize("in_batch", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.view)
async def test_a_change_of_one_setting_keeps_the_others(
    make_api: MakeApi, case: Case, in_batch: bool
) -> None:
    """The object equals one that was created with the new value; after null, one without the setting."""

    async def view_after(*bodies: Any) -> Any:
        api = await make_api(LocalNode())
        for body in bodies:
            status, response = await send(api, case.call, body, in_batch=in_batch)
            if status >= 400:
                return response["detail"]
        return (await api.get(case.view)).body

    first = body_of(case.body)
    before = await view_after(first)
    assert isinstance(before, dict)
    for path, second in settings_in(case.body):
        changes = [] if second is None else [(second, second)]
        if NoneType in get_args(SETTINGS[case.call, path].type):
            changes.append((None, KEEP))
        for sent, created in changes:
            after = await view_after(first, body_of(case.body, path, sent, alone=True))
            assert after == await view_after(body_of(case.body, path, created)), (path, sent)
            assert after != before, (path, sent)
            assert sent is None or isinstance(after, dict)


@pytest.mark.parametrize(
    ("call", "bodies", "field"),
    [
        ("PUT /v1/rooms/x", [{"window_interval": "1s"}], "window_size"),
        ("PUT /v1/rooms/x", [{"window_size": 1}], "window_interval"),
        ("PUT /v1/roles/x", [{"rate": 1}], "rights"),
        (TASKS, [task(), {"replace": True}], "tasks"),
        (SCHEDULE, [{"jitter": "1s", "job": {"tube": "a"}}], "cron"),
        (SCHEDULE, [{"every": "1h", "job": {"tube": "a"}}, {"timezone": "UTC"}], "timezone"),
        (SCHEDULE, [{"every": "1h", "job": {"tube": "a"}}, {"every": None}], "cron"),
    ],
)
async def test_the_result_is_validated(api: Api, call: str, bodies: list[Any], field: str) -> None:
    *_, (status, problem) = [await send(api, call, body) for body in bodies]
    assert (status, problem["code"], problem["field"]) == (400, "bad_request", field)


async def test_intervals_and_cron_expressions_replace_each_other(api: Api) -> None:
    first = {"every": "1h", "start": DATES[0], "jitter": "1s", "job": {"tube": "a"}}
    await send(api, SCHEDULE, first)
    for body, zone in (
        ({"cron": "@daily"}, "UTC"),
        ({"cron": "CRON_TZ=Asia/Tokyo @daily"}, "Asia/Tokyo"),
        ({"cron": "@hourly"}, "Asia/Tokyo"),
        ({"every": "1h"}, None),
    ):
        assert (await send(api, SCHEDULE, body))[0] == 200
        shown = (await api.get("/v1/schedules/x")).body
        assert (shown["timezone"], shown["jitter_ms"]) == (zone, 1_000)


async def test_replace_keeps_no_settings_of_a_task(api: Api) -> None:
    await send(api, TASKS, task(data="a", permanent=True))
    await send(api, TASKS, task() | {"replace": True})
    shown = (await api.get(TASK)).body
    assert (shown["data"], shown["permanent"]) == (None, False)


async def test_a_new_issuer_keeps_no_data(api: Api) -> None:
    for more in ({"data": "old host"}, {}):
        await api.post(
            "/v1/resources/x/tickets", {"ticket": "t", "session": await api.open(), **more}
        )
    assert (await api.get("/v1/resources/x/tickets/t")).body["data"] is None
