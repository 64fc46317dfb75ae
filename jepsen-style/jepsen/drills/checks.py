"""Judge the record of a drill: the cluster notices, says why, contains the incident, and recovers.

A failure is *metastable* if it outlasts its cause (Bronson et al., "Metastable Failures in Distributed Systems", HotOS 2021).
The checkers of safety cannot see that.
"""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Iterator
from typing import Final

import msgspec

from coterie.api.conditions import CONDITIONS
from jepsen.drills.application import MAIL
from jepsen.drills.monitoring import Sample

NOTICE_S_MAX: Final = 900
RECOVERY_S_MAX: Final = 60

RATE_MIN: Final = 0.8
RATE_WINDOW_S: Final = 30
"""Work keeps its rate if it has this part of it in each such time. So an election, of a second or two, does not count."""

CHECKS: Final = ("notices", "says why", "contains", "recovers", "safe")

Usage = dict[str, dict[str, list[tuple[float, float]]]]
"""By program and resource, the times and the values of the samples."""


class Record(msgspec.Struct, kw_only=True):
    """The events and measurements of a drill. Times are seconds since its start; see also `Scenario` and `Application`.

    Attributes:
        began, ended: the times of the cause.
        drained: when the last job that had to wait for more than a minute was done.
        expected: the warnings that the operator has waited for, as in `Sample`.
        transcript: the warnings and advice that the operator has read, and the commands that followed.
        faults: failures that were found during the run, by check.
        figures: further measurements, as sentences.
        usage: the resources of the programs, if the script measures them.
    """

    name: str
    incident: str
    affected: tuple[str, ...]
    may_lose: tuple[str, ...]
    may_warn: tuple[str, ...] = ()
    exemptions: dict[str, str]
    began: float
    ended: float
    drained: float
    length: float
    periods_s: dict[str, float]
    finished: dict[str, list[float]]
    lost: list[tuple[float, str]]
    errors: dict[str, int]
    samples: list[Sample]
    expected: list[str]
    transcript: list[str]
    faults: dict[str, list[str]]
    figures: list[str]
    usage: Usage = {}

    def first(self, problem: str) -> float:
        """Return the time from the cause until a warning or an alert appeared; infinite if it did not."""
        seen = (one.at for one in self.samples if problem in one.warnings | one.alerts)
        # An expiry is announced. An earlier warning that has long ended was about something else.
        return next((at for at in seen if at > self.began - 60), math.inf) - self.began

    @property
    def warning_s(self) -> float | None:
        """The time from the cause until all expected warnings have appeared."""
        return max(map(self.first, self.expected), default=None)

    @property
    def alert_s(self) -> float | None:
        """The same for their alerts."""
        return max((self.first(alert_of(warning)) for warning in self.expected), default=None)

    @property
    def recovery_s(self) -> float:
        """The time from the end of the cause until all work has its rate for good."""
        return max(map(self.recovery_of, self.finished))

    @property
    def clear_s(self) -> float:
        """The time from the end of the cause until the backlog, the warnings and the alerts have ended too."""
        seen = [one.at for one in self.samples if one.warnings or one.alerts]
        return max(self.recovery_s, max((self.drained, *seen)) - self.ended)

    def recovery_of(self, kind: str) -> float:
        """Return that time for one kind of work, without the wait for its next piece."""
        slow = [*self.slow_spans(kind)]
        if not slow or slow[-1][1] < self.ended:
            return 0.0
        if slow[-1][1] == self.length:
            return math.inf
        resumed = next(at for at in self.finished[kind] if at > slow[-1][0])
        return max(0.0, resumed - self.ended - self.periods_s[kind])

    def slow_spans(self, kind: str) -> Iterator[tuple[float, float]]:
        """Yield the beginning and the end of each window in which a kind of work was too slow.

        A tube serves its oldest jobs first. So a wait behind a backlog that is shrinking counts only in `clear_s`.
        """
        return (
            span
            for span in self._spans_below_rate(kind)
            if kind not in MAIL or not self._is_draining(*span)
        )

    def _is_draining(self, begin: float, end: float) -> bool:
        done = sum(
            bisect(self.finished[kind], end) - bisect(self.finished[kind], begin) for kind in MAIL
        )
        return RATE_MIN * done > sum((end - begin) / self.periods_s[kind] for kind in MAIL)

    def _spans_below_rate(self, kind: str) -> Iterator[tuple[float, float]]:
        period_s = self.periods_s[kind]
        pieces = math.ceil(RATE_WINDOW_S / period_s)
        times = [period_s, *self.finished[kind], *[self.length] * pieces]
        for begin, end in zip(times, times[pieces:], strict=False):
            if end - begin > pieces * period_s / RATE_MIN:
                yield begin, end


def alert_of(warning: str) -> str:
    """Return the alert that belongs to a warning."""
    reason, space, name = warning.partition(" ")
    return f"Coterie{CONDITIONS[reason].alert}{space}{name}"


def failures(record: Record) -> dict[str, list[str]]:
    """Return the reasons why each check has failed."""
    found = {
        "notices": _notices(record),
        "contains": _contains(record),
        "recovers": _recovers(record),
    }
    return {check: [*found.get(check, ()), *record.faults.get(check, ())] for check in CHECKS}


def _notices(record: Record) -> Iterator[str]:
    for problem in (*record.expected, *map(alert_of, record.expected)):
        if record.first(problem) > NOTICE_S_MAX:
            yield f"no {problem} within 15 minutes"
    last = record.samples[-1]
    yield from (f"{problem} has not ended" for problem in sorted(last.warnings | last.alerts))
    if not record.expected and "notices" not in record.exemptions:
        # While a node restarts, it is right that `coterie status` fails.
        warnings = {
            text
            for one in record.samples
            for text in one.warnings
            if not CONDITIONS[text.split()[0]].degrades
        }
        alerts = {text for one in record.samples for text in one.alerts}
        right = {*record.may_warn, *map(alert_of, record.may_warn)}
        yield from (f"false alarm: {problem}" for problem in sorted((warnings | alerts) - right))


def _contains(record: Record) -> Iterator[str]:
    for kind in record.finished:
        if kind not in record.affected and (slow := [*record.slow_spans(kind)]):
            yield f"{kind}: slow between {slow[0][0]:.0f} and {slow[-1][1]:.0f} s"
        if kind not in record.may_lose and (lost := [at for at, of in record.lost if of == kind]):
            yield f"{kind}: lost a lease at {lost[0]:.0f} s, {len(lost)} in all"


def _recovers(record: Record) -> Iterator[str]:
    for kind in record.finished:
        if (seconds := record.recovery_of(kind)) > RECOVERY_S_MAX:
            yield f"{kind}: " + (
                "still slow at the end" if math.isinf(seconds) else f"slow for {seconds:.0f} s more"
            )
