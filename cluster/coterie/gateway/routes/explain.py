"""Explanations over HTTP: which sessions block a session, since when, and what would help."""

from __future__ import annotations

from typing import Final

from coterie.api.explain import (
    OPERATIONS,
    BlockerView,
    Deadlock,
    Deadlocks,
    DeadlockStep,
    Explained,
    ExplainedWait,
)
from coterie.api.fifos import NotYourTurn
from coterie.api.jobs import Reserved
from coterie.api.locks import AcquireLock, LockHeld, LocksHeld
from coterie.api.primitives import BLOCKED_BY_ALL
from coterie.api.schema.base import Refusal
from coterie.api.schema.durations import roughly
from coterie.api.semaphores import SemaphoreFull
from coterie.api.tickets import NoTicketFree
from coterie.gateway.credentials.principals import KIND_OF, Principal
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, check_session
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.replies import Problem
from coterie.gateway.replies.derived import problem_of
from coterie.machine.explain import (
    Edge,
    Obstacle,
    WaitCycle,
    WantedObject,
    deadlocks,
    explain,
    want_of,
)
from coterie.machine.kernel.events import path_of

_IN_THE_WAY: Final = (LockHeld, LocksHeld, SemaphoreFull, NoTicketFree, NotYourTurn)
"""Refusals because of holders and waiters."""


def show_deadlocks(context: ReadContext, request: ParsedRequest) -> Deadlocks:
    """Return the deadlocks of all sessions."""
    cycles, is_complete = deadlocks(context.machine.core)
    return Deadlocks([_deadlock(cycle, request.principal) for cycle in cycles], is_complete)


def advice_for(context: ReadContext, session_id: str, kind: str, name: str) -> str | None:
    """Return the sentence that explains why a session waits for an object; None if it is ending."""
    session = context.machine.sessions.get(session_id)
    if session is None:
        return None
    want = want_of(context.machine.core, session, kind, name, context.now_ms)
    return _wanted(want, session_id, context).advice


def show(context: ReadContext, request: ParsedRequest) -> Explained:
    """Return the explanation for a session."""
    session = request.query["session"]
    if session is None:
        raise bad_request("session", "is missing, and required: the id of a session")
    session = check_session(session)
    found = explain(context.machine.core, session, context.now_ms, request.query["want"])
    if found is None:
        raise problem_of(context.machine.sessions.refusal(session))
    return Explained(
        session=session,
        wants=[_wanted(want, session, context) for want in found.wants],
        deadlock=None if found.cycle is None else _deadlock(found.cycle, request.principal),
        looked_at=found.looked_at,
        complete=found.is_complete,
    )


def _wanted(want: WantedObject, session: str, context: ReadContext) -> ExplainedWait:
    shown = [_in_the_way(obstacle, context) for obstacle in want.obstacles]
    holders = [one for one in shown if one.position is None]
    ahead = [one for one in shown if one.position is not None]
    lacking = _lacking(want, context)
    if want.refusal is None:
        when = "now"
    elif lacking is not None:
        when = "later" if lacking.retryable else "never"
    elif not shown:
        # One of several locks may be free.
        when = "now" if want.kind in BLOCKED_BY_ALL else "later"
    elif want.kind in BLOCKED_BY_ALL or not holders:
        when = "all_gone"
    else:
        when = "some_gone"
    advice = _advice(want, holders, ahead, when) if lacking is None else lacking.detail
    if want.kind == "lock" and shown and not want.waits:
        sharing = AcquireLock(session, want.name, shared=True)
        if context.machine.checks[AcquireLock].refusal(sharing) is None:
            advice += "; a shared request is granted now"
    return ExplainedWait(
        want=path_of(want.kind, want.name),
        kind=want.kind,
        name=want.name,
        waits=want.waits,
        holds=want.holds,
        position=want.position,
        waited_ms=want.waited_ms,
        wait_ends_in_ms=want.ends_in_ms,
        holders=holders,
        ahead=ahead,
        shown_all=want.shown_all,
        granted_when=when,
        free_in_ms=want.free_in_ms if holders else None,
        advice=advice,
    )


def _lacking(want: WantedObject, context: ReadContext) -> Problem | None:
    """Return the refusal, unless it is because of holders and waiters."""
    outcome, name = want.refusal, want.name
    if want.kind == "tube":
        tube = context.machine.jobs.views.tube(name, context.now_ms)
        if tube is not None and tube.resumes_in_ms:
            detail = f'tube "{name}" is paused for another {roughly(tube.resumes_in_ms)}'
            return Problem("not_reserved", detail, retryable=True)
        if tube is not None and tube.ready and outcome == Reserved(()):
            detail = (
                f'tube "{name}" has used up its rate for another {roughly(tube.throttled_for_ms)}'
                if tube.throttled_for_ms
                else f'the ready jobs of tube "{name}" wait for other jobs of their groups'
            )
            return Problem("not_reserved", detail, retryable=True)
    if isinstance(outcome, SemaphoreFull) and outcome.limit < outcome.units:
        detail = f'semaphore "{name}" is closed until its limit is raised'
        return Problem("semaphore_full", detail)
    if isinstance(outcome, NoTicketFree) and (
        0 in {outcome.tickets, outcome.matching} or not want.obstacles
    ):
        return problem_of(outcome)
    if not isinstance(outcome, Refusal) or isinstance(outcome, _IN_THE_WAY):
        return None
    return problem_of(outcome)


def _in_the_way(obstacle: Obstacle, context: ReadContext) -> BlockerView:
    blocker = obstacle.blocker
    return BlockerView(
        session=blocker.session,
        token=blocker.token,
        position=blocker.position,
        since_ms_ago=context.machine.core.outages.age_ms(blocker.since_ms, context.now_ms),
        session_expires_in_ms=obstacle.expires_in_ms,
        note=blocker.note,
    )


def _advice(
    want: WantedObject, holders: list[BlockerView], ahead: list[BlockerView], when: str
) -> str:
    """Return a sentence that says what would grant the object."""
    thing = f'{want.kind} "{want.name}"'
    if when == "later":
        return f"nothing blocks {thing}; it is granted as soon as something is available"
    if when == "now":
        if want.waits:
            return f"{thing} is free; it is granted together with the other locks"
        if want.holds:
            return f"the session holds a part of {thing}, and more is available"
        return f"{thing} is available; request it"
    parts = []
    if holders:
        first = holders[0]
        who = "a client without a session" if first.session is None else f"session {first.session}"
        verb = "release it or end" if when == "all_gone" else "release enough of it or end"
        least = "" if want.shown_all or ahead else "at least "
        others = f" and {least}{len(holders) - 1} more" if len(holders) > 1 else ""
        parts.append(f"{who}{others} must {verb}")
    before = len(ahead) if want.shown_all else want.position - 1
    if before:
        parts.append(f"{before} earlier waiter{'s' * (before > 1)} must be served or leave")
    text = f"to get {thing}: {', and '.join(parts)}"
    if want.free_in_ms is not None and holders:
        text += (
            f"; the holders expire in {roughly(want.free_in_ms)} unless their sessions are renewed"
        )
    return text


def _deadlock(circle: WaitCycle, reader: Principal) -> Deadlock:
    if circle.is_likely:
        advice = (
            "these sessions wait for each other: unless another thread of one of them releases "
            "something, one must stop waiting or end; to avoid this, acquire all locks in one step"
        )
    else:
        advice = "these sessions wait for each other, but others may still release the objects"
    return Deadlock(
        likely=circle.is_likely,
        sessions=[edge.session for edge in circle.edges],
        circle=[_step(edge, reader) for edge in circle.edges],
        advice=advice,
    )


def _step(edge: Edge, reader: Principal) -> DeadlockStep:
    name = edge.name if reader.may("read", KIND_OF[edge.kind], edge.name) else "…"
    return DeadlockStep(edge.session, path_of(edge.kind, name), edge.blocked_by)


ROUTES = routes(
    "explain", OPERATIONS, {"GET /v1/explain": show, "GET /v1/deadlocks": show_deadlocks}
)
