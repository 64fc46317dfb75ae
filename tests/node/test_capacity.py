"""Nodes whose memory or disk is nearly full."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Any

import pytest

from coterie import app, errors
from coterie.api.access import SetRole, SetToken
from coterie.api.batch import Batch
from coterie.api.jobs import DeleteJob, PurgeTube, PutJob
from coterie.api.locks import AcquireLock
from coterie.api.rooms import SetRoom
from coterie.api.schema.base import Command
from coterie.api.sessions import KeepAlive, OpenSession
from coterie.config.loading import load
from coterie.config.settings import ConfigError
from coterie.machine.kernel.accounts import OBJECT_BYTES
from coterie.machine.machine import Machine
from coterie.wire.frames import MembersRequest, Storage
from tests.node.nodes import Ask, Make, Nodes

PUT = PutJob("t", b"x")
MB = 1 << 20
SMALL = 90 * MB
"""A `memory_max` with room for about 2 MB of data."""


def fill(nodes: Nodes, name: str, error: type[Exception], share: float) -> None:
    """Let a node report that its log needs this share of its free disk space; above 0.8, also too much memory."""
    if error is errors.MemoryFull:
        nodes.memory[name] = 1.1 + share
    else:
        nodes.storage[name] = Storage(1_000 * MB, int(72 * MB / share), 0, None, None)
    nodes.run(2.0)


def change(nodes: Nodes, action: str, name: str) -> None:
    ask = Ask("a")
    nodes["a"].change_members(MembersRequest(0, action, name), ask.take)
    nodes.answer(ask)


@pytest.mark.parametrize("error", [errors.MemoryFull, errors.DiskFull])
@pytest.mark.parametrize(("share", "is_open"), [(0.85, True), (0.99, True), (1.05, False)])
def test_a_full_voter_stops_growth_on_all_nodes(
    make: Make, error: type[Exception], share: float, is_open: bool
) -> None:
    """Above 80 %, jobs are refused, and locks if the log does not fit on a disk. Commands that free space are accepted."""
    nodes = make(memory_max=1_000 * MB)
    nodes.elect()
    session = nodes.session("c")
    fill(nodes, "b", error, share)
    for name, command in (("b", PUT), ("c", Batch((KeepAlive(session), PUT)))):
        with pytest.raises(error, match="node b "):
            nodes.submit(name, command)
    assert "node b " in (nodes.nodes["c"].status().why_full or "")
    with (
        contextlib.nullcontext() if is_open or error is errors.MemoryFull else pytest.raises(error)
    ):
        nodes.acquire("c", session, "x")
    nodes.answer(nodes.submit("c", Batch((KeepAlive(session), DeleteJob(1)))))
    fill(nodes, "b", error, 0.5)
    nodes.answer(nodes.submit("c", PUT))
    assert nodes.nodes["c"].status().why_full is None


@pytest.mark.parametrize(
    ("other_files_mb", "written_mb", "log_mb", "is_refused"),
    [
        *((0, written, log, "nothing") for written in (0, 180, 360) for log in (0, 64)),
        *((180, written, 64, "data") for written in (0, 360)),
        (300, 0, 0, "data"),
        # This snapshot does not fit, and has taken the room of the log.
        (300, 300, 0, "data and leases"),
        # No snapshot fits, so the log has grown. The last space is for the snapshot after a purge.
        (300, 200, 100, "data"),
        (300, 0, 290, "data and leases"),
    ],
)
def test_a_backlog_beside_a_snapshot_in_progress(
    make: Make,
    monkeypatch: pytest.MonkeyPatch,
    other_files_mb: int,
    written_mb: int,
    log_mb: int,
    is_refused: str,
) -> None:
    """The state uses 36 % of the disk. The written part of the next snapshot counts only once."""
    nodes = make()
    nodes.elect()
    session = nodes.session("c")
    monkeypatch.setattr(Machine, "bytes_max", 360 * MB)
    free_mb = 1_000 - 360 - other_files_mb - written_mb - log_mb
    nodes.storage["b"] = Storage(
        1_000 * MB, free_mb * MB, log_mb * MB, 360 * MB, 0, temporary_bytes=written_mb * MB
    )
    nodes.run(2.0)
    for kind, command in ("data", PUT), ("leases", AcquireLock(session, "door")):
        with pytest.raises(errors.DiskFull) if kind in is_refused else contextlib.nullcontext():
            nodes.answer(nodes.submit("c", command))


@pytest.mark.parametrize("log_mb", [0, 64, 100])
def test_a_steady_backlog_is_accepted_however_full_the_log_is(
    make: Make, monkeypatch: pytest.MonkeyPatch, log_mb: int
) -> None:
    """Its bodies use 36 % of the disk, and it counts as a little more. The next snapshot frees the log."""
    nodes = make()
    nodes.elect()
    monkeypatch.setattr(Machine, "bytes_max", 400 * MB)
    nodes.storage["b"] = Storage(1_024 * MB, (1_024 - 370 - log_mb) * MB, log_mb * MB, 370 * MB, 0)
    nodes.run(2.0)
    nodes.answer(nodes.submit("c", PUT))


def test_data_leaves_room_for_the_snapshots_after_the_next_one(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log is full of new jobs. The next snapshot fits, but two of that size and a new log would not."""
    nodes = make()
    nodes.elect()
    monkeypatch.setattr(Machine, "bytes_max", 216 * MB)
    nodes.storage["b"] = Storage(500 * MB, 284 * MB, 64 * MB, 152 * MB, 0)
    nodes.run(2.0)
    with pytest.raises(errors.DiskFull):
        nodes.submit("c", PUT)


@pytest.mark.parametrize(
    ("free_mb", "snapshot_mb", "state_mb", "is_written"),
    [
        (70, 190, 0, True),
        (265, 255, 200, True),
        (70, 1, 0, False),
        (500, 190, 0, False),
        (300, 320, 320, False),
    ],
)
def test_a_full_disk_gets_the_space_of_deleted_jobs_back(
    make: Make,
    monkeypatch: pytest.MonkeyPatch,
    free_mb: int,
    snapshot_mb: int,
    state_mb: int,
    is_written: bool,
) -> None:
    """They are still in its snapshot. While all is refused, the log does not grow, so no other one would be due."""
    nodes = make()
    nodes.elect()
    monkeypatch.setattr(Machine, "bytes_max", state_mb * MB)
    nodes.answer(nodes.submit("a", PurgeTube("t")))
    nodes.storage["b"] = Storage(1_000 * MB, free_mb * MB, 40 * MB, snapshot_mb * MB, 0)
    nodes.run(2.0)
    written = [name for name in nodes.names if nodes[name].engine.snapshots.latest]
    assert written == ["b"] * is_written


def test_a_full_cluster_can_pause_a_room_but_not_add_one(make: Make) -> None:
    nodes, room = make(memory_max=1_000 * MB), SetRoom("r", 5, 1_000, 2)
    nodes.elect()
    nodes.answer(nodes.submit("a", room))
    fill(nodes, "b", errors.MemoryFull, 0.85)
    nodes.answer(nodes.submit("a", SetRoom("r", 1, 1_000, 2, paused=True)))
    for larger in (SetRoom("s", 5, 1_000, 2), SetRoom("r", 5, 1_000, 900)):
        with pytest.raises(errors.MemoryFull):
            nodes.submit("a", larger)


@pytest.mark.parametrize("error", [errors.MemoryFull, errors.DiskFull])
def test_a_full_learner_stops_nothing(make: Make, error: type[Exception]) -> None:
    """It becomes a voter only when it has enough space."""
    nodes = make(memory_max=1_000 * MB)
    engine = nodes.elect().engine
    change(nodes, "demote", "c")
    fill(nodes, "c", error, 0.95)
    change(nodes, "promote", "c")
    nodes.run(2.0)
    for name in nodes.names:
        nodes.answer(nodes.submit(name, PUT))
    assert engine.members.voters == ("a", "b")
    fill(nodes, "c", error, 0.5)
    assert engine.members.voters == ("a", "b", "c")


def test_a_full_cluster_gets_a_new_voter(make: Make) -> None:
    """All nodes have the same state, so the replacement of a lost one is as full as the others."""
    nodes = make(memory_max=1_000 * MB)
    engine = nodes.elect().engine
    change(nodes, "demote", "c")
    for name in nodes.names:
        fill(nodes, name, errors.MemoryFull, 0.85)
    change(nodes, "promote", "c")
    nodes.until(lambda: "c" in engine.members.voters)


def test_a_principal_gets_its_memory_limit_however_fast_it_sends(make: Make) -> None:
    """Requests that were accepted together are refused by the state machine, and later ones before the log."""
    nodes = make(access=True, memory_max=SMALL)
    nodes.elect()
    nodes.run(2.0)
    for command in SetRole("r", (), memory_limit=1_280_000), SetToken("t", "0" * 64, "ann", ("r",)):
        nodes.answer(nodes.submit("b", command))
    assert nodes["b"].quotas()["memory-bytes"].limit_of("ann") == 1_280_000
    put, asks = PutJob("t", b"x" * 100_000), [Ask("b") for _ in range(20)]
    for ask in asks:
        nodes["b"].submit(put, ask.take, principal="ann")
    nodes.run(1.0)
    assert len(nodes["c"].machine.jobs) == 11
    assert isinstance(asks[-1].error, errors.MemoryShareExceeded)
    assert " of 1,280,000 bytes" in asks[-1].error.detail
    with pytest.raises(errors.MemoryShareExceeded):
        nodes["c"].submit(put, Ask("c").take, principal="ann")
    nodes["c"].submit(put, (ask := Ask("c")).take, principal="bob")
    nodes.answer(ask)


@pytest.mark.parametrize("used", [0.1, 0.95], ids=["quota", "node"])
def test_a_repeat_gets_its_first_response_although_the_memory_is_full(
    make: Make, used: float
) -> None:
    nodes = make(access=True, memory_max=SMALL)
    nodes.elect()

    def put(node: str, key: str) -> object:
        command, ask = PutJob("t", b"x" * 800_000), Ask(node)
        nodes[node].submit(command, ask.take, key=key, fingerprint=b"f", principal="ann")
        return nodes.answer(ask)

    put("b", "other")
    first = put("b", "first")
    fill(nodes, "b", errors.MemoryFull, used)
    assert put("c", "first") == first
    with pytest.raises(errors.MemoryFull):
        put("c", "second")


def test_a_hold_can_be_fetched_although_a_disk_is_full(make: Make) -> None:
    nodes = make(memory_max=SMALL)
    nodes.elect()

    def send(command: Command) -> Any:
        nodes["c"].submit(command, (ask := Ask("c")).take)
        return nodes.answer(ask)

    session = send(OpenSession("nonce", 3_600_000)).session
    granted = send(AcquireLock(session, "a", hold=1))
    fill(nodes, "b", errors.DiskFull, 1.05)
    assert send(AcquireLock(session, "a", hold=1)) == granted
    with pytest.raises(errors.DiskFull):
        send(AcquireLock(session, "b", hold=2))


@pytest.mark.parametrize("principal", ["", "ann"])
def test_memory_that_the_allocator_keeps_refuses_nothing(make: Make, principal: str) -> None:
    """As on a follower that has replaced its state by a snapshot."""
    nodes = make(access=bool(principal), memory_max=1_024 * MB)
    nodes.elect()
    nodes.memory["b"] = 1.3
    nodes.run(2.0)
    nodes["c"].submit(PUT, (ask := Ask("c")).take, principal=principal)
    nodes.answer(ask)
    assert nodes["c"].quotas()["memory-bytes"].limit // MB == 476


def test_a_full_cluster_names_its_tubes_and_a_purge_helps_at_once(make: Make) -> None:
    nodes, large = make(memory_max=SMALL), PutJob("mail", b"x" * (41_000 - OBJECT_BYTES["jobs"]))
    nodes.elect()
    asks = [nodes.submit("b", large) for _ in range(60)]
    nodes.run(1.0)
    with pytest.raises(errors.MemoryFull) as before_the_log:
        nodes.submit("b", large)
    for error in asks[-1].error, before_the_log.value:
        assert type(error) is errors.MemoryFull
        assert '(jobs: 2.0 MiB); largest tubes: "mail" 2.0 MiB; start workers' in error.detail
    with pytest.raises(errors.MemoryFull) as of_a_tenant:
        nodes["b"].submit(large, Ask("b").take, principal="ann")
    assert of_a_tenant.value.detail == nodes["b"].status().why_full
    assert "mail" not in of_a_tenant.value.detail
    nodes.answer(nodes.submit("b", PurgeTube("mail")))
    assert nodes["b"].status().why_full is None
    nodes.answer(nodes.submit("b", large))


def test_the_smallest_voter_limits_the_quota_and_is_named(make: Make) -> None:
    with pytest.raises(errors.MemoryFull, match=r"raise memory_max on c$"):
        with_small_voter(make).submit("a", PUT)


def with_small_voter(make: Make) -> Nodes:
    """Return an idle cluster that is too full for c."""
    nodes = make(memory_max=1_024 * MB)
    nodes.elect()
    for _ in range(3):
        nodes.answer(nodes.submit("a", PutJob("t", bytes(MB))))
    nodes.restart("c", memory_max=SMALL)
    nodes.run(2.0)
    return nodes


def with_small_voter_away(make: Make) -> Nodes:
    nodes = with_small_voter(make)
    nodes.crash("c")
    nodes.run(30.0)
    return nodes


@pytest.mark.parametrize("restarted", ["", "a", "b", "ab"])
@pytest.mark.long
def test_the_limit_of_an_absent_voter_stays_until_it_is_removed(make: Make, restarted: str) -> None:
    """It must be able to come back. A node that has never met it keeps the quota of the log."""
    nodes = with_small_voter_away(make)
    for name in restarted:
        nodes.restart(name)
    nodes.elect()
    nodes.run(2.0)
    for name in "ab":
        nodes.granted(name, nodes.session(name, nonce=name), name)
        with pytest.raises(errors.MemoryFull, match=r"on c; .*`coterie members remove c`$"):
            nodes.submit(name, PUT)
    change(nodes, "remove", "c")
    for name in "ab":
        nodes.answer(nodes.submit(name, PUT))


def test_the_limit_of_an_absent_voter_is_in_the_snapshot(make: Make) -> None:
    """A node may have no later entry to replay."""
    machine = with_small_voter_away(make)["a"].machine
    assert Machine.load(machine.dump()).core.accounts.quota == machine.core.accounts.quota > 0


def test_the_limit_rises_when_the_absent_voter_returns_with_more_memory(make: Make) -> None:
    nodes = with_small_voter_away(make)
    nodes.start("c")
    nodes.restart("c", memory_max=1_024 * MB)
    nodes.run(2.0)
    for name in nodes.names:
        nodes.answer(nodes.submit(name, PUT))


def test_the_limit_rises_on_an_idle_follower_that_has_not_met_the_absent_voter(make: Make) -> None:
    nodes = make(memory_max=1_024 * MB)
    nodes.elect()
    nodes.answer(nodes.submit("a", PutJob("t", bytes(MB))))
    nodes.restart("b", memory_max=SMALL)
    nodes.run(2.0)
    nodes.answer(nodes.submit("a", PutJob("t", bytes(900_000))))
    nodes.crash("c")
    nodes.restart("b", memory_max=1_024 * MB)
    nodes.run(3.0)
    nodes.answer(nodes.submit("b", PutJob("t", bytes(MB))))


def test_the_limit_stays_while_the_smallest_voter_is_replaced(make: Make) -> None:
    """Until its new data folder has the log, it is not a voter. Meanwhile, the state must not outgrow it."""
    nodes = with_small_voter_away(make)
    change(nodes, "replace", "c")
    nodes.run(2.0)
    for name in "ab":
        with pytest.raises(errors.MemoryFull, match="raise memory_max on c;"):
            nodes.submit(name, PUT)
    change(nodes, "remove", "c")
    nodes.answer(nodes.submit("a", PUT))


def test_a_node_that_is_too_small_for_the_state_gets_no_vote(make: Make) -> None:
    """While it waits, it does not lower the limit. It does not become a voter when the others are full, either."""
    nodes = make(memory_max=1_024 * MB)
    engine = nodes.elect().engine
    change(nodes, "demote", "c")
    nodes.restart("c", memory_max=SMALL)
    for _ in range(5):
        nodes.answer(nodes.submit("a", PutJob("t", bytes(MB))))
    change(nodes, "promote", "c")
    nodes.run(2.0)
    nodes.answer(nodes.submit("a", PUT))
    fill(nodes, "b", errors.MemoryFull, 0.85)
    assert engine.members.voters == ("a", "b")
    assert "too little memory" in str(nodes["a"].status().nodes)
    nodes.restart("c", memory_max=1_024 * MB)
    nodes.until(lambda: "c" in engine.members.voters)


def test_an_absent_learner_limits_nothing(make: Make) -> None:
    nodes = with_small_voter_away(make)
    change(nodes, "demote", "c")
    nodes.answer(nodes.submit("a", PUT))


@pytest.mark.parametrize("trouble", ["full disk", "used memory", "long log"])
def test_a_dead_voter_does_not_stop_the_others(make: Make, trouble: str) -> None:
    nodes, put = make(memory_max=1_024 * MB), PutJob("t", bytes(5_000))
    nodes.elect()
    if trouble == "long log":
        nodes.storage["c"] = Storage(10_000 * MB, 9_000 * MB, 256 * MB, None, None)
        nodes.run(2.0)
    else:
        fill(nodes, "c", errors.DiskFull if trouble == "full disk" else errors.MemoryFull, 1.05)
    with pytest.raises(errors.CoterieError, match="node c "):
        nodes.submit("a", put)
    nodes.crash("c")
    nodes.run(10.0)
    for name in "ab":
        nodes.answer(nodes.submit(name, put))


@pytest.mark.parametrize("access", [False, True])
def test_the_settings_must_fit_into_memory_max(
    access: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = replace(load({"node": "a", "data": "data"}, {}), access=access)
    assert app.node_settings(config, 128 * MB).engine.snapshot_bytes == 16 * MB
    with pytest.raises(ConfigError, match="127MiB is too small; use at least 128MiB"):
        app.memory_max_of(replace(config, memory_max=127 * MB))
    monkeypatch.setattr(app, "available_bytes", lambda: 200 * MB)
    with pytest.raises(ConfigError, match="give the container or machine at least 256MiB"):
        app.memory_max_of(config)
