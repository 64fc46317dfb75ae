"""Run one scenario. Its script causes the incident, and plays an operator who only follows the advice of Coterie."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import shlex
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from jepsen.checkers.replicas import Replicas
from jepsen.checkers.uses import OneHolder
from jepsen.drills.application import Application
from jepsen.drills.checks import NOTICE_S_MAX, RECOVERY_S_MAX, Record, Usage
from jepsen.drills.monitoring import Monitor
from jepsen.drills.sites import RealSite, Site, real_site, virtual_site
from jepsen.testbed import Testbed
from jepsen.verdicts import Checker

_AFTER_S: Final = 2 * RECOVERY_S_MAX + 15
"""The least time after the cause: a schedule has this long to show that it has recovered."""

_ALERTS_END_S: Final = 90


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """One row of the table.

    Attributes:
        script: causes the incident, and ends it. Its docstring describes the incident.
        prepare: runs before the application starts.
        virtual_nodes: number of nodes in this process, with skipped time; 0 for real processes.
        real_nodes: number of these processes.
        period_s: see `Application`; by default 5 s with skipped time, and else 0.5 s.
        affected: the kinds of work that depend on the broken part. They must recover, but may stop.
        may_lose: the kinds of work that may lose a lease.
        may_warn: warnings that are right, but need not appear.
        exemptions: the reasons why checks do not apply, by check.
        drains_within_s: time limit for the backlog and the warnings to end.
        is_heavy: it needs the whole machine.
        machines: number of client machines that have their own links to the nodes.
        minutes: the length of a script that can have any length.
    """

    script: Callable[[Drill], Awaitable[None]]
    prepare: Callable[[Site], Awaitable[None]] | None = None
    virtual_nodes: int = 0
    real_nodes: int = 3
    period_s: float | None = None
    affected: tuple[str, ...] = ()
    may_lose: tuple[str, ...] = ()
    may_warn: tuple[str, ...] = ()
    exemptions: Mapping[str, str] = field(default_factory=dict)
    settings: Mapping[str, object] = field(default_factory=dict)
    drains_within_s: float = 300
    has_disk_faults: bool = False
    is_heavy: bool = False
    machines: int = 0
    minutes: float = 0

    @property
    def name(self) -> str:
        """The name on the command line."""
        return self.script.__name__.replace("_", "-")

    @property
    def incident(self) -> str:
        """The description in reports."""
        return (self.script.__doc__ or "").splitlines()[0].removesuffix(".")


class Drill:
    """The tools of a script. See `Record` and `Scenario` for the attributes."""

    def __init__(self, site: Site, app: Application, minutes: float = 0) -> None:
        self.site = site
        self.app = app
        self.minutes = minutes
        self.monitor = Monitor(site, app)
        self.began = self.ended = 0.0
        self.expected: list[str] = []
        self.transcript: list[str] = []
        self.figures: list[str] = []
        self.usage: Usage = {}
        self.faults: defaultdict[str, list[str]] = defaultdict(list)

    @property
    def bed(self) -> Testbed:
        """The testbed, in a scenario with real processes."""
        assert isinstance(self.site, RealSite)
        return self.site.bed

    @contextlib.asynccontextmanager
    async def cause(self, *, minutes: float = 0) -> AsyncIterator[None]:
        """Mark the time of the cause. The block lasts at least as long as given."""
        self.began = self.app.now()
        yield
        await self.until_minute(minutes)
        self.ended = self.app.now()

    async def until_minute(self, minutes: float) -> None:
        """Wait until the cause is this old."""
        await asyncio.sleep(self.began + 60 * minutes - self.app.now())

    async def until(self, condition: Callable[[], object], within_s: float) -> None:
        """Wait for a condition. A timeout raises no error; the checks judge the result."""
        deadline = self.app.now() + within_s
        while not condition() and self.app.now() < deadline:  # noqa: ASYNC110 - any condition
            await asyncio.sleep(1)

    def require_no_failed_calls(self) -> None:
        """Fail the check "contains" if a call of the application has failed."""
        self.require("contains", not self.app.errors, f"calls have failed: {dict(self.app.errors)}")

    def require(self, check: str, condition: object, otherwise: str) -> None:
        """Let a check fail unless a condition is true."""
        if not condition:
            self.faults[check].append(otherwise)

    async def notice(self, warning: str, *words: str) -> str:
        """Wait for a warning in the overview, such as `tube_behind mail`; then continue as `diagnose`."""
        self.expected.append(warning)
        left_s = self.began + NOTICE_S_MAX - self.app.now()
        await self.until(lambda: warning in self.monitor.samples[-1].warnings, left_s)
        return await self.diagnose(*words)

    async def diagnose(self, subject: str, *words: str) -> str:
        """Return the advice of `coterie doctor` on a subject, which must have the words. `status` must show the subject too."""
        status = await self.site.coterie("status", may_fail=True)
        self.require("says why", subject in status, f"status does not show {subject}: {status}")
        findings = json.loads(await self.site.coterie("doctor", "-o", "json", may_fail=True))[
            "findings"
        ]
        texts = [f"{one['found']}\n  → {one['hint']}" for one in findings if one["state"] != "ok"]
        advice = next(
            (text for text in texts if all(word in text for word in (subject, *words))), ""
        )
        self.require("says why", advice, f"doctor does not show {subject} with {words}: {texts}")
        self.transcript.append(f"! {advice}")
        return advice

    async def follow(self, advice: str, verb: str, *options: str) -> str:
        """Run the command of an advice that begins with a verb, such as `jobs retry`, and return its output."""
        try:
            found = re.search(f"`coterie ({verb} [^`]*)`", advice)
            assert found, f"the advice has no command {verb}"
            self.transcript.append(f"$ coterie {found[1]}")
            return await self.site.coterie(*shlex.split(found[1]), *options)
        except AssertionError as error:
            self.faults["says why"].append(str(error))
            return ""

    def is_calm(self) -> bool:
        """Return whether the backlog has drained, and the alerts have had the time to end."""
        since = self.app.now() - _ALERTS_END_S
        has_warned = any(one.warnings for one in self.monitor.samples[-10:] if one.at > since)
        return not has_warned and not self.app.unfinished(since)


async def run(scenario: Scenario, folder: Path) -> Record:
    """Run a scenario in a process of its own; with virtual nodes, in a `SkippingLoop`."""
    is_virtual = scenario.virtual_nodes > 0
    async with (
        virtual_site(scenario.virtual_nodes, scenario.settings)
        if is_virtual
        else real_site(
            folder,
            scenario.settings,
            has_disk_faults=scenario.has_disk_faults,
            nodes=scenario.real_nodes,
            slots=scenario.machines,
        )
    ) as site:
        asyncio.get_running_loop().set_exception_handler(
            lambda _, error: site.complaints.append(str(error))
        )
        if scenario.prepare:
            await scenario.prepare(site)
        app = Application(site, scenario.period_s or (5 if is_virtual else 0.5))
        drill = Drill(site, app, scenario.minutes)
        try:
            await app.start()
            app.spawn(drill.monitor.run())
            await asyncio.sleep(300 if is_virtual else 30)
            await scenario.script(drill)
            await asyncio.sleep(drill.ended + (600 if is_virtual else _AFTER_S) - app.now())
            await drill.until(drill.is_calm, scenario.drains_within_s)
            length, lost = app.now(), [*app.lost]
            left = app.unfinished(length - _ALERTS_END_S)
            drill.require(
                "recovers", not left, f"{len(left)} acknowledged jobs were not done: {left[:5]}"
            )
        finally:
            await app.stop()
    drill.monitor.evaluate_alerts(folder)
    checkers: list[Checker] = [OneHolder(), Replicas()] if len(site.names) > 1 else [OneHolder()]
    verdicts = [checker.check(app.recorder.lines) for checker in checkers]
    drill.faults["safe"] += [
        *(one.summary for one in verdicts if not one.passed),
        *app.violations,
        *site.complaints,
    ]
    return Record(
        name=scenario.name,
        incident=scenario.incident,
        affected=scenario.affected,
        may_lose=scenario.may_lose,
        may_warn=scenario.may_warn,
        exemptions=dict(scenario.exemptions),
        began=drill.began,
        ended=drill.ended,
        drained=app.drained,
        length=length,
        periods_s=app.periods_s,
        finished={
            kind: [at for at in times if at < length] for kind, times in app.finished.items()
        },
        lost=lost,
        errors=dict(app.errors),
        samples=drill.monitor.samples,
        expected=drill.expected,
        transcript=drill.transcript,
        faults=dict(drill.faults),
        figures=drill.figures,
        usage=drill.usage,
    )
