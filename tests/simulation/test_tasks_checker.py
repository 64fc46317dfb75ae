"""The checkers of tasks and schedules must detect planted bugs within a few seeds, and report the right rule."""

from __future__ import annotations

import pytest

from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.primitives.schedules.records import Slot
from coterie.machine.primitives.schedules.runs import Runs
from coterie.machine.primitives.schedules.slots import Slots
from coterie.machine.primitives.tasks import tasks
from coterie.machine.primitives.tasks.pools import Task, TaskPool
from coterie.machine.primitives.tasks.states import States
from coterie.machine.primitives.tasks.tasks import Tasks
from coterie.node import schedules
from tests.simulation.planted import Plant, assert_detected

pytestmark = pytest.mark.usefixtures("quiet")


def any_token_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks can be finished with any token, as in go-session-lock."""
    find = tasks._find

    def lax(pool: TaskPool, id: str, session: str | None, token: int | None) -> object:
        return find(pool, id, None, None)

    monkeypatch.setattr(tasks, "_find", lax)


def everything_for_the_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first worker gets all tasks."""
    monkeypatch.setattr(
        TaskPool, "next_for", lambda pool, *_: [pool.by_number[n] for n in pool.free]
    )


def shares_are_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    """The share is three times too large."""
    share = TaskPool.share.fget
    assert share is not None
    monkeypatch.setattr(TaskPool, "share", property(lambda pool: 3 * share(pool) + 1))


def tasks_remain_with_ended_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """An ended session only stops being a worker."""
    free = Tasks.free

    def forgetful(self: Tasks, session: Session, target: Owned, token: int) -> None:
        if not target[2]:
            free(self, session, target, token)

    monkeypatch.setattr(Tasks, "free", forgetful)


def a_given_back_task_has_two_holders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks remain in the list of their previous holder."""
    clear_holder = States._clear_holder

    def keep(self: States, task: Task, session: Session) -> None:
        clear_holder(self, task, session)
        task.session = session.id

    monkeypatch.setattr(States, "_clear_holder", keep)


def slots_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader skips a slot without an event."""
    following = schedules.following

    def hasty(*asked: object) -> schedules.NextSlot:
        found = following(*asked)  # type: ignore[arg-type]
        every_ms = asked[0].every_ms  # type: ignore[attr-defined]
        return found if found.slot_ms is None else found._replace(slot_ms=found.slot_ms + every_ms)

    monkeypatch.setattr(schedules, "following", hasty)


def late_slots_are_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The catch-up window is ignored."""
    due = Slots.due

    def eager(self: Slots, slot: Slot) -> None:
        slot.due_ms = self._core.wall_ms
        due(self, slot)

    monkeypatch.setattr(Slots, "due", eager)


def retried_runs_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    """A failed job that is retried does not wait for the current run of its schedule."""
    monkeypatch.setattr(Runs, "is_busy", lambda *_: False)


def slots_come_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Schedules forget their last slot."""
    due = Slots.due

    def amnesiac(self: Slots, slot: Slot) -> None:
        due(self, slot)
        slot.schedule.after_ms -= 5_000

    monkeypatch.setattr(Slots, "due", amnesiac)


@pytest.mark.parametrize(
    ("plant", "laws"),
    [
        (any_token_is_accepted, {"one holder of a task"}),
        (everything_for_the_first, {"fair shares"}),
        (shares_are_wrong, {"fair shares"}),
        (tasks_remain_with_ended_sessions, {"tasks", "no exception in apply"}),
        (
            a_given_back_task_has_two_holders,
            {"tasks", "no exception in apply", "snapshots lose nothing"},
        ),
    ],
)
@pytest.mark.long
def test_a_planted_bug_is_detected(
    plant: Plant, laws: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert_detected("tasks", laws)


@pytest.mark.parametrize(
    ("plant", "law"),
    [
        (slots_are_left_out, "slots"),
        (late_slots_are_run, "slots"),
        (slots_come_again, "slots"),
        (retried_runs_overlap, "one run at a time"),
    ],
)
@pytest.mark.long
def test_a_planted_bug_in_schedules_is_detected(
    plant: Plant, law: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert_detected("schedules", {law})
