"""The cluster time, which only the leader advances, and the wall time on which the nodes agree.

Cluster time is stored in the log. It follows the leader's monotonic clock, starting from the last
applied entry, and stands still while there is no leader. Elections and changes of a wall clock
therefore never expire a session early.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping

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
    """The wall time on which the nodes agree: this node's own, unless it is far from the median of all clocks.

    While a voter is absent, the median may be in doubt. Suppose that two of three nodes are left, and their clocks
    differ. Then the clock counts that continues the time on which all three had agreed. If neither does, the earlier
    one counts, because a job that has run early cannot be undone. A leader that has started meanwhile does not know
    that time, and takes the clock that is closer to the time of its log. Followers take the choice of the leader.

    A clock is stored as its *offset* from this node's monotonic clock, in ms, which changes only if that clock is set.

    Args:
        wall_ms: returns this node's wall clock in ms since 1970.
        clock: returns monotonic time in seconds.
    """

    def __init__(self, wall_ms: Callable[[], int], clock: Callable[[], float]) -> None:
        self._wall_ms = wall_ms
        self._clock = clock
        self._other_voters: frozenset[str] = frozenset()
        # The latest offsets of each connected peer.
        self._seen: dict[str, deque[int]] = {}
        # None until the clocks of a majority were known.
        self._agreed: int | None = None
        # Since its start, this node has only seen clocks that differ, and no choice of a leader.
        self._is_guess = True

    def follow(self, other_voters: Iterable[str]) -> None:
        """Set the nodes that count even while they are absent. A learner counts only while it is connected."""
        self._other_voters = frozenset(other_voters)

    def note(self, peer: str, peer_ms: int, agreed_ms: int = 0) -> None:
        """Store the wall clock reported by a peer; 0 means that its version does not report it.

        Args:
            agreed_ms: the `now_ms` of that peer, if it is the leader.
        """
        if peer_ms:
            steady_ms = self._steady_ms()
            if agreed_ms:
                self._agreed, self._is_guess = agreed_ms - steady_ms, False
            offset = peer_ms - steady_ms
            seen = self._seen.setdefault(peer, deque(maxlen=_REPORTS_KEPT))
            if seen and offset < max(seen) - SKEW_MS_MAX:
                seen.clear()  # The clock was set back. A report that is so late does not get here.
            seen.append(offset)
            self._agree(self._wall_ms() - steady_ms)

    def lead(self, logged_ms: int) -> None:
        """Make the choice of a new leader, given the wall time of the last entry.

        A clock that is ahead is always further from that time than the right one. So is a clock that is far behind.
        """
        steady_ms = self._steady_ms()
        if self._is_guess and (possible := self._possible(self._wall_ms() - steady_ms)):
            self._agreed = min(possible, key=lambda one: abs(steady_ms + one - logged_ms))
            self._is_guess = False

    def keep_only(self, present: Container[str]) -> None:
        """Remove the wall clocks of all other peers."""
        self._seen = {peer: seen for peer, seen in self._seen.items() if peer in present}

    def skews_ms(self) -> Mapping[str, int]:
        """Return by peer how far its clock is ahead of this node's."""
        ours = self._wall_ms() - self._steady_ms()
        return {peer: max(seen) - ours for peer, seen in self._seen.items()}

    def now_ms(self) -> int:
        """Return the agreed time in ms since 1970."""
        ours_ms, steady_ms = self._wall_ms(), self._steady_ms()
        ours = ours_ms - steady_ms
        if self._agreed is None or abs(ours - self._agreed) > SKEW_MS_MAX:
            self._agree(ours)
            if self._agreed is not None and abs(ours - self._agreed) > SKEW_MS_MAX:
                return steady_ms + self._agreed
        return ours_ms

    def _agree(self, ours: int) -> None:
        """Choose one of the known clocks. Without those of a majority, the previous choice stays."""
        if not (possible := self._possible(ours)):
            return
        self._is_guess &= possible[-1] - possible[0] > SKEW_MS_MAX
        if (before := self._agreed) is not None:
            close = [one for one in possible if abs(one - before) <= SKEW_MS_MAX]
            # The closest one, so that a clock which drifts does not take the time with it.
            possible = sorted(close, key=lambda one: abs(one - before)) or possible
        self._agreed = possible[0]

    def _possible(self, ours: int) -> list[int]:
        """Return the known clocks, earliest first, that would be the median for some clocks of the absent voters."""
        clocks = sorted([ours, *map(max, self._seen.values())])
        majority = (1 + len(self._other_voters | self._seen.keys())) // 2 + 1
        return clocks[-majority:majority] if len(clocks) >= majority else []

    def _steady_ms(self) -> int:
        return int(self._clock() * 1000)
