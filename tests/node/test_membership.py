"""Changes of the members, and the steps that complete them."""

from __future__ import annotations

import msgspec
import pytest

from coterie.errors import Refused
from coterie.node.membership import FORMER_MAX, change, next_steps, why_not_promoted
from coterie.wire.frames import MembersRequest
from coterie.wire.members import Member, Members

THREE = Members("id", {name: Member(f"{name}:1", f"disk {name}") for name in ("n1", "n2", "n3")})


def changed(members: Members, action: str, name: str, **more: object) -> Members:
    """Return the members after a request."""
    request = msgspec.structs.replace(MembersRequest(0, action, name), **more)
    return change(members, request, {})


def test_a_new_node_becomes_a_voter_in_two_steps() -> None:
    """Its data folder is known first."""
    members = changed(THREE, "add", "n4", address="n4:1")
    assert list(next_steps(members, {})) == []
    disks = {"n4": "disk n4"}
    (members,) = next_steps(members, disks)
    (members,) = next_steps(members, disks)
    assert members.nodes["n4"] == Member("n4:1", "disk n4", first_start=1_000)
    assert list(next_steps(members, disks)) == []


def test_a_promotion_is_refused_only_if_it_leaves_no_tolerance() -> None:
    """For all clusters of up to seven voters that have a majority."""
    refused = {
        (voters, down)
        for voters in range(1, 8)
        for down in range((voters + 1) // 2)
        if why_not_promoted("abcdefg"[:voters], "abcdefg"[:down])
    }
    assert refused == {(3, 1), (5, 2), (7, 3)}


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


@pytest.mark.parametrize(
    "wanted",
    [
        MembersRequest(0, "add", "n2", "n2:1", voter=False),
        MembersRequest(0, "add", "n3", "n3:1"),
    ],
)
def test_another_request_for_a_member_is_not_taken_for_a_repeat(wanted: MembersRequest) -> None:
    with pytest.raises(Refused, match="already"):
        change(changed(THREE, "demote", "n3"), wanted, {})
