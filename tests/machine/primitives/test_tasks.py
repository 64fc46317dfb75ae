"""Tasks: shares, holders, tokens."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api import limits
from coterie.api.failures import Failure
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Abandoned,
    Queued,
    QueueFull,
    SessionExpired,
    Withdrawn,
)
from coterie.api.sessions import CloseSession, SessionClosed
from coterie.api.tasks import (
    FinishTasks,
    LeavePool,
    NewTask,
    PoolLeft,
    PoolNotFound,
    PoolRemoved,
    PutTasks,
    RefusedTask,
    ReleaseTasks,
    RemovePool,
    RemoveTask,
    TasksFinished,
    TasksPut,
    TasksReleased,
    TaskView,
    Work,
    Worked,
)
from coterie.wire import cbor, snapshot
from tests.machine.drive import Drive
from tests.machine.snapshots import load_checked, load_exactly


def given_back(worked: Worked) -> tuple[tuple[str, int], ...]:
    """Return the tasks that a worker must give back, as commands name them."""
    return tuple((task.id, task.token) for task in worked.given_back)


class PoolDrive(Drive):
    """A state machine with the pool p."""

    def work(self, session: str, **more: Any) -> Worked:
        """Request tasks of pool p."""
        outcome = self.one(Work(session, "p", **more))
        assert isinstance(outcome, Worked), outcome
        return outcome

    def ids(self, session: str, **more: Any) -> list[str]:
        """Request tasks, and return their ids."""
        return [task.id for task in self.work(session, **more).tasks]

    def held(self, session: str) -> tuple[tuple[str, int | None], ...]:
        """Request tasks, and return ids and tokens for a finish."""
        return tuple((task.id, task.token) for task in self.work(session).tasks)

    def task(self, id: str = "a") -> TaskView:
        """Return a task of pool p."""
        view = self.machine.tasks.task_view("p", id, self.machine.now_ms)
        assert isinstance(view, TaskView)
        return view

    def events(self) -> list[tuple[str, str | None, object]]:
        """Return the events of tasks in the last entry."""
        return [
            (event.what, event.session, dict(event.more).get("task"))
            for event in self.machine.core.events
            if event.kind == "task"
        ]


def put(*ids: str, **more: Any) -> PutTasks:
    """Put tasks into pool p."""
    return PutTasks("p", tuple(NewTask(id) for id in ids), **more)


class TestPut:
    def test_the_last_one_of_repeated_tasks_counts(self) -> None:
        drive = PoolDrive()
        twice = PutTasks("p", (NewTask("a", b"1"), NewTask("a", b"2")))
        assert drive.one(twice) == TasksPut(
            "p", added=1, updated=0, unchanged=0, removed=0, total=1
        )
        assert drive.task().data == b"2"

    def test_settings_of_the_pool_remain_until_they_are_changed(self) -> None:
        drive = PoolDrive()
        drive.ask(put(cap=2, give_back=True), put("a"), put(cap=0))
        info = drive.machine.tasks.view("p", 0)
        assert info is not None
        assert (info.cap, info.give_back, info.task_count) == (None, True, 1)

    def test_new_data_does_not_release_a_task(self) -> None:
        """The holder gets the data with its next request, with the same token."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        before = drive.work(session).tasks[0]
        drive.ask(PutTasks("p", (NewTask("a", b"new", False),)))
        after = drive.work(session).tasks[0]
        assert (after.token, after.data, after.is_text) == (before.token, b"new", False)

    @pytest.mark.parametrize("end", ["fails", "fails for good", "is delayed", "expires"])
    @pytest.mark.parametrize("is_put_first", [True, False])
    def test_a_task_with_new_data_runs_again(self, end: str, is_put_first: bool) -> None:
        """Immediately and with all attempts, whether it is put before or after the end of the attempt."""
        drive = PoolDrive()
        old, other = drive.open(100, 9000)
        most = 2 if end == "is delayed" else 1
        drive.ask(PutTasks("p", (NewTask("a", b"bad", max_failures=most),)))
        held = drive.held(old)
        good = PutTasks("p", (NewTask("a", b"good", max_failures=most),))
        if is_put_first:
            assert drive.one(good) == TasksPut(
                "p", added=0, updated=1, unchanged=0, removed=0, total=1
            )
        if end == "expires":
            drive.at(100)
        else:
            delay_ms = 5000 if end == "is delayed" else 0
            final = end == "fails for good"
            drive.one(ReleaseTasks(old, "p", held, delay_ms, Failure("E", "m"), final))
        if not is_put_first:
            assert drive.one(good) == TasksPut(
                "p", added=0, updated=1, unchanged=0, removed=0, total=1
            )
        (task,) = drive.work(other).tasks
        assert (task.data, task.attempt, task.failures) == (b"good", 1, 0)
        # The task can fail with the new data, too.
        final = ReleaseTasks(
            other, "p", ((task.id, task.token),), error=Failure("E", "m"), final=True
        )
        drive.one(final)
        assert drive.ids(other) == []

    def test_replace_removes_held_tasks(self) -> None:
        """The holder gets an event, and cannot finish the task."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a", "b"))
        held = drive.held(session)
        drive.ask(put("b", replace=True))
        assert ("revoked", session, "a") in drive.events()
        assert drive.one(FinishTasks(session, "p", held)) == TasksFinished(
            "p", ("b",), (RefusedTask("a", "task_not_found", None),)
        )

    def test_limits(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Of pools, tasks of a pool, and all tasks. Existing tasks do not count again."""
        monkeypatch.setattr(limits, "POOLS_MAX", 2)
        monkeypatch.setattr(limits, "TASKS_PER_POOL_MAX", 2)
        monkeypatch.setattr(limits, "TASKS_MAX", 3)
        drive = PoolDrive()
        assert drive.one(put("a", "b", "c")) == QueueFull("tasks of a pool", 2)
        assert drive.machine.counts().pools == 0
        drive.ask(put("a", "b"))
        assert drive.one(put("c")) == QueueFull("tasks of a pool", 2)
        assert drive.one(put("c", "d", replace=True)) == TasksPut(
            "p", added=2, updated=0, unchanged=0, removed=2, total=2
        )
        many = PutTasks("q", (NewTask("a"), NewTask("b")))
        assert drive.one(many) == QueueFull("tasks", 3)
        assert isinstance(drive.one(PutTasks("q", (NewTask("a"),))), TasksPut)
        assert drive.one(PutTasks("r", ())) == QueueFull("pools", 2)
        assert isinstance(drive.one(put("c")), TasksPut)


class TestShares:
    def test_the_share_is_rounded_up(self) -> None:
        """Two workers get four and three of seven tasks."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put(*"abcdefg"))
        assert drive.work(one, limit=1).share == 7
        assert drive.ids(two) == ["b", "c", "d", "e"]
        assert drive.ids(one) == ["a", "f", "g"]

    def test_oldest_tasks_first(self) -> None:
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("z"), put("a", "m"))
        assert drive.ids(session) == ["z", "a", "m"]

    def test_a_repeated_request_returns_held_tasks(self) -> None:
        """With the same tokens, because the first response may be lost."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a", "b"))
        assert drive.work(session) == drive.work(session)

    def test_a_limit_of_zero_only_joins_the_pool(self) -> None:
        """It returns no new tasks and does not wait, but the session counts for the shares."""
        drive = PoolDrive()
        one, two = drive.open(10_000, 10_000)
        drive.one(put("a", "b", "c", "d"))
        assert drive.ids(two, limit=0, wait_ms=1_000) == []
        assert drive.ids(one) == ["a", "b"]
        assert drive.ids(one, limit=0) == ["a", "b"]
        drive.one(RemoveTask("p", "c"))
        drive.one(RemoveTask("p", "d"))
        assert drive.ids(two, limit=0, wait_ms=1_000) == []
        assert drive.machine.core.parked == 0

    def test_the_share_is_limited_by_cap_and_limit(self) -> None:
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put(*"abcd", cap=3))
        assert drive.ids(session, limit=2) == ["a", "b"]
        assert drive.ids(session) == ["a", "b", "c"]
        assert drive.ids(session, limit=1) == ["a", "b", "c"]

    def test_surplus_tasks_remain_without_give_back(self) -> None:
        """As in go-session-lock: new workers only get free tasks."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b"))
        assert drive.ids(one) == ["a", "b"]
        assert drive.ids(two) == []
        assert drive.ids(one) == ["a", "b"]

    def test_surplus_tasks_are_given_back(self) -> None:
        """The newest ones first. Those of a front are free at once, and keep their age."""
        drive = PoolDrive()
        one, two, three = drive.open(1000, 1000, 1000)
        drive.ask(put(*"abcde", give_back=True))
        held = drive.held(one)
        drive.work(two)
        worked = drive.work(one, stops_at_once=True)
        assert [task.id for task in worked.tasks] == ["a", "b", "c"]
        assert given_back(worked) == (held[4], held[3])
        assert drive.events() == [("given back", one, "e"), ("given back", one, "d")]
        assert drive.ids(two) == ["d", "e"]
        assert drive.ids(three) == []
        assert given_back(drive.work(one, stops_at_once=True)) == (held[2],)
        assert drive.ids(three) == ["c"]

    def test_a_smaller_cap_reclaims_tasks(self) -> None:
        """With give-back."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put(*"abc", give_back=True))
        drive.work(session)
        drive.ask(put(cap=1))
        assert drive.ids(session) == ["a"]

    def test_ended_sessions_do_not_count(self) -> None:
        drive = PoolDrive()
        one, two = drive.open(100, 1000, now_ms=0)
        drive.ask(put("a", "b"))
        drive.ask(Work(one, "p", 1), Work(two, "p", 1))
        assert drive.work(two).share == 1
        drive.at(100)
        assert drive.work(two).share == 2

    def test_work_renews_the_session(self) -> None:
        """Unless it has reached its deadline."""
        drive = PoolDrive()
        (session,) = drive.open(100, now_ms=0)
        drive.ask(put("a"))
        drive.ask(Work(session, "p"), now_ms=60)
        drive.ask(Work(session, "p"), now_ms=159)
        assert drive.one(Work(session, "p"), now_ms=259) == SessionExpired(session)

    def test_the_number_of_workers_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Existing workers continue."""
        monkeypatch.setattr(limits, "WORKERS_PER_POOL_MAX", 1)
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a"))
        drive.work(one)
        assert drive.one(Work(two, "p")) == QueueFull("workers of a pool", 1)
        assert drive.ids(one) == ["a"]

    def test_the_number_of_objects_of_a_session_is_limited(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """A pool and each task count."""
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 3)
        monkeypatch.setattr(limits, "TASKS_PER_WORKER_MAX", 10)
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put(*"abcd"))
        assert drive.ids(session) == ["a", "b"]
        drive.ask(PutTasks("q", ()))
        assert drive.one(Work(session, "q")) == QueueFull(SESSION_OBJECTS, 3)

    def test_the_number_of_tasks_in_an_outcome_is_limited(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The share can be larger."""
        monkeypatch.setattr(limits, "TASKS_PER_WORKER_MAX", 2)
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put(*"abcd"))
        assert drive.ids(session) == ["a", "b"]


class TestWaiting:
    def test_a_worker_waits_for_a_task(self) -> None:
        """A new task goes to the first waiter."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put())
        assert drive.one(Work(one, "p", wait_ms=500)) == Queued("p", 1)
        assert drive.one(Work(two, "p", wait_ms=500)) == Queued("p", 2)
        responses = drive.ask(put("a"))
        assert isinstance(responses[1], Worked)
        assert (responses[1].session, [task.id for task in responses[1].tasks]) == (one, ["a"])
        assert drive.machine.counts().parked == 1

    def test_a_holder_does_not_wait(self) -> None:
        """It gets the tasks that it holds."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        assert drive.ids(session, wait_ms=500) == ["a"]
        assert drive.ids(session, wait_ms=500) == ["a"]

    def test_new_tasks_are_shared_among_waiters(self) -> None:
        """In one step."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put())
        drive.ask(Work(one, "p", wait_ms=500), Work(two, "p", limit=1, wait_ms=500))
        responses = drive.ask(put(*"abcd"))
        given = [[task.id for task in worked.tasks] for worked in responses[1:]]  # type: ignore[attr-defined]
        assert given == [["a", "b"], ["c"]]

    def test_tasks_of_an_ended_session_go_to_waiters(self) -> None:
        """In the same step."""
        drive = PoolDrive()
        one, two = drive.open(100, 1000, now_ms=0)
        drive.ask(put("a"))
        drive.work(one)
        drive.ask(Work(two, "p", wait_ms=500))
        (responses,) = drive.at(100)
        assert isinstance(responses, Worked)
        assert [task.id for task in responses.tasks] == ["a"]
        assert [what for what, _, _ in drive.events()] == ["left", "lost", "granted"]

    def test_a_waiter_that_ends_at_the_same_time_gets_no_task(self) -> None:
        drive = PoolDrive()
        one, two = drive.open(100, 100, now_ms=0)
        drive.ask(put("a"))
        drive.work(one)
        drive.ask(Work(two, "p", wait_ms=500))
        assert drive.at(100) == [SessionExpired(two)]
        assert drive.task().holder is None

    def test_returned_tasks_go_to_waiters(self) -> None:
        """After the release by the previous holder."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b", give_back=True))
        drive.work(one)
        drive.ask(Work(two, "p", wait_ms=500))
        first = drive.work(one)
        _, second = drive.ask(ReleaseTasks(one, "p", given_back(first)))
        assert isinstance(second, Worked)
        assert [task.id for task in first.tasks] == ["a"]
        assert [task.id for task in second.tasks] == ["b"]

    def test_an_abandoned_wait_leaves_the_queue(self) -> None:
        """The session remains a worker."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put())
        drive.ask(Work(session, "p", wait_ms=500))
        assert drive.ask(Abandon(3)) == [Withdrawn(), Abandoned()]
        drive.ask(put("a"))
        assert drive.task().holder is None

    def test_a_second_wait_shares_the_queue_entry(self) -> None:
        """Both get the same outcome, with the limit of the first one."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put())
        drive.ask(Work(session, "p", limit=1, wait_ms=500))
        assert drive.one(Work(session, "p", limit=9, wait_ms=500)) == Queued("p", 1)
        responses = drive.ask(put("a", "b"))
        assert responses[1] == responses[2]
        assert isinstance(responses[1], Worked)
        assert len(responses[1].tasks) == 1

    def test_the_number_of_waits_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The session does not join the pool."""
        monkeypatch.setattr(limits, "PARKED_MAX", 0)
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put())
        assert drive.one(Work(session, "p", wait_ms=500)) == QueueFull("parked requests", 0)
        assert drive.machine.counts().pool_workers == 0


class TestFinish:
    def test_a_stale_token_is_refused(self) -> None:
        """After the end of the session, and with another session."""
        drive = PoolDrive()
        one, two = drive.open(100, 1000, now_ms=0)
        drive.ask(put("a"))
        held = drive.held(one)
        drive.at(100)
        assert drive.one(FinishTasks(one, "p", held)) == SessionExpired(one)
        assert drive.one(FinishTasks(two, "p", held)) == TasksFinished(
            "p", (), (RefusedTask("a", "not_holder", None),)
        )
        ((_, token),) = drive.held(two)
        assert drive.one(FinishTasks(two, "p", held)) == TasksFinished(
            "p", (), (RefusedTask("a", "stale_token", token),)
        )

    def test_the_token_of_another_session_is_refused(self) -> None:
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a"))
        held = drive.held(one)
        assert drive.one(FinishTasks(two, "p", held)) == TasksFinished(
            "p", (), (RefusedTask("a", "not_holder", held[0][1]),)
        )

    def test_finish_without_session_and_token(self) -> None:
        """For clients of go-session-lock, which only know ids. Any task is accepted."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a", "b"))
        drive.work(session, limit=1)
        ids = (("a", None), ("b", None), ("x", None), ("a", None))
        assert drive.one(FinishTasks(None, "p", ids)) == TasksFinished(
            "p",
            ("a", "b"),
            (RefusedTask("x", "task_not_found", None), RefusedTask("a", "task_not_found", None)),
        )
        owner = drive.machine.sessions.view(session, 0)
        assert owner is not None
        assert [hold.part for hold in owner.holds] == ["", "a#4 stopping"]

    def test_released_tasks_move_to_the_end_of_the_queue(self) -> None:
        """So a task that always fails does not block others."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b", cap=1))
        held = drive.held(one)
        assert drive.one(ReleaseTasks(one, "p", held)) == TasksReleased("p", ("a",), ())
        assert drive.ids(two) == ["b"]
        assert drive.one(ReleaseTasks(one, "p", held)) == TasksReleased(
            "p", (), (RefusedTask("a", "not_holder", None),)
        )

    def test_leave_a_pool(self) -> None:
        """All tasks are released, and waits end. A repeat succeeds."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b"))
        drive.work(one)
        drive.ask(Work(two, "p", wait_ms=500))
        first, second = drive.ask(LeavePool(one, "p"))
        assert first == PoolLeft("p", 2)
        assert isinstance(second, Worked)
        assert len(second.tasks) == 2
        assert drive.one(LeavePool(one, "p")) == PoolLeft("p", 0)
        drive.ask(put(replace=True))
        drive.ask(ReleaseTasks(two, "p", given_back(drive.work(two))))
        drive.ask(Work(two, "p", wait_ms=500))
        responses, left = drive.ask(LeavePool(two, "p"))
        assert (responses, left) == (
            Worked("p", two, share=0, tasks=(), given_back=()),
            PoolLeft("p", 0),
        )


class TestRemove:
    def test_delete_a_pool(self) -> None:
        """With workers, tasks, waits and deadlines."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a", "b"))
        drive.ask(ReleaseTasks(one, "p", drive.held(one)[:1], 5_000))
        drive.ask(Work(two, "p", wait_ms=500))
        assert drive.ask(RemovePool("p")) == [PoolNotFound("p"), PoolRemoved("p", 2)]
        counts = drive.machine.counts()
        assert (counts.pools, counts.tasks, counts.pool_workers, counts.parked) == (0, 0, 0, 0)
        assert drive.machine.next_deadline_ms() == 1_000
        drive.ask(ReleaseTasks(one, "p", given_back(drive.work(one))))
        assert drive.one(Work(one, "p")) == PoolNotFound("p")
        for session in (one, two):
            owner = drive.machine.sessions.view(session, 0)
            assert owner is not None
            assert (owner.holds, owner.waits) == ([], [])
        assert drive.one(RemovePool("p")) == PoolNotFound("p")


def busy() -> PoolDrive:
    """Return a state machine with all kinds of records about tasks."""
    drive = PoolDrive()
    one, two, three, four = drive.open(10**6, 10**6, 10**6, 10**6)
    drive.ask(put("x", "y", "z", "a", cap=2, give_back=True))
    drive.ask(Work(one, "p"), Work(two, "p", 1))
    drive.ask(PutTasks("q", ()), Work(three, "q", limit=3, wait_ms=500))
    drive.ask(PutTasks("r", (NewTask("s", b"\xff", False, permanent=True),)))
    drive.ask(FinishTasks(four, "r", (("s", drive.one(Work(four, "r")).tasks[0].token),)))
    return drive


def plain(drive: Drive) -> list[Any]:
    """Return records after encoding and decoding."""
    return list(snapshot.decode(snapshot.encode(drive.machine.dump())))


class TestSnapshot:
    def test_a_loaded_machine_behaves_like_the_original(self) -> None:
        drive = busy()
        loaded = PoolDrive(load_checked(plain(drive)))
        loaded.seqs = dict(drive.seqs)
        assert plain(loaded) == plain(drive)
        assert loaded.machine.counts() == drive.machine.counts()
        assert loaded.machine.next_deadline_ms() == drive.machine.next_deadline_ms()
        for step in (drive, loaded):
            step.at(2_005)
            step.ask(PutTasks("q", (NewTask("n"),)), CloseSession("1-s"))
        assert drive.outcomes == loaded.outcomes
        assert drive.machine.full_digest(cbor.encode) == loaded.machine.full_digest(cbor.encode)
        assert any(isinstance(responses[2], SessionClosed) for responses in loaded.outcomes)

    @pytest.mark.parametrize(
        ("table", "number", "column", "value"),
        [
            ("pools", 0, 0, "z"),
            ("pools", 0, 1, -1),
            ("pools", 0, 3, 1),
            ("pool workers", 0, 1, "ff-x"),
            ("pool workers", 0, 2, 99_999),
            ("pool workers", 1, 1, "1-s"),
            ("pool workers", 0, 0, "nowhere"),
            ("pool workers", 2, 4, 0),
            ("tasks", 0, 1, "y"),
            ("tasks", 0, 0, "nowhere"),
            ("tasks", 0, 2, "text"),
            ("tasks", 0, 9, 99),
            ("tasks", 0, 10, "free"),
            ("tasks", 0, 11, "3-s"),
            ("tasks", 0, 11, None),
            ("tasks", 0, 12, 1),
            ("tasks", 1, 12, 0),
            ("tasks", 3, 10, "blocked"),
            ("tasks", 4, 14, -1),
            ("task places", 0, 0, "p"),
            ("task places", 0, 1, "1-s"),
            ("task places", 0, 2, 99),
        ],
    )
    def test_inconsistent_records_are_refused(
        self, table: str, number: int, column: int, value: object
    ) -> None:
        """The node does not start."""
        rows = plain(busy())
        (row,) = (row for row in rows if row[0] == table)
        assert row[1][number][column] != value
        row[1][number][column] = value
        with pytest.raises(ValueError, match="invalid snapshot"):
            load_exactly(rows)

    def test_records_in_another_order_are_refused(self) -> None:
        for table in ("pools", "pool workers", "tasks"):
            rows = plain(busy())
            (row,) = (row for row in rows if row[0] == table)
            row[1].reverse()
            with pytest.raises(ValueError, match="invalid snapshot"):
                load_exactly(rows)


def test_blockers_are_holders_and_earlier_waiters() -> None:
    """With tokens and times, for `explain`."""
    drive = PoolDrive()
    one, two, three = drive.open(1000, 1000, 1000)
    drive.ask(put("a"))
    ((_, token),) = drive.held(one)
    drive.ask(Work(two, "p", wait_ms=500))
    drive.ask(Work(three, "p", wait_ms=500))
    found = list(drive.machine.tasks.blockers("p", three, None))
    assert [(b.session, b.token, b.position) for b in found[:2]] == [
        (one, token, None),
        (two, None, 1),
    ]
    entry = list(drive.machine.tasks.entries())[1]
    assert len(list(drive.machine.tasks.blockers("p", three, entry))) == 2
    assert list(drive.machine.tasks.blockers("q", three, None)) == []
