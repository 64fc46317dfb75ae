"""Check sessions, tokens and outcomes against the committed log.

The timeline receives all committed entries in order. It has a state machine that never crashes or
loads a snapshot, and an independent, simple model of sessions. Every reply to a client must agree
with both. It also passes the entries to the checkers of the workloads.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from msgspec.structs import astuple, replace

from coterie.api.batch import Batched
from coterie.api.indirect import Undo
from coterie.api.jobs import OneReserved, Reserved
from coterie.api.locks import LockGranted
from coterie.api.revocations import RevokeStatus
from coterie.api.schema.base import (
    Command,
    GrantEnded,
    KeyReused,
    KeysFull,
    Outcome,
    OutcomeDropped,
    Queued,
    Void,
    Withdrawn,
)
from coterie.api.semaphores import UnitsGranted
from coterie.api.sessions import (
    RevokeSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
    SessionsRenewed,
)
from coterie.api.tasks import Work, Worked
from coterie.api.tickets import TicketClaimed
from coterie.errors import CoterieError
from coterie.machine.kernel.entry import LogEntry, RequestId, RequestOutcome
from coterie.machine.kernel.waits import Wait as StandingRequest
from coterie.machine.machine import Machine
from coterie.wire import batch as wire_batch
from coterie.wire import commands
from jepsen.simulation.checker import Checker, Complain, Entry, NewOutcome, Wait
from jepsen.simulation.fairness import Fairness
from jepsen.simulation.invariants import Violation

_REGULAR = b"\x00"

CHECK_EVERY = 16
"""Number of entries between comparisons of the whole state."""


AHEAD_US = 3_000
"""Cluster time and clocks have a resolution of a millisecond."""

LATE_US = 1_500_000
LATE_PER_LEADER_US = 500_000
"""Tolerance for the end of a session: during faults, and for each change of leader."""


@dataclass(slots=True)
class Lease:
    """A session in the model.

    Attributes:
        deadline_ms: in cluster time; before it, only a close may end the session.
        asked_us: true time at which the client sent the last accepted renewal.
        served: `Timeline.served` when the last renewal was applied.
    """

    ttl_ms: int
    deadline_ms: int
    asked_us: int
    served: tuple[int, int]


def _is_repeat(first: Outcome, again: Outcome) -> bool:
    """Return whether an outcome is the first one, except for grants and times that have ended."""
    match first, again:
        case Batched(), Batched():
            return all(map(_is_repeat, first.outcomes, again.outcomes))
        case _, GrantEnded(kind, name, token):
            return (kind, name, token) in first.granted()
        case TicketClaimed(), TicketClaimed():
            return first.granted() == again.granted()  # The issuer may have changed the data.
        case RevokeStatus(), RevokeStatus():
            return first.holders == again.holders
        case Reserved(), Reserved():
            jobs = [replace(one, ttr_ms=0) for one in first.jobs]
            return all(replace(one, ttr_ms=0) in jobs for one in again.jobs)
        case OneReserved(), OneReserved():
            return _is_repeat(Reserved((first.reservation,)), Reserved((again.reservation,)))
        case UnitsGranted(), UnitsGranted():
            return again.units <= first.units and replace(again, units=first.units) == first
    times = {field: getattr(first, field) for field in first.countdowns}
    return type(again) is type(first) and replace(again, **times) == first


class Timeline:
    """The applied entries and their checks.

    Args:
        now_us: returns true time.
        complain: called with the name of a violated rule, and details.
        checkers: of the workloads.
        drift: clocks run at 1 ± this.
        served: returns the true time with a leader in µs, and the number of leaders.
    """

    def __init__(
        self,
        now_us: Callable[[], int],
        complain: Complain,
        checkers: Sequence[Checker] = (),
        *,
        drift: float = 0.1,
        served: Callable[[], tuple[int, int]] = lambda: (0, 0),
    ) -> None:
        self._now_us = now_us
        self._complain = complain
        self._drift = drift
        self._served = served
        self.checkers = checkers
        self.fairness = Fairness(complain)
        self.machine = Machine(level=1)
        self._digests: list[object] = [None, self.machine.digest]
        self._asked: dict[RequestId, int] = {}
        self._answers: dict[RequestId, tuple[Outcome, int]] = {}
        self._keys: dict[RequestId, tuple[str, int]] = {}
        self._by_key: dict[str, tuple[Outcome, int]] = {}
        self._refused: dict[RequestId, CoterieError] = {}
        self._awaited: set[RequestId] = set()
        self._parked: set[RequestId] = set()
        self._waited: set[RequestId] = set()
        self._arrivals = 0  # of waits, before the current entry
        self._leases: dict[str, Lease] = {}
        self._temporary: set[str] = set()  # not in the model: their workload checks them
        self._trusted: dict[str, Callable[[], bool]] = {}
        self._commands: dict[RequestId, Command | None] = {}
        self._token = 0
        self.acknowledged = 0  # highest log position that a client knows
        self.applied = 0  # requests with a reply
        self.expired = 0
        self.with_ending = 0  # entries after which sessions were ending
        self._ending: dict[str, int] = {}  # their numbers of objects
        self.raised_us: int | None = None  # true time at which the feature level rose
        self.stopped_us = 0  # true time that does not count for deadlines
        self._entries = 0
        self._sealed_us: dict[tuple[int, int], int] = {}
        self._holdings: dict[str, tuple[int, tuple[object, ...]]] = {}
        self._ahead_us = math.inf  # cluster time minus true time, which may only decrease

    # ---- log ------------------------------------------------------------------------------------

    def appended(self, index: int, term: int) -> None:
        """Note that a leader has appended an entry."""
        self._sealed_us[index, term] = self._now_us() - self.stopped_us

    def commit(self, index: int, term: int, command: bytes) -> None:
        """Process the next committed entry."""
        machine = self.machine
        sealed_us = self._sealed_us.pop((index, term), self._now_us() - self.stopped_us)
        if command[:1] != _REGULAR:
            machine.skip(index)
            self._digests.append(machine.digest)
            return
        batch = wire_batch.decode(command[1:], commands.at(machine.level))
        before_ms = machine.now_ms
        try:
            answers = machine.apply(index, batch)
        except Exception as error:
            raise Violation("no exception in apply", f"entry {index}: {error!r}") from error
        self._digests.append(machine.digest)
        if self.raised_us is None and machine.level > 1:
            self.raised_us = self._now_us()
        if batch.now_ms < before_ms or machine.now_ms != batch.now_ms:
            detail = (
                f"entry {index} has {batch.now_ms} ms after {before_ms} ms; now {machine.now_ms}"
            )
            self._complain("cluster time goes on", detail)
        self._check_clock(index, batch.now_ms, sealed_us)
        self._read(index, batch, answers)

    def digest_at(self, index: int) -> object:
        """Return the correct digest after an entry."""
        return self._digests[index]

    # ---- clients ----------------------------------------------------------------------------

    def submitted(self, request: RequestId, asked_us: int) -> None:
        """Note that a client has sent a request, at `asked_us`."""
        self._asked[request] = asked_us
        self._awaited.add(request)

    def given_up(self, request: RequestId) -> None:
        """Note that a client no longer waits for a request."""
        self._awaited.discard(request)

    def acknowledge(self, request: RequestId, outcome: Outcome, position: int) -> None:
        """Check an outcome that a client receives: it must be in the committed log."""
        known = self._answers.get(request)
        if known is None and self.machine.requests.answer(request) == outcome == Withdrawn():
            return  # It was abandoned before it was in the log, and a snapshot records this.
        if known is None:
            self._complain(
                "acknowledged means committed",
                f"{request} received {outcome}, but is in no committed entry",
            )
            return
        right, index = known
        if right != outcome:
            self._complain(
                "acknowledged means committed", f"{request} received {outcome}; expected {right}"
            )
        if position < index:
            self._complain(
                "acknowledged means committed",
                f"{request} received position {position}; expected {index}",
            )
        if isinstance(outcome, SessionClosed) and outcome.session in self._ending:
            self._complain("no orphaned grants", f"{request} received {outcome} too early")
        self.acknowledged = max(self.acknowledged, index)
        for checker in self.checkers:
            checker.acknowledged(request, outcome)

    def acknowledge_combined(self, outcome: Outcome, positions: range, asked_us: int) -> None:
        """Check the outcome of a keepalive that its node has combined with others, so that it has no id.

        Args:
            positions: after the last commit before it was sent, up to that of the reply.
        """
        row = astuple(outcome) if isinstance(outcome, SessionRenewed) else None
        for known, index in reversed(self._answers.values()):
            is_among = isinstance(known, SessionsRenewed) and row in known.renewed
            if index in positions and (is_among or known == outcome):
                self.acknowledged = max(self.acknowledged, index)
                if row is not None and (lease := self._leases.get(row[0])) is not None:
                    lease.asked_us = max(lease.asked_us, asked_us)
                return
        detail = f"a keepalive received {outcome}, but no entry in {positions} has this outcome"
        self._complain("acknowledged means committed", detail)

    def refused(self, request: RequestId, error: CoterieError) -> None:
        """Note a refusal by a node: the request must never be executed."""
        self._refused[request] = error
        known = self._answers.get(request)
        if known is not None:
            self._complain(
                "a refusal has no effect",
                f"{request} was refused with {error!r}, but entry {known[1]} executed it",
            )

    def trust(self, session: str, is_trusted: Callable[[], bool]) -> None:
        """Note the session of a client; `is_trusted` returns whether the client relies on it now."""
        self._trusted[session] = is_trusted

    def read_served(self, node: str, floor: int, position: int) -> None:
        """Check a read at `position`; `floor` was acknowledged before it began."""
        if position < floor:
            self._complain(
                "no stale reads",
                f"{node} served position {position}, but {floor} was already acknowledged",
            )
        self.acknowledged = max(self.acknowledged, position)

    def overdue(self, now_ms: int) -> list[str]:
        """Return the sessions whose deadline is before this cluster time, and which have not ended."""
        return [name for name, lease in self._leases.items() if lease.deadline_ms < now_ms]

    def check_lateness(self) -> None:
        """Check in true time that no session lives too long after its TTL.

        Time without a leader does not count.
        """
        served_us, changes = self._served()
        for session, lease in self._leases.items():
            lived_us = served_us - lease.served[0]
            late_us = lived_us - lease.ttl_ms * 1_000 / (1 - self._drift)
            allowed_us = LATE_US + (changes - lease.served[1]) * LATE_PER_LEADER_US
            if late_us > allowed_us:
                self._complain(
                    "sessions end in time",
                    f"{session} with TTL {lease.ttl_ms} ms is alive {lived_us / 1e3:.0f} ms after its "
                    f"last accepted renewal, not counting time without a leader",
                )

    def finish(self) -> None:
        """Run the final comparisons, when all nodes agree."""
        for checker in self.checkers:
            checker.check(self.machine)
            checker.finish(self.machine)

    # ---- checks ---------------------------------------------------------------------------------

    def _note_requests(self, batch: LogEntry) -> None:
        """Remember the commands of an entry, and the keys whose repeats get the first outcome."""
        for group in batch.groups:
            for request in group.requests:
                name = RequestId(group.origin.node, group.origin.boot, request.seq)
                command = request.command
                self._commands.setdefault(
                    name, command.command if isinstance(command, Undo) else command
                )
                ignores_key = command is not None and command.is_idempotent
                if request.key is not None and not ignores_key:
                    self._keys[name] = request.key, request.applied

    def _read(self, index: int, batch: LogEntry, answers: list[RequestOutcome]) -> None:
        """Check an entry. Deadlines come before the commands of the same entry."""
        self._note_requests(batch)
        now_ms = self.machine.now_ms
        is_late = bool(self.machine.core.turn)
        expired = set() if is_late else self._expire(now_ms)
        closed: set[str] = set()
        tokens: dict[int, object] = {}
        fresh, queued, left, working = self._sort(index, answers)
        opened = {one.session for _, _, one in fresh if isinstance(one, SessionOpened)}
        for request_id, session in working:
            if session not in opened:
                self._renew(index, session, now_ms, request_id)
        for request_id, command, outcome in fresh:
            if isinstance(outcome, LockGranted) and command is not None and command.opens_session:
                self._temporary.add(outcome.session)
            elif isinstance(outcome, SessionOpened):
                tokens[outcome.token] = outcome
                self._renew(
                    index, outcome.session, now_ms, request_id, opened_ttl_ms=outcome.ttl_ms
                )
            elif isinstance(outcome, SessionRenewed):
                self._renew(index, outcome.session, now_ms, request_id)
            elif isinstance(outcome, SessionsRenewed):
                for session, _, _ in outcome.renewed:
                    self._renew(index, session, now_ms, request_id)
            elif isinstance(outcome, SessionClosed):
                if self._leases.pop(outcome.session, None) is None:
                    self._complain(
                        "sessions", f"{outcome.session} was closed at {index}, but was not open"
                    )
                closed.add(outcome.session)
        closed |= self._close_by_force(queued, fresh)
        if is_late:
            expired = self._expire(now_ms, is_late=True)
        ending = frozenset(expired | closed | self._ending.keys())
        entry = Entry(
            index=index,
            now_ms=now_ms,
            now_us=self._now_us(),
            fresh=fresh,
            queued=queued,
            left=left,
            gone=ending - self.machine.sessions.ending.keys(),
            ending=ending,
            expired=frozenset(expired),
            events=self.machine.core.events,
            machine=self.machine,
            complain=self._complain,
            tokens=tokens,
            requests=tuple(dict.fromkeys(answer.request for answer in answers)),
        )
        for checker in (*self.checkers, self.fairness):
            checker.applied(entry)
        self._arrivals = self.machine.core.arrivals
        self._check_tokens(index, tokens)
        self._check_waiters(index)
        self._check_ending(index)
        self._check_sessions(index)
        self._entries += 1
        if self._entries % CHECK_EVERY == 0:
            self._check_holdings(index)
            for checker in self.checkers:
                checker.check(self.machine)
            self._check_accounts(index)

    def _check_accounts(self, index: int) -> None:
        """Check that the running totals of principals are those of their objects."""
        if self._entries % (8 * CHECK_EVERY) or not self.machine.core.accounts.by_principal:
            return
        running, counted = (
            {name: account.total for name, account in machine.core.accounts.by_principal.items()}
            for machine in (self.machine, Machine.load(self.machine.dump()))
        )
        if running != counted:
            self._complain("accounts are exact", f"{running} instead of {counted} at {index}")

    def _close_by_force(self, queued: list[Wait], fresh: list[NewOutcome]) -> set[str]:
        """End and return the sessions that were revoked by force."""
        commands = [one.command for one in queued]
        commands += [one.command for one in fresh if type(one.outcome) is RevokeStatus]
        forced = {one.session for one in commands if isinstance(one, RevokeSession) and one.force}
        return {session for session in forced if self._leases.pop(session, None) is not None}

    def _sort(
        self, index: int, answers: list[RequestOutcome]
    ) -> tuple[list[NewOutcome], list[Wait], list[RequestId], list[tuple[RequestId, str]]]:
        """Return new outcomes without repeats, and started and abandoned waits.

        Also return new requests for tasks with their sessions. Such a request renews the session
        when it arrives, even if it has to wait.
        """
        working: list[tuple[RequestId, str]] = []
        fresh: list[NewOutcome] = []
        queued: list[Wait] = []
        left: list[RequestId] = []
        for answer in answers:
            request, outcome = answer.request, answer.outcome
            if isinstance(outcome, (Void, Withdrawn)):
                if request in self._parked:
                    self._parked.discard(request)
                    left.append(request)
                continue
            if request in self._refused:
                self._complain(
                    "a refusal has no effect",
                    f"{request} was refused with {self._refused[request]!r}, but entry {index} executes it",
                )
            if isinstance(outcome, Queued):
                if request not in self._parked:
                    self._parked.add(request)
                    self._waited.add(request)
                    command = self._commands.get(request)
                    queued.append(Wait(request, command))
                    if isinstance(command, Work) and self._began_to_wait(request):
                        working.append((request, command.session))
                continue
            self._parked.discard(request)
            known = self._answers.get(request)
            if known is not None:
                if known[0] != outcome:
                    self._complain(
                        "exactly once",
                        f"{request} had the outcome {known[0]} at {known[1]}, now {outcome}",
                    )
                continue
            self._answers[request] = (outcome, index)
            self.applied += 1
            if isinstance(outcome, KeyReused | KeysFull | OutcomeDropped):
                # Only this copy is refused. The SDK asks for the outcome of an abandoned request with another body.
                continue
            key, applied = self._keys.get(request, (None, 0))
            first, settled = (None, 0) if key is None else self._by_key.get(key, (None, 0))
            # If the client may know of the refusal, its repeat is a new attempt. Copies that arrive while
            # that waits get its outcome.
            is_new = applied >= settled or request in self._waited
            if first is not None and first.changed_nothing and is_new:
                first = None
            if first is None:
                fresh.append(NewOutcome(request, self._commands.get(request), outcome))
                if isinstance(outcome, Worked) and request not in self._waited:
                    working.append((request, outcome.session))
                if key is not None:
                    self._by_key[key] = outcome, index
            elif not _is_repeat(first, outcome):
                self._complain(
                    "exactly once", f"key {key} had the outcome {first}, now {outcome} at {index}"
                )
        return fresh, queued, left, working

    def _began_to_wait(self, request: RequestId) -> bool:
        """Return whether a request started a new wait in this entry, instead of joining an old one."""
        parked = self.machine.requests.answer(request)
        return not isinstance(parked, StandingRequest) or parked.order > self._arrivals

    def _expire(self, now_ms: int, *, is_late: bool = False) -> set[str]:
        """Expire sessions, and check that none ended early.

        Args:
            is_late: the entry had no steps for all timers, so sessions that are due may still live.
        """
        due = [session for session, lease in self._leases.items() if lease.deadline_ms <= now_ms]
        if is_late:
            due = [session for session in due if self.machine.sessions.get(session) is None]
        for session in due:
            lease = self._leases.pop(session)
            self.expired += 1
            is_trusted = self._trusted.pop(session, None)
            if is_trusted is not None and is_trusted():
                self._complain(
                    "a lease ends before its session",
                    f"{session} with TTL {lease.ttl_ms} ms has ended, but its client still relies on it",
                )
            lived_us = self._now_us() - lease.asked_us
            if lived_us < lease.ttl_ms * 1_000 / (1 + self._drift) - 2_000:
                self._complain(
                    "no session ends early",
                    f"{session} with TTL {lease.ttl_ms} ms ended {lived_us / 1e3:.0f} ms after "
                    "its last accepted renewal was sent",
                )
        return set(due)

    def _renew(
        self,
        index: int,
        session: str,
        now_ms: int,
        request: RequestId,
        *,
        opened_ttl_ms: int | None = None,
    ) -> None:
        if session in self._temporary:
            return
        lease = self._leases.get(session)
        if opened_ttl_ms is not None:
            asked_us = self._asked[request]
            if lease is not None:
                self._complain("sessions", f"{session} opened twice, at {index}")
            self._leases[session] = Lease(
                opened_ttl_ms, now_ms + opened_ttl_ms, asked_us, self._served()
            )
        elif lease is None:
            self._complain("sessions", f"{session} renewed at {index} after its end")
        else:
            lease.deadline_ms = now_ms + lease.ttl_ms
            # For combined keepalives, the time is known when a client gets its reply.
            lease.asked_us = self._asked.get(request, lease.asked_us)
            lease.served = self._served()

    def _check_clock(self, index: int, now_ms: int, sealed_us: int) -> None:
        """Check that cluster time is not faster than true time; otherwise, deadlines would be early."""
        ahead_us = now_ms * 1_000 - sealed_us * (1 + self._drift)
        if ahead_us > self._ahead_us + AHEAD_US:
            self._complain(
                "cluster time is not ahead",
                f"entry {index} was made at {now_ms} ms, {(ahead_us - self._ahead_us) / 1e3:.0f} ms "
                "more than have passed since an earlier one",
            )
        self._ahead_us = min(self._ahead_us, ahead_us)

    def _check_tokens(self, index: int, tokens: dict[int, object]) -> None:
        for token in sorted(tokens):
            if token <= self._token:
                self._complain(
                    "tokens rise", f"token {token} was issued at {index}, after token {self._token}"
                )
            self._token = token

    def _check_waiters(self, index: int) -> None:
        """Check that no waiter leaves a queue without an outcome."""
        self._parked &= self._awaited
        for request in self._parked:
            if not isinstance(self.machine.answer(request), Queued):
                self._complain(
                    "no waiter is lost",
                    f"{request} left its queue at {index} without an outcome",
                )

    def _check_holdings(self, index: int) -> None:
        """Check that the revision of a session changes whenever its grants change."""
        before, self._holdings = self._holdings, {}
        for session in self.machine.sessions:
            revision, held = session.holds_revision, tuple(session.owned.items())
            self._holdings[session.id] = revision, held
            known = before.get(session.id, (revision, held))
            if known[0] == revision and known[1] != held:
                self._complain(
                    "changes are told",
                    f"{session.id} held {known[1]} and holds {held} after {index}, with revision {revision}",
                )

    def _check_ending(self, index: int) -> None:
        """Check that ending sessions are granted nothing, and that an entry with steps left finishes them."""
        before = self._ending
        self._ending = {
            session.id: session.size for session in self.machine.sessions.ending.values()
        }
        self.with_ending += bool(self._ending)
        if not before:
            return
        if before.keys() & self._ending and not self.machine.core.turn:
            self._complain("sessions end in time", f"{before} still end after {index}")
        for event in self.machine.core.events:
            if event.session in before and event.what in {"granted", "reserved"}:
                self._complain("sessions", f"{event} at {index}, but the session is ending")

    def _check_sessions(self, index: int) -> None:
        """Compare the sessions of the state machine with the model."""
        machine = self.machine
        temporary = sum(one.is_temporary for one in machine.sessions if one.id not in self._ending)
        if len(machine.sessions) != len(self._leases) + len(self._ending) + temporary:
            self._complain(
                "sessions",
                f"{len(machine.sessions)} sessions after {index}; expected {sorted(self._leases)}",
            )
