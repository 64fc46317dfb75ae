"""The limits that have recently refused requests at this node. Each of them is a warning.

Nothing here predicts a refusal. It sees the errors that clients get, on all fronts, and takes each with the status
429 or 507 as a lack of capacity. So a new limit cannot be silent. Rates and clients without a token do not count.
An overload, with the status 503, has its own warning.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, NamedTuple

from coterie import errors
from coterie.api.batch import Batch, Batched, BatchRefused
from coterie.api.cluster import LIMITS_REACHED_MAX, LimitReached
from coterie.api.contract import OUTCOMES
from coterie.api.jobs import JobsPut
from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.problems import KINDS
from coterie.api.schema.base import (
    OF_PRINCIPAL,
    OF_SESSION,
    Command,
    KeysFull,
    Outcome,
    QueueFull,
    Refusal,
)
from coterie.machine.kernel.accounts import LEASES
from coterie.machine.machine import Machine
from coterie.shares import EVERYBODY, FairQuota, is_stranger

logger = logging.getLogger(__name__)

KEPT_S: Final = 60.0
"""A limit is reported for this time after its last refusal."""

CODES: Final = frozenset(
    code for code, kind in KINDS.items() if kind.status in {429, 507} and code != "rate_limited"
)

_REFUSALS: Final = frozenset(kind for kind in OUTCOMES if getattr(kind, "code", "") in CODES)

WATCHED: Final = _REFUSALS | {Batched, BatchRefused, JobsPut}
"""The types of outcomes that `RecentRefusals.add_outcome` has to see."""


class _Limit(NamedTuple):
    """See `LimitReached`."""

    code: str
    what: str
    kind: str
    name: str = ""


class RecentRefusals:
    """Counts the refusals of each limit, until it has refused nothing for a minute.

    Args:
        node: the name of this node.
        machine: returns the current state.
        clock: returns monotonic seconds.
    """

    def __init__(self, node: str, machine: Callable[[], Machine], clock: Callable[[], float]):
        self._node = node
        self._machine = machine
        self._clock = clock
        # The size of each limit, its refusals, and the time of the last one.
        self._recent: dict[_Limit, tuple[int | None, int, float]] = {}

    def reached(self) -> tuple[LimitReached, ...]:
        """Return the limits, with those of the whole cluster first."""
        now = self._clock()
        self._recent = {key: one for key, one in self._recent.items() if now - one[2] < KEPT_S}
        found = [
            LimitReached(*key, size, count, max(0, int(1_000 * (now - at))))
            for key, (size, count, at) in self._recent.items()
        ]
        return tuple(sorted(found, key=lambda one: one.kind != "cluster")[:LIMITS_REACHED_MAX])

    def add_outcome(self, outcome: Outcome, command: Callable[[], Command], principal: str) -> None:
        """Count an outcome if a limit has refused its command, or a part of it.

        Args:
            command: decodes the command, which most outcomes do not need.
        """
        at, refusal = _first_refusal(outcome)
        if type(refusal) in _REFUSALS:
            assert isinstance(refusal, Refusal)
            whole = command()
            refused = whole.commands[at] if at is not None and type(whole) is Batch else whole
            size = refusal.limit if type(refusal) is QueueFull else None
            self._add(self._limit_of(refusal, refused, principal), size)

    def add_error(self, error: errors.CoterieError, command: Command, principal: str) -> None:
        """Count an error if a limit has refused a command before the log."""
        if error.code in CODES:
            self._add(self._limit_of(error, command, principal), None)

    def add_quota(self, quota: FairQuota, owner: str, what: str) -> None:
        """Count a request for which a quota of this node, or the share of its owner, had no room."""
        if owner == EVERYBODY:
            self.add_at_node(what, quota.limit)
        elif not is_stranger(owner):
            limit = _Limit("share_exceeded", f"{what} {OF_PRINCIPAL}", "principal", owner)
            self._add(limit, quota.limit_of(owner))

    def add_at_node(self, what: str, size: int | None, count: int = 1) -> None:
        """Count the refusals of a limit of this node, such as "connections"."""
        self._add(_Limit("overloaded", what, "node", self._node), size, count)

    def _add(self, limit: _Limit, size: int | None, count: int = 1) -> None:
        # Peers refuse a whole status that has an invalid text.
        limit = limit._replace(name=limit.name.encode(errors="replace").decode()[:NAME_BYTES_MAX])
        if limit in self._recent:
            count += self._recent[limit][1]
        elif limit.kind == "cluster" or len(self._recent) < LIMITS_REACHED_MAX:
            fields = {"limit": limit.what, "of": f"{limit.kind} {limit.name}".strip()}
            logger.warning("a limit refuses requests", extra=fields)
        else:
            return
        self._recent[limit] = size, count, self._clock()

    def _limit_of(
        self, error: Refusal | errors.CoterieError, command: Command, principal: str
    ) -> _Limit:
        code, machine = error.code, self._machine()
        if type(error) is KeysFull:
            what = "slots of clients" if error.is_slot else "Idempotency-Keys"
            # With access control, each principal has only its share of these tables.
            return _Limit(code, what, "principal" if principal else "cluster", principal)
        if code == "memory_full":
            is_data = command.adds and command.adds not in LEASES
            return _Limit(code, "memory" if is_data else "memory for sessions and locks", "cluster")
        if code == "disk_full":
            return _Limit(code, "disk space", "cluster")
        what = error.what if type(error) is QueueFull else _OF_PRINCIPALS.get(code, code)
        if what in machine.limit_uses():
            return _Limit(code, what, "cluster")
        if what.endswith(OF_PRINCIPAL):
            return _Limit(code, what, "principal", principal)
        if what.endswith(OF_SESSION):
            return _Limit(code, what, "session", getattr(command, "session", None) or "")
        kind, names = machine.core.names_of(command)
        return _Limit(code, what, kind, next(iter(names), ""))


_OF_PRINCIPALS: Final = {
    "memory_share_exceeded": f"memory {OF_PRINCIPAL}",
    "share_exceeded": f"writes in progress {OF_PRINCIPAL}",
}


def _first_refusal(outcome: Outcome) -> tuple[int | None, Outcome]:
    """Return the first refusal for capacity inside an outcome, with its position in a batch; or else the outcome itself."""
    if type(outcome) is BatchRefused:
        return outcome.at, outcome.refusal
    if type(outcome) is JobsPut:
        refusals = (run.first for run in outcome.runs if type(run.first) in _REFUSALS)
        return None, next(refusals, outcome)
    if type(outcome) is Batched and not WATCHED.isdisjoint(map(type, outcome.outcomes)):
        for at, one in enumerate(outcome.outcomes):
            if type(refusal := _first_refusal(one)[1]) in _REFUSALS:
                return at, refusal
    return None, outcome
