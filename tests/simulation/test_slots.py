"""The SDK's keys and retries against a table of slots that is so small that outcomes are dropped."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from coterie.api import limits
from coterie.api.jobs import PutJob
from coterie.client.rpc import operations, retry
from coterie.client.rpc.backoff import Backoff
from coterie.client.rpc.slots import Slots
from coterie.machine.kernel.keys import KeyTable
from jepsen.simulation import sdk
from jepsen.simulation.invariants import Violation
from jepsen.simulation.network import SECOND
from jepsen.zoo.bug import replaced
from tests.replication.group import library_clock
from tests.simulation.test_operators import Site
from tests.simulation.test_scenarios import founded

NODES = "n1", "n2", "n3"


class Program:
    """A client that puts jobs."""

    def __init__(self, site: Site, seed: int = 0) -> None:
        self.site, self.slots, self.rng = site, Slots(), random.Random(seed)
        self.connection = sdk.SdkConnection(site, self.rng, 99, str)
        self.ends: list[retry.Done | retry.Failed] = []

    def start(self, *nodes: str, timeout_ms: int = 1_000, key: str | None = None) -> str | None:
        """Start a put at these nodes, and return its key."""
        request = self.slots.take(operations.put_job("a", body=""), timeout_ms)
        deadline_ms, backoff = self.connection.clock() + timeout_ms, Backoff(50, 500, self.rng)
        call = retry.Call(request, retry.Endpoints(nodes), retry.Policy(), deadline_ms, backoff)

        def on_end(end: retry.Done | retry.Failed) -> None:
            self.slots.free(request)
            self.ends.append(end)

        sdk.Calling(self.connection, call, PutJob("a", b""), key or request.key, on_end).start()
        return request.key

    def end(self) -> int | str:
        """Wait for the end of a put; return its job, or "dropped"."""
        self.site.until(lambda: self.ends)
        if isinstance(end := self.ends.pop(), retry.Done):
            return int(end.response.body["job"])
        assert is_dropped(end), end.error
        return "dropped"


def is_dropped(end: retry.Done | retry.Failed) -> bool:
    return isinstance(end, retry.Failed) and not (end.error.retryable or end.error.definite)


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    """Return a cluster that drops each outcome as soon as it may."""
    monkeypatch.setattr(limits, "KEYS_MEMORY_MAX", 5_000)
    monkeypatch.setattr(sdk, "LOST_SHARE", 0)
    with library_clock():
        yield founded()


def put_past_a_frozen_node(site: Site) -> None:
    """The second node serves the put. The first one sends its copy long after the timeout."""
    program = Program(site)
    site["n2"].pause(3 * SECOND)
    # The node does not learn that the client has left, as behind a proxy.
    with replaced(type(site["n2"]), abandon=lambda *_: None):
        program.start("n2", "n1")
        assert program.end() == 1
    site.run(4)


def test_a_late_copy_has_no_effect(site: Site) -> None:
    put_past_a_frozen_node(site)
    assert len(site.timeline.machine.jobs) == 1


def test_the_checker_finds_a_slot_that_is_dropped_with_its_number(site: Site) -> None:
    planted = replaced(KeyTable, dropped_number=lambda *_: -1)
    with planted, pytest.raises(Violation, match="exactly once"):
        put_past_a_frozen_node(site)


def test_a_paused_client_continues_in_an_idle_cluster(site: Site) -> None:
    """It was paused just before it sent a repeat. Only that call fails, whose time is over."""
    program = Program(site)
    key = program.start("n2")
    assert program.end() == 1
    site.run(3)
    program.start("n3", key=key)
    assert program.end() == "dropped"
    program.start("n3")
    assert program.end() == 2


def test_a_long_call_outlasts_an_outage_and_later_short_calls(site: Site) -> None:
    program = Program(site)
    key = program.start("n1", timeout_ms=30_000)
    assert program.end() == 1
    other = Program(site)
    site.stop("n3")
    other.start("n3", timeout_ms=30_000)
    other.start("n1")
    assert other.end() == 2
    site.run(1.5)
    site.put("n1")
    site.stop("n1", "n2")
    site.run(10)
    site.start(*NODES)
    assert other.end() == 4
    program.start("n2", timeout_ms=5_000, key=key)
    assert program.end() == 1


@pytest.mark.long
def test_random_faults_cause_no_second_effect_and_no_needless_error(
    site: Site, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "KEYS_MEMORY_MAX", 30_000)
    monkeypatch.setattr(sdk, "LOST_SHARE", 0.3)
    monkeypatch.setattr(type(site["n1"]), "abandon", lambda *_: None)
    rng = random.Random(seed)
    programs = [Program(site, seed + number) for number in range(6)]
    for _ in range(300):
        host = site[rng.choice(NODES)]
        if rng.random() < 0.05:
            host.pause(rng.randrange(8 * SECOND))
        elif rng.random() < 0.02:
            host.kill(power=True)
            host.start()
        timeout_ms = rng.choice((1_000, 2_000, 10_000))
        rng.choice(programs).start(*rng.sample(NODES, 3), timeout_ms=timeout_ms)
        site.run(rng.choice((0, 0, 0.1, 1.5)))
    site.run(11)
    assert not any(is_dropped(end) for program in programs for end in program.ends)
    assert any(key.dropped for key in site.timeline.machine.requests.slots.by_name.values())
