"""A backup of format 20 can be restored.

Commit 7d8fddae has written the backup, with the objects of `objects.py`. At that moment, it had paused four of the
six schedules of the principal "leaver", and a request waited in its backlog.
"""

from __future__ import annotations

from coterie.machine import invariants
from coterie.node.recovery import read_backup
from tests.integration.releases.stored import DATA, read_json
from tests.integration.releases.views import views_of, without_new_members
from tests.node.test_recovery import restore

BACKUP = DATA / "format-20" / "cluster.backup"


async def test_it_has_the_same_contents() -> None:
    """The last two schedules of "leaver" become like the one that the old cluster has paused."""
    found = await views_of(read_backup(BACKUP)[1])
    expected = read_json("format-20", "expected")["backup"]["views"]
    listed = {one["name"]: one for one in expected["/v1/schedules?limit=100"]["schedules"]}
    for name in "old-leaver-4", "old-leaver-5":
        for view in listed[name], expected[f"/v1/schedules/{name}"]:
            assert not view["paused"]
            view.update(listed["old-leaver-3"], name=name)
    for path, view in expected.items():
        assert without_new_members(found[path], view) == view, path


def test_it_restores_with_the_schedules_of_the_deleted_token_paused() -> None:
    machine = restore(BACKUP.read_bytes(), keep_tokens=["*"]).decoded
    assert invariants.summary(machine) == []
    running = [name for name, one in machine.schedules.by_name.items() if not one.paused]
    assert running == ["old-missed", "old-weekly"]
    assert [*machine.jobs.store.jobs] == [*read_backup(BACKUP)[1].jobs.store.jobs]


def test_the_time_of_a_missed_run_is_not_in_the_future() -> None:
    """Its warning would never end."""
    machine = read_backup(BACKUP)[1]
    assert 0 < machine.schedules.by_name["old-missed"].missed_ms <= machine.now_ms
