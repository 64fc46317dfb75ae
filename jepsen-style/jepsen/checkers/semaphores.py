"""K4: no more units are held than the limit allows, and held and free units add up to the limit.

Only certain holders (see the package) and the contents of reads are judged. Limits are known from
`semaphore.set` only.

| f | key | invoke | ok |
|---|---|---|---|
| `semaphore.set` | name | `limit` | `limit` |
| `semaphore.acquire` | name | `session`, `units` (1), `wait_ms`, `priority` | `token`, `units`; refused: `code` |
| `semaphore.release` | name | `session`, `token` | – |
| `semaphore.read` | name | – | `limit`, `held`, `free`, `holders: [{session, token, units}]`, `waiters: [{session, units, priority}]` |
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jepsen.checkers.reading import (
    Call,
    Hold,
    Lifetimes,
    Rates,
    Violations,
    calls,
    counted,
    is_stale,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict


class Capacity:
    """K4: the units held never exceed the limit, and reads are consistent."""

    name = "K4 capacity"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        limits = Limits(made)
        holds = list(unit_holds(made, lifetimes))
        by_name: dict[str, list[Hold]] = {}
        for hold in holds:
            if hold.is_sure:
                by_name.setdefault(hold.what[1], []).append(hold)
        checked = 0
        for name, some in by_name.items():
            some.sort(key=lambda hold: hold.from_ns)
            active: list[Hold] = []
            for hold in some:
                active = [other for other in active if other.until_ns > hold.from_ns]
                active.append(hold)
                out = sum(other.units for other in active)
                since_ns = min(other.call.start_ns for other in active)
                most = limits.most(name, since_ns, hold.from_ns)
                checked += most is not None
                if most is not None and out > most:
                    complaints.add(
                        f"{out} units of {name!r} are held, but its limit is {most}",
                        *(other.call for other in active),
                    )
        reads = 0
        for call in made:
            if call.f == "semaphore.read" and call.is_ok and not is_stale(call):
                reads += 1
                _balance(call, limits, complaints)
        return complaints.verdict(
            f"{counted(len(holds), 'grant')} of {counted(len(limits.sets), 'semaphore')}, "
            f"{counted(reads, 'read')}",
            str(rates),
            seen=checked,
        )


def _balance(call: Call, limits: Limits, complaints: Violations) -> None:
    answer = call.answer
    held = sum(int(holder.get("units", 1)) for holder in answer["holders"])
    if held != answer["held"] or answer["free"] != max(0, answer["limit"] - answer["held"]):
        complaints.add(
            f"{call.key!r} has {answer['held']} units held and {answer['free']} free of "
            f"{answer['limit']}, but its holders have {held}",
            call,
        )
    possible = limits.possible(call.key, call.start_ns, call.end_ns)
    if possible and answer["limit"] not in possible:
        complaints.add(
            (
                f"{call.key!r} reports the limit {answer['limit']}; it must be one of "
                f"{sorted(possible)}"
            ),
            call,
        )
    most = limits.most(call.key, 0, call.end_ns)
    if most is not None and held > most:
        complaints.add(f"{held} units of {call.key!r} are held; its limit was at most {most}", call)


class Limits:
    """The limits that a semaphore may have had at each time."""

    def __init__(self, made: Sequence[Call]) -> None:
        self.sets: dict[str, list[Call]] = {}
        for call in made:
            if call.f == "semaphore.set" and call.may_have_happened:
                self.sets.setdefault(call.key, []).append(call)

    def possible(self, name: str, from_ns: int, until_ns: int) -> set[int]:
        """Return all possible limits in an interval; empty if unknown."""
        sets = self.sets.get(name, [])
        found = set()
        for one in sets:
            if one.start_ns >= until_ns:
                continue
            is_replaced = any(
                two.is_ok and two.start_ns > one.end_ns and two.end_ns < from_ns for two in sets
            )
            if not is_replaced:
                found.add(int(one.value["limit"]))
        return found

    def most(self, name: str, from_ns: int, until_ns: int) -> int | None:
        """Return the largest of them."""
        return max(self.possible(name, from_ns, until_ns), default=None)


def unit_holds(made: Sequence[Call], lifetimes: Lifetimes) -> Iterator[Hold]:
    """Return every acknowledged grant of units."""
    given: dict[tuple[str, int], int] = {}
    for call in made:
        if call.f == "semaphore.release":
            place = (call.key, int(call.value.get("token") or 0))
            given[place] = min(given.get(place, call.start_ns), call.start_ns)
    for call in made:
        if call.f == "semaphore.acquire" and call.is_ok:
            token = int(call.answer["token"])
            until_ns = lifetimes.held_until_ns(call.session)
            until_ns = min(until_ns, given.get((call.key, token), until_ns))
            units = int(call.answer.get("units") or call.value.get("units") or 1)
            what = ("semaphore", call.key)
            yield Hold(what, call.session, token, call, call.end_ns, until_ns, units=units)
