"""K4: a ticket has one claimant and its issued data, and free and claimed tickets add up.

Only certain claims are judged: until the claimant, the issuer, or another session that issues or
removes the ticket may have ended them.

| f | key | invoke | ok |
|---|---|---|---|
| `ticket.issue` | resource | `session`, `ticket`, `data` | `token`, `created`, `claimant` |
| `ticket.remove` | resource | `session`, `ticket` | `removed`, `claimant` |
| `ticket.claim` | resource | `session`, `wait_ms`, `ticket` (optional) | `ticket`, `token`, `issuer`, `data`; refused: `code` |
| `ticket.release` | resource | `session`, `ticket`, `token` | – |
| `ticket.read` | resource | – | `tickets: [{ticket, issuer, token, data, claimant, claim_token}]`, `ticket_count`, `free_count`, `queue_length`; a resource that is not there: refused with `code`, as if empty |
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from jepsen.checkers.reading import (
    Call,
    Hold,
    Lifetimes,
    Rates,
    Violations,
    calls,
    counted,
    is_stale,
    overlaps,
)
from jepsen.history import Line
from jepsen.verdicts import Verdict


class Claims:
    """K4: one claimant at a time, only issued tickets, and consistent reads."""

    name = "K4 tickets"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        issues: dict[tuple[str, str], list[Call]] = {}
        removes: dict[tuple[str, str], list[Call]] = {}
        for call in made:
            place = (call.key, str(call.value.get("ticket")))
            if call.f == "ticket.issue" and call.may_have_happened:
                issues.setdefault(place, []).append(call)
            elif call.f == "ticket.remove" and call.may_have_happened:
                removes.setdefault(place, []).append(call)
        holds = list(ticket_holds(made, lifetimes))
        for one, other in overlaps(holds):
            complaints.add(
                f"ticket {one.what[2]!r} of {one.what[1]!r} is claimed by {one.session} with token "
                f"{one.token} and by {other.session} with token {other.token}",
                one.call,
                other.call,
            )
        for hold in holds:
            place = (hold.what[1], hold.what[2])
            _issued(hold, issues.get(place, []), removes.get(place, []), complaints)
        reads = [c for c in made if c.f == "ticket.read" and c.is_ok and not is_stale(c)]
        for call in reads:
            _balance(call, issues, complaints)
        return complaints.verdict(
            f"{counted(len(holds), 'claim')} of {counted(len(issues), 'ticket')}, "
            f"{counted(len(reads), 'read')}",
            str(rates),
            seen=len(holds),
        )


def _issued(
    hold: Hold, issues: Sequence[Call], removes: Sequence[Call], complaints: Violations
) -> None:
    call, ticket = hold.call, hold.what[2]
    before = [issue for issue in issues if issue.start_ns < call.end_ns]
    if not before:
        complaints.add(f"ticket {ticket!r} was claimed, but never issued", call)
        return
    for remove in removes:
        again = [issue for issue in issues if issue.end_ns > remove.start_ns]
        is_before = remove.is_ok and remove.answer.get("removed", True)
        if is_before and not again and remove.end_ns < call.start_ns:
            complaints.add(f"ticket {ticket!r} was claimed after it was removed", remove, call)
            return
    data = call.answer.get("data")
    # A ticket that was taken over can return to its previous issuer, with that issuer's data.
    before = [issue for issue in before if issue.session == call.answer["issuer"]]
    if not before:
        complaints.add(f"ticket {ticket!r} was claimed, but never issued by its issuer", call)
        return
    possible = [
        issue
        for issue in before
        if not any(
            other.is_ok and other.start_ns > issue.end_ns and other.end_ns < call.start_ns
            for other in before
        )
    ]
    wanted = [issue.value.get("data") for issue in possible]
    if "data" in call.answer and all(isinstance(w, str) for w in wanted) and data not in wanted:
        complaints.add(
            f"ticket {ticket!r} has the data {data!r}, but was issued with {wanted!r}",
            *possible,
            call,
        )


def _balance(
    call: Call, issues: Mapping[tuple[str, str], Sequence[Call]], complaints: Violations
) -> None:
    answer = call.answer
    tickets = answer.get("tickets", [])
    names = [str(ticket["ticket"]) for ticket in tickets]
    claimed = sum(ticket.get("claimant") is not None for ticket in tickets)
    count, free = answer.get("ticket_count"), answer.get("free_count")
    if len(set(names)) != len(names):
        complaints.add(f"{call.key!r} contains a ticket twice: {names}", call)
    if count is not None and free is not None and len(names) == count and count != free + claimed:
        complaints.add(f"{call.key!r} has {count} tickets: {free} free and {claimed} claimed", call)
    if count is not None and len(names) > count:
        complaints.add(f"{call.key!r} lists {len(names)} of {count} tickets", call)
    if (
        free
        and answer.get("queue_length")
        and not any(waiter.get("ticket") for waiter in answer.get("waiters", []))
    ):
        complaints.add(f"{call.key!r} has {free} free tickets, but a request is waiting", call)
    for name in names:
        if not any(issue.start_ns < call.end_ns for issue in issues.get((call.key, name), ())):
            complaints.add(f"{call.key!r} contains {name!r}, which was never issued", call)


def ticket_holds(made: Sequence[Call], lifetimes: Lifetimes) -> Iterator[Hold]:
    """Return every acknowledged claim, until one of the two sessions may have ended it."""
    taking: dict[tuple[str, str], list[Call]] = {}
    given: dict[tuple[str, str, int], int] = {}
    for call in made:
        ticket = str(call.value.get("ticket"))
        if call.f in {"ticket.issue", "ticket.remove"} and call.may_have_happened:
            taking.setdefault((call.key, ticket), []).append(call)
        elif call.f == "ticket.release":
            place = (call.key, ticket, int(call.value.get("token") or 0))
            given[place] = min(given.get(place, call.start_ns), call.start_ns)
    for call in made:
        if call.f != "ticket.claim" or not call.is_ok:
            continue
        ticket, token = str(call.answer["ticket"]), int(call.answer["token"])
        ends = [
            lifetimes.held_until_ns(call.session),
            lifetimes.held_until_ns(str(call.answer["issuer"])),
        ]
        ends.extend([given[call.key, ticket, token]] if (call.key, ticket, token) in given else [])
        for other in taking.get((call.key, ticket), []):
            if other.end_ns > call.start_ns:
                # Another issuer takes over the ticket, which then ends with the new issuer's
                # session.
                is_remove = other.f == "ticket.remove"
                ends.append(other.start_ns if is_remove else lifetimes.held_until_ns(other.session))
        what = ("ticket", call.key, ticket)
        yield Hold(what, call.session, token, call, call.end_ns, min(ends))
