"""Tasks that change while they run: removed, put again, given new data, or taken back."""

from __future__ import annotations

import pytest

from coterie.api.schema.base import Command
from coterie.api.sessions import CloseSession
from coterie.api.tasks import (
    FinishTasks,
    LeavePool,
    NewTask,
    PoolNotFound,
    PutTasks,
    RefusedTask,
    ReleaseTasks,
    RemovePool,
    RemoveTask,
    TasksFinished,
    TasksReleased,
    Work,
    Worked,
)
from coterie.machine.primitives.tasks.pools import TaskPool
from tests.machine.primitives.test_tasks import PoolDrive, given_back, put
from tests.machine.snapshots import load_checked

TAKE_AWAY = {
    "removed": RemoveTask("p", "a"),
    "replaced": put("z", replace=True),
    "its pool deleted": RemovePool("p"),
}


@pytest.mark.parametrize("how", TAKE_AWAY)
class TestTakenAway:
    def test_its_holder_is_notified(self, how: str) -> None:
        """Its session shows it at once, and so does its next request for work."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        held = drive.held(session)
        before = drive.machine.sessions.get(session)
        assert before is not None
        revision = before.holds_revision
        drive.ask(TAKE_AWAY[how])
        after = drive.machine.sessions.get(session)
        assert after is not None
        assert after.holds_revision != revision
        assert held[0][1] not in after.owned.values()
        assert given_back(drive.work(session, limit=0)) == held

    @pytest.mark.parametrize("stop", ["release", "finish", "leave", "close", "die", "work"])
    def test_put_again_it_is_not_assigned_until_its_holder_has_stopped(
        self, how: str, stop: str
    ) -> None:
        """Otherwise two workers would do it at once."""
        drive = PoolDrive()
        one, two = drive.open(1000, 10_000, now_ms=0)
        drive.ask(put("a"))
        held = drive.held(one)
        drive.ask(TAKE_AWAY[how], put("a"))
        drive.machine = load_checked(drive.machine.dump())
        drive.work(one, limit=0)
        assert "a" not in drive.ids(two)
        assert drive.task().state == "blocked"
        stops: dict[str, Command] = {
            "release": ReleaseTasks(one, "p", held),
            "finish": FinishTasks(one, "p", held),
            "leave": LeavePool(one, "p"),
            "close": CloseSession(one),
            "work": Work(one, "p", 0, stops_at_once=True),
        }
        if stop == "die":
            drive.at(1000)
        else:
            drive.one(stops[stop])
        assert drive.task().state == "free"


class TestStopping:
    def test_a_release_confirms_it_and_a_finish_comes_too_late(self) -> None:
        """Also where the pool is gone."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a", "b"))
        (a, b) = drive.held(session)
        drive.ask(RemovePool("p"))
        assert drive.one(ReleaseTasks(session, "p", (a,))) == TasksReleased("p", ("a",), ())
        late = TasksFinished("p", (), (RefusedTask("b", "task_not_found", None),))
        assert drive.one(FinishTasks(session, "p", (b,))) == late
        assert drive.one(FinishTasks(session, "p", (b,))) == PoolNotFound("p")

    def test_a_waiting_worker_gets_it_immediately(self) -> None:
        """In the same step."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a"))
        held = drive.held(one)
        drive.ask(RemoveTask("p", "a"), put("a"), Work(two, "p", wait_ms=500))
        _, responses = drive.ask(ReleaseTasks(one, "p", held))
        assert isinstance(responses, Worked)
        assert [task.id for task in responses.tasks] == ["a"]

    def test_clients_of_go_session_lock_finish_by_id_alone(self) -> None:
        """These clients have no tokens: a task that is put again is available at once."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a"))
        drive.work(one, stops_at_once=True)
        drive.machine = load_checked(drive.machine.dump())
        drive.ask(FinishTasks(None, "p", (("a", None),)), put("a"))
        assert drive.ids(two) == ["a"]

    def test_a_finish_by_id_only_asks_a_native_worker_to_stop(self) -> None:
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put("a"))
        held = drive.held(one)
        drive.ask(FinishTasks(None, "p", (("a", None),)), put("a"))
        assert given_back(drive.work(one)) == held
        assert drive.ids(two) == []
        drive.ask(ReleaseTasks(one, "p", held))
        assert drive.ids(two) == ["a"]


class TestNewData:
    def test_the_new_version_of_a_task_in_progress_is_run(self) -> None:
        """Once its holder has finished the old one."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        held = drive.held(session)
        drive.ask(PutTasks("p", (NewTask("a", b"new"),)))
        assert drive.one(FinishTasks(session, "p", held)) == TasksFinished("p", ("a",), ())
        (again,) = drive.work(session).tasks
        assert (again.data, again.attempt) == (b"new", 1)
        drive.ask(FinishTasks(session, "p", drive.held(session)))
        assert drive.machine.counts().tasks == 0

    def test_handed_back_it_is_run_once(self) -> None:
        """Its next worker has the new data already."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put("a"))
        held = drive.held(session)
        drive.ask(PutTasks("p", (NewTask("a", b"new"),)), ReleaseTasks(session, "p", held))
        drive.ask(FinishTasks(session, "p", drive.held(session)))
        assert drive.machine.counts().tasks == 0


class TestGiveBack:
    def shared(self) -> tuple[PoolDrive, str, str]:
        """Four tasks for two workers, who hold two each."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put(*"abcd", give_back=True), Work(one, "p", 0), Work(two, "p", 0))
        assert (len(drive.ids(one)), len(drive.ids(two))) == (2, 2)
        return drive, one, two

    def test_no_task_is_taken_because_others_are_done(self) -> None:
        """The share has shrunk, but no worker has come."""
        drive, one, two = self.shared()
        drive.ask(FinishTasks(one, "p", drive.held(one)))
        assert drive.work(two).given_back == ()
        assert len(drive.ids(two)) == 2

    def test_none_is_taken_for_a_worker_that_wants_no_more(self) -> None:
        """It has reached its limit."""
        drive, one, two = self.shared()
        (three,) = drive.open(1000)
        drive.work(three, limit=0)
        assert drive.work(one).given_back == drive.work(two).given_back == ()

    def test_many_workers_are_looked_at_in_few_steps(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """This search blocks all nodes, so it must be short."""
        drive = PoolDrive()
        one, *others = drive.open(*[10_000] * 300)
        drive.ask(put(*(f"t{number}" for number in range(100)), give_back=True))
        drive.work(one)
        drive.ask(*(Work(other, "p", 0) for other in others))
        steps = []
        share_of = TaskPool.share_of
        monkeypatch.setattr(
            TaskPool,
            "share_of",
            lambda pool, worker: steps.append(worker) or share_of(pool, worker),
        )
        drive.work(one)
        assert len(steps) < 10

    def test_a_worker_keeps_them_until_it_has_stopped(self) -> None:
        """It may even finish them in time."""
        drive = PoolDrive()
        one, two = drive.open(1000, 1000)
        drive.ask(put(*"abcd", give_back=True))
        held = drive.held(one)
        assert drive.ids(two) == []
        worked = drive.work(one)
        assert given_back(worked) == (held[3], held[2])
        assert [task.id for task in worked.tasks] == ["a", "b"]
        assert drive.ids(two) == []
        drive.ask(FinishTasks(one, "p", held[2:3]), ReleaseTasks(one, "p", held[3:]))
        assert drive.ids(two) == ["d"]

    def test_a_share_is_no_larger_than_the_cap(self) -> None:
        """Which is what a worker gets."""
        drive = PoolDrive()
        (session,) = drive.open(1000)
        drive.ask(put(*"abcd", cap=2))
        assert drive.work(session).share == 2
        info = drive.machine.tasks.view("p", 0)
        assert info is not None
        assert (info.share, info.sessions[0].share) == (2, 2)
