"""Which data folders count as old copies."""

from __future__ import annotations

import pytest

from coterie.peers.admission import Admission, Reason
from coterie.storage.copies import HISTORY_MAX, is_old_copy
from coterie.storage.identity import Identity, IdentityMismatch
from coterie.wire.frames import Position, Status
from tests.peers.introductions import admission, members_of

THREE = members_of("n1", "n2", "n3")


@pytest.mark.parametrize(
    ("began", "is_copy"),
    [
        ((3, 3, 5), False),
        ((3, 3, 4), True),
        ((2, 2, 9), True),
        # Entries of an earlier leader, which the real folder has replaced since.
        ((3, 2, 9), True),
        # A later leader has replaced the acknowledged entry, which was never committed.
        ((4, 1, 2), False),
    ],
)
def test_a_later_start_begins_at_the_acknowledged_position(began: Position, is_copy: bool) -> None:
    positions = {"1": (0, 0, 1), "2": began, "3": (9, 9, 99)}
    assert is_old_copy(["1", "2", "3"], positions, {"1": (3, 3, 5)}) == is_copy


def test_an_unknown_start_is_that_of_another_copy() -> None:
    assert is_old_copy(["1", "2a"], {}, {"1": (0, 0, 0), "2b": (0, 0, 0)})


def test_a_node_that_was_restarted_very_often_is_not_a_copy() -> None:
    """Its peer was down meanwhile."""
    history = [f"{number:010}" for number in range(50, 50 + HISTORY_MAX)]
    assert not is_old_copy(history, {}, {f"{7:010}": (1, 1, 1)})


def member(name: str, starts: int = 1) -> Admission:
    """Return a member that knows starts of others."""
    made = admission(name, starts=starts, members=THREE)
    made.lead(True)
    return made


def send_status(sender: Admission, receiver: Admission, position: Position = (3, 3, 5)) -> None:
    """Deliver a status to a node that is at this position."""
    known = {"starts": sender.starts(), "acknowledged": sender.acknowledged()}
    status = Status(1, "follower", 3, 1, 1, "", "", "", **known)
    receiver.learn(sender.hello(receiver.node), status, position)


def witness_of(node: Admission) -> Admission:
    """Return n2, which has seen the node acknowledge the position (3, 3, 5)."""
    witness = member("n2")
    assert witness.admit(node.hello("n2")) is None
    witness.note(node.identity.unique, node.identity.start, (3, 3, 5))
    witness.note(node.identity.unique, node.identity.start, (3, 3, 4))
    return witness


def test_a_node_that_was_set_back_with_its_memory_stops() -> None:
    """A virtual machine returns to a snapshot without a new start."""
    node = member("n1")
    witness = witness_of(node)
    send_status(witness, node, (3, 3, 5))
    node.identity.check_not_a_copy()
    send_status(witness, node, (3, 3, 4))
    with pytest.raises(IdentityMismatch, match="old copy: n2 knows"):
        node.identity.check_not_a_copy()


@pytest.mark.parametrize("by_status", [False, True])
def test_a_copy_stops_when_a_peer_reports_a_later_position(by_status: bool) -> None:
    witness, copy = witness_of(member("n1")), member("n1", starts=2)
    copy.identity.begin((3, 3, 4))
    if by_status:
        send_status(witness, copy)
    else:
        copy.meet(witness.hello("n1"))
    with pytest.raises(IdentityMismatch, match="old copy: n2 knows"):
        copy.identity.check_not_a_copy()


@pytest.mark.parametrize(("began", "reason"), [((3, 3, 5), None), ((3, 3, 4), Reason.START)])
def test_positions_reach_other_nodes_and_survive_their_restart(
    began: Position, reason: Reason | None
) -> None:
    third = member("n3")
    send_status(witness_of(member("n1")), third)
    third.store()
    restarted = Admission(Identity.read(third.identity._disk), third.secrets)
    returning = member("n1", starts=2)
    returning.identity.begin(began)
    refusal = restarted.admit(returning.hello("n3"))
    assert (refusal and refusal.reason) is reason


def test_a_member_is_lost_until_its_own_data_folder_returns() -> None:
    leader, empty = member("n1"), admission("n2", identity="empty")
    assert leader.admit(empty.hello("n1")) is not None
    send_status(empty, leader)
    send_status(member("n3"), leader)
    assert leader.is_lost("n2", is_connected=False)
    send_status(member("n2"), leader)
    assert not leader.is_lost("n2", is_connected=False)
