"""Random commands on jobs with parts: against a plain model, and while work is late, against a ledger."""

from __future__ import annotations

from random import Random

import msgspec
import pytest

from coterie.api.failures import Failure
from coterie.api.jobs import (
    STATES,
    CancelJob,
    DeleteJob,
    FailJob,
    JobDeleted,
    JobOptions,
    NewJob,
    OneReserved,
    PartsPut,
    PurgeTube,
    PutJob,
    PutParts,
    ReleaseJob,
    ReserveJob,
    ReserveJobs,
    Retry,
    RetryJobs,
    SetTube,
)
from coterie.machine import invariants
from coterie.machine.machine import Machine
from coterie.machine.primitives.jobs.flows import Flow
from coterie.machine.primitives.jobs.parts import Parts
from coterie.machine.primitives.jobs.table import JobTable
from tests.machine.drive import Drive, set_steps
from tests.machine.primitives.flow_model import Plain
from tests.walks import mostly_long, scaled, walk_rng

ERROR = Failure("Error")


class Walk:
    """Sends random commands to a machine, and to a twin that is often loaded from a snapshot."""

    def __init__(self, random: Random, is_exact: bool) -> None:
        self.random, self.is_exact = random, is_exact
        self.seen: set[str] = set()
        self.ids: dict[bytes, int] = {}
        self.drive, self.twin = Drive(), Drive()
        self.store = self.drive.machine.jobs.store
        self.all: dict[bytes, Plain] = {}
        self.tokens: dict[int, int] = {}
        self.done: set[bytes] = set()
        # For each part: the token that has added it, and the parts that must be done before it.
        self.needs: dict[bytes, tuple[int, list[bytes]]] = {}
        self.attempts: dict[int, list[Plain]] = {}
        self.succeeded: set[int] = set()

    def send(self, command, later_ms=0):
        now_ms = self.drive.machine.now_ms + later_ms
        self.drive.ask(command, now_ms=now_ms), self.twin.ask(command, now_ms=now_ms)
        seq = self.drive.seqs["n1", 1]
        while self.drive.resolved(seq=seq) is None or (
            self.is_exact and self.drive.machine.is_behind
        ):
            self.drive.at(now_ms), self.twin.at(now_ms)
        self.drive.machine.requests.origins["n1"].by_seq, outcome = {}, self.drive.resolved(seq=seq)
        self.twin.machine.requests.origins["n1"].by_seq = {}
        assert self.drive.machine.digest == self.twin.machine.digest
        for job in self.store.jobs.values():
            token, before = self.needs.get(job.body, (0, []))
            assert not token or token in self.succeeded, (
                "a part of an attempt that has not succeeded"
            )
            assert all(map(self.is_done, before)), "a step has started early"
            assert self.ids.setdefault(job.body, job.id) == job.id, "a part has started twice"
        return outcome

    def is_done(self, name: bytes) -> bool:
        return name in self.done and all(job.body != name for job in self.store.jobs.values())

    def new(self, **fields) -> Plain:
        job = Plain(b"%d" % len(self.all), self.seen, **fields)
        self.all[job.name] = job
        return job

    def act(self) -> None:
        random, jobs = self.random, [*self.store.jobs.values()]
        if not jobs or (len(jobs) < 6 and random.random() < 0.2):
            key, group = (None if self.is_exact else random.choice([None, "a", "b"]) for _ in "kg")
            new = self.new()
            put = PutJob("a", new.name, key=key, group=group, retry=Retry(0), replace=key and True)
            self.send(put)
            return
        job = random.choice(jobs)
        plain, id, state, token = (
            self.all[job.body],
            job.id,
            STATES[job.state],
            self.tokens.get(job.id),
        )
        has_worker = job.reservation is not None and job.reservation.token == token
        luck = random.random()
        if luck < 0.02:
            self.send(CancelJob(id, running=True))
            plain.cancel()
        elif luck < 0.03:
            self.send(PurgeTube(job.tube.name, ids=(id,)))
            plain.end("cancelled")
        elif luck < 0.04 and state != "failed":
            self.send(FailJob(id, 0, force=True))
            plain.attempt_ends("failed")
        elif luck < 0.05:
            running = [one for one in self.all.values() if one.state == "running"]
            self.send(None, later_ms=61_000)
            for one in running:
                one.attempt_ends("ready")
        elif luck < 0.07 and token and not has_worker:
            stale = job.reservation.token if job.reservation and luck < 0.06 else token
            part = PutParts("a", id, stale, 0, False, (JobOptions(),), (NewJob(0, b"stale"),))
            assert not isinstance(self.send(part), PartsPut)
            assert not isinstance(self.send(DeleteJob(id, stale)), JobDeleted)
        elif state == "ready" or (state == "failed" and luck < 0.1):
            if isinstance(outcome := self.send(ReserveJob(id)), OneReserved):
                self.tokens[id] = outcome.reservation.token
                plain.drop_parts()
                plain.state = "running"
                plain.advance_parent()
        elif state == "failed" and luck < 0.5:
            self.send(RetryJobs(job.tube.name, ids=(id,)))
            plain.retry()
        elif has_worker and luck < (0.6 if len(jobs) < 6 or plain.parts else 0.15):
            self.add_parts(plain, id, token)
        elif has_worker and luck > 0.85:
            self.send(
                FailJob(id, token)
                if luck > 0.92
                else ReleaseJob(id, token, delay_ms=0, error=ERROR)
            )
            plain.attempt_ends("failed" if luck > 0.92 else "ready")
        elif has_worker:
            self.delete(plain, id, token)

    def add_parts(self, plain: Plain, id: int, token: int) -> None:
        random = self.random
        step, always = random.randrange(3), random.random() < 0.15
        parts = [
            self.new(state="stored", parent=plain, step=step, always=always)
            for _ in range(random.randint(1, 3))
        ]
        options = JobOptions(
            retry=Retry(0), group=None if self.is_exact else random.choice([None, None, "a", "b"])
        )
        jobs = tuple(NewJob(0, part.name) for part in parts)
        if isinstance(
            self.send(PutParts(random.choice("ab"), id, token, step, always, (options,), jobs)),
            PartsPut,
        ):
            plain.parts = sorted(plain.parts + parts, key=lambda part: (part.step, not part.always))
            added = self.attempts[token] = self.attempts.get(token, []) + parts
            for part in added:
                rescue = max((p.step for p in added if p.always and p.step <= part.step), default=0)
                self.needs[part.name] = (
                    token,
                    [p.name for p in added if rescue <= p.step < part.step],
                )

    def delete(self, plain: Plain, id: int, token: int) -> None:
        self.succeeded.add(token)
        self.done.add(plain.name)
        if not isinstance(self.send(DeleteJob(id, token, plain.name)), JobDeleted):
            assert not self.is_exact  # A late timer has ended the attempt.
            self.succeeded.remove(token)
            self.done.remove(plain.name)
        elif plain.parts:
            plain.state = "waiting"
            plain.advance()
        else:
            plain.results = [plain.name]
            plain.end("done")

    def compare(self) -> None:
        views = [self.drive.machine.jobs.views.job(id, 0) for id in self.store.jobs]
        shown = {"running": "reserved", "waiting": "reserved", "ready": "ready", "failed": "failed"}
        expected = {name: shown[job.state] for name, job in self.all.items() if job.state in shown}
        assert sorted((view.body, view.state) for view in views) == sorted(expected.items())
        for view in views:
            if (plain := self.all[view.body]).state != "running" and plain.parts:
                parts, counts = plain.passed + plain.parts, plain.counts()
                assert msgspec.structs.astuple(view.parts) == (
                    counts.total(),
                    *map(counts.__getitem__, ("done", "failed", "cancelled")),
                )
                results = [one.result for one in self.store.flows.of_job[view.job].results.values()]
                assert results == [one for part in parts for one in part.results]
            else:
                assert view.parts is None

    def drain(self) -> None:
        """Only work and retry, as workers and an operator would. Nothing may stay."""
        self.send(None, later_ms=61_000)
        for _ in range(5_000):
            if not self.store.jobs and not self.drive.machine.is_behind:
                break
            if not (reserved := self.send(ReserveJobs(("a", "b"))).jobs):
                self.send(RetryJobs("a")), self.send(RetryJobs("b"), later_ms=1_000)
            for one in reserved:
                self.done.add(one.body)
                self.send(DeleteJob(one.job, one.token))
        assert not self.store.jobs, "a job waits for ever"
        flows = self.store.flows
        assert (flows.by_id, flows.of_job, flows.of_part, flows.unpackable) == ({}, {}, {}, 0)
        assert [*self.store.tubes] == ["a"]
        assert not any(
            self.store.core.accounts.by_kind[kind] for kind in ("parts", "jobs", "reservations")
        )


def run(walk: Walk, monkeypatch: pytest.MonkeyPatch) -> None:
    walk.send(SetTube("a", group_limit=1))
    for turn in range(400):
        if walk.is_exact:
            walk.act()
            walk.compare()
        else:
            with monkeypatch.context() as patch:  # The model cannot follow late work.
                for name in ("advance", "cancel", "retry"):
                    patch.setattr(Plain, name, lambda _: None)
                walk.act()
        if turn % 10 == 0:
            rows = [*walk.drive.machine.dump()]
            assert rows == [*walk.twin.machine.dump()]
            walk.twin.machine = Machine.load(msgspec.msgpack.decode(msgspec.msgpack.encode(rows)))
            assert walk.twin.machine.core.accounts.by_kind == walk.store.core.accounts.by_kind
            assert not invariants.summary(walk.twin.machine)
    walk.drain()


@pytest.mark.parametrize("is_exact", [True, False], ids=["model", "late-work"])
@pytest.mark.parametrize("number", mostly_long(range(scaled(16))))
def test_random_flows(seed, number, is_exact, monkeypatch):
    set_steps(monkeypatch, (1, 40, 5_000)[number % 3])
    if number % 2:
        monkeypatch.setattr(JobTable, "_has_room", lambda *_: False)
    run(Walk(walk_rng(seed, number), is_exact), monkeypatch)


@pytest.mark.long
def test_the_walks_reach_each_rule(seed, monkeypatch):
    walks = [Walk(walk_rng(seed, number), is_exact=True) for number in range(30)]
    for walk in walks:
        run(walk, monkeypatch)
    assert set().union(*(walk.seen for walk in walks)) == {
        "done", "nested done", "always", "failed by a part", "continued by a part", "cancelled by a part",
    }  # fmt: skip


def start_early(monkeypatch):
    """The next step does not wait for the last part."""
    monkeypatch.setattr(
        Flow, "is_busy", property(lambda flow: flow.failed + bool(flow.batches) < flow.parts.size)
    )


def start_twice(monkeypatch):
    """The first part of each request starts a second time."""
    real = Parts._start_part

    def start_part(self, flow, batch):
        if batch.started == 0 and len(batch.jobs) > 1:
            real(self, flow, batch)
            batch.started = 0
        real(self, flow, batch)

    monkeypatch.setattr(Parts, "_start_part", start_part)


@pytest.mark.parametrize(
    ("plant", "message"), [(start_early, "started early"), (start_twice, "started twice")]
)
def test_the_ledger_finds_a_planted_bug(seed, plant, message, monkeypatch):
    plant(monkeypatch)
    walks = (Walk(walk_rng(seed, number), is_exact=True) for number in range(50))
    with pytest.raises(AssertionError, match=message):  # noqa: PT012 - any of the walks
        for walk in walks:
            for _ in range(200):
                walk.act()
