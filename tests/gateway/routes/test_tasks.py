"""Tasks over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from tests.gateway.conftest import Api, ApiResponse
from tests.polling import until
from tests.sessions import UNKNOWN


async def put(api: Api, *ids: str, pool: str = "p", **more: Any) -> ApiResponse:
    """Put tasks without data."""
    body = {"tasks": [{"id": id} for id in ids], **more}
    return await api.call("PUT", f"/v1/pools/{pool}/tasks", body)


async def work(api: Api, session: str, pool: str = "p", **more: Any) -> ApiResponse:
    """Request tasks."""
    return await api.post(f"/v1/pools/{pool}/work", {"session": session, **more})


def held(got: ApiResponse) -> list[dict[str, Any]]:
    """Return the tasks of a response to `work` for a finish or release."""
    return [{"id": task["id"], "token": task["token"]} for task in got.body["tasks"]]


class TestPut:
    async def test_reports_the_changes(self, any_api: Api) -> None:
        """Numbers of added, updated, unchanged and removed tasks."""
        first = await put(any_api, "a", "b")
        assert first.status == 200
        assert first.body == {
            "pool": "p",
            "added": 2,
            "updated": 0,
            "unchanged": 0,
            "removed": 0,
            "total": 2,
        }
        body = {"tasks": [{"id": "a"}, {"id": "b", "data": "x"}, {"id": "c"}]}
        again = await any_api.call("PUT", "/v1/pools/p/tasks", body)
        counts = [again.body[word] for word in ("added", "updated", "unchanged", "removed")]
        assert counts == [1, 1, 1, 0]
        replaced = await put(any_api, "c", "d", replace=True)
        counts = [replaced.body[word] for word in ("added", "updated", "unchanged", "removed")]
        assert counts == [1, 0, 1, 2]
        assert replaced.body["total"] == 2

    async def test_data_can_be_any_json_value(self, any_api: Api) -> None:
        """An equal object is unchanged."""
        body = {"tasks": [{"id": "a", "data": {"url": "x", "n": [1, None]}}]}
        assert (await any_api.call("PUT", "/v1/pools/p/tasks", body)).body["added"] == 1
        assert (await any_api.call("PUT", "/v1/pools/p/tasks", body)).body["unchanged"] == 1
        given = (await work(any_api, await any_api.open())).body["tasks"]
        assert given[0]["data"] == body["tasks"][0]["data"]

    async def test_creates_an_empty_pool(self, api: Api) -> None:
        """Workers can already wait for its tasks."""
        assert (await put(api, cap=3, give_back=True)).body["total"] == 0
        shown = (await api.get("/v1/pools/p")).body
        assert (shown["cap"], shown["give_back"], shown["tasks"]) == (3, True, [])
        await put(api, cap=0)
        shown = (await api.get("/v1/pools/p")).body
        assert (shown["cap"], shown["give_back"]) == (None, True)

    @pytest.mark.parametrize(
        ("task", "field"),
        [
            ({"id": ""}, "tasks[0].id"),
            ({"id": "a\n"}, "tasks[0].id"),
            ({"id": "a", "permanent": "yes"}, "tasks[0].permanent"),
            ({"id": "a", "schedule": "1h"}, "tasks[0].schedule"),
            ({"id": "a", "when": 1}, "tasks[0].when"),
        ],
    )
    async def test_invalid_fields_are_refused(
        self, api: Api, task: dict[str, Any], field: str
    ) -> None:
        """And no tasks are put."""
        got = await api.call("PUT", "/v1/pools/p/tasks", {"tasks": [task]})
        assert (got.status, got.code) == (400, "bad_request"), got.body
        assert got.body["field"] == field
        assert (await api.get("/v1/pools/p")).status == 404

    async def test_refuses_repeated_ids_and_large_data(self, api: Api) -> None:
        got = await put(api, "a", "b", "a")
        assert (got.status, got.body["field"]) == (400, "tasks[2].id")
        body = {"tasks": [{"id": "a", "data": "x" * 4097}]}
        got = await api.call("PUT", "/v1/pools/p/tasks", body)
        assert (got.status, got.code) == (413, "too_large")

    async def test_a_repeat_with_a_key_returns_the_first_response(self, any_api: Api) -> None:
        head = {"Idempotency-Key": "k1"}
        body = {"tasks": [{"id": "a"}]}
        first, again = [
            await any_api.call("PUT", "/v1/pools/p/tasks", body, headers=head) for _ in range(2)
        ]
        assert (first.status, first.body) == (again.status, again.body)
        assert first.body["added"] == 1


class TestFailures:
    async def test_another_worker_retries_a_failed_task(self, any_api: Api) -> None:
        """After the delay. It gets the error of the first attempt."""
        one, two = await any_api.open(), await any_api.open()
        await put(any_api, "a")
        given = await work(any_api, one)
        error = {"type": "OSError", "message": "disk full", "worker": "server a"}
        body = {"session": one, "tasks": held(given), "delay": "250ms", "error": error}
        got = await any_api.post("/v1/pools/p/release", body)
        assert got.body == {"released": ["a"], "refused": []}
        shown = (await any_api.get("/v1/pools/p/tasks/a")).body
        assert (shown["state"], shown["attempts"], shown["failures"]) == ("delayed", 1, 1)
        assert shown["last_error"].pop("at_ms") >= 0
        assert shown["last_error"] == error
        assert (await any_api.get("/v1/pools/p")).body["delayed_count"] == 1
        await any_api.advance(250)
        (task,) = (await work(any_api, two, wait="30s")).body["tasks"]
        assert (task["id"], task["attempt"], task["failures"]) == ("a", 2, 1)

    async def test_a_task_fails_finally(self, any_api: Api) -> None:
        """After `max_failures`, or if the worker requests it. It can be run again."""
        session = await any_api.open()
        tasks = [{"id": "a", "max_failures": 1}, {"id": "b"}]
        await any_api.call("PUT", "/v1/pools/p/tasks", {"tasks": tasks})
        for final in (False, True):
            body = {
                "session": session,
                "tasks": held(await work(any_api, session)),
                "error": {"type": "ValueError"},
                "final": final,
            }
            await any_api.post("/v1/pools/p/release", body)
        pool = (await any_api.get("/v1/pools/p")).body
        assert [task["state"] for task in pool["tasks"]] == ["failed", "failed"]
        assert (pool["failed_count"], pool["free_count"]) == (2, 0)
        assert (await work(any_api, session)).body["tasks"] == []
        ran = await any_api.post("/v1/pools/p/tasks/a/run", {})
        assert ran.body == {"run": "started"}
        assert [task["id"] for task in (await work(any_api, session)).body["tasks"]] == ["a"]

    async def test_a_permanent_task_starts_again(self, any_api: Api) -> None:
        session = await any_api.open()
        await any_api.call("PUT", "/v1/pools/p/tasks", {"tasks": [{"id": "a", "permanent": True}]})
        body = {"session": session, "tasks": held(await work(any_api, session))}
        assert (await any_api.post("/v1/pools/p/finish", body)).body["finished"] == ["a"]
        await any_api.advance(1_000)
        (task,) = (await work(any_api, session, wait="30s")).body["tasks"]
        assert (task["attempt"], task["failures"], task["permanent"]) == (2, 0, True)

    async def test_final_requires_an_error(self, api: Api) -> None:
        got = await api.post("/v1/pools/p/release", {"session": "1-x", "tasks": [], "final": True})
        assert (got.status, got.body["field"]) == (400, "final")


class TestWork:
    async def test_distributes_tasks_fairly(self, any_api: Api) -> None:
        """Two workers get half of them each."""
        one, two = await any_api.open(), await any_api.open()
        await put(any_api, "a", "b", "c", "d")
        assert (await work(any_api, one, limit=1)).body["share"] == 4
        second = (await work(any_api, two)).body
        assert [task["id"] for task in second["tasks"]] == ["b", "c"]
        first = (await work(any_api, one)).body
        assert [task["id"] for task in first["tasks"]] == ["a", "d"]
        assert (first["pool"], first["session"], first["share"]) == ("p", one, 2)
        assert first["given_back"] == []
        tokens = [task["token"] for task in (*first["tasks"], *second["tasks"])]
        assert len(set(tokens)) == 4
        assert (await work(any_api, one)).body == first

    async def test_a_limit_of_zero_returns_no_new_tasks(self, api: Api) -> None:
        """Only those that the session holds or has to stop."""
        session = await api.open()
        await put(api, "a", "b")
        first = held(await work(api, session, limit=1))
        assert held(await work(api, session, limit=0)) == first
        await api.delete("/v1/pools/p/tasks/a")
        got = (await work(api, session, limit=0, wait="1h")).body
        assert (got["tasks"], got["given_back"]) == ([], first)
        assert (await work(api, session, limit=0, wait="1h")).body["tasks"] == []

    async def test_data_is_unchanged(self, api: Api) -> None:
        """Text and bytes, in JSON and CBOR."""
        session = await api.open()
        tasks = [
            {"id": "a", "data": "grün"},
            {"id": "b", "data": {"base64": "/w=="}},
            {"id": "c"},
        ]
        await api.call("PUT", "/v1/pools/p/tasks", {"tasks": tasks})
        got = await work(api, session)
        assert [task["data"] for task in got.body["tasks"]] == ["grün", {"base64": "/w=="}, None]
        got = await api.post("/v1/pools/p/work", {"session": session}, as_cbor=True)
        assert [task["data"] for task in got.body["tasks"]] == ["grün", b"\xff", None]
        body = {"tasks": [{"id": "d", "data": b"\x00\x01"}]}
        got = await api.call("PUT", "/v1/pools/p/tasks", body, as_cbor=True)
        assert got.body["added"] == 1
        got = await api.get("/v1/pools/p/tasks/d")
        assert got.body["data"] == {"base64": "AAE="}

    async def test_waits_for_tasks(self, any_api: Api) -> None:
        session = await any_api.open()
        await put(any_api)
        waiting = any_api.start(work(any_api, session, wait="30s"))

        async def is_waiting() -> bool:
            shown = await any_api.get("/v1/pools/p?consistency=stale")
            return [one["waiting"] for one in shown.body["sessions"]] == [True]

        await until(is_waiting)
        await put(any_api, "a")
        got = await waiting
        assert [task["id"] for task in got.body["tasks"]] == ["a"]

    async def test_returns_nothing_after_a_wait(self, api: Api) -> None:
        session = await api.open()
        await put(api)
        waiting = api.start(work(api, session, wait="5s"))
        await until(lambda: api.node.parked == 1)
        await api.advance(5_000)
        got = await waiting
        assert (got.status, got.body["tasks"], got.body["share"]) == (200, [], 0)

    async def test_renews_the_session(self, api: Api) -> None:
        session = await api.open(ttl="10s")
        await put(api)
        for _ in range(3):
            await api.advance(9_000)
            assert (await work(api, session)).status == 200
        await api.advance(10_000)
        got = await work(api, session)
        assert (got.status, got.code) == (410, "session_expired")

    async def test_returns_tasks_of_an_ended_session(self, any_api: Api) -> None:
        """With new tokens; the old ones are invalid."""
        one, two = await any_api.open(), await any_api.open()
        await put(any_api, "a", "b")
        before = held(await work(any_api, one))
        await any_api.close_session(one)
        after = held(await work(any_api, two))
        assert [task["id"] for task in after] == ["a", "b"]
        got = await any_api.post("/v1/pools/p/finish", {"session": two, "tasks": before})
        assert got.body == {
            "finished": [],
            "refused": [
                {"id": old["id"], "code": "stale_token", "current_token": new["token"]}
                for old, new in zip(before, after, strict=True)
            ],
        }

    async def test_reclaims_surplus_tasks(self, api: Api) -> None:
        """The newest ones, for a new worker."""
        one, two = await api.open(), await api.open()
        await put(api, "a", "b", "c", "d", give_back=True)
        first = held(await work(api, one))
        assert (await work(api, two)).body["tasks"] == []
        got = await work(api, one)
        assert held(got) == first[:2]
        assert got.body["given_back"] == [first[3], first[2]]
        assert (await work(api, two)).body["tasks"] == []
        await api.post("/v1/pools/p/release", {"session": one, "tasks": first[2:]})
        assert [task["id"] for task in held(await work(api, two))] == ["c", "d"]

    async def test_refuses_unknown_sessions_and_pools(self, api: Api) -> None:
        session = await api.open()
        await put(api)
        assert (await work(api, UNKNOWN)).code == "session_not_found"
        got = await work(api, session, pool="q")
        assert (got.status, got.code, got.body["pool"]) == (404, "pool_not_found", "q")
        assert (await work(api, session, limit=-1)).code == "bad_request"


class TestFinish:
    async def test_finish_tasks(self, any_api: Api) -> None:
        """A repeat is refused for each task."""
        session = await any_api.open()
        await put(any_api, "a", "b")
        mine = held(await work(any_api, session))
        body = {"session": session, "tasks": [mine[0], {"id": "x", "token": 1}]}
        got = await any_api.post("/v1/pools/p/finish", body)
        assert got.body == {
            "finished": ["a"],
            "refused": [{"id": "x", "code": "task_not_found", "current_token": None}],
        }
        assert (await any_api.get("/v1/pools/p/tasks/a")).code == "task_not_found"
        assert held(await work(any_api, session)) == mine[1:]

    async def test_release_tasks(self, api: Api) -> None:
        """They move to the end of the queue."""
        session = await api.open()
        await put(api, "a", "b", cap=1)
        mine = held(await work(api, session))
        body = {"session": session, "tasks": mine}
        got = await api.post("/v1/pools/p/release", body)
        assert got.body == {"released": ["a"], "refused": []}
        got = await api.post("/v1/pools/p/release", body)
        assert got.body["refused"][0]["code"] == "not_holder"
        assert [task["id"] for task in held(await work(api, session))] == ["b"]

    async def test_leave_a_pool(self, api: Api) -> None:
        """Its tasks are released. A repeat succeeds."""
        session = await api.open()
        await put(api, "a", "b")
        await work(api, session)
        got = await api.post("/v1/pools/p/leave", {"session": session})
        assert got.body == {"left": True, "freed": 2}
        got = await api.post("/v1/pools/p/leave", {"session": session})
        assert got.body == {"left": True, "freed": 0}
        assert (await api.get("/v1/pools/p")).body["sessions"] == []

    @pytest.mark.parametrize("call", ["finish", "release", "leave"])
    async def test_refuses_unknown_sessions_and_pools(self, api: Api, call: str) -> None:
        body: dict[str, Any] = {"session": UNKNOWN}
        if call != "leave":
            body["tasks"] = [{"id": "a", "token": 1}]
        assert (await api.post(f"/v1/pools/p/{call}", body)).code == "session_not_found"
        body["session"] = await api.open()
        assert (await api.post(f"/v1/pools/p/{call}", body)).code == "pool_not_found"


class TestRemove:
    async def test_remove_a_held_task(self, api: Api) -> None:
        """Its holder cannot finish it."""
        session = await api.open()
        await put(api, "a")
        mine = held(await work(api, session))
        got = await api.delete("/v1/pools/p/tasks/a")
        assert (got.status, got.body) == (200, {"removed": True, "holders": [session]})
        assert (await api.delete("/v1/pools/p/tasks/a")).code == "task_not_found"
        body = {"session": session, "tasks": mine}
        got = await api.post("/v1/pools/p/finish", body)
        assert got.body["refused"][0]["code"] == "task_not_found"

    async def test_delete_a_pool(self, api: Api) -> None:
        """Workers learn of it from their next response."""
        session = await api.open()
        await put(api, "a", "b")
        await work(api, session)
        got = await api.delete("/v1/pools/p")
        assert (got.status, got.body) == (200, {"removed": True, "tasks": 2})
        assert (await api.delete("/v1/pools/p")).code == "pool_not_found"
        assert (await api.delete("/v1/pools/p/tasks/a")).code == "pool_not_found"
        stopped = (await work(api, session)).body["given_back"]
        await api.post("/v1/pools/p/release", {"session": session, "tasks": stopped})
        assert (await work(api, session)).code == "pool_not_found"
        assert (await api.get(f"/v1/sessions/{session}")).body["holds"] == []


class TestReading:
    async def test_show_a_pool(self, api: Api) -> None:
        """With tasks and their holders, and sessions and their shares."""
        one, two = await api.open(), await api.open()
        await put(api, "a", "b", "c")
        await work(api, one, limit=1)
        await api.advance(500)
        await work(api, two, limit=1)
        shown = (await api.get("/v1/pools/p")).body
        assert (shown["task_count"], shown["free_count"]) == (3, 1)
        assert shown["share"] == 2
        assert shown["sessions"] == [
            {"session": one, "held": 1, "share": 2, "joined_for_ms": 500, "waiting": False},
            {"session": two, "held": 1, "share": 2, "joined_for_ms": 0, "waiting": False},
        ]
        a, _, c = shown["tasks"]
        assert (a["state"], a["holder"], a["held_for_ms"]) == ("held", one, 500)
        assert (a["attempts"], a["failures"], a["delayed_for_ms"]) == (1, 0, None)
        assert (c["state"], c["holder"], c["token"]) == ("free", None, None)
        assert (await api.get("/v1/pools/p/tasks/a")).body == a

    async def test_list_tasks_and_pools_in_pages(self, api: Api) -> None:
        await put(api, pool="p%2F2")
        await put(api, pool="q")
        page = (await api.get("/v1/pools?prefix=p")).body
        assert [pool["pool"] for pool in page["pools"]] == ["p/2"]
        page = (await api.get("/v1/pools?limit=1")).body
        assert (page["pools"][0]["pool"], page["next"]) == ("p/2", "p/2")
        page = (await api.get("/v1/pools?limit=1&after=p/2")).body
        assert page["pools"][0] == {
            "pool": "q",
            "cap": None,
            "give_back": False,
            "task_count": 0,
            "free_count": 0,
            "session_count": 0,
            "share": 0,
            "delayed_count": 0,
            "failed_count": 0,
        }
        assert "next" not in page
        await put(api, "b", "a", "c", pool="q")
        shown = (await api.get("/v1/pools/q?limit=2")).body
        assert ([task["id"] for task in shown["tasks"]], shown["next"]) == (["a", "b"], "b")
        shown = (await api.get("/v1/pools/q?after=b")).body
        assert [task["id"] for task in shown["tasks"]] == ["c"]

    async def test_unknown_pools_and_tasks_are_404(self, api: Api) -> None:
        await put(api, "a")
        assert (await api.get("/v1/pools/q")).code == "pool_not_found"
        assert (await api.get("/v1/pools/q/tasks/a")).code == "pool_not_found"
        assert (await api.get("/v1/pools/p/tasks/b")).code == "task_not_found"

    async def test_metrics_count_pools_and_tasks(self, api: Api) -> None:
        await put(api, "a", "b")
        text = (await api.get("/metrics")).body
        assert "coterie_machine_pools 1" in text
        assert "coterie_machine_tasks 2" in text
