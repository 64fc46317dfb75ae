"""Members change one at a time while the cluster runs, and nothing committed is lost."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections.abc import Callable

import msgspec
import pytest

from coterie.replication.engine import EngineSettings, FirstState
from coterie.replication.guard import EngineFault
from coterie.wire.frames import Append, AppendResponse, SnapshotHead, TermNotice, VoteResponse
from coterie.wire.members import Member, Members, decode_members, encode_members
from jepsen.simulation.disk import Stopped
from tests.replication.group import Group, Make, carries, founders_of, numbered
from tests.walks import mostly_long


def with_node(members: Members, name: str, **how: object) -> Members:
    """Add or replace a node."""
    old = members.nodes.get(name, Member("", ""))
    return msgspec.structs.replace(
        members, nodes={**members.nodes, name: msgspec.structs.replace(old, **how)}
    )


def without(members: Members, name: str) -> Members:
    """Remove a node."""
    nodes = {other: node for other, node in members.nodes.items() if other != name}
    return msgspec.structs.replace(members, nodes=nodes)


def now(group: Group) -> Members:
    """Return the members in force at the leader."""
    assert group.leader is not None
    members = group.engine(group.leader).members
    assert members is not None
    return members


def change(group: Group, members: Members) -> str | None:
    """Change the members at the leader; return its answer."""
    answers: list[str | None] = []
    assert group.leader is not None
    group.engine(group.leader).change_members(members, answers.append)
    group.until(lambda: answers)
    return answers[0]


def add(group: Group, name: str) -> None:
    """Add a node as a learner, and promote it when it has the log."""
    assert change(group, with_node(now(group), name, is_voter=False)) is None
    assert group.leader is not None
    engine = group.engine(group.leader)
    group.until(lambda: engine.lag_of(name) == 0)
    assert change(group, with_node(now(group), name, is_voter=True)) is None


def test_members_are_encoded_and_decoded() -> None:
    """Equal members give equal bytes."""
    members = Members("id", {"n1": Member("h:1", "x"), "n2": Member("h:2", "", False, True, 3)})
    assert decode_members(encode_members(members)) == members
    assert members.voters == ("n1",)


def test_three_become_five_and_three_again(make: Make) -> None:
    """Each step keeps the payloads, and the new majority counts."""
    group = make(5, founders=3)
    group.elect("a")
    group.commit(*numbered(20))
    add(group, "d")
    add(group, "e")
    group.commit(b"five")
    for name in "bc":
        assert change(group, without(now(group), name)) is None
        group.crash(name)
    assert now(group).voters == ("a", "d", "e")
    group.commit(b"three")
    group.crash("a")
    group.until(lambda: group.leader in ("d", "e"))
    group.commit(b"two of three")
    assert group.machine("e").payloads == [*numbered(20), b"five", b"three", b"two of three"]


def test_a_learner_does_not_count(make: Make) -> None:
    """It gets the log, but two voters of three must have an entry."""
    group = make(4, founders=3)
    group.elect("a")
    assert change(group, with_node(now(group), "d", is_voter=False)) is None
    group.isolate("b")
    group.isolate("c")
    group.propose("a", b"alone")
    group.run(0.3)
    assert group.engine("d").last_index == group.engine("a").last_index
    assert b"alone" not in group.machine("a").payloads
    group.run(2.0)
    assert (group.leader, group.engine("d").leader) == (None, None)
    assert group.engine("d").elections_started == 0


def test_an_empty_folder_is_never_a_candidate(make: Make) -> None:
    group = make(4, founders=3)
    group.elect("a")
    group.run(3.0)
    assert group.engine("d").elections_started == 0


def test_two_wiped_nodes_elect_no_leader(make: Make) -> None:
    """Two of three disks are lost: the empty nodes wait."""
    group = make(3)
    group.elect("a")
    group.commit(b"kept")
    for name in "bc":
        group.crash(name)
        group.wipe(name)
    group.crash("a")
    for name in "bc":
        group.start(name)
    group.run(5.0)
    assert group.leader is None
    assert {group.engine(name).term for name in "bc"} == {0}


def test_a_new_voter_is_needed_and_votes_before_it_knows_that_it_is_one(make: Make) -> None:
    """A learner with the log votes for a candidate that counts it (thesis, 4.2.3)."""
    group = make(4, founders=3)
    group.elect("a")
    assert change(group, with_node(now(group), "d", is_voter=False)) is None
    group.commit(b"x")
    group.drop(carries(Append, target="d"))
    assert change(group, with_node(now(group), "d", is_voter=True)) is None
    group.isolate("a")
    group.until(lambda: group.leader in ("b", "c"))
    assert group.sent_by("d", VoteResponse)
    assert not group.engine("d").is_voter


@pytest.mark.parametrize(
    ("rewrite", "code"),
    [
        (lambda m: without(without(m, "b"), "c"), "one_at_a_time"),
        (lambda m: without(m, "a"), "is_leader"),
        (lambda m: with_node(m, "d"), "behind"),
        (lambda m: with_node(m, "b", identity="another disk"), "other_identity"),
    ],
)
def test_an_unsafe_change_is_refused(
    make: Make, rewrite: Callable[[Members], Members], code: str
) -> None:
    """Nothing is appended."""
    group = make(4, founders=3)
    engine = group.elect("a")
    last = engine.last_index
    assert change(group, rewrite(now(group))) == code
    assert engine.last_index == last


def test_a_change_waits_for_the_one_before_and_for_a_majority(make: Make) -> None:
    """A second change while the first is not committed, or without contact to the new majority."""
    group = make(5, founders=3)
    engine = group.elect("a")
    answers: list[str | None] = []
    engine.change_members(with_node(now(group), "d", is_voter=False), answers.append)
    engine.change_members(with_node(now(group), "e", is_voter=False), answers.append)
    assert answers == ["change_running"]
    group.until(lambda: len(answers) == 2)
    assert answers[1] is None
    group.crash("b")
    group.run(0.95)
    assert change(group, without(now(group), "c")) == "no_majority"


def test_members_of_a_removed_entry_are_taken_back(make: Make) -> None:
    """A leader without contact appends a change, and the next leader overwrites it."""
    group = make(4, founders=3)
    engine = group.elect("a")
    before = engine.members
    group.isolate("a")
    answers: list[str | None] = []
    engine.change_members(with_node(now(group), "d", is_voter=False), answers.append)
    assert "d" in engine.members.nodes  # type: ignore[union-attr]
    group.until(lambda: group.leader in ("b", "c"))
    group.heal()
    group.commit(b"x")
    assert engine.members == before
    assert answers == ["unknown"]


def test_a_change_of_a_deposed_leader_without_contact_ends_unknown(make: Make) -> None:
    """It is in the log of a former leader, and may be in others."""
    group = make(4, founders=3)
    engine = group.elect("a")
    group.isolate("a")
    answers: list[str | None] = []
    engine.change_members(with_node(now(group), "d", is_voter=False), answers.append)
    group.until(lambda: not engine.is_leader)
    assert answers == []
    group.run(group.settings.election_max + 0.1)
    assert answers == ["unknown"]


@pytest.mark.parametrize("snapshot", [False, True])
def test_members_are_found_again_after_a_restart(make: Make, snapshot: bool) -> None:
    """In the journal or in the snapshot; also in one that a new node receives."""
    settings = EngineSettings(snapshot_entries=5 if snapshot else 50_000)
    group = make(5, founders=3, settings=settings)
    group.elect("a")
    add(group, "d")
    group.commit(*numbered(30))
    members = now(group)
    for name in "abcd":
        group.restart(name)
    group.until(group.is_level)
    assert [group.engine(name).members for name in "abcd"] == [members] * 4
    assert change(group, with_node(members, "e", is_voter=False)) is None
    group.until(group.is_level)
    assert (group.engine("e").snapshots_installed > 0) == snapshot
    assert group.engine("e").members == now(group)


def test_a_removed_node_does_not_disturb_the_cluster(make: Make) -> None:
    """It does not know of its removal, and asks for votes with higher terms."""
    group = make(3)
    engine = group.elect("a")
    group.isolate("c")
    group.propose("a", b"x")
    assert change(group, without(now(group), "c")) is None
    term = engine.term
    group.run(3.0)
    group.heal()
    group.inject("c", "a", TermNotice(term=term + 9))
    group.run(3.0)
    assert engine.is_leader
    assert engine.term == term


def test_a_late_response_of_the_replaced_disk_does_not_count(make: Make) -> None:
    """A node with the same name and an empty disk has nothing that the old one had confirmed."""
    group = make(3)
    engine = group.elect("a")
    group.commit(*numbered(5))
    late = AppendResponse(
        term=engine.term, beat=1, next_index=engine.last_index + 1, reset=False, success=True
    )
    group.crash("c")
    group.wipe("c")
    fresh = with_node(now(group), "c", is_voter=False, identity="new disk")
    assert change(group, fresh) is None
    group.inject("c", "a", late)
    group.run(0.1)
    assert engine.lag_of("c") == engine.last_index
    assert change(group, with_node(now(group), "c", is_voter=True)) == "behind"
    group.start("c")
    group.until(lambda: engine.lag_of("c") == 0)
    assert change(group, with_node(now(group), "c", is_voter=True)) is None


def test_a_new_data_folder_is_not_elected_as_its_predecessor(make: Make) -> None:
    """While it catches up, its log contains old members, in which a node with its name is a voter."""
    group = make(3, settings=EngineSettings(append_bytes_max=500))
    engine = group.elect("a")
    assert change(group, with_node(now(group), "c", is_voter=False, identity="old")) is None
    group.until(lambda: engine.lag_of("c") == 0)
    assert change(group, with_node(now(group), "c", is_voter=True)) is None
    group.isolate("b")
    group.propose("a", *(b"%300d" % number for number in range(8)))
    group.until(lambda: len(group.machine("a").payloads) == 8)
    group.crash("c")
    group.wipe("c")
    group.identities["c"] = "new"
    limits = {"b": group.engine("b").last_index, "c": engine.last_index - 1}
    group.heal()
    group.drop(
        lambda packet: (
            isinstance(packet.message, Append)
            and packet.source == "a"
            and any(index > limits[packet.target] for index, _, _ in packet.message.entries)
        )
    )
    group.run(0.15)
    engine.change_members(
        with_node(now(group), "c", is_voter=False, identity="new"), lambda _: None
    )
    group.start("c")
    group.until(lambda: group.engine("c").last_index > limits["b"])
    group.crash("a")
    # The node, not the engine, ignores the votes of a new data folder.
    group.engine("b").may_lead = False
    group.run(3.0)
    assert group.leader is None


def test_only_an_empty_node_founds_a_cluster(make: Make) -> None:
    """The other nodes elect it, and get the members from it."""
    group = make(3, founders=0)
    group.run(2.0)
    assert group.leader is None
    founders = Members("id", {name: Member("", "") for name in "abc"})
    group.engine("a").found(founders)
    group.until(group.is_level)
    group.commit(b"x")
    assert [group.engine(name).members for name in "bc"] == [founders] * 2
    with pytest.raises(EngineFault, match="empty data folder"):
        group.engine("a").found(founders)


def test_a_node_with_only_members_or_only_entries_founds_no_cluster(make: Make) -> None:
    group = make(3, founders=2)
    group.inject("a", "c", Append(1, 1, 1, 1, 0, ((2, 1, b"\x00x"),)))
    group.step()
    for name in "ac":
        with pytest.raises(EngineFault, match="empty data folder"):
            group.engine(name).found(founders_of(name))


def test_a_power_loss_leaves_a_restored_node_empty_or_complete(make: Make) -> None:
    """It is complete once `found` has returned."""
    founders = founders_of("a")
    state = FirstState(SnapshotHead(50, 7), [b'[50, "x"]'], [(50, "x")])
    empty, complete = (None, 1, []), (founders, 50, [b"x"])
    for stop_at in itertools.count():
        group, has_returned = make(1, founders=0), False
        group.disk("a").stop_at = group.disk("a").operations + stop_at
        with contextlib.suppress(Stopped):
            group.engine("a").found(founders, state)
            has_returned = True
        engine = group.restart("a")
        found = engine.members, engine.last_index, group.machine("a").payloads
        assert found in (empty, complete)
        if has_returned:
            break
    assert found == complete


def test_a_demotion_that_is_not_committed_blocks_no_election(make: Make) -> None:
    """If only the demoted voter had the entry, it would neither be elected nor vote for the others."""
    group = make(4)
    engine = group.elect("a")
    group.cut("a", "b")
    group.cut("a", "c")
    engine.change_members(with_node(now(group), "d", is_voter=False), lambda _: None)
    group.run(0.3)
    group.crash("a")
    group.until(lambda: group.leader is not None)


def test_the_only_voter_commits_members_when_they_are_on_its_disk(make: Make) -> None:
    group = make(2, founders=1)
    engine, synced = group.elect("a"), []
    added = with_node(now(group), "b", is_voter=False)
    engine.change_members(added, lambda _: synced.append(engine.journal.synced_index))
    group.until(lambda: synced)
    assert synced == [engine.members_index]


@pytest.mark.parametrize("seed", mostly_long(range(6)))
def test_a_random_walk_of_changes_loses_nothing(make: Make, seed: int) -> None:
    """Add, promote, demote, remove, wipe, crash and cut in any order; every commit stays."""
    rng = random.Random(seed)
    group = make(6, founders=3, seed=seed, settings=EngineSettings(snapshot_entries=40))
    group.until(lambda: group.leader)
    acknowledged: list[bytes] = []
    for step in range(60):
        leader = group.leader
        if leader is None:
            for down in set(group.names) - set(group.running):
                group.start(down)
            group.until(lambda: group.leader, within=30.0)
            continue
        engine, members = group.engine(leader), now(group)
        name = rng.choice(group.names)
        act = rng.choice(["put", "put", "add", "promote", "demote", "remove", "crash", "cut"])
        if act == "put":
            payload = b"%d" % step
            group.propose(leader, payload)
            group.run(0.1)
            if payload in group.machine(leader).payloads:
                acknowledged.append(payload)
            group.machine(leader).queue.clear()
        elif act == "crash":
            group.crash(name) if name in group.running else group.start(name)
        elif act == "cut":
            group.isolate(name)
            group.run(rng.random())
            group.heal()
        else:
            after = without(members, name)
            if act != "remove":
                after = with_node(members, name, is_voter=act == "promote")
            engine.change_members(after, lambda _: None)
            group.run(rng.random() / 2)
    group.heal()
    for down in set(group.names) - set(group.running):
        group.start(down)
    group.until(lambda: group.leader, within=30.0)
    assert group.leader is not None
    group.propose(group.leader, b"end")
    leader = group.leader
    group.until(lambda: b"end" in group.machine(leader).payloads, within=30.0)
    kept = group.machine(leader).payloads
    assert [payload for payload in kept if payload in acknowledged] == acknowledged
