"""Every way to stop, alone and in pairs, for each service and each kind of function.

The laws:

1. While a function runs, its client is open and its grant is not lost, no other client gets its work, or the
   next job of its ordered group.
2. The SDK interrupts a function once, so its clean-up completes.
3. Soon after the function has ended, another client can have the work. A stop counts no failure.
4. The outcome is that of `Case.outcomes`, and a result that the cluster has refused is reported.
5. `run()` and `close()` end, and raise only the errors of their documentation.

`make test` runs a sample, and `make long` the rest. Signals need a process, and are in `test_signals.py`.
"""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from coterie import AsyncClient
from coterie.client.workers import supervisor
from coterie.testing.served_node import ServedNode
from tests.client.workers.stopping import GRACE_S, LIMIT_S, TTL_S, Function, Program, Rival
from tests.polling import until

KINDS = ("worker", "runner", "permanent", "election")
FORMS = ("coroutine", "lambda", "thread", "sync", "to_thread")
# "is slow" and "hangs" outlast every time for which the SDK waits.
ENDINGS = ("reraises", "returns", "reads state", "skips a write", "fails", "is slow", "hangs")
# Each event, and the reason with which it interrupts a function.
EVENTS = {
    "drain": None,
    "stop": "stop",
    "grace": "stop",
    "cancel": "stop",
    "cancel scope": "stop",
    "cancel all": "stop",
    "close": "stop",
    "cancel close": "stop",
    "limit": "limit",
    "revoke": "loss",
    "revoke session": "loss",
    "force": "loss",
    "outage": "loss",
}
CLOSES = {"close", "cancel close", "cancel all"}
# It replaces the SDK's short waits, which could end by themselves on a slow machine.
SHORT_S = 30
SAMPLE_EVERY = 100


class Case(NamedTuple):
    kind: str
    form: str
    ending: str
    events: tuple[str, ...]

    def has(self, *events: str) -> bool:
        return any(each in self.events for each in events)

    @property
    def is_possible(self) -> bool:
        return not (
            (self.kind == "election" and self.has("limit"))
            or (self.kind == "worker" and self.has("revoke", "revoke session"))
            or (self.form == "sync" and any("cancel" in each for each in self.events))
            or CLOSES.intersection(self.events[:-1])
            # Here the program itself would interrupt the clean-up of the coroutine.
            or (self.form in {"coroutine", "lambda"} and self.events[1:] == ("cancel all",))
        )

    @property
    def reason(self) -> str | None:
        reasons = EVENTS | ({"drain": "stop"} if self.kind == "election" else {})
        return next((reasons[each] for each in self.events if reasons[each]), None)

    @property
    def is_lost(self) -> bool:
        return any(EVENTS[each] == "loss" for each in self.events)

    @property
    def has_result(self) -> bool:
        """Whether the return of the function means that its work is done."""
        if self.kind == "election" or self.ending == "fails":
            return False
        has_token = self.form in {"coroutine", "lambda"} and not self.is_lost
        if self.form == "to_thread":
            # The coroutine is cancelled, whatever its thread does.
            return self.reason is None
        is_complete = self.ending == "returns" or (self.ending == "skips a write" and has_token)
        return self.reason is None or (is_complete and self.kind == "worker")

    def outcomes(self, *, is_handed_over: bool) -> set[str]:
        """Return the permitted results of `Rival.outcome`."""
        if self.kind == "election":
            return {"again"}
        if self.has_result and not is_handed_over and not self.has("force"):
            return {"again" if self.kind == "permanent" else "done"}
        if self.is_lost:
            # The cluster decides.
            return {"again", "failed"}
        # All other cases have a stop, which excuses an error even without an interruption.
        return {"failed" if self.reason == "limit" else "again"}


def cases() -> Iterator[Any]:
    """Yield each event with each kind of function, and each pair with each form; the endings take turns."""
    for kind, form, length in itertools.product(KINDS, FORMS, (1, 2)):
        for number, events in enumerate(itertools.product(EVENTS, repeat=length)):
            turn = number + FORMS.index(form) + KINDS.index(kind)
            endings = ENDINGS if length == 1 else [ENDINGS[turn % len(ENDINGS)]]
            for ending in endings:
                if (case := Case(kind, form, ending, events)).is_possible:
                    name = "-".join((kind, form, ending, *events)).replace(" ", "_")
                    is_long = zlib.crc32(name.encode()) % SAMPLE_EVERY
                    yield pytest.param(case, id=name, marks=[pytest.mark.long] if is_long else [])


async def cause(event: str, program: Program, rival: Rival, function: Function) -> None:
    if event in {"drain", "stop", "grace"}:
        await program.stop({"stop": 0, "grace": GRACE_S}.get(event))
    elif event in {"revoke", "force"}:
        await rival.revoke(force=event == "force")
        # A worker notices it at its next renewal.
        await program.pass_time(10, for_leases=True)
    elif event == "revoke session":
        await rival.revoke_session(function.hold.session.id)
        await program.pass_time(10, for_leases=True)
    elif event == "outage":
        # Cluster time stands still without a leader.
        await program.pass_time(TTL_S, for_leases=True)
    elif event == "limit":
        await program.pass_time(LIMIT_S)
    else:
        await getattr(program, event.replace(" ", "_"))()
    if event in {"grace", "close"} and "interrupted" not in function.steps:
        await program.pass_time(GRACE_S)


@pytest.mark.parametrize("case", list(cases()))
async def test_stopping(served: ServedNode, monkeypatch: pytest.MonkeyPatch, case: Case) -> None:
    for name in ("CLEAN_UP_S", "REPORT_S"):
        monkeypatch.setattr(supervisor, name, SHORT_S)
    served.flows = False
    async with AsyncClient(served.endpoint) as client:
        rival, function = Rival(client, case.kind), Function(case.ending)
        await rival.put()
        program = Program(
            served.endpoint, case.kind, case.form, function, has_limit=case.has("limit")
        )
        try:
            await until(lambda: function.steps)
            for count, event in enumerate(case.events, 1):
                await cause(event, program, rival, function)
                if case._replace(events=case.events[:count]).reason:
                    await until(lambda: "interrupted" in function.steps)
            await until(
                lambda: function.hold.state == "lost" or not case.is_lost or case.has(*CLOSES)
            )
            await check_laws(case, served, program, rival, function)
        finally:
            await program.end()


async def check_laws(
    case: Case, served: ServedNode, program: Program, rival: Rival, function: Function
) -> None:
    is_slow = case.ending in {"is slow", "hangs"}
    if is_slow:
        await program.pass_time(GRACE_S + SHORT_S)
        if any(EVENTS[each] in {"stop", "limit"} for each in case.events):
            if not case.has(*CLOSES):
                await program.pass_time(supervisor.BLOCKED_S)
            await until(program.run.done)
    if not case.has("force", *CLOSES):
        served.node.advance(60_000)
        assert await rival.outcome() is None, "law 1"

    is_handed_over = case.ending == "hangs" or (is_slow and case.has(*CLOSES))
    if is_handed_over:
        is_overdue = program.run.done()
        await program.close()
        if not is_overdue:
            await program.pass_time(GRACE_S + SHORT_S)
        await until(program.closed.done)
        served.node.advance(9_000)
        assert case.has("force") or await rival.outcome() is None, "the process has 10 s to end"
    else:
        # Otherwise, it would compete with the rival.
        await program.stop()
    function.may_end.set()
    await until(lambda: "ended" in function.steps)
    interruptions = ["interrupted"] if case.reason else function.steps[1:-1]
    assert function.steps == ["started", *interruptions, "ended"], "law 2"

    await until(program.run.done)
    if not program.run.cancelled() and (error := program.run.exception()):
        if case.kind == "election":
            assert (type(error), case.ending) == (OSError, "fails"), "law 5"
        else:
            assert case.has("limit"), "law 5"
            assert "restart the process" in str(error), "law 5"
    elif case.events == ("limit",):
        assert not is_slow, "a blocked function ends its service"
    await program.until_service_has_ended()

    has_to_expire = case.is_lost and (is_handed_over or case.kind == "worker")
    served.node.advance(TTL_S * 1_000 if has_to_expire else 0)
    # The backoff after a failure, or the rest of the 10 s.
    served.node.advance(2_000)
    assert await rival.outcome() in case.outcomes(is_handed_over=is_handed_over), "laws 3 and 4"
    if case.has_result and case.has("force") and not is_handed_over:
        assert any(program.reports), "law 4"
