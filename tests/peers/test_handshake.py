"""The handshake: nodes with the same secret are connected, others are refused."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.peers.admission import Admission, Reason
from coterie.peers.handshake import (
    HANDSHAKE_BYTES_MAX,
    Dialler,
    HandshakeRefused,
    Listener,
)
from coterie.storage.identity import Identity, IdentityMismatch
from coterie.wire.frames import Append, AppendResponse, Status, VoteResponse
from coterie.wire.members import Member, Members
from jepsen.simulation.disk import SimDisk
from tests.peers.introductions import SECRET, admission, members_of

NONCE_D = bytes(range(32))
NONCE_L = bytes(range(100, 132))


def meet(dialler: Dialler, listener: Listener) -> None:
    """Exchange messages until both sides are done or one refuses."""
    forth = dialler.hello()
    while forth:
        back = listener.receive(forth)
        forth = dialler.receive(back) if back else b""


def messages() -> tuple[bytes, bytes, bytes, bytes]:
    """Return HELLO, CHALLENGE, PROOF and WELCOME of a normal handshake of n1 with n2."""
    dialler, listener = Dialler(admission(), "n2", NONCE_D), Listener(admission("n2"), NONCE_L)
    hello = dialler.hello()
    challenge = listener.receive(hello)
    proof = dialler.receive(challenge)
    return hello, challenge, proof, listener.receive(proof)


def refusal(call: Callable[[], object]) -> HandshakeRefused:
    """Return the refusal raised by a call."""
    with pytest.raises(HandshakeRefused) as caught:
        call()
    return caught.value


def test_two_nodes_with_the_secret_meet() -> None:
    """Each side learns the other's name, start and identity, and both have the same keys."""
    dialler = Dialler(admission(starts=3), "n2", NONCE_D)
    listener = Listener(admission("n2", starts=4), NONCE_L)
    meet(dialler, listener)
    ours, theirs = dialler.session, listener.session
    assert ours is not None
    assert theirs is not None
    assert (ours.peer, ours.hello.identity, len(ours.hello.history)) == ("n2", "disk-of-n2", 4)
    assert (theirs.peer, theirs.hello.identity, len(theirs.hello.history)) == (
        "n1",
        "disk-of-n1",
        3,
    )
    assert (ours.send_key, ours.receive_key) == (theirs.receive_key, theirs.send_key)
    assert ours.send_key != ours.receive_key


@given(st.lists(st.integers(1, 60), max_size=30))
def test_the_cut_of_the_stream_does_not_matter(cuts: list[int]) -> None:
    """The messages may arrive in any pieces, with the same result."""
    hello, challenge, proof, welcome = messages()

    def feed(side: Dialler | Listener, data: bytes) -> bytes:
        answers = b""
        for size in cuts:
            answers += side.receive(data[:size]) if data else b""
            data = data[size:]
        return answers + b"".join(side.receive(bytes((byte,))) for byte in data)

    dialler, listener = Dialler(admission(), "n2", NONCE_D), Listener(admission("n2"), NONCE_L)
    assert dialler.hello() == hello
    assert feed(listener, hello) == challenge
    assert feed(dialler, challenge) == proof
    assert feed(listener, proof) == welcome
    assert feed(dialler, welcome) == b""
    assert dialler.session is not None
    assert dialler.rest == b""


def test_bytes_after_the_welcome_are_kept() -> None:
    """The listener may send frames immediately; they are not part of the handshake."""
    _, challenge, _, welcome = messages()
    dialler = Dialler(admission(), "n2", NONCE_D)
    dialler.hello()
    dialler.receive(challenge)
    dialler.receive(welcome + b"a frame" * 1000)
    assert dialler.rest == b"a frame" * 1000


def test_each_connection_has_its_own_keys() -> None:
    """A different nonce on either side changes the keys of both directions."""
    keys = set()
    for ours, theirs in ((NONCE_D, NONCE_L), (NONCE_L, NONCE_L), (NONCE_D, NONCE_D)):
        dialler, listener = Dialler(admission(), "n2", ours), Listener(admission("n2"), theirs)
        meet(dialler, listener)
        assert dialler.session is not None
        keys |= {dialler.session.send_key, dialler.session.receive_key}
    assert len(keys) == 6


def test_the_secret_appears_nowhere() -> None:
    """Neither in the messages nor in the representation of an object."""
    dialler, listener = Dialler(admission(), "n2", NONCE_D), Listener(admission("n2"), NONCE_L)
    meet(dialler, listener)
    shown = f"{admission()!r} {dialler.session!r} {messages()!r}"
    assert "correct horse" not in shown
    assert dialler.session is not None
    assert repr(dialler.session.send_key) not in shown


def set_back() -> Admission:
    """Return a node n2 that knows a later start of n1."""
    called = admission("n2")
    called.identity.learn_start("disk-of-n1", "0000000008-later")
    return called


def upgraded() -> Admission:
    """Return a node n2 whose cluster uses a newer feature level."""
    called = admission("n2", members=members_of("n1", "n2"))
    called.level = 2
    return called


THREE = members_of("n1", "n2", "n3")
REFUSALS = {
    "another secret": (admission(secret=b"wrong"), admission("n2"), Reason.SECRET),
    "another cluster": (admission(cluster="prod"), admission("n2"), Reason.CLUSTER),
    "a cluster of the same name": (
        admission(members=members_of("n1", cluster_id="older")),
        admission("n2", members=THREE),
        Reason.CLUSTER,
    ),
    "another node than the one dialled": (admission(), admission("n3"), Reason.WRONG_NODE),
    "the node itself": (admission("n2"), admission("n2"), Reason.ITSELF),
    "a removed node": (
        admission("n4"),
        admission("n2", members=members_of("n2", removed=("disk-of-n4",))),
        Reason.REMOVED,
    ),
    "a wiped disk": (
        admission(identity="a-new-disk"),
        admission("n2", members=THREE),
        Reason.IDENTITY,
    ),
    "a disk set back": (admission(), set_back(), Reason.START),
    "an old version": (admission(members=THREE), upgraded(), Reason.LEVEL),
}


@pytest.mark.parametrize(
    ("caller", "called", "reason"), REFUSALS.values(), ids=list(REFUSALS.keys())
)
def test_the_listener_refuses(caller: Admission, called: Admission, reason: Reason) -> None:
    """Only the expected peer is accepted; others get a reason in one byte."""
    dialler, listener = Dialler(caller, "n2", NONCE_D), Listener(called, NONCE_L)
    proof = dialler.receive(listener.receive(dialler.hello()))
    refused = refusal(lambda: listener.receive(proof))
    assert refused.reason is reason
    assert listener.session is None
    told = refusal(lambda: dialler.receive(refused.final_bytes))
    assert told.reason is reason
    assert "refused by the other side" in str(told)
    assert dialler.session is None


def test_the_dialler_refuses_a_wiped_listener_too() -> None:
    """A node that has lost its disk is also dangerous when others connect to it."""
    caller = admission(members=THREE)
    wiped = admission("n2", identity="new")
    refused = refusal(lambda: meet(Dialler(caller, "n2", NONCE_D), Listener(wiped, NONCE_L)))
    assert refused.reason is Reason.IDENTITY
    assert refused.peer == "n2"
    assert "coterie members replace n2" in str(refused)
    # The listener has already accepted the connection: only frames may follow.
    assert refused.final_bytes == b""
    assert caller.is_lost("n2", is_connected=False)


def test_the_dialler_refuses_a_listener_in_a_start_from_before() -> None:
    """A copy of a data folder does not know the later starts of the original, however often it is
    started. The dialler remembers them after a restart.
    """
    caller = admission()
    caller.lead(True)
    disk = SimDisk(random.Random(0))

    def start(on: SimDisk, word: str) -> Admission:
        names = {"cluster": "demo", "node": "n2", "fresh_unique": "disk-of-n2"}
        return Admission(Identity.open(on, **names, start=word), (SECRET,))

    called = start(disk, "a")
    copy = disk.copy(random.Random(0))
    for again in (called, called, start(disk, "b"), start(disk, "c")):
        meet(Dialler(caller, "n2", NONCE_D), Listener(again, NONCE_L))
    for number in range(4):
        old = start(copy, f"x{number}")
        known = caller if number % 2 else Admission(caller.identity, caller.secrets)
        dialler = Dialler(known, "n2", NONCE_D)
        refused = refusal(lambda at=dialler, to=old: meet(at, Listener(to, NONCE_L)))
        assert refused.reason is Reason.START
        assert "n2 has acknowledged more" in str(refused)


def test_a_new_data_folder_learns_the_starts_from_the_leader() -> None:
    """Before, it cannot distinguish an old copy from the right folder, and must not confirm it to others."""
    new, old = admission("n3"), admission("n1", starts=9)
    assert new.admit(old.hello("n1")) is None
    assert new.starts() == {}
    leader = admission("n2").hello("n3")
    status = Status(1, "follower", 0, 1, 1, "", "", "", starts={"disk-of-n1": "0000000002-right"})
    new.learn(leader, status, (0, 0, 1))
    assert new.admit(old.hello("n3")) is None
    new.learn(leader, msgspec.structs.replace(status, role="leader"), (0, 0, 1))
    refused = new.admit(old.hello("n1"))
    assert refused is not None
    assert refused.reason is Reason.START


def test_a_replaced_node_can_connect_to_one_that_has_missed_it() -> None:
    """It may be the leader that sends the newer members. Its votes do not count there."""
    behind, replaced = (
        admission("n1", members=THREE),
        admission("n2", identity="new", members=THREE),
    )
    hello, vote = replaced.hello("n1"), VoteResponse(term=1)
    assert behind.admit(hello) is None
    assert behind.admit_message(hello, Append(1, 1, 1, 1, 0, ()))
    assert not behind.admit_message(hello, vote)
    assert not behind.admit_message(hello, AppendResponse(1, 1, 2, reset=False, success=True))
    assert behind.admit_message(admission("n2", members=THREE).hello("n1"), vote)
    # A leader has the newest members.
    behind.lead(True)
    refused = behind.admit(hello)
    assert refused is not None
    assert refused.reason is Reason.IDENTITY


def test_an_empty_node_joins_one_cluster() -> None:
    """For good, and before it stores an entry: the logs of two clusters must never mix."""
    empty, append = admission("n4"), Append(1, 1, 1, 1, 0, ())
    first, second = (admission(members=members_of("n1", cluster_id=id)).hello("n4") for id in "ab")
    assert not empty.admit_message(admission().hello("n4"), append)
    assert empty.admit_message(first, append)
    assert not empty.admit_message(second, append)
    again = Admission(Identity.read(empty.identity._disk), empty.secrets)
    assert again.admit(first) is None
    assert again.admit(second) is not None


def test_a_connection_of_two_empty_nodes_ends_when_one_joins_a_cluster() -> None:
    one, listener = admission(), Listener(admission("n2"), NONCE_L)
    dialler = Dialler(one, "n2", NONCE_D)
    meet(dialler, listener)
    assert dialler.session is not None
    assert one.check(dialler.session.hello, dialler.session.own) is None
    one.members = THREE
    assert one.check(dialler.session.hello, dialler.session.own) is not None


def test_only_an_authenticated_refusal_proves_a_removal() -> None:
    for is_forged in (True, False):
        removed = admission("n1", members=THREE)
        member = admission("n2", members=members_of("n2", removed=("disk-of-n1",)))
        dialler, listener = Dialler(removed, "n2", NONCE_D), Listener(member, NONCE_L)
        proof = dialler.receive(listener.receive(dialler.hello()))
        said = refusal(partial(listener.receive, proof)).final_bytes
        refusal(partial(dialler.receive, said.replace(b"demo", b"fake") if is_forged else said))
        assert removed.is_refused(Reason.REMOVED) != is_forged


def test_a_node_that_is_not_a_member_yet_may_connect() -> None:
    """It can wait to be added, and members that are not known here yet can ask for votes."""
    listener = Listener(admission("n2", members=THREE), NONCE_L)
    meet(Dialler(admission("n4"), "n2", NONCE_D), listener)
    assert listener.session is not None


def test_two_secrets_are_accepted_while_one_replaces_the_other() -> None:
    """The first one is used to connect."""
    both = admission("n2")
    both.secrets = (b"new", SECRET)
    for caller in (admission(), admission(secret=b"new")):
        dialler = Dialler(caller, "n2", NONCE_D)
        meet(dialler, Listener(both, NONCE_L))
        assert dialler.session is not None
    refusal(lambda: meet(Dialler(both, "n1", NONCE_D), Listener(admission(), NONCE_L)))


def test_nothing_is_learned_from_a_peer_without_the_secret() -> None:
    """Without the secret, an attacker cannot lock a node out by announcing a later start of it."""
    called = admission("n2")
    stranger = Dialler(admission(secret=b"guess", starts=9), "n2", NONCE_D)
    refusal(lambda: meet(stranger, Listener(called, NONCE_L)))
    assert called.identity.latest_start("disk-of-n1") == ""


def test_a_listener_without_the_secret_is_refused() -> None:
    """Without the secret, no server can pass for the peer, even with a recorded proof."""
    dialler = Dialler(admission(), "n2", NONCE_D)
    hello, challenge, proof, _ = messages()
    dialler.hello()
    dialler.receive(challenge)
    stranger = Listener(admission("n2", secret=b"guess"), NONCE_L)
    stranger.receive(hello)
    # It accepts every client.
    stranger._check_proof = lambda _body: b"key"  # type: ignore[method-assign]
    welcome = stranger.receive(proof)
    assert refusal(lambda: dialler.receive(welcome)).reason is Reason.SECRET


def test_a_proof_cannot_be_replayed() -> None:
    """Recorded messages of a successful handshake fail with another challenge."""
    hello, _, proof, _ = messages()
    listener = Listener(admission("n2"), NONCE_D)
    listener.receive(hello)
    assert refusal(lambda: listener.receive(proof)).reason is Reason.SECRET


def test_a_welcome_cannot_be_replayed() -> None:
    """Recorded responses of a valid listener fail with another hello."""
    _, challenge, _, welcome = messages()
    dialler = Dialler(admission(), "n2", NONCE_L)
    dialler.hello()
    dialler.receive(challenge)
    assert refusal(lambda: dialler.receive(welcome)).reason is Reason.SECRET


def test_a_proof_cannot_be_reflected() -> None:
    """The proof of n1 as a dialler is not valid for a connection to n1."""
    dialler, listener = Dialler(admission(), "n2", NONCE_D), Listener(admission(), NONCE_L)
    proof = dialler.receive(listener.receive(dialler.hello()))
    assert refusal(lambda: listener.receive(proof)).reason is Reason.ITSELF


def test_any_changed_byte_ends_the_handshake() -> None:
    """Each byte of each message is changed: the handshake fails, without another exception."""
    hello, challenge, proof, welcome = messages()
    flips = 0
    for turn, message in enumerate((hello, challenge, proof, welcome)):
        for at in range(len(message)):
            flipped = bytearray(message)
            flipped[at] ^= 1 << at % 8
            sent = [hello, challenge, proof, welcome]
            sent[turn] = bytes(flipped)
            dialler, listener = (
                Dialler(admission(), "n2", NONCE_D),
                Listener(admission("n2"), NONCE_L),
            )
            dialler.hello()
            try:
                listener.receive(sent[0])
                dialler.receive(sent[1])
                listener.receive(sent[2])
                dialler.receive(sent[3])
            except HandshakeRefused:
                pass
            if turn in (0, 2):
                # Only n1 receives the changed challenge; its proof differs and is refused by n2.
                assert listener.session is None, (turn, at)
            if turn in (1, 3):
                assert dialler.session is None, (turn, at)
            flips += 1
    assert flips == sum(map(len, (hello, challenge, proof, welcome)))


@given(st.binary(max_size=2000))
def test_any_bytes_are_refused_or_waited_for(data: bytes) -> None:
    """Invalid data only leads to a refusal, on both sides."""
    for side in (Listener(admission("n2"), NONCE_L), Dialler(admission(), "n2", NONCE_D)):
        if isinstance(side, Dialler):
            side.hello()
        try:
            side.receive(data)
        except HandshakeRefused as refused:
            assert refused.reason in (Reason.MALFORMED, Reason.VERSION)
        assert side.session is None


@given(st.binary(max_size=300), st.integers(0, 6))
def test_any_body_in_a_good_head_is_refused_or_waited_for(body: bytes, kind: int) -> None:
    """Invalid contents only lead to a refusal."""
    hello, challenge, _, _ = messages()
    message = b"coterie" + bytes((kind,)) + len(body).to_bytes(2, "big") + body
    for said in (b"", hello):
        listener = Listener(admission("n2"), NONCE_L)
        listener.receive(said)
        refusal(lambda at=listener: at.receive(message))
    for said in (b"", challenge):
        dialler = Dialler(admission(), "n2", NONCE_D)
        dialler.hello()
        dialler.receive(said)
        refusal(lambda at=dialler: at.receive(message))


def test_another_protocol_is_detected_by_its_first_byte() -> None:
    """A complete head is not necessary to detect another protocol, such as HTTP."""
    refused = refusal(lambda: Listener(admission("n2"), NONCE_L).receive(b"G"))
    assert refused.reason is Reason.MALFORMED
    assert refused.final_bytes == b""


def test_more_than_a_kilobyte_is_refused_at_its_announcement() -> None:
    """A long message is refused because of its announced length."""
    head = b"coterie\x01" + HANDSHAKE_BYTES_MAX.to_bytes(2, "big")
    refused = refusal(lambda: Listener(admission("n2"), NONCE_L).receive(head))
    assert refused.reason is Reason.MALFORMED


def test_bytes_before_the_welcome_are_refused() -> None:
    """A dialler waits for the welcome, so no valid node sends frames directly after the proof."""
    hello, _, proof, _ = messages()
    listener = Listener(admission("n2"), NONCE_L)
    listener.receive(hello)
    assert refusal(lambda: listener.receive(proof + b"x")).reason is Reason.MALFORMED
    assert listener.session is None


def test_another_version_is_refused_by_its_number() -> None:
    """The version is at the same position in all versions, so both sides can report the reason."""
    future = b"coterie\x01\x00\x05\x00\x63new"
    refused = refusal(lambda: Listener(admission("n2"), NONCE_L).receive(future))
    assert refused.reason is Reason.VERSION
    assert "version 99" in str(refused)
    dialler = Dialler(admission(), "n2", NONCE_D)
    dialler.hello()
    assert refusal(lambda: dialler.receive(refused.final_bytes)).reason is Reason.VERSION


@pytest.mark.parametrize("body", [b"", b"\x00", b"\xff"])
def test_a_refusal_without_a_known_reason_is_malformed(body: bytes) -> None:
    """The reason of an unauthenticated peer is checked, too."""
    dialler = Dialler(admission(), "n2", NONCE_D)
    dialler.hello()
    message = b"coterie\x05" + len(body).to_bytes(2, "big") + body
    assert refusal(lambda: dialler.receive(message)).reason is Reason.MALFORMED


def test_the_longest_names_fit_the_limit() -> None:
    """Fields of the maximum length are within the limit for unauthenticated peers."""
    names, most = ("p" * 128, "q" * 128), (2**53,) * 3
    members = Members("c" * 32, {name: Member("", name) for name in names})
    sides = [
        admission(name, cluster="c" * 128, identity=name, starts=120, members=members)
        for name in names
    ]
    for side, other in (sides, sides[::-1]):
        side.lead(True)
        side.identity._stored.began = dict.fromkeys(side.identity.history, most)
        for start in other.identity.history:
            side.note(other.identity.unique, start, most)
    dialler = Dialler(sides[0], names[1], NONCE_D)
    meet(dialler, Listener(sides[1], NONCE_L))
    assert dialler.session is not None


@pytest.mark.parametrize(
    "changes", [{"secret": b""}, {"cluster": ""}, {"node": "n" * 129}, {"identity": ""}], ids=str
)
def test_a_node_that_could_not_introduce_itself_is_not_made(changes: dict[str, Any]) -> None:
    """Especially an empty secret."""
    with pytest.raises(ValueError):
        admission(**changes)


def test_a_nonce_has_32_bytes() -> None:
    """A shorter one would be an internal error that weakens the handshake."""
    with pytest.raises(ValueError):
        Listener(admission(), b"short")


def test_a_removed_node_is_refused_when_its_removal_is_committed() -> None:
    """Before, it may still be elected by nodes without the entry, and then the others must follow it."""
    other = admission("n2")
    node = admission("n1", members=members_of("n1", "n3", removed=(other.identity.unique,)))
    node.removed = ()
    assert node.admit(other.hello("n1")) is None
    node.removed = (other.identity.unique,)
    refusal = node.admit(other.hello("n1"))
    assert refusal is not None
    assert refusal.reason is Reason.REMOVED


@pytest.mark.parametrize("can_compare", ["leader", "follower"])
def test_a_node_stops_if_its_leader_has_another_entry_of_the_same_term(can_compare: str) -> None:
    """Only the node with the longer log has both entries."""
    nodes = {"leader": admission("n1", members=THREE), "follower": admission("n2", members=THREE)}
    nodes["leader"].lead(True)
    for name, node in nodes.items():
        own = 7, 2, len(name)
        node.sample_at = {None: own, 7: own}.get if name == can_compare else {None: own}.get
    dialling = nodes["follower" if can_compare == "leader" else "leader"]
    listening = nodes[can_compare]
    dialler = Dialler(dialling, listening.node, bytes(32))
    listener = Listener(listening, bytes(32))
    with pytest.raises(HandshakeRefused, match="KEEP THIS DATA FOLDER") as refused:
        listener.receive(dialler.receive(listener.receive(dialler.hello())))
    with pytest.raises(HandshakeRefused, match="KEEP THIS DATA FOLDER"):
        dialler.receive(refused.value.final_bytes)
    nodes["leader"].identity.check_not_a_copy()
    with pytest.raises(IdentityMismatch, match="n1 is the leader, and has other committed entries"):
        nodes["follower"].identity.check_not_a_copy()
