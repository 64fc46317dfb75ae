"""K7 for flows: a step starts once and not early, no flow is half built, and each one ends.

It reads the operations of `jobs`, and this one. The body of each part is unique in a history, and no part is cancelled.

| f | key | invoke | ok |
|---|---|---|---|
| `job.parts` | tube | `job`, `token`, `step`, `jobs: [{body}]` | – |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from jepsen.checkers.reading import Call, Violations, calls, counted
from jepsen.history import Line
from jepsen.verdicts import Verdict


class Part(NamedTuple):
    """A part, and the request that has added it."""

    body: str
    step: int
    added: Call


class Flows:
    """K7: the parts of a job run in the order of their steps, each as one job."""

    name = "K7 flows"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made, complaints = (
            [one for one in calls(lines) if one.may_have_happened],
            Violations(self.name),
        )
        # By the token of their attempt.
        parts: defaultdict[int, list[Part]] = defaultdict(list)
        deletes = {one.value["token"]: one for one in made if one.f == "job.delete"}
        # By body: each reservation, with its job and its token.
        starts: defaultdict[str, list[tuple[Call, int, int]]] = defaultdict(list)
        for one in made:
            if one.f == "job.parts":
                step = one.value["step"]
                parts[one.value["token"]] += [
                    Part(job["body"], step, one) for job in one.value["jobs"]
                ]
            for job in one.answer.get("jobs", ()) if one.f == "job.reserve" else ():
                starts[job["body"]].append((one, job["job"], job["token"]))

        def may_be_done(body: str, before_ns: float) -> bool:
            ends = (deletes[token] for _, _, token in starts[body] if token in deletes)
            return any(end.start_ns < before_ns for end in ends)

        for token, all_parts in parts.items():
            for part in all_parts:
                for reserve, job, _ in starts[part.body]:
                    first, first_job, _ = starts[part.body][0]
                    if job != first_job:
                        complaints.add(
                            f"part {part.body} has started as job {first_job} and as job {job}",
                            first,
                            reserve,
                        )
                    if token not in deletes or deletes[token].start_ns > reserve.end_ns:
                        complaints.add(
                            f"part {part.body} has started before its attempt has succeeded",
                            part.added,
                            reserve,
                        )
                    for other in all_parts:
                        if other.step < part.step and not may_be_done(other.body, reserve.end_ns):
                            complaints.add(
                                f"part {part.body} has started before part {other.body} was done",
                                other.added,
                                reserve,
                            )
        puts = [one for one in made if one.f == "job.put" and one.is_ok]
        is_drained = any(one.f == "job.list" and one.is_ok for one in made)
        for put in puts if is_drained else ():
            attempts = (
                parts[token] for _, _, token in starts[put.value["body"]] if token in deletes
            )
            if not any(
                all(may_be_done(one.body, float("inf")) for one in each) for each in attempts
            ):
                complaints.add(f"job {put.answer['job']} has not run all its parts", put)
        return complaints.verdict(counted(len(puts), "acknowledged flow"), seen=len(puts))
