"""Whether a tube is *failing*, which causes a warning and an alert.

The rule counts attempts, not minutes. Backoffs grow to an hour, so a tube whose jobs all fail soon has no attempt in
most minutes. The outcomes are part of the state, so all nodes agree, also after a restart.
"""

from __future__ import annotations

from typing import Final

import msgspec

ATTEMPTS_KEPT: Final = 32

FAILURES_MIN: Final = 8
"""Fewer failed attempts are not enough to judge a new tube."""

REPEATED_FAILURES: Final = 5
REPEATING_JOBS_MIN: Final = 10
"""If this many jobs have each failed that often, one kind of job is broken, even if most attempts succeed."""


class Health(msgspec.Struct, gc=False):
    """The recent failures of one tube.

    Attributes:
        outcomes: a leading 1, and then a bit for each of the last attempts, which is 1 if it has failed.
        affected: number of jobs that need another attempt after a failure.
        repeating: number of those that have failed at least REPEATED_FAILURES times.
        suspected: number of those that are suspects, which have their own warning.
    """

    outcomes: int = 1
    affected: int = 0
    repeating: int = 0
    suspected: int = 0

    def count_attempt(self, *, has_failed: bool, successes_before: int = 0) -> None:
        """Add the outcome of an attempt, and forget the oldest one."""
        outcomes, full = self.outcomes << 1 + successes_before | has_failed, 1 << ATTEMPTS_KEPT
        self.outcomes = outcomes if outcomes < full else full | outcomes % full

    def count_job(self, failures: int, sign: int, *, is_suspect: bool) -> None:
        """Add (1) or remove (-1) a job that has failed this often, and is not given up."""
        self.affected += sign * (failures > 0)
        self.repeating += sign * (failures >= REPEATED_FAILURES)
        self.suspected += sign * is_suspect

    @property
    def is_failing(self) -> bool:
        """Whether most recent attempts have failed and several jobs are affected, or many jobs keep failing."""
        attempts, failed = self.outcomes.bit_length() - 1, self.outcomes.bit_count() - 1
        mostly_fails = failed >= FAILURES_MIN and 2 * failed > attempts
        return (mostly_fails and self.affected > 1) or self.repeating >= REPEATING_JOBS_MIN
