"""The cluster time, which only the leader advances, and the wall time on which the nodes agree.

Cluster time is stored in the log. It follows the leader's monotonic clock, starting from the last
applied entry, and stands still while there is no leader. Elections and changes of a wall clock
therefore never expire a session early.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping

from coterie.host.clock import SKEW_MS_MAX

# A slow network delays the reported time, so the earliest of the last reports is the best one.
_REPORTS_KEPT = 8

# A follower extrapolates cluster time for this long after the last message from the leader.
_GUESS_MS_MAX = 1_000


class LeaderClock:
    """Cluster time on a leader. The argument `now` is monotonic time in seconds.

    Args:
        applied_ms: the time of the last applied entry, from which it continues.
    """

    def __init__(self, now: float, applied_ms: int) -> None:
        self._base_ms = applied_ms
        self._base_at = now

    def exclude(self, seconds: float) -> None:
        """Exclude a time in which the leader was stopped, because no session could be renewed."""
        self._base_at += seconds

    def now_ms(self, now: float) -> int:
        """Return cluster time."""
        return self._base_ms + int((now - self._base_at) * 1000)


class FollowerClock:
    """An estimate of cluster time on any other node. The argument `now` is monotonic time in seconds."""

    def __init__(self) -> None:
        self._seen_ms = 0
        self._seen_at = 0.0

    def see(self, now: float, cluster_ms: int) -> None:
        """Note that cluster time has reached `cluster_ms`, from an entry or a message of the
        leader.
        """
        if cluster_ms > self._seen_ms:
            self._seen_ms, self._seen_at = cluster_ms, now

    def guess_ms(self, now: float) -> int:
        """Return the estimated cluster time; only for remaining times in reads."""
        return self._seen_ms + min(int((now - self._seen_at) * 1000), _GUESS_MS_MAX)


class WallClock:
    """The wall clock for schedules: this node's own, unless most other nodes disagree with it.

    Args:
        wall_ms: returns this node's wall clock in ms since 1970.
        clock: returns monotonic time in seconds.
        peers: number of other nodes.
    """

    def __init__(self, wall_ms: Callable[[], int], clock: Callable[[], float], peers: int) -> None:
        self._wall_ms = wall_ms
        self._clock = clock
        self._peers = peers
        # By peer: its wall clock minus this node's monotonic clock, in ms. It does not depend on
        # this node's wall clock.
        self._seen: dict[str, deque[int]] = {}
        # In the same terms: the range in which this node's wall clock is close to those of all peers.
        self._agreed_from = self._agreed_to = 0

    def follow(self, peers: int) -> None:
        """Set the number of other nodes."""
        self._peers = peers

    def note(self, peer: str, peer_ms: int) -> None:
        """Store the wall clock reported by a peer; 0 means that its version does not report it."""
        if peer_ms:
            self._seen.setdefault(peer, deque(maxlen=_REPORTS_KEPT)).append(
                peer_ms - self._steady_ms()
            )
            clocks = list(map(max, self._seen.values()))
            self._agreed_from, self._agreed_to = (
                max(clocks) - SKEW_MS_MAX,
                min(clocks) + SKEW_MS_MAX,
            )

    def forget(self, peer: str) -> None:
        """Remove the wall clock of a disconnected peer."""
        self._seen.pop(peer, None)

    def skews_ms(self) -> Mapping[str, int]:
        """Return by peer how far its clock is ahead of this node's."""
        ours_ms = self._wall_ms() - self._steady_ms()
        return {peer: max(seen) - ours_ms for peer, seen in self._seen.items()}

    def now_ms(self) -> int:
        """Return the median of all wall clocks if this node's is far from it. Unknown clocks count
        as equal to this node's.
        """
        ours_ms = self._wall_ms()
        known = self._seen.values()
        if 2 * len(known) <= self._peers:
            return ours_ms
        steady_ms = self._steady_ms()
        if self._agreed_from <= ours_ms - steady_ms <= self._agreed_to:
            return ours_ms
        skews = [max(seen) + steady_ms - ours_ms for seen in known]
        skews = sorted([*skews, *[0] * (self._peers + 1 - len(skews))])
        median = min(skews[self._peers // 2], skews[(self._peers + 1) // 2], key=abs)
        return ours_ms + (median if abs(median) > SKEW_MS_MAX else 0)

    def _steady_ms(self) -> int:
        return int(self._clock() * 1000)
