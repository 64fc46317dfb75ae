"""Changes of the members, and the steps that complete them."""

from __future__ import annotations

import msgspec
import pytest

from coterie.errors import Refused
from coterie.node.membership import FORMER_MAX, change, next_steps
from coterie.wire.frames import MembersRequest
from coterie.wire.members import Member, Members

THREE = Members("id", {name: Member(f"{name}:1", f"disk {name}") for name in ("n1", "n2", "n3")})


def changed(members: Members, action: str, name: str, **more: object) -> Members:
    """Return the members after a request."""
    request = msgspec.structs.replace(MembersRequest(0, action, name), **more)
    return change(members, request, {})


def test_a_new_node_takes_the_place_of_another_one_in_three_steps() -> None:
    """Its data folder is known first; then it becomes a voter, and the old node is removed."""
    members = changed(THREE, "replace", "n2", by="n4", address="n4:1")
    assert list(next_steps(members, {})) == []
    disks = {"n4": "disk n4"}
    (members,) = next_steps(members, disks)
    (members,) = next_steps(members, disks)
    assert members.voters == ("n1", "n2", "n3", "n4")
    (members,) = next_steps(members, disks)
    assert (members.voters, members.removed) == (("n1", "n3", "n4"), ("disk n2",))
    (members,) = next_steps(members, disks)
    assert (members.nodes["n4"], list(next_steps(members, disks))) == (
        Member("n4:1", "disk n4", first_start=1_000),
        [],
    )


def test_a_replaced_node_does_not_get_its_old_data_folder() -> None:
    """Its last connection was made with that one."""
    members = changed(THREE, "replace", "n2")
    assert list(next_steps(members, {"n2": "disk n2"})) == []
    (members,) = next_steps(members, {"n2": "new disk"})
    assert members.nodes["n2"].identity == "new disk"


def test_starts_of_nodes_with_the_same_name_are_different() -> None:
    """Also if no request of the earlier node has taken effect: its client may know that it was refused."""
    members, starts = THREE, []
    for _ in range(2):
        members = changed(changed(members, "remove", "n2"), "add", "n2", address="n2:1")
        starts.append(members.nodes["n2"].first_start)
    members = change(members, MembersRequest(0, "replace", "n1"), {"n1": 7_000})
    assert (starts, members.nodes["n1"].first_start) == ([1_000, 2_000], 8_000)


def test_a_node_that_does_not_catch_up_does_not_delay_others() -> None:
    """The engine refuses its promotion, and accepts the next step."""
    members = changed(changed(THREE, "add", "n4", address="n4:1"), "add", "n5", address="n5:1")
    first, second = next_steps(members, {"n4": "disk n4", "n5": "disk n5"})
    assert (first.nodes["n4"].identity, second.nodes["n5"].identity) == ("disk n4", "disk n5")


@pytest.mark.parametrize("action", ["remove", "demote", "replace"])
def test_the_only_voter_stays(action: str) -> None:
    """Without it, no node has the data."""
    alone = Members("id", {"n1": Member("n1:1", "disk"), "n2": Member("n2:1", "x", is_voter=False)})
    with pytest.raises(Refused, match="only voter"):
        changed(alone, action, "n1")


def test_only_the_latest_former_places_are_kept() -> None:
    """A repeated request changes nothing."""
    members = THREE
    for port in range(2, 21):
        members = changed(members, "update", "n3", address=f"n3:{port}")
    assert changed(members, "update", "n3", address="n3:20") == members
    addresses = [place.address for place in members.former]
    assert addresses == [f"n3:{port}" for port in range(20 - FORMER_MAX, 20)]


def test_a_node_does_not_get_the_address_of_another_one() -> None:
    assert changed(THREE, "update", "n3", address="x:1").nodes["n3"] == Member("x:1", "disk n3")
    with pytest.raises(Refused, match='"n1" is at n1:1'):
        changed(THREE, "update", "n3", address="n1:1")


def test_a_replaced_learner_stays_a_learner() -> None:
    """Otherwise, `replace_lost` would add a voter whenever a learner loses its disk."""
    members = changed(changed(THREE, "demote", "n3"), "replace", "n3")
    disks = {"n3": "new disk"}
    (members,) = next_steps(members, disks)
    assert (members.voters, list(next_steps(members, disks))) == (("n1", "n2"), [])


def test_a_learner_is_replaced_by_another_learner() -> None:
    members = changed(changed(THREE, "demote", "n3"), "replace", "n3", by="n4", address="n4:1")
    while steps := list(next_steps(members, {"n4": "disk n4"})):
        (members,) = steps
    assert (members.voters, list(members.nodes)) == (("n1", "n2"), ["n1", "n2", "n4"])


@pytest.mark.parametrize(
    "wanted",
    [
        MembersRequest(0, "replace", "n1", "n2:1", by="n2"),
        MembersRequest(0, "replace", "n1", "n3:1", by="n3"),
        MembersRequest(0, "add", "n2", "n2:1", voter=False),
        MembersRequest(0, "add", "n3", "n3:1"),
    ],
)
def test_another_request_for_a_member_is_not_taken_for_a_repeat(wanted: MembersRequest) -> None:
    with pytest.raises(Refused, match="already"):
        change(changed(THREE, "demote", "n3"), wanted, {})


def test_a_successor_that_loses_its_data_still_replaces_its_predecessor() -> None:
    members = changed(THREE, "replace", "n2", by="n4", address="n4:1")
    assert changed(members, "replace", "n2", by="n4", address="n4:1") == members
    (members,) = next_steps(members, {"n4": "first disk"})
    assert changed(members, "replace", "n4").nodes["n4"].replaces == "n2"


def test_a_second_replacement_can_name_another_address() -> None:
    members = changed(changed(THREE, "replace", "n2"), "replace", "n2", address="other:1")
    assert members.nodes["n2"].address == "other:1"


@pytest.mark.parametrize(
    "wanted",
    [
        MembersRequest(0, "demote", "n4"),
        MembersRequest(0, "replace", "n2", "n5:1", by="n5"),
        MembersRequest(0, "replace", "n4", "n5:1", by="n5"),
        MembersRequest(0, "add", "n5", "n5:1", by="n2"),
    ],
)
def test_a_request_that_conflicts_with_a_replacement_is_refused(wanted: MembersRequest) -> None:
    members = changed(THREE, "replace", "n2", by="n4", address="n4:1")
    with pytest.raises(Refused, match='"n4" is replacing "n2"'):
        change(members, wanted, {})


def test_a_promotion_does_not_cancel_a_replacement() -> None:
    members = changed(THREE, "replace", "n2", by="n4", address="n4:1")
    while steps := list(next_steps(members, {"n4": "disk n4"})):
        members = changed(steps[0], "promote", "n4")
    assert members.voters == ("n1", "n3", "n4")


def test_a_later_node_with_the_name_of_the_predecessor_is_not_replaced() -> None:
    members = changed(changed(THREE, "replace", "n2", by="n4", address="n4:1"), "remove", "n2")
    (members,) = next_steps(members, {})
    assert members.nodes["n4"].replaces is None
