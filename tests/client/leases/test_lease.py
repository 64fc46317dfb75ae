"""The time of a lease."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.client.leases.lease import Lease, Renewal


def opened(ttl_ms: int = 10_000) -> Lease:
    """A lease whose session was opened by a request sent at 1,000."""
    return Lease(ttl_ms, sent_ms=1_000)


def test_a_lease_counts_from_the_sending_of_the_request() -> None:
    """The grace time and the loss come before its end."""
    lease = opened()
    assert (lease.ends_ms, lease.lost_at_ms, lease.grace_at_ms) == (11_000, 10_000, 9_000)
    assert lease.renew_at_ms == 3_000


def test_a_renewal_extends_the_lease() -> None:
    """It counts from its own sending."""
    lease = opened()
    lease.renewed(Renewal(10_000, 3_000), 3_010)
    assert (lease.ends_ms, lease.renew_at_ms) == (13_000, 5_000)


def test_a_late_response_to_an_older_renewal_does_not_shorten_the_lease() -> None:
    """Responses may arrive out of order."""
    lease = opened()
    lease.renewed(Renewal(10_000, 5_000), 5_010)
    lease.renewed(Renewal(10_000, 3_000), 5_020)
    assert (lease.ends_ms, lease.renew_at_ms) == (15_000, 7_000)


def test_a_response_cannot_extend_the_lease_beyond_the_ttl() -> None:
    """Whatever it promises."""
    assert Lease(10_000, sent_ms=1_000, expires_in_ms=99_000).ends_ms == 11_000


def test_a_failed_renewal_is_repeated_soon() -> None:
    """It changes nothing else."""
    lease = opened()
    lease.renewal_failed(4_000)
    assert (lease.renew_at_ms, lease.ends_ms) == (4_250, 11_000)


@pytest.mark.parametrize(
    ("now_ms", "state"), [(8_999, "held"), (9_000, "grace"), (9_999, "grace"), (10_000, "lost")]
)
def test_the_state_changes_twice_before_the_end(now_ms: int, state: str) -> None:
    """First work should end, then it must have ended."""
    assert opened().state(now_ms) == state


@given(st.integers(100, 10**9))
def test_three_renewals_fit_before_the_grace_time(ttl_ms: int) -> None:
    """For every TTL."""
    lease = opened(ttl_ms)
    assert 0 < lease.margin_ms * 4 < ttl_ms
    assert 1_000 < lease.grace_at_ms < lease.lost_at_ms < lease.ends_ms
    assert 1_000 + 3 * lease.interval_ms <= lease.grace_at_ms
    # Only a renewal reports the grants that an operator has released.
    assert lease.interval_ms <= 5_000


def test_each_change_is_reported_once() -> None:
    """Held, grace, lost."""
    lease = opened()
    changes = [lease.changed_state(now) for now in (8_999, 9_000, 9_500, 10_000, 10_500, 11_000)]
    assert changes == [None, "grace", None, "lost", None, None]


def test_a_renewal_ends_the_grace_time() -> None:
    """This is reported as well."""
    lease = opened()
    assert lease.changed_state(9_000) == "grace"
    lease.renewed(Renewal(10_000, 8_500), 9_100)
    assert lease.changed_state(9_100) == "held"
    assert lease.next_change_ms(9_100) == 16_500


def test_a_lost_lease_stays_lost() -> None:
    """A renewal that responds too late does not help, nor one that arrives after the loss."""
    late = opened()
    late.renewed(Renewal(10_000, 9_000), 10_000)
    assert late.changed_state(10_000) == "lost"
    late.renewed(Renewal(10_000, 9_000), 9_500)
    assert late.state(9_500) == "lost"
    assert "was not renewed for 9s" in late.why_lost()

    ended = opened()
    ended.lose("the session has ended")
    ended.lose("another reason")
    assert ended.changed_state(1_001) == "lost"
    assert ended.why_lost() == "the session has ended"


def test_a_process_that_was_suspended_during_the_grace_time_gets_only_the_loss() -> None:
    """The state does not depend on timers."""
    lease = opened()
    assert lease.state(60_000) == "lost"
    assert lease.changed_state(60_000) == "lost"
    assert lease.changed_state(60_001) is None


def test_the_next_change_is_known() -> None:
    """Two changes, then the end."""
    lease = opened()
    moments = [lease.next_change_ms(now_ms) for now_ms in (1_000, 9_000, 10_000, 11_000)]
    assert moments == [9_000, 10_000, 11_000, 11_000]


def test_the_newest_renewal_counts_also_if_it_is_shorter() -> None:
    """Another process may have changed the TTL."""
    lease = Lease(60_000, sent_ms=0)
    lease.renewed(Renewal(20_000, 2_000), 2_001)
    lease.renewed(Renewal(60_000, 1_000), 2_002)
    assert lease.ends_ms == 22_000
