"""The files of each release open in this version, with the same contents; `stored.py` describes them.

If a test here fails, users would lose data. Change the code, and never the files.
"""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path

import pytest

from coterie.api.schema.levels import LEVEL
from coterie.machine import invariants
from coterie.node.recovery import SavedFolder, read_backup
from tests.integration.releases.only_node import OnlyNode, only_node
from tests.integration.releases.programs import (
    APP_WORKER,
    DJANGO_WORKER,
    Programs,
    lines_of_app,
    lines_of_django,
)
from tests.integration.releases.record import PREFIXES, contents_of, settings_in
from tests.integration.releases.stored import DATA, RELEASES, read_json, unpack_folder
from tests.integration.releases.views import without_new_members
from tests.node.test_recovery import restore

pytestmark = pytest.mark.parametrize("release", RELEASES)


async def assert_has_contents(machine, expected) -> None:
    found = await contents_of(machine)
    assert found["tables"] == expected["tables"]
    for path, view in expected["views"].items():
        assert without_new_members(found["views"][path], view) == view, path
    assert invariants.summary(machine) == []


async def test_the_folder_has_the_same_contents(release: str, tmp_path: Path) -> None:
    _, machine, warnings = SavedFolder(unpack_folder(release, tmp_path)).replay()
    assert warnings == []
    await assert_has_contents(machine, read_json(release, "expected")["folder"])


async def test_the_backup_has_the_same_contents_and_restores(release: str) -> None:
    file = DATA / release / "cluster.backup"
    info, machine = read_backup(file)
    await assert_has_contents(machine, read_json(release, "expected")["backup"])
    restored = restore(file.read_bytes(), keep_tokens=["*"]).decoded
    assert [*restored.jobs.store.jobs] == [*machine.jobs.store.jobs]
    assert (restored.tokens.last > info.last_token, invariants.summary(restored)) == (True, [])


async def test_the_settings_have_the_same_values(release: str) -> None:
    found = await settings_in(DATA / release / "coterie.toml")
    for key, value in read_json(release, "expected")["settings"].items():
        # A default can change, but its setting must stay.
        assert key in found if value.endswith("default") else found[key] == value, key


async def test_an_only_node_continues_with_its_clients(release: str, tmp_path: Path) -> None:
    """The node is killed again after `upgrade finish`, so its journal has entries of both levels."""
    secrets = read_json(release, "expected")["secrets"]
    level = read_backup(DATA / release / "cluster.backup")[0].level
    unpack_folder(release, tmp_path)
    with contextlib.closing(sqlite3.connect(tmp_path / "shop.sqlite3")) as database:
        database.executescript((DATA / release / "outbox.sql").read_text(encoding="utf-8"))
    async with only_node(tmp_path) as node:
        await node.serve()
        programs = Programs(tmp_path, node.endpoints, node.root_token)
        status = await programs.run("coterie", "status", "--timeout", "1m", "--wait", "5m")
        assert any("coterie upgrade finish" in line for line in status) == (level < LEVEL), status
        await continue_as_clients(node, "snapshot", secrets["snapshot"])

        printed = await programs.run(*APP_WORKER, "--burst")
        assert sorted(printed) == sorted(line for one in PREFIXES for line in lines_of_app(one))
        await programs.run("django", "migrate")
        printed = await programs.run(*DJANGO_WORKER, "--batch")
        labels = *PREFIXES, "outbox-1", "outbox-2"
        billed = [line for line in printed if line.startswith("bill ")]
        assert billed == [line for one in labels for line in lines_of_django(one)]
        result = f"from shop.tasks import bill; print(bill.get_result({secrets['journal']['result']!r}).return_value)"
        assert (await programs.run("django", "shell", "-c", result))[-1] == "billed journal"

        assert await node.ask("POST /v1/cluster/upgrade/finish") == {"level": LEVEL}
        await node.kill()
        await node.serve()
        await continue_as_clients(node, "journal", secrets["journal"])


async def continue_as_clients(node: OnlyNode, prefix: str, secrets: dict) -> None:
    """Use the secrets and the fencing tokens that the earlier version has given to its clients."""

    async def ask(call: str, **body: object) -> dict:
        reply = await node.ask(call, body, token=secrets["access"])
        assert "code" not in reply, (call, reply)
        return reply

    lock = f"POST /v1/locks/{prefix}-orders"
    await ask(f"POST /v1/sessions/{secrets['holder id']}/keepalive", session=secrets["holder"])
    await ask(f"{lock}/release", session=secrets["holder"], token=secrets["lock"])
    # The waiter has kept its place, and gets the lock.
    granted = await ask(f"{lock}/acquire", session=secrets["waiter"], hold=1, priority=3)
    assert granted["token"] > secrets["lock"]
    job, token = secrets["job"]
    await ask(f"POST {job}/delete", token=token)
    if "flow" in secrets:
        flow, part, token = secrets["flow"]
        await ask(f"POST {part}/delete", token=token, result="small-b.jpg")
        [last] = (await ask(f"POST /v1/tubes/{prefix}-running/reserve"))["jobs"]
        assert last["body"] == "publish"
        results = (await node.ask(f"GET {flow}/results"))["results"]
        assert [one["result"] for one in results] == ["small-a.jpg", "small-b.jpg"]
    ticket, token = secrets["turn"]
    await ask(f"POST /v1/fifos/{prefix}-checkout/tickets/{ticket}/done", token=token)
    place = await node.ask(f"GET /v1/rooms/{prefix}-open/status", token=secrets["pass"])
    assert place["position"] == 3
    body, response = secrets["put"]
    repeated = await node.ask(f"POST /v1/tubes/{prefix}-mail/jobs", body, key=prefix)
    assert repeated["job"] == response["job"]
