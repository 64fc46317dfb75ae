"""The checker of tasks must detect planted bugs within a few seeds, and report the right rule."""

from __future__ import annotations

import pytest

from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.primitives.tasks import tasks
from coterie.machine.primitives.tasks.pools import Run, Slot, TaskPool
from coterie.machine.primitives.tasks.runs import Runs
from coterie.machine.primitives.tasks.slots import Slots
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
    monkeypatch.setattr(TaskPool, "next_for", lambda pool, *_: [pool.runs[n] for n in pool.free])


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
    clear_holder = Runs._clear_holder

    def keep(self: Runs, run: Run) -> None:
        worker = run.task.pool.workers.get(run.session or "")
        kept = None if worker is None else dict(worker.held)
        clear_holder(self, run)
        if worker is not None and kept is not None and run.slot_ms is None:
            run.session = worker.session

    monkeypatch.setattr(Runs, "_clear_holder", keep)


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


def slots_come_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks forget their last slot."""
    due = Slots.due

    def amnesiac(self: Slots, slot: Slot) -> None:
        due(self, slot)
        assert slot.task.timing is not None
        slot.task.timing.after_ms -= 5_000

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
        (slots_are_left_out, {"slots"}),
        (late_slots_are_run, {"slots"}),
        (slots_come_again, {"slots"}),
    ],
)
@pytest.mark.long
def test_a_planted_bug_is_detected(
    plant: Plant, laws: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert_detected("tasks", laws)
