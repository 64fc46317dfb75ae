"""What a node learns from its peers, and from which of them. This is the evidence against old copies."""

from __future__ import annotations

import itertools
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from coterie.peers.admission import Admission, Reason
from coterie.peers.handshake import Dialler, HandshakeRefused, Listener
from coterie.storage.copies import STARTS_KEPT, Sample
from coterie.storage.identity import IdentityMismatch
from coterie.wire.frames import Status
from coterie.wire.members import FormerAddress
from tests.peers.introductions import admission
from tests.peers.test_handshake import NONCE_D, NONCE_L, meet
from tests.storage.test_copies import THREE, member, witness_of

POSITION = 3, 2, 5


def status(role: str = "follower", term: int = 3, **known: Any) -> Status:
    return Status(1, role, term, 1, 1, "", "", "", **known)


def is_stopped(node: Admission) -> bool:
    try:
        node.identity.check_not_a_copy()
    except IdentityMismatch:
        return True
    return False


def test_a_node_learns_the_newest_committed_entry_of_its_own_cluster() -> None:
    """It does not vote for a candidate without this entry."""
    node = member("n1")
    for peer, committed, known in (
        (admission("n4"), (9, 9), (0, 0)),
        (member("n2"), (3, 5), (3, 5)),
        (member("n3"), (2, 9), (3, 5)),
    ):
        peer.committed = committed
        assert node.admit(peer.hello("n1")) is None
        assert node.committed == known


def test_evidence_does_not_depend_on_the_order_of_reports() -> None:
    reports = [("1", (1, 1, 4)), ("1", (1, 1, 7)), ("2", (2, 1, 7)), ("2", (2, 2, 8))]
    sender = member("n2").hello("n1")
    for order in itertools.permutations(reports):
        node = member("n1")
        for start, position in order:
            report = status(
                starts={"disk-of-n3": start}, acknowledged={"disk-of-n3": {start: position}}
            )
            node.learn(sender, report, POSITION)
        assert node.starts()["disk-of-n3"] == "2"
        assert node.acknowledged()["disk-of-n3"] == {"1": (1, 1, 7), "2": (2, 2, 8)}


@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("term", [2, 3])
def test_a_new_folder_learns_only_from_the_leader_of_its_term(role: str, term: int) -> None:
    node = admission("n1", members=THREE)
    node.learn(member("n2").hello("n1"), status(role, term), POSITION)
    assert bool(node.starts()) == ((role, term) == ("leader", 3))


@pytest.mark.parametrize("evidence", ["starts", "acknowledged"])
def test_late_evidence_closes_the_connection_of_an_old_copy(evidence: str) -> None:
    node, copy = member("n1"), member("n3", starts=2)
    copy.identity.begin((3, 3, 4))
    hello = copy.hello("n1")
    assert node.admit(hello) is None
    node.on_change = Mock()
    node.note(hello.identity, hello.start, (3, 3, 9))
    node.on_change.assert_not_called()
    known = {
        "starts": member("n3", starts=3).identity.start,
        "acknowledged": {hello.history[0]: (3, 3, 5)},
    }
    witness = member("n2").hello("n1")
    assert node.admit(witness) is None
    node.learn(witness, status(**{evidence: {hello.identity: known[evidence]}}), POSITION)
    node.on_change.assert_called_once()
    assert node.check(hello, None).reason is Reason.START


def test_a_peer_with_unknown_starts_is_believed_only_after_its_first_message() -> None:
    """Its hello has too few positions to judge it. An old copy stops before it sends a message."""
    earlier, later = member("n1"), member("n1", starts=STARTS_KEPT + 2)
    node = witness_of(earlier)
    began = dict.fromkeys(later.identity.history[-STARTS_KEPT:], (9, 9, 9))
    hello = replace(later.hello("n2"), began=began, committed=(9, 9))
    assert node.admit(hello) is None
    assert node.admit_message(earlier.hello("n2"), status())
    assert (node.starts()[hello.identity], node.committed) == (earlier.identity.start, (0, 0))
    assert node.admit_message(hello, status())
    assert (node.starts()[hello.identity], node.committed) == (hello.start, (9, 9))


@pytest.mark.parametrize(("index", "is_copy"), [(4, True), (5, False)])
def test_a_probe_stops_only_an_old_copy_and_never_connects(index: int, is_copy: bool) -> None:
    probe = witness_of(member("n1")).probe(FormerAddress("n1", "", "disk-of-n1"))
    found = member("n1", starts=2)
    found.identity.begin((3, 3, index))
    with pytest.raises(HandshakeRefused, match="n2 sent no identity"):
        meet(Dialler(probe, "n1", NONCE_D), Listener(found, NONCE_L))
    assert (is_stopped(found), found.peers, found.refusals) == (is_copy, {}, {})


@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("ours", [None, (7, 2, 100), (7, 1, 200), (7, 2, 200)], ids=str)
def test_logs_have_diverged_only_if_one_term_has_two_entries(
    ours: Sample | None, leads: bool
) -> None:
    node = member("n1")
    node.sample_at = {7: ours}.get
    refusal = node.admit(replace(member("n2").hello("n1"), sample=(7, 2, 100), leads=leads))
    has_diverged = ours == (7, 2, 200)
    assert (refusal and refusal.reason) is (Reason.DIVERGED if has_diverged else None)
    assert is_stopped(node) == (has_diverged and leads)


def test_a_node_that_joins_a_cluster_during_a_handshake_refuses_an_empty_peer() -> None:
    """Neither hello names a cluster, so the peer could join another one unnoticed."""
    node, peer = admission("n1"), admission("n2").hello("n1")
    own = node.hello("n2")
    node.members = THREE
    assert node.admit(peer, own).reason is Reason.CLUSTER
    assert node.admit(peer, node.hello("n2")) is None
    assert node.admit_message(peer, status())
    assert node.reached == {"n2"}


@pytest.mark.parametrize("by_status", [False, True])
def test_an_empty_node_remembers_a_member_of_a_cluster(by_status: bool) -> None:
    """This contact prevents the founding of a second cluster."""
    node, known = admission("n1"), member("n2").hello("n1")
    for hello in (known, admission("n3").hello("n1")):
        if by_status:
            node.learn(hello, status(), POSITION)
        else:
            node.meet(hello)
    assert node.contact == known


@pytest.mark.parametrize(("folder", "is_lost"), [("disk-of-n2", False), ("another disk", True)])
def test_a_connected_member_is_lost_only_with_another_folder(folder: str, is_lost: bool) -> None:
    """A lost member may be replaced automatically."""
    node = admission("n1", members=THREE)
    assert node.admit(admission("n2", identity=folder, members=THREE).hello("n1")) is None
    assert node.is_lost("n2", is_connected=True) == is_lost
    assert not node.is_lost("n2", is_connected=False)
    assert not node.is_lost("n3", is_connected=True)


def test_a_new_folder_does_not_vouch_for_starts_because_another_node_leads() -> None:
    node = admission("n1", members=THREE)
    node.lead(False)
    assert node.admit(member("n2").hello("n1")) is None
    assert node.starts() == {}


def test_a_hello_has_the_feature_levels_of_its_node() -> None:
    node = member("n1")
    node.levels = 2, 3
    assert (node.hello("n2").least, node.hello("n2").most) == (2, 3)
