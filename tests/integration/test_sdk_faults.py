"""The events that a program observes during each fault, with both clients.

The program is `sdk_witness.py`, and the faults are in `sdk_faults.py`, which also measures times.
These tests only check the order of events.
"""

from __future__ import annotations

import pytest

from tests.integration import sdk_faults
from tests.integration.cluster import Cluster
from tests.integration.sdk_faults import MARGIN_FAULTS, SHELLS, Observations
from tests.walks import scaled

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.parametrize("shell", SHELLS),
]

# Per fault and client. A round has eight locks, but may lose fewer of them.
LOCKS = scaled(4)


def assert_kept(observed: Observations) -> None:
    """Check that no lock was lost, and that the work continued after the fault."""
    assert observed.seen.ended == "given back", observed.seen.output
    assert observed.whole_ms is not None
    whole_ms = observed.whole_ms
    assert [call for call in observed.seen.calls if call[0] >= whole_ms and call[2] == "ok"], (
        observed.seen.calls[-5:]
    )
    assert all(state in {"grace", "held"} for state, _ in observed.states())


def assert_lost(observed: Observations, *states: str) -> None:
    """Check that the lock was lost with these changes of state, and that the scope raised `LockLost`."""
    assert observed.seen.ended == "LockLost"
    assert tuple(state for state, _ in observed.states())[-len(states) :] == states
    lost_ms = observed.seen.states[-1][1]
    assert observed.seen.used_ms <= lost_ms <= observed.seen.ended_ms
    assert "is lost: " in observed.seen.output


async def test_a_killed_leader(cluster: Cluster, shell: str) -> None:
    """One call is slower, and none fails."""
    observed = await sdk_faults.leader_killed(cluster, shell)
    assert_kept(observed)


async def test_a_leadership_transfer(cluster: Cluster, shell: str) -> None:
    """No effect."""
    observed = await sdk_faults.handed_over(cluster, shell)
    assert_kept(observed)


async def test_a_disconnected_client(cluster: Cluster, shell: str) -> None:
    """Grace, then the loss of the lock. Calls end at their deadlines, and only a read can be definite."""
    observed = await sdk_faults.partitioned(cluster, shell)
    assert_lost(observed, "grace", "lost")
    assert set(observed.errors()) <= {
        "indefinite Timeout (timeout)",
        "definite Definite (unreachable)",
    }
    # Writes and reads alternate.
    assert "definite" not in {family for _, _, family, _ in observed.seen.calls[::2]}


async def test_a_paused_client(cluster: Cluster, shell: str) -> None:
    """The loss is reported when the client is resumed, and the token is refused."""
    observed = await sdk_faults.stopped(cluster, shell)
    assert_lost(observed, "lost")
    assert observed.whole_ms is not None
    assert observed.seen.used_ms < observed.whole_ms


async def test_unreachable_endpoints(cluster: Cluster, shell: str) -> None:
    """The first call is slower. Then, the client uses a working node."""
    observed = await sdk_faults.half_dead(cluster, shell)
    assert_kept(observed)


async def test_all_nodes_are_restarted(cluster: Cluster, shell: str) -> None:
    """Within the TTL, no lock is lost. Calls end at their deadlines."""
    observed = await sdk_faults.all_gone_for_short(cluster, shell)
    assert_kept(observed)


async def test_all_nodes_are_down_for_longer_than_the_ttl(cluster: Cluster, shell: str) -> None:
    """The client does not know the cluster time, so it relies on its own clock."""
    observed = await sdk_faults.all_gone_for_long(cluster, shell)
    assert_lost(observed, "grace", "lost")


@pytest.mark.parametrize("fault", MARGIN_FAULTS)
async def test_tokens_are_not_used_after_the_lock_may_have_another_holder(
    cluster: Cluster, shell: str, fault: str
) -> None:
    """The body of an asyncio scope has also stopped by then, except for a step in progress at the
    start of a pause.
    """
    found: list[sdk_faults.Margin] = []
    # A round finds nothing if the machine was too slow for the first renewal.
    while len(found) < LOCKS:
        found += await sdk_faults.margins(cluster, shell, MARGIN_FAULTS[fault])
    print(f"{fault}, {shell}: least margin {min(each.used for each in found)} ms")
    assert [each for each in found if each.used <= 0] == []
    if shell == "asyncio" and fault != "paused":
        assert [each for each in found if each.stepped <= 0] == []
