"""K12: acknowledged changes are durable: later reads show every effect that no other request could
have undone.

Only linearizable reads are judged, and only effects that were certain for the whole read: granted
before the read was sent, and not possibly released, expired or revoked before its response.

Reads the fields listed in `locks`, `semaphores`, `tickets`, `sessions`, `jobs`, `order`, `rooms`
and `tasks`: `lock.read`, `semaphore.read`, `ticket.read`, `session.read`, `job.read`, `job.list`,
`fifo.read`, `room.read` (`joined`), `task.read`.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from jepsen.checkers.locks import lock_holds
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
from jepsen.checkers.semaphores import unit_holds
from jepsen.checkers.tickets import ticket_holds
from jepsen.history import Line
from jepsen.verdicts import Verdict


class Durability:
    """K12: reads show all acknowledged changes."""

    name = "K12 durability"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made = calls(lines)
        rates = Rates.of(lines)
        lifetimes = Lifetimes(lines, made, rates)
        complaints = Violations(self.name)
        held: dict[tuple[str, str], list[Hold]] = {}
        holds = chain(
            lock_holds(made, lifetimes), unit_holds(made, lifetimes), ticket_holds(made, lifetimes)
        )
        for hold in holds:
            if hold.is_sure:
                held.setdefault((hold.what[0], hold.what[1]), []).append(hold)
        seen = reads = 0
        for read in made:
            room, _, verb = read.f.partition(".")
            if verb != "read" or is_stale(read) or not (read.is_ok or read.code):
                continue
            reads += 1
            for hold in held.get((room, read.key), ()):
                if hold.covers(read):
                    seen += 1
                    _is_shown(hold, read, complaints)
        seen += _sessions(made, lifetimes, complaints)
        seen += _tickets(made, lifetimes, complaints)
        seen += _jobs(made, complaints)
        seen += _tasks(made, complaints)
        return complaints.verdict(
            f"{counted(reads, 'read')}, {counted(seen, 'effect')} checked", str(rates)
        )


def _is_shown(hold: Hold, read: Call, complaints: Violations) -> None:
    answer = read.answer
    if hold.what[0] == "ticket":
        shown = [
            (str(t["claimant"]), t.get("claim_token"))
            for t in answer.get("tickets") or ()
            if str(t["ticket"]) == hold.what[2]
        ]
        # The response may be the first page of a long list.
        if read.is_ok and len(answer.get("tickets") or ()) < answer.get("ticket_count", 0):
            return
    else:
        shown = [(str(h["session"]), h.get("token")) for h in answer.get("holders") or ()]
    if (hold.session, hold.token) not in shown:
        complaints.add(
            f"{hold.session} holds {'/'.join(hold.what[1:])!r} with token {hold.token}, but a read "
            f"shows {shown}",
            hold.call,
            read,
        )


def _sessions(made: Sequence[Call], lifetimes: Lifetimes, complaints: Violations) -> int:
    """A live session is known."""
    seen = 0
    for read in made:
        if read.f != "session.read" or not (read.is_ok or read.code) or is_stale(read):
            continue
        lifetime = lifetimes.by_session.get(read.key)
        if lifetime is None or lifetime.opened.end_ns > read.start_ns:
            continue
        if read.end_ns < lifetime.held_until_ns:
            seen += 1
            if not read.is_ok:
                complaints.add(
                    f"session {read.key} is alive, but a read returned {read.code}",
                    lifetime.opened,
                    read,
                )
    return seen


def _tickets(made: Sequence[Call], lifetimes: Lifetimes, complaints: Violations) -> int:
    """An issued ticket is listed until it is revoked, or until the session of its issuer may have
    ended.
    """
    seen = 0
    about: dict[tuple[str, str], list[Call]] = {}
    for call in made:
        if call.f in {"ticket.issue", "ticket.remove"} and call.may_have_happened:
            about.setdefault((call.key, str(call.value.get("ticket"))), []).append(call)
    for read in made:
        if read.f != "ticket.read" or not (read.is_ok or read.code) or is_stale(read):
            continue
        listed = {str(ticket["ticket"]) for ticket in read.answer.get("tickets") or ()}
        if len(listed) < read.answer.get("ticket_count", 0):
            continue
        for (resource, ticket), some in about.items():
            if resource != read.key:
                continue
            before = [c for c in some if c.start_ns < read.end_ns]
            issued = [c for c in before if c.is_ok and c.f == "ticket.issue"]
            surely = [c for c in issued if c.end_ns < read.start_ns]
            if not surely or any(c.f == "ticket.remove" for c in before):
                continue
            # The session that issued the ticket owns it, and the ticket ends with the session.
            ends = [lifetimes.held_until_ns(c.session) for c in before]
            if min(ends) < read.end_ns:
                continue
            seen += 1
            if ticket not in listed:
                complaints.add(
                    f"ticket {ticket!r} of {resource!r} was issued, but is not listed",
                    surely[-1],
                    read,
                )
    return seen


def _jobs(made: Sequence[Call], complaints: Violations) -> int:
    """A job exists from its put until its end."""
    puts = {int(c.answer["job"]): c for c in made if c.f == "job.put" and c.is_ok}
    ended: dict[int, int] = {}
    for call in made:
        if call.f in {"job.delete", "job.cancel"} and call.may_have_happened:
            job = int(call.value["job"])
            ended[job] = min(ended.get(job, call.start_ns), call.start_ns)
    seen = 0
    for read in made:
        if read.f != "job.read" or not (read.is_ok or read.code):
            continue
        job = int(read.value["job"])
        put = puts.get(job)
        if put is None or put.end_ns > read.start_ns:
            continue
        if job in ended and ended[job] < read.end_ns:
            continue
        seen += 1
        if not read.is_ok:
            complaints.add(f"job {job} was put, but a read returned {read.code}", put, read)
        elif "body" in read.answer and read.answer["body"] != put.value.get("body"):
            complaints.add(f"job {job} does not have the body it was put with", put, read)
    return seen


def _tasks(made: Sequence[Call], complaints: Violations) -> int:
    """A task is listed from its put until it is finished or removed."""
    seen = 0
    gone: dict[tuple[str, str], int] = {}
    puts: dict[tuple[str, str], Call] = {}
    for call in made:
        ids: list[str] = []
        if call.f == "task.finish":
            ids = [str(task["id"]) for task in call.value.get("tasks", ())]
        elif call.f == "task.remove":
            ids = [str(call.value.get("id"))]
        for id in ids:
            gone[call.key, id] = min(gone.get((call.key, id), call.start_ns), call.start_ns)
        if call.f == "task.put" and call.is_ok:
            for task in call.value.get("tasks", ()):
                puts.setdefault((call.key, str(task["id"])), call)
    replaced = {c.key for c in made if c.f == "task.put" and c.value.get("replace")}
    for read in made:
        if read.f != "task.read" or not read.is_ok or is_stale(read) or read.key in replaced:
            continue
        listed = {str(task["id"]) for task in read.answer.get("tasks") or ()}
        if len(listed) < read.answer.get("task_count", 0):
            continue
        for (pool, id), put in puts.items():
            if pool != read.key or put.end_ns > read.start_ns:
                continue
            if gone.get((pool, id), read.end_ns) < read.end_ns:
                continue
            seen += 1
            if id not in listed:
                complaints.add(f"task {id!r} of {pool!r} was put, but is not listed", put, read)
    return seen
