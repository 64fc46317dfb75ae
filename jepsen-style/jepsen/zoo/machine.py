"""Planted bugs in the common parts of the state machine: time, tokens, sessions, outcomes,
snapshots.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Final

import msgspec

from coterie.api.schema.base import Void
from coterie.machine import snapshot as snapshot_module
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.outcomes import RequestMemory
from coterie.machine.kernel.sessions import Session, Sessions
from coterie.machine.kernel.tokens import Tokens
from coterie.machine.kernel.waits import Wait
from coterie.machine.machine import Machine
from coterie.machine.primitives.rooms.rooms import Rooms
from jepsen.zoo.bug import Plant, Real, Simulated, edited, replaced, together

Off = AbstractContextManager[Any]


def _requests_forgotten() -> Off:
    """The state machine does not store outcomes: a repeated request takes effect again."""
    answer = Machine._answer

    def amnesiac(self: Machine, memory: Any, request_id: RequestId, request: Any) -> Any:
        memory.by_seq.pop(request_id.seq, None)
        return answer(self, memory, request_id, request)

    return replaced(Machine, _answer=amnesiac)


def _keys_forgotten() -> Off:
    """Idempotency-Keys are ignored."""
    return replaced(RequestMemory, find_key=lambda self, key, applied=0: None)


def _refund_forgotten() -> Off:
    """A released grant still counts for its principal."""
    return edited(Session, "remove_grant", ("owned_key, -1)", "owned_key, 0)"))


def _keys_of_one_node() -> Off:
    """An Idempotency-Key is known only on the node that received it first."""
    first = Machine._first_answer

    def local(self: Machine, request_id: RequestId, request: Any) -> Any:
        if request.key is not None:
            key = f"{request_id.node}/{request.key}"
            request = msgspec.structs.replace(request, key=key)
        return first(self, request_id, request)

    return replaced(Machine, _first_answer=local)


def _void_answered() -> Off:
    """A late copy of an answered request is treated as a new one."""
    answer = Machine._answer

    def gullible(self: Machine, memory: Any, request_id: RequestId, request: Any) -> Any:
        outcome = answer(self, memory, request_id, request)
        if isinstance(outcome, Void):
            return self._first_answer(request_id, request)
        return outcome

    return replaced(Machine, _answer=gullible)


def _token_repeated() -> Off:
    """A token is the index of the entry: two grants of one entry have the same one."""

    def index_only(self: Tokens) -> int:
        self.last = max(self.last, self.index)
        return self.last

    return replaced(Tokens, next=index_only)


def _tokens_from_the_start() -> Off:
    """After loading a snapshot, tokens start at a lower value."""
    load = snapshot_module.load

    def behind(core: Core, *rest: Any) -> object:
        loaded = load(core, *rest)
        core.tokens.last -= 5
        return loaded

    return replaced(snapshot_module, load=behind)


def _renewals_halved() -> Off:
    """A keepalive renews only half of the TTL."""

    def stingy(self: Core, session: Session, ttl_ms: int = 0) -> None:
        session.extend(self.now_ms + max(ttl_ms, session.ttl_ms) // 2)

    return replaced(Core, renew=stingy)


def _late_renewals_taken() -> Off:
    """A session ends a second late: a keepalive after its deadline still counts."""

    def lenient(self: Core, session: Session, ttl_ms: int = 0) -> None:
        session.extend(self.now_ms + max(ttl_ms, session.ttl_ms) + 1_000)

    return replaced(Core, renew=lenient)


def _half_freed() -> Off:
    """When a session ends, only the first half of its objects is released in the same step."""
    end = Core.end

    def careless(self: Core, session: Session, why: str) -> None:
        kept = list(session.owned)[: (len(session.owned) + 1) // 2]
        session.owned = {target: session.owned[target] for target in kept}
        end(self, session, why)

    return replaced(Core, end=careless)


def _closed_early() -> Off:
    """The close of a large session is confirmed while the session still holds objects."""
    return replaced(Machine, is_closing=lambda self, outcome: False)


def _ending_renewed() -> Off:
    """A session that ends in several steps can still be used."""
    return replaced(Sessions, get=Sessions.owner)


def _ending_not_in_snapshots() -> Off:
    """A snapshot does not mark the sessions that are ending."""
    return replaced(snapshot_module, _ending=lambda core: iter(()))


def _waits_forgotten() -> Off:
    """A request that times out gets no response; it is only removed from its queue."""

    def silent(self: Core, wait: Wait) -> None:
        self._unpark(wait)
        for request in wait.requests:
            answers = self.requests.origins.get(request.node)
            if answers is not None:
                answers.by_seq.pop(request.seq, None)
        self.requests.release_key(wait)
        self._leave(wait)

    return replaced(Core, wait_ended=silent)


def _answers_not_in_snapshots() -> Off:
    """A snapshot contains waiting requests, but no outcomes."""
    answers = snapshot_module._answers

    def forgetful(*state: Any) -> Any:
        return (record for record in answers(*state) if record[1][2] is None)

    return replaced(snapshot_module, _answers=forgetful)


def _keys_not_in_snapshots() -> Off:
    """A snapshot contains no Idempotency-Keys."""
    return replaced(snapshot_module, _keys=lambda core, level: iter(()))


def _rooms_not_in_snapshots() -> Off:
    """A snapshot lacks the table of one primitive."""
    return replaced(Rooms, _dump=lambda self: iter(()))


def _own_way() -> Off:
    """After loading a snapshot, a state machine behaves differently: it adds 1 ms to each renewal.

    The comparison of digests must find this bug.
    """
    load, renew = snapshot_module.load, Core.renew
    loaded: set[int] = set()

    def marked(core: Core, *rest: Any) -> object:
        head = load(core, *rest)
        loaded.update(session.token for session in core.sessions)
        return head

    def odd(self: Core, session: Session, ttl_ms: int = 0) -> None:
        renew(self, session, ttl_ms)
        if session.token in loaded:
            session.deadline_ms += 1

    return together(replaced(snapshot_module, load=marked), replaced(Core, renew=odd))


_ONCE = frozenset({"exactly once", "no exception in apply"})
_SNAPSHOT = frozenset(
    {"state machine safety", "equal states", "snapshots lose nothing", "exactly once"}
)

PLANTS: Final = (
    Plant(
        "plant-requests",
        "outcomes are not stored, so a repeated request runs again",
        "machine",
        _requests_forgotten,
        Simulated(_ONCE, settings={"key_share": 0.2}),
    ),
    Plant(
        "plant-keys",
        "Idempotency-Keys are ignored",
        "machine",
        _keys_forgotten,
        Simulated(_ONCE),
        Real(frozenset({"K9 exactly once"}), "exactly-once", "kill-leader"),
    ),
    Plant(
        "plant-key-node",
        "an Idempotency-Key is valid only at the node that first received it",
        "machine",
        _keys_of_one_node,
        Simulated(_ONCE),
        Real(frozenset({"K9 exactly once"}), "exactly-once", "none", 8.0),
    ),
    Plant(
        "plant-refund",
        "a released grant still counts for its principal",
        "machine",
        _refund_forgotten,
        Simulated(frozenset({"accounts are exact"})),
    ),
    Plant(
        "plant-void",
        "a late copy of a request is treated as a new request",
        "machine",
        _void_answered,
        Simulated(_ONCE, "storm-harsh"),
    ),
    Plant(
        "plant-tokens",
        "a token is granted twice",
        "machine",
        _token_repeated,
        Simulated(
            frozenset(
                {
                    "no exception in a round",
                    "no exception in apply",
                    "tokens rise",
                    "a node can restart",
                }
            )
        ),
        Real(frozenset({"K2 tokens", "K15 hygiene"}), "shared-locks", "none", 8.0),
    ),
    Plant(
        "plant-tokens-loaded",
        "tokens are reused after a snapshot is loaded",
        "machine",
        _tokens_from_the_start,
        Simulated(
            _SNAPSHOT | {"tokens rise"},
            settings={"snapshot_entries": 10},
        ),
    ),
    Plant(
        "plant-renewals",
        "a keepalive renews only half of the TTL",
        "machine",
        _renewals_halved,
        Simulated(frozenset({"no session ends early", "sessions", "locks"})),
        Real(frozenset({"K6 sessions"}), "sessions", "none", 8.0),
    ),
    Plant(
        "plant-late-end",
        "sessions end a second late",
        "machine",
        _late_renewals_taken,
        Simulated(frozenset({"sessions", "sessions end in time", "locks"})),
    ),
    Plant(
        "plant-half-freed",
        "a session that ends releases only half of its objects",
        "machine",
        _half_freed,
        Simulated(frozenset({"locks", "no orphaned grants"}), workload="multilocks"),
        Real(frozenset({"K6 sessions", "K13 progress", "K15 hygiene"}), "multilocks", "none", 8.0),
    ),
    Plant(
        "plant-closed-early",
        "a close is confirmed before its last step",
        "machine",
        _closed_early,
        Simulated(frozenset({"no orphaned grants"}), "tiny-budget", "mixed"),
    ),
    Plant(
        "plant-ending-used",
        "an ending session can be used",
        "machine",
        _ending_renewed,
        # Clients rarely use a session in the few entries in which it is ending.
        Simulated(
            frozenset({"sessions", "sessions end in time"}), "tiny-budget", "mixed", budget=100
        ),
    ),
    Plant(
        "plant-snapshot-ending",
        "ending sessions are not marked in a snapshot",
        "machine",
        _ending_not_in_snapshots,
        Simulated(_SNAPSHOT | {"a node can restart"}, "tiny-budget", "mixed", budget=40),
    ),
    Plant(
        "plant-waits",
        "a wait that times out gets no response",
        "machine",
        _waits_forgotten,
        Simulated(frozenset({"no waiter is lost", "every request is answered"})),
    ),
    Plant(
        "plant-snapshot-answers",
        "snapshots do not contain the outcomes of requests",
        "machine",
        _answers_not_in_snapshots,
        Simulated(_SNAPSHOT, settings={"snapshot_entries": 10}),
    ),
    Plant(
        "plant-snapshot-keys",
        "snapshots do not contain Idempotency-Keys",
        "machine",
        _keys_not_in_snapshots,
        Simulated(_SNAPSHOT, settings={"snapshot_entries": 10}),
    ),
    Plant(
        "plant-snapshot-table",
        "snapshots do not contain the state of one primitive",
        "machine",
        _rooms_not_in_snapshots,
        Simulated(_SNAPSHOT | {"places"}, workload="rooms", settings={"snapshot_entries": 10}),
    ),
    Plant(
        "plant-own-way",
        "a node computes other deadlines after it loads a snapshot",
        "machine",
        _own_way,
        Simulated(_SNAPSHOT | {"sessions"}, settings={"snapshot_entries": 10}),
    ),
)
