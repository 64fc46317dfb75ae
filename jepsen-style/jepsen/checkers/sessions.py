"""K6: a session never expires early, expires soon after its TTL, and releases everything at once.

Delays are judged by the clients' clock, with the stated tolerances.

| f | key | invoke | ok |
|---|---|---|---|
| `session.open` | "" | `ttl_ms` | `session`, `ttl_ms` |
| `session.keepalive` | session | – | `expires_in_ms`; ended: `code` `session_expired` or `session_not_found` |
| `session.keepalive_many` | "" | `sessions` | `alive: {id: expires_in_ms}`, `expired: [id]` |
| `session.close` | session | – | – |
| `session.read` | session | – | `session`, `expires_in_ms`, `holds: [{kind, name, token}]`; ended: `code` as above |

`task.work` with a `session` renews it as well. A refusal `session_expired` (with its `session`, or
that of the request) and the fact `watch.event` (with `what` = `expired` or `closed`, kind `session`) also
report the end of a session; `lost` events of the same entry are compared with it (lines of K10).
`lock.read`, `semaphore.read` and `ticket.read` must not show an ended session.

Late expiry is judged only after the last `heal`, and only for sessions that no request may have
renewed since.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from jepsen.checkers.reading import (
    MS,
    Call,
    Lifetime,
    Lifetimes,
    Rates,
    Violations,
    calls,
    counted,
    facts,
    is_stale,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict

LATE_MS: Final = 2_000
"""Tolerance for the end of a session after healing: the documented 50 ms, 0.5 s for a change of
leader, and some time for a busy machine with two cores. It is stated in the verdict."""

READS: Final = frozenset({"lock.read", "semaphore.read", "ticket.read"})


class Sessions:
    """K6: sessions keep their TTL, and release everything when they end.

    Args:
        late_ms: tolerance for an end after the last `heal`.
    """

    name = "K6 sessions"

    def __init__(self, late_ms: int = LATE_MS) -> None:
        self._late_ms = late_ms

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        ended = 0
        for lifetime in lifetimes.by_session.values():
            ended += lifetime.ended is not None
            _early(lifetime, rates, complaints)
        reads = _shown(made, lifetimes, complaints)
        checked = self._late(made, lines, lifetimes, rates, complaints)
        _in_one_step(lines, complaints)
        return complaints.verdict(
            f"{counted(len(lifetimes.by_session), 'session')}, {ended} of them ended, {checked} checked "
            f"for lateness, {counted(reads, 'read')}",
            f"an end may be {self._late_ms} ms late after healing",
            str(rates),
            seen=len(lifetimes.by_session),
        )

    def _late(
        self,
        made: Sequence[Call],
        lines: Sequence[Line],
        lifetimes: Lifetimes,
        rates: Rates,
        complaints: Violations,
    ) -> int:
        """Find live sessions after the end of their TTL. Return the number of checked ones."""
        healed = facts(lines, "heal")
        if not healed:
            return 0
        heal_ns = healed[-1].time_ns
        signs: dict[str, list[Call]] = {}
        for call in made:
            if call.is_ok and call.start_ns > heal_ns:
                for session in _signs(call):
                    signs.setdefault(session, []).append(call)
        checked = 0
        for session, lifetime in lifetimes.by_session.items():
            if lifetime.indefinite:
                continue
            checked += 1
            for sign in signs.get(session, ()):
                last = max(
                    (renewal for renewal in lifetime.renewals if renewal.start_ns < sign.start_ns),
                    key=lambda renewal: renewal.end_ns,
                    default=None,
                )
                if last is None or last.end_ns > sign.start_ns:
                    continue
                # Cluster time stands still without a leader, so the whole TTL may remain when the
                # faults end.
                due_ns = max(last.end_ns, heal_ns) + rates.at_most_ns(lifetime.ttl_ms)
                late_ns = sign.start_ns - due_ns
                if late_ns > self._late_ms * MS:
                    complaints.add(
                        f"session {session} is alive {late_ns // MS} ms after its TTL of "
                        f"{lifetime.ttl_ms} ms",
                        last,
                        healed[-1],
                        sign,
                    )
        return checked


def _early(lifetime: Lifetime, rates: Rates, complaints: Violations) -> None:
    """Report a session that ended before its TTL, or was renewed after its end."""
    if lifetime.ended is None:
        return
    for renewal in lifetime.renewals:
        if renewal.start_ns > lifetime.ended.time_ns:
            complaints.add(
                f"session {lifetime.session} was renewed after it had ended",
                *lifetime.ended_lines,
                renewal,
            )
            return
    if lifetime.close_ns < lifetime.ended.time_ns:
        return
    for renewal in lifetime.renewals:
        left_ns = renewal.start_ns + rates.surely_ns(lifetime.ttl_ms) - lifetime.ended.time_ns
        if left_ns > 0:
            complaints.add(
                f"session {lifetime.session} ended {left_ns // MS} ms before the end of its TTL of "
                f"{lifetime.ttl_ms} ms",
                renewal,
                *lifetime.ended_lines,
            )
            return


def _signs(call: Call) -> Iterable[str]:
    """Return the sessions that the response shows to be alive, unless it may be a repeated
    response.
    """
    if call.f in {"session.read", "session.keepalive"} and not is_stale(call):
        return (call.key,)
    if call.f in READS and not is_stale(call):
        return holders(call)
    return ()


def holders(call: Call) -> list[str]:
    """Return the sessions in a read, as holders or waiters."""
    answer = call.answer
    found = [holder.get("session") for holder in answer.get("holders") or ()]
    found += [waiter.get("session") for waiter in answer.get("waiters") or ()]
    for ticket in answer.get("tickets") or ():
        # A ticket outlasts its issuer until its revoked claim ends.
        found.append(ticket.get("claimant") or ticket.get("issuer"))
    return [str(session) for session in found if session]


def _shown(made: Sequence[Call], lifetimes: Lifetimes, complaints: Violations) -> int:
    """A read that was sent after the end of a session does not show it."""
    reads = 0
    for call in made:
        if not call.is_ok or is_stale(call):
            continue
        if call.f == "session.read":
            shown = [call.key]
        elif call.f in READS:
            shown = holders(call)
        else:
            continue
        reads += 1
        for session in shown:
            lifetime = lifetimes.by_session.get(session)
            if lifetime is not None and lifetime.ended and lifetime.ended.time_ns < call.start_ns:
                complaints.add(
                    f"session {session} had ended, but {call.f} of {call.key!r} shows it",
                    *lifetime.ended_lines,
                    call,
                )
    return reads


def _in_one_step(lines: Sequence[Line], complaints: Violations) -> None:
    """A session that ends loses all its grants at the same log position."""
    ends: dict[str, Line] = {}
    lost: list[Line] = []
    for line in facts(lines, "watch.event"):
        value = line.value
        if value.get("kind") == "session" and value.get("what") in {"expired", "closed"}:
            ends.setdefault(str(value.get("name")), line)
        elif value.get("what") == "lost" and value.get("kind") in {"lock", "semaphore"}:
            lost.append(line)
    for line in lost:
        end = ends.get(str(line.value.get("session")))
        if end is not None and end.value["index"] != line.value["index"]:
            complaints.add(
                f"session {line.value['session']} ended at {end.value['index']}, but lost "
                f"{line.value.get('name')!r} at {line.value['index']}",
                end,
                line,
            )
