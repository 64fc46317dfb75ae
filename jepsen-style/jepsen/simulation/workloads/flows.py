"""Flows: workers that add parts to their jobs, and then finish, fail or forget them, at any depth.

Each part has a unique body. The checker keeps a ledger of the attempts, and judges each start and each end by it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from coterie.api.jobs import (
    CancelJob,
    DeleteJob,
    FailJob,
    JobDeleted,
    JobOptions,
    NewJob,
    PartsPut,
    PutJob,
    PutParts,
    ReleaseJob,
    Reservation,
    Reserved,
    ReserveJobs,
    RetryJobs,
)
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

TUBES = ("flows/albums", "flows/photos")
_TTR_MS = 2_000


class Planned(NamedTuple):
    """A part in the ledger. `token` is that of the attempt that has added it."""

    token: int
    step: int
    always: bool


@dataclass(slots=True)
class Attempt:
    """The parts of an attempt, by their bodies."""

    parts: dict[bytes, Planned] = field(default_factory=dict)
    has_succeeded: bool = False

    def needed_before(self, step: float) -> list[bytes]:
        """Return the parts that must be done before a step. A step with `always` excuses those before it."""
        since = max(
            (one.step for one in self.parts.values() if one.always and one.step <= step), default=0
        )
        return [body for body, one in self.parts.items() if since <= one.step < step]


class FlowChecker(Checker):
    """Check that a step starts once and not early, and that a job is done only after its parts."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._attempts: dict[int, Attempt] = {}
        self._planned: dict[bytes, Planned] = {}
        self._ids: dict[bytes, int] = {}
        self._done: set[int] = set()
        # By job: the attempt whose parts it waits for.
        self._waiting: dict[int, Attempt] = {}

    def applied(self, entry: Entry) -> None:
        """Note the outcomes of an entry, and then follow its events in order."""
        bodies: dict[int, bytes] = {}
        for _, command, outcome in entry.fresh:
            if isinstance(command, PutParts) and isinstance(outcome, PartsPut):
                parts = dict.fromkeys(
                    (one.body for one in command.jobs),
                    Planned(command.token, command.step, command.always),
                )
                self._attempts.setdefault(command.token, Attempt()).parts |= parts
                self._planned |= parts
            elif isinstance(command, DeleteJob) and isinstance(outcome, JobDeleted):
                if attempt := self._attempts.get(command.token or 0):
                    attempt.has_succeeded = True
            elif isinstance(outcome, Reserved):
                bodies |= {one.job: one.body for one in outcome.jobs}
        for event in entry.events:
            if event.kind != "tube" or event.name not in TUBES:
                continue
            id = dict(event.more).get("job", 0)
            if event.what == "put":
                job = entry.machine.jobs.store.jobs.get(id)
                self._started(entry, id, bodies.get(id, b"") if job is None else job.body)
            elif event.what == "reserved":
                self._waiting.pop(id, None)
            elif event.what == "parts_started":
                self._waiting[id] = self._attempts[event.token]
            elif event.what == "deleted" and event.token:
                self._ended(entry, id)

    def _started(self, entry: Entry, id: int, body: bytes) -> None:
        if (part := self._planned.get(body)) is None:
            return
        attempt, where = self._attempts[part.token], f"part {body!r} as job {id} at {entry.index}"
        if not attempt.has_succeeded:
            self.complain("no half-built flow", f"{where}: its attempt has not succeeded")
        if self._ids.setdefault(body, id) != id:
            self.complain("a step starts once", f"{where}: it has started as job {self._ids[body]}")
        if missing := self._not_done(attempt.needed_before(part.step)):
            self.complain("no step early", f"{where}: {missing} are not done")
        self.count("parts started")

    def _ended(self, entry: Entry, id: int) -> None:
        self._done.add(id)
        if (attempt := self._waiting.pop(id, None)) is not None:
            if missing := self._not_done(attempt.needed_before(float("inf"))):
                self.complain(
                    "no step early", f"job {id} is done at {entry.index}, but {missing} are not"
                )
            self.count("flows done")

    def _not_done(self, bodies: list[bytes]) -> list[bytes]:
        return [body for body in bodies if self._ids.get(body) not in self._done]


def turn(client: Client, session: Session) -> Part:
    """Put a flow, retry the failed jobs of a tube, or work on some jobs."""
    rng = client.rng
    draw = rng.random()
    if draw < 0.06:
        yield from client.call(PutJob(TUBES[0], b"flow", ttr_ms=_TTR_MS))
    elif draw < 0.12:
        yield from client.call(RetryJobs(rng.choice(TUBES), "failed"))
    else:
        reserve = ReserveJobs(TUBES, rng.choice((session.id, None)), 3, rng.choice((0, 300)))
        reserved = yield from client.call(reserve)
        session.note(reserved)
        for job in reserved.jobs if isinstance(reserved, Reserved) else ():
            yield from _work(client, job)


def _work(client: Client, job: Reservation) -> Part:
    """Perhaps add parts, and end the attempt in any way, or not at all."""
    rng, is_complete = client.rng, True
    for step in range(rng.randint(1, 3) if job.body == b"flow" or rng.random() < 0.08 else 0):
        parts = tuple(
            NewJob(0, b"%d/%d/%d" % (job.token, step, at)) for at in range(rng.randint(1, 3))
        )
        options, always = (JobOptions(ttr_ms=_TTR_MS),), step > 0 and rng.random() < 0.15
        command = PutParts(rng.choice(TUBES), job.job, job.token, step, always, options, parts)
        is_complete &= isinstance((yield from client.call(command)), PartsPut)
    yield Pause(1 + int(rng.expovariate(1 / (20 * MS))))
    draw = rng.random()
    if draw < 0.05 or not is_complete:
        yield from client.call(ReleaseJob(job.job, job.token))
    elif draw < 0.1:
        yield from client.call(FailJob(job.job, job.token))
    elif draw < 0.97:
        yield from client.call(DeleteJob(job.job, job.token))
    if draw > 0.95:
        yield from client.call(CancelJob(job.job, job.tube, running=True))


WORKLOAD = Workload("flows", checker=FlowChecker, turn=turn)
