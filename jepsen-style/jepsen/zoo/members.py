"""Planted bugs in changes of the members, and in the checks that refuse nodes without their data."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

from coterie.node.membership import MembersAdmin
from coterie.replication import engine as engine_module
from coterie.replication.admission import Admission
from coterie.replication.base import EngineBase
from coterie.replication.catchup import CatchUp
from coterie.replication.elections import Elections
from coterie.replication.engine import Engine
from coterie.replication.membership import MembersLog
from coterie.wire.frames import PreVoteRequest, VoteRequest
from jepsen.zoo.species import Plant, Simulated, edited, replaced, together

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


@contextmanager
def _wiped_accepted() -> Iterator[None]:
    """A voter comes back with an empty disk, is accepted, and votes."""
    with together(
        edited(Admission, "admit", ('member.identity not in ("", peer.identity)', "False")),
        replaced(Admission, is_replaced=lambda _self, _peer: False),
        # Otherwise, the simulator waits forever for the replacement, and wipes no other disk.
        replaced(MembersAdmin, _is_replaced=lambda *_: False),
        edited(Elections, "_on_vote_request", ("self.members is None", "False")),
        edited(Elections, "_on_prevote_request", ("self.members is None", "False")),
    ):
        handlers = {
            VoteRequest: Elections._on_vote_request,
            PreVoteRequest: Elections._on_prevote_request,
        }
        with replaced(engine_module, _HANDLERS={**engine_module._HANDLERS, **handlers}):
            yield


def _old_copy_accepted() -> Off:
    """An old copy of a data folder is accepted."""
    return edited(Admission, "admit", ("latest and latest not in peer.history", "False"))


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
)
