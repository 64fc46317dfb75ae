"""K13: after all faults have ended, all objects work again, and no request waits forever.

Speed is not judged, except by a large number of election timeouts.

Facts: `heal` (see the package; its value may contain `election_ms`, the longest election timeout).
Reads `f`, `key` and times of every operation, and `wait_ms` of its invoke:

- after the last `heal`, each used key has a response from the cluster (ok, or a refusal by the
  state machine) before the time limit, without pauses between requests;
- no operation takes longer than its `wait_ms` and the time limit, and each has an end;
- no later read shows a free lock or semaphore with a waiter that could have it (`lock.read`:
  `holders` is empty, but `waiters` contains a request that does not wait for several locks).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from jepsen.checkers.reading import (
    FOR_EVER_NS,
    MS,
    Call,
    Violations,
    attempts,
    counted,
    facts,
    is_stale,
)
from jepsen.history import Line, Type
from jepsen.verdicts import Verdict, undecided

ELECTION_MS: Final = 2_000
ELECTIONS: Final = 20
CALL_MS: Final = 60_000
"""Time limit for a request without its wait. Clients give up earlier, so a longer request was
forgotten by the cluster."""


class Progress:
    """K13: all objects work again, and no request waits forever.

    Args:
        elections: number of election timeouts after the last `heal` until each key must have a
            response.
        call_ms: time limit for a request without its `wait_ms`.
    """

    name = "K13 progress"

    def __init__(self, elections: int = ELECTIONS, call_ms: int = CALL_MS) -> None:
        self._elections = elections
        self._call_ms = call_ms

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = attempts(lines)
        complaints = Violations(self.name)
        self._durations(made, complaints)
        queues = _queues(made, complaints)
        healed = facts(lines, "heal")
        if not healed:
            verdict = complaints.verdict(f"{counted(len(made), 'request')}")
            if verdict.valid:
                return undecided(
                    self.name, "the history has no `heal`, so progress cannot be checked"
                )
            return verdict
        keys, slowest_ms, allowed_ms = self._recovered(made, healed[-1], complaints)
        return complaints.verdict(
            f"{counted(keys, 'key')} had a response within {slowest_ms} ms after healing "
            f"({allowed_ms} ms allowed); {counted(len(made), 'request')}, {counted(queues, 'queue')} "
            "checked"
        )

    def _durations(self, made: Sequence[Call], complaints: Violations) -> None:
        for call in made:
            last = call.lines[-1]
            if last.type is Type.INVOKE:
                complaints.add(f"{call.f} of {call.key!r} never ended", call)
                continue
            took_ms = (last.time_ns - call.start_ns) // MS - int(call.value.get("wait_ms") or 0)
            if took_ms > self._call_ms:
                complaints.add(f"{call.f} of {call.key!r} took {took_ms} ms", call)

    def _recovered(
        self, made: Sequence[Call], heal: Line, complaints: Violations
    ) -> tuple[int, int, int]:
        value = heal.value if isinstance(heal.value, dict) else {}
        allowed_ms = self._elections * int(value.get("election_ms") or ELECTION_MS)
        asked: dict[tuple[str, str], list[Call]] = {}
        for call in made:
            # A request abandoned by its own client proves nothing.
            if call.start > heal.index and call.lines[-1].error != "hung_up":
                asked.setdefault((call.f.partition(".")[0], call.key), []).append(call)
        slowest_ms = 0
        for (room, key), some in asked.items():
            answered = [call for call in some if call.is_ok or call.code]
            first = min(answered, key=lambda call: call.end_ns, default=None)
            took_ms = _asked_ms(some, FOR_EVER_NS if first is None else first.end_ns)
            if first is not None:
                took_ms -= int(first.value.get("wait_ms") or 0)
                slowest_ms = max(slowest_ms, took_ms)
            # A key that was requested only for a short time may have had too little time.
            if took_ms > allowed_ms:
                complaints.add(
                    f"{room} {key!r} was requested for {took_ms} ms after healing "
                    + ("without a response" if first is None else "before the first response"),
                    heal,
                    some[0],
                    first or some[-1],
                )
        return len(asked), slowest_ms, allowed_ms


def _asked_ms(some: Sequence[Call], until_ns: int) -> int:
    """Return how long requests were waiting for a response, without pauses between them."""
    asked_ns = known_ns = 0
    for call in sorted(some, key=lambda call: call.start_ns):
        end_ns = min(call.lines[-1].time_ns, until_ns)
        asked_ns += max(0, end_ns - max(call.start_ns, known_ns))
        known_ns = max(known_ns, end_ns)
    return asked_ns // MS


def _queues(made: Sequence[Call], complaints: Violations) -> int:
    """No request waits for a free object, unless it also waits for other locks."""
    several = {
        str(lock["name"])
        for call in made
        if call.f == "lock.acquire_many"
        for lock in call.value.get("locks", ())
    }
    checked = 0
    for call in made:
        if not call.is_ok or is_stale(call):
            continue
        if call.f not in {"lock.read", "semaphore.read"}:
            continue
        waiters = call.answer.get("waiters") or []
        checked += bool(waiters)
        if call.f == "lock.read" and waiters and not call.answer.get("holders"):
            if call.key not in several:
                complaints.add(f"lock {call.key!r} is free, but a request is waiting", call)
        elif call.f == "semaphore.read" and waiters:
            units = int(waiters[0].get("units") or 1)
            if units <= int(call.answer.get("free") or 0):
                complaints.add(
                    f"semaphore {call.key!r} has {call.answer['free']} free units, but the first "
                    f"waiter needs {units}",
                    call,
                )
    return checked
