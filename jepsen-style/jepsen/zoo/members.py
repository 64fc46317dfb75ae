"""Planted bugs in founding, dialling and changes of the members, and in the checks that refuse nodes without their data."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Final

from coterie.node.founding import Founding
from coterie.node.membership import MembersAdmin
from coterie.peers.admission import Admission
from coterie.peers.dialling import Senders
from coterie.replication.base import EngineBase
from coterie.replication.catchup import CatchUp
from coterie.replication.engine import Engine
from coterie.replication.membership import MembersLog
from coterie.storage import copies
from jepsen.zoo.bug import Plant, Simulated, edited, replaced, together

Off = AbstractContextManager[Any]

_FAULTS: Final = {
    "reshape": 20,
    "wipe": 6,
    "crash": 10,
    "partition": 10,
    "crash_most": 3,
    "reset": 3,
}


def _searched(*laws: str, **faults: int) -> Simulated:
    """A search in clusters whose members change all the time."""
    settings = {
        "spares": 2,
        "faults": {**_FAULTS, **faults},
        "gap_us": (100_000, 900_000),
        "snapshot_entries": 40,
    }
    return Simulated(frozenset(laws), "tcp", nodes=3, settings=settings, budget=40)


def _learners_count() -> Off:
    """Majorities include nodes that only receive the log."""
    return edited(EngineBase, "_follow_members", (" if nodes[name].is_voter}", "}"))


def _any_change() -> Off:
    """Several voters change at once, and before the previous change is committed."""
    return replaced(
        Engine, _refuse_members=lambda self, _: None if self.is_leader else "not_leader"
    )


def _never_taken_back() -> Off:
    """Members of an entry that was removed from the log stay in force."""
    return replaced(MembersLog, cut=lambda _self, _index: False)


def _not_in_snapshots() -> Off:
    """A snapshot does not contain the members, so its receiver knows none."""
    return edited(CatchUp, "head_at", ("encode_members(members)", 'b""'))


def _wiped_accepted() -> Off:
    """A voter comes back with an empty disk, is accepted, and votes."""
    return together(
        replaced(Admission, _is_other_folder=lambda _self, _peer: False),
        # Otherwise, the simulator waits forever for the replacement, and wipes no other disk.
        replaced(MembersAdmin, _is_replaced=lambda *_: False),
    )


def _old_copy_accepted() -> Off:
    """A copy of the data folder of a running node is accepted: only its starts are compared."""
    return edited(copies, "is_old_copy", ("at < position", "False"))


def _contact_ignored() -> Off:
    """`init` succeeds although a member of a cluster is in contact."""
    return replaced(Founding, _member_in_contact=lambda _self, _now: None)


def _both_found() -> Off:
    """Two nodes that run `init` at the same time agree with each other."""
    return edited(Founding, "on_request", ("self._attempt is not None", "False"))


def _own_connections_only() -> Off:
    """A node sends only on connections that it has opened."""
    return edited(Senders, "choose", ("inbound if outbound is None else outbound", "outbound"))


def _uncommitted_confirmed() -> Off:
    """A repeated request is confirmed by members that are not committed."""
    return edited(
        MembersAdmin,
        "_carry_out",
        ("engine.members_index > engine.commit_index", "False"),
        ("engine.read_index(", "(lambda confirm: confirm(0))("),
    )


PLANTS: Final = (
    Plant(
        "g14-learner",
        "learners count in majorities",
        "G14",
        _learners_count,
        _searched("durability", "works again after healing"),
    ),
    Plant(
        "g14-any",
        "any change of members is allowed at any time",
        "G14",
        _any_change,
        _searched("one voter at a time", "election safety", "durability"),
    ),
    Plant(
        "g14-cut",
        "a change of members stays in force after its entry is removed",
        "G14",
        _never_taken_back,
        _searched("one voter at a time", "works again after healing", "durability"),
    ),
    Plant(
        "g14-snapshot",
        "snapshots do not contain the members",
        "G14",
        _not_in_snapshots,
        _searched("works again after healing"),
    ),
    Plant(
        "g14-wiped",
        "a node with an empty disk votes",
        "G14",
        _wiped_accepted,
        _searched("durability", "one vote per term", "leader completeness", wipe=20),
    ),
    Plant(
        "g14-copy",
        "an old copy of a disk is accepted",
        "G14",
        _old_copy_accepted,
        _searched("an old copy is refused", set_back=20),
    ),
    Plant(
        "init-contact",
        "init founds a cluster beside a member of another one",
        "node",
        _contact_ignored,
        _searched("one cluster", wipe=20),
    ),
    Plant(
        "init-twice",
        "two inits at the same time both succeed",
        "node",
        _both_found,
        _searched("one cluster"),
    ),
    Plant(
        "dial-only",
        "a node responds only to peers that it can dial",
        "G11",
        _own_connections_only,
        _searched("works again after healing", move=10, edit_peers=10),
    ),
    Plant(
        "members-early",
        "a change of members is confirmed before its commit",
        "node",
        _uncommitted_confirmed,
        _searched("only committed changes are confirmed", move=10),
    ),
)
