"""K2: a lock has one exclusive holder or several shared ones; tokens always increase and are
unique.

Only certain holders (see the package) and the order of tokens are judged.

Reads, besides `session.*`:

| f | key | invoke | ok |
|---|---|---|---|
| `lock.acquire` | lock | `session`, `mode` (exclusive), `wait_ms` (0), `priority` (0) | `token`, `mode`; refused: `code`, `holder_token` |
| `lock.release` | lock | `session`, `token` | – |
| `lock.check` | lock | `token` | `valid`, `current_token` |
| `lock.read` | lock | – | `holders: [{session, token, mode}]`, `waiters: [{session, mode, priority}]` in order |
| `lock.acquire_many` | "" | `session`, `locks: [{name, mode}]`, `wait_ms` | `locks: [{name, token, mode}]` |
| `lock.release_many` | "" | `session`, `locks: [{name, token}]` | – |

Tokens are unique in the cluster. The tokens of semaphores, tickets, turns, reservations and runs
are checked too (`token` of `semaphore.acquire`, `ticket.claim`, `fifo.wait`, each job of
`job.reserve`, each task of `task.work`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from jepsen.checkers.reading import (
    Call,
    Hold,
    Lifetimes,
    Rates,
    Violations,
    calls,
    counted,
    overlaps,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict

GRANTING = frozenset({"semaphore.acquire", "ticket.claim", "fifo.wait", "job.reserve", "task.work"})
"""Other operations whose responses contain tokens."""


class MutualExclusion:
    """K2: one exclusive holder, or several shared ones."""

    name = "K2 mutual exclusion"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        holds = list(lock_holds(made, lifetimes))
        for one, other in overlaps(holds):
            complaints.add(
                f"{one.what[1]!r} is held by {one.session} with token {one.token} and by "
                f"{other.session} with token {other.token}",
                one.call,
                other.call,
                _last_sure(one, lifetimes),
                _last_sure(other, lifetimes),
            )
        sure = sum(hold.is_sure for hold in holds)
        keys = len({hold.what for hold in holds})
        summary = f"{counted(len(holds), 'grant')} of {counted(keys, 'lock')}, {sure} certain"
        return complaints.verdict(summary, str(rates), seen=len(holds))


def _last_sure(hold: Hold, lifetimes: Lifetimes) -> Call | None:
    """Return the last renewal that proves that the lock was held."""
    lifetime = lifetimes.by_session.get(hold.session)
    return None if lifetime is None else max(lifetime.renewals, key=lambda call: call.start_ns)


def lock_holds(made: Sequence[Call], lifetimes: Lifetimes) -> Iterator[Hold]:
    """Return every acknowledged grant of a lock once."""
    given: dict[tuple[str, str, int], int] = {}
    for call in made:
        for name, session, token in _given_back(call):
            place = (name, session, token)
            given[place] = min(given.get(place, call.start_ns), call.start_ns)
    seen: set[tuple[str, str, int]] = set()
    for call in made:
        for name, token, mode in grants(call):
            place = (name, call.session, token)
            if place in seen:
                continue
            seen.add(place)
            until_ns = min(
                given.get(place, lifetimes.held_until_ns(call.session)),
                lifetimes.held_until_ns(call.session),
            )
            yield Hold(
                ("lock", name), call.session, token, call, call.end_ns, until_ns, mode == "shared"
            )


def grants(call: Call) -> Iterator[tuple[str, int, str]]:
    """Return name, token and mode of every lock granted by the call."""
    if not call.is_ok:
        return
    if call.f == "lock.acquire" and "token" in call.answer:
        mode = call.answer.get("mode") or call.value.get("mode", "exclusive")
        yield call.key, int(call.answer["token"]), str(mode)
    elif call.f == "lock.acquire_many":
        for lock in call.answer.get("locks", ()):
            yield str(lock["name"]), int(lock["token"]), str(lock.get("mode", "exclusive"))


def _given_back(call: Call) -> Iterator[tuple[str, str, int]]:
    if call.f == "lock.release":
        yield call.key, call.session, int(call.value.get("token") or 0)
    elif call.f == "lock.release_many":
        for lock in call.value.get("locks", ()):
            yield str(lock["name"]), call.session, int(lock["token"])


@dataclass(frozen=True, slots=True)
class Given:
    """A token in a response.

    Attributes:
        scope: tokens increase within this scope.
        owner: the grant of the token. A turn or a task may be reported again.
        is_fresh: the token was certainly created during the call.
    """

    scope: tuple[str, ...]
    owner: tuple[str, ...]
    token: int
    call: Call
    is_fresh: bool


class Tokens:
    """K2: tokens are unique, and a later grant has a larger one."""

    name = "K2 tokens"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        all_given = list(_tokens(calls(lines)))
        first: dict[int, Given] = {}
        for given in all_given:
            other = first.setdefault(given.token, given)
            if other.owner != given.owner:
                complaints.add(
                    f"token {given.token} was used for {'/'.join(other.owner)} and for "
                    f"{'/'.join(given.owner)}",
                    other.call,
                    given.call,
                )
        scopes: dict[tuple[str, ...], list[Given]] = {
            ("all",): [g for g in all_given if g.is_fresh]
        }
        for given in all_given:
            scopes.setdefault(given.scope, []).append(given)
        for scope, some in scopes.items():
            for earlier, later in _falling(some):
                complaints.add(
                    f"token {later.token} of {'/'.join(later.owner)} was granted after "
                    f"{earlier.token} of {'/'.join(earlier.owner)} ({'/'.join(scope)})",
                    earlier.call,
                    later.call,
                )
        count = len(scopes) - 1
        return complaints.verdict(
            f"{counted(len(all_given), 'token')} for {counted(count, 'object')}",
            seen=len(all_given),
        )


def _falling(some: list[Given]) -> Iterator[tuple[Given, Given]]:
    """Return pairs in which the second was requested after the response to the first, but is not
    larger.
    """
    by_end = sorted(some, key=lambda given: given.call.end_ns)
    at = 0
    newest: Given | None = None
    owners: dict[tuple[str, ...], set[int]] = {}
    for given in sorted(some, key=lambda given: given.call.start_ns):
        while at < len(by_end) and by_end[at].call.end_ns < given.call.start_ns:
            if newest is None or by_end[at].token > newest.token:
                newest = by_end[at]
            at += 1
        known = owners.setdefault(given.owner, set())
        is_known = given.token in known
        known.add(given.token)
        if newest is None or is_known or not given.is_fresh:
            continue
        if given.token <= newest.token:
            yield newest, given


def _tokens(made: Sequence[Call]) -> Iterator[Given]:
    for call in made:
        session = call.session
        # Two acquires of one session are different contenders. A call includes its repeats.
        acquire = (session, f"line {call.start}")
        if not call.is_ok:
            continue
        for name, token, _ in grants(call):
            owner: tuple[str, ...] = ("lock", name, *acquire)
            yield Given(("lock", name), owner, token, call, is_fresh=True)
        if call.f not in GRANTING:
            continue
        token = int(call.answer.get("token") or 0)
        ticket = str(call.answer.get("ticket") or call.value.get("ticket"))
        if call.f == "semaphore.acquire" and token:
            owner = ("semaphore", call.key, *acquire)
            yield Given(("semaphore", call.key), owner, token, call, is_fresh=True)
        elif call.f == "ticket.claim" and token:
            owner = ("ticket", call.key, ticket, *acquire)
            yield Given(("ticket", call.key, ticket), owner, token, call, is_fresh=True)
        elif call.f == "fifo.wait" and token:
            owner = ("fifo", call.key, ticket)
            yield Given(("fifo", call.key), owner, token, call, is_fresh=False)
        elif call.f == "job.reserve":
            for job in call.answer.get("jobs", ()):
                owner = ("job", str(job["job"]))
                yield Given(owner, owner, int(job["token"]), call, is_fresh=True)
        elif call.f == "task.work":
            for task in call.answer.get("tasks", ()):
                owner = ("task", call.key, str(task["id"]), session)
                yield Given(owner[:3], owner, int(task["token"]), call, is_fresh=False)
