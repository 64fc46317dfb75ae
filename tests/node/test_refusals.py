"""Each refusal for capacity is a warning at the leader, whichever node has sent it."""

from __future__ import annotations

import ast
import contextlib
from pathlib import Path

import pytest

from coterie import errors, machine
from coterie.api import limits
from coterie.api.batch import Batch
from coterie.api.cluster import LIMITS_REACHED_MAX
from coterie.api.cluster_symptoms import symptoms_of
from coterie.api.jobs import JobOptions, JobPut, JobsPut, NewJob, PutJob, PutJobs
from coterie.api.schema.base import Command, MemoryUsed
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.sessions import OpenSession
from coterie.gateway.routes.cluster import cluster_view
from coterie.machine.machine import Machine
from coterie.node.capacity import MEMORY_MIN
from coterie.node.refusals import CODES, KEPT_S, RecentRefusals
from coterie.shares import EVERYBODY, FairQuota, stranger
from tests.node.nodes import Make, Nodes

PUT = PutJob("mail", b"x")
PUTS = PutJobs("mail", (JobOptions(),), (NewJob(0, b"x"),) * 2)


def problems(nodes: Nodes) -> list[str]:
    nodes.run(1)
    symptoms = symptoms_of(cluster_view(nodes["a"]))
    return [f"{one.reason}: {one.text.partition(', the last')[0]}" for one in symptoms]


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [PUT, Batch((SetSemaphore("s", 1), PUT)), Batch((PUT,), atomic=True), PUTS, Batch((PUTS,))],
)
def test_a_limit_of_the_cluster_is_announced_and_then_reported_for_a_minute(
    make: Make, monkeypatch: pytest.MonkeyPatch, command: Command
) -> None:
    monkeypatch.setattr(limits, "JOBS_MAX", 2)
    nodes = make()
    nodes.elect("a")
    for _ in range(2):
        assert problems(nodes) == []
        nodes.answer(nodes.submit("b", PUT))
    announced = [
        "cluster_almost_full: the cluster has 2 jobs; at its limit of 2, new ones are refused"
    ]
    assert problems(nodes) == announced
    for name in "abc":
        nodes.answer(nodes.submit(name, command))
    assert problems(nodes) == ["cluster_full: the limit of 2 jobs has refused 3 requests"]
    nodes.run(KEPT_S)
    assert problems(nodes) == announced


def test_a_limit_of_an_object_or_a_session_names_it(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WAITERS_PER_LOCK_MAX", 0)
    monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 1)
    nodes = make()
    nodes.elect("a")
    holder, waiter = nodes.session("b"), nodes.session("b", nonce="t")
    nodes.granted("b", holder, "stock")
    nodes.answer(nodes.acquire("b", waiter, "stock", wait_ms=1_000))
    nodes.answer(nodes.acquire("c", holder, "other"))
    assert problems(nodes) == [
        'limit_reached: the limit of 0 waiters of a lock has refused 1 request for lock "stock"',
        f'limit_reached: the limit of 1 objects of a session has refused 1 request for session "{holder}"',
    ]


def test_the_purpose_of_a_primitive_is_not_a_problem(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes.answer(nodes.submit("b", SetSemaphore("s", 1)))
    for nonce in "st":
        session = nodes.session("b", nonce=nonce)
        nodes.answer(nodes.acquire("b", session, "stock"))
        nodes.answer(nodes.submit("b", AcquireSemaphore(session, "s")))
    assert problems(nodes) == []


@pytest.mark.parametrize(("principal", "reason"), [("", "cluster_full"), ("ann", "limit_reached")])
def test_a_full_table_of_slots_is_reported(
    make: Make, monkeypatch: pytest.MonkeyPatch, principal: str, reason: str
) -> None:
    monkeypatch.setattr(limits, "SLOTS_MEMORY_MAX", 5_000)
    nodes = make(memory_max=MEMORY_MIN + 1)
    nodes.elect("a")
    for number in range(10):
        key = f"~{number}x:1 {principal}".strip()
        nodes.answer(nodes.submit("b", PUT, key=key, principal=principal))
    [found] = problems(nodes)
    assert found.startswith(f"{reason}: the limit of slots of clients has refused")


def test_a_refusal_before_the_log_is_reported(make: Make) -> None:
    """The sessions have filled their reserve too, which the used memory does not show."""
    nodes = make(memory_max=90 << 20)
    nodes.elect("a")
    with contextlib.suppress(errors.MemoryFull):
        while True:
            ask = nodes.submit("b", OpenSession("s", 600_000, meta=bytes(16_000)))
            nodes.until(lambda ask=ask: ask.is_over)  # type: ignore[misc]
    assert any("the limit of memory for sessions and locks has" in one for one in problems(nodes))


def test_the_jobs_that_fit_are_stored_and_the_others_are_reported(make: Make) -> None:
    nodes = make(memory_max=90 << 20)
    nodes.elect("a")
    large = PutJobs("mail", PUTS.options, (NewJob(0, bytes(10_000)),) * 100)
    outcomes: list[object] = []
    while MemoryUsed() not in outcomes:
        outcome = nodes.answer(nodes.submit("b", large))
        assert type(outcome) is JobsPut
        outcomes = [*outcome.of_valid_jobs()]
    assert type(outcomes[0]) is JobPut
    assert [(one.what, one.count) for one in nodes["b"].refusals.reached()] == [("memory", 1)]
    assert problems(nodes)[0].startswith("cluster_full: new data is refused")
    # No job of it fits, so it stays out of the log.
    with pytest.raises(errors.MemoryFull, match="mail"):
        nodes.submit("b", large)


def test_strangers_do_not_count_and_objects_cannot_hide_the_cluster() -> None:
    refusals, quota = RecentRefusals("n1", Machine, lambda: 0.0), FairQuota(4)
    refusals.add_quota(quota, stranger("10.0.0.1"), "connections")
    refusals.add_error(errors.RateLimited(""), PUT, "ann")
    refusals.add_error(errors.Overloaded(""), PUT, "ann")
    assert refusals.reached() == ()
    for owner in EVERYBODY, *map(str, range(100)):
        refusals.add_quota(quota, owner, "connections")
    refusals.add_error(errors.DiskFull(""), PUT, "ann")
    kinds = [one.kind for one in refusals.reached()]
    assert kinds == ["cluster", "node", *["principal"] * (LIMITS_REACHED_MAX - 2)]


def test_the_errors_for_capacity() -> None:
    """A new one needs no change of the warnings. But think about its advice, in `cluster_symptoms.py`."""
    assert sorted(CODES) == [
        "disk_full",
        "idempotency_keys_full",
        "memory_full",
        "memory_share_exceeded",
        "queue_full",
        "share_exceeded",
    ]


def test_each_limit_of_the_cluster_is_announced() -> None:
    """A limit of one object says so in its name. Any other one must be in `Machine.limit_uses`, so that it pages."""
    positions, found = {"QueueFull": 0, "full": 0, "too_many": 1}, set()
    for file in Path(machine.__file__).parent.rglob("*.py"):
        for call in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if not isinstance(call, ast.Call):
                continue
            at = positions.get(getattr(call.func, "attr", None) or getattr(call.func, "id", ""))
            if at is not None and isinstance(what := call.args[at], ast.Constant):
                found.add(str(what.value))
    assert {what for what in found if " a " not in what} == Machine().limit_uses().keys()
