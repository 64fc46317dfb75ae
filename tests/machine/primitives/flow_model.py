"""A simple model of jobs with parts: a tree, in which each change takes effect at once."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

ENDED = {"done", "cancelled"}


@dataclass(eq=False)
class Plain:
    """A job. In the state "stored", it is not a job yet; "waiting" is shown as reserved.

    Attributes:
        seen: the rules that the jobs of this walk have reached.
        passed: its parts that an `always` step has left behind.
        below: the counts of its parts after its end.
    """

    name: bytes
    seen: set[str]
    state: str = "ready"
    parent: Plain | None = None
    step: int = 0
    always: bool = False
    stops: bool = False
    parts: list[Plain] = field(default_factory=list)
    passed: list[Plain] = field(default_factory=list)
    results: list[bytes] = field(default_factory=list)
    below: Counter[str] = field(default_factory=Counter)

    def counts(self) -> Counter[str]:
        """Return the numbers of the parts at any depth that have no parts themselves, by state."""
        parts = [] if self.state == "running" else self.passed + self.parts
        own = Counter(part.state for part in parts if not part.counts())
        return sum([part.counts() for part in parts], self.below + own)

    def end(self, state: str) -> None:
        self.drop_parts()
        self.state = state
        self.advance_parent()

    def advance_parent(self) -> None:
        if self.parent:
            self.parent.advance()

    def drop_parts(self) -> None:
        parts, self.parts, self.passed = self.parts, [], []
        for part in parts:
            part.parent = None
        for part in parts:
            part.cancel()

    def cancel(self) -> None:
        if self.state in {"running", "waiting"}:
            self.stops = True
            self.advance()
        elif self.state not in ENDED:
            self.end("cancelled")

    def attempt_ends(self, state: str) -> None:
        self.end("cancelled" if self.stops else state)

    def retry(self) -> None:
        self.state = "waiting" if self.parts else "ready"
        failed = [part for part in self.parts if part.state == "failed"]
        for part in failed:
            part.state = "waiting"  # All at once, so that the first one cannot end the step.
        for part in failed:
            part.retry()
        self.advance()
        self.advance_parent()

    def advance(self) -> None:
        if self.state not in {"waiting", "failed"} or not self.parts:
            return
        states = {part.state for part in self.parts}
        stored = [part for part in self.parts if part.state == "stored"]
        if self.stops:
            self._stop()
        elif states & {"ready", "running", "waiting"}:
            self._become("waiting", "continued by a part")
        elif states & {"failed", "cancelled"}:
            self._after_failure(stored, "cancelled" in states)
        elif stored:
            for part in stored:
                if part.step == stored[0].step:
                    part.state = "ready"
        else:
            self.seen.add("nested done" if self.parent else "done")
            last = [part for part in self.parts if part.step == self.parts[-1].step]
            self.results, self.below = [one for part in last for one in part.results], self.counts()
            self.end("done")

    def _become(self, state: str, rule: str) -> None:
        if self.state != state:
            self.seen.add(rule)
            self.state = state
            self.advance_parent()

    def _stop(self) -> None:
        for part in [*self.parts]:
            if not part.stops and part.state not in ENDED:
                part.cancel()
        if self.state == "waiting" and all(part.state in ENDED for part in self.parts):
            self.below = self.counts()
            self.end("cancelled")

    def _after_failure(self, stored: list[Plain], has_cancelled: bool) -> None:
        if (rescue := min((part.step for part in stored if part.always), default=None)) is not None:
            self.seen.add("always")
            for part in [one for one in self.parts if one.state != "stored" or one.step < rescue]:
                self.parts.remove(part)
                part.parent, part.state = None, part.state.replace("stored", "cancelled")
                copy = Plain(
                    part.name, self.seen, part.state, results=part.results, below=part.counts()
                )
                self.passed.append(copy)
            self.advance()
        elif has_cancelled:
            self.seen.add("cancelled by a part")
            self.state, self.stops = "waiting", True
            self.advance()
        else:
            self._become("failed", "failed by a part")
