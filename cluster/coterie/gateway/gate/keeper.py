"""Decides whether a visitor may pass a gate.

Anyone on the internet can cause these requests. They use the local state without asking the leader, which is
safe because an admission is never taken back. A visitor causes two log writes: one to join, and one to
confirm the place. The number of such writes in progress is limited.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from coterie.api import limits
from coterie.api.rooms import (
    ACTIVE,
    EXPIRED,
    ConfirmPlace,
    GateView,
    JoinRoom,
    Pass,
    RoomJoined,
    RoomNotFound,
)
from coterie.api.schema.base import Command, Outcome
from coterie.errors import CoterieError, NoLeader
from coterie.gateway.credentials.passes import AdmissionPass, Passes
from coterie.gateway.replies.derived import problem_of
from coterie.machine.primitives.rooms.room import Room
from coterie.node.api import NodeApi
from coterie.node.pending import Reply, RequestAnswered

WRITES_MAX: Final = 256
"""Joins in progress at a node. Confirmations have the same limit, so that joins cannot block them."""

DOWN_MS: Final = 10_000
"""A node whose state is older reports that the cluster is down. An election is much shorter."""

ADDRESSES_MAX: Final = 100_000
REFRESH_MS_MIN: Final = limits.ROOM_ROUND_MS // 2
REFRESH_MS_MAX: Final = 60_000
_MINUTE_MS: Final = 60_000


class Decision(NamedTuple):
    """What happens to a visitor.

    Attributes:
        view: None if the visitor may pass.
        cookie: its new value; None to leave it as it is.
    """

    view: GateView | None
    cookie: str | None = None


_BUSY: Final = Decision(GateView("busy", REFRESH_MS_MIN))


class Gatekeeper:
    """The gates of all rooms at one node.

    Args:
        wall_ms: returns the time in milliseconds since 1970.
        joins_per_minute: for one address and room.
    """

    def __init__(self, node: NodeApi, wall_ms: Callable[[], int], joins_per_minute: int):
        self._node = node
        self._wall_ms = wall_ms
        self._joins_per_minute = joins_per_minute
        self._joining = 0
        self._confirming: set[ConfirmPlace] = set()
        # By room token and address, in the current minute.
        self._joins: Counter[tuple[int, str | bytes]] = Counter()
        self._minute = 0

    def visit(
        self,
        name: str,
        cookies: Iterable[bytes],
        address: str | None,
        owner: str,
        passes: Passes,
        after_join: Callable[[Decision], None],
    ) -> Decision | None:
        """Return the decision about a visitor; None if the visitor joins, and `after_join` gets it.

        Args:
            name: of the room.
            cookies: the values of the visitor's cookies for this room.
            address: of the visitor; None for no limit of joins.
            owner: the principal of the proxy.

        Raises:
            Problem, CoterieError: the room does not exist, or the cluster is down.
        """
        room, wall_ms = self._node.machine.rooms.get(name), self._wall_ms()
        for cookie in cookies:
            claims = passes.read_cookie(cookie, name)
            if claims is None or (room is not None and claims.made < room.token):
                continue
            if isinstance(claims, AdmissionPass) and wall_ms < claims.exp * 1000:
                return Decision(None)
            room = self._current(room, name)
            is_unknown = (claims.made, claims.position) > (room.token, room.joined)
            if is_unknown and wall_ms >= claims.iat * 1000 + _MINUTE_MS:
                continue  # No node is so far behind: an earlier cluster with the same keys signed it.
            if claims.made > room.token:
                return _BUSY  # This node has not yet applied the creation of the room.
            if (decision := self._decide(room, claims, cookie.decode(), passes)) is not None:
                self.confirm(claims, owner)
                return decision
        return self._join(self._current(room, name), address, owner, passes, after_join)

    def confirm(self, claims: Pass, owner: str | None = None) -> None:
        """Confirm the place of a pass in the background, if the gate awaits that.

        If that fails, the next request of the visitor repeats it.

        Args:
            owner: whose shares the write uses; by default those of the room's principal.
        """
        room, confirming = self._node.machine.rooms.get(claims.room), self._confirming
        if room is None or room.gate is None or not room.gate.awaits(room.rank(claims.position)):
            return
        command = ConfirmPlace(room.name, claims.made, claims.position)
        if command not in confirming and len(confirming) < WRITES_MAX:
            confirming.add(command)
            self._submit(command, owner or room.principal, lambda _: confirming.discard(command))

    def _current(self, room: Room | None, name: str) -> Room:
        """Return the room, if the local state is recent enough to decide."""
        if (stale_ms := self._node.stale_ms()) is None or stale_ms >= DOWN_MS:
            raise NoLeader("this node has no contact with a leader", definite=True)
        if room is None:
            raise problem_of(RoomNotFound(name))
        return room

    def _decide(self, room: Room, claims: Pass, cookie: str, passes: Passes) -> Decision | None:
        """Return the decision about a place; None if it has expired."""
        wall_ms = self._wall_ms()
        place = room.place(claims.position, self._node.now_ms(), wall_ms)
        if place.status == EXPIRED:
            return None
        if place.status == ACTIVE:
            exp = (wall_ms + room.active_ms(place.position)) // 1000
            return Decision(None, passes.admit(claims, exp))
        if room.opening is not None:
            # If all visitors asked at the time of the opening, they would overload the gate.
            refresh_ms = _bounded(max(room.opening_spread_ms, place.eta_ms // 2))
            return Decision(GateView("early", refresh_ms, eta_ms=place.eta_ms), cookie)
        refresh_ms = _bounded(room.safe_ms(place.position) - REFRESH_MS_MIN)
        if room.paused:
            return Decision(GateView("paused", refresh_ms, place.ahead), cookie)
        waited_ms = max(0, wall_ms - claims.iat * 1000)
        progress = 100 * waited_ms // (waited_ms + place.eta_ms + 1)
        return Decision(
            GateView("waiting", refresh_ms, place.ahead, place.eta_ms, progress), cookie
        )

    def _join(
        self,
        room: Room,
        address: str | None,
        owner: str,
        passes: Passes,
        after_join: Callable[[Decision], None],
    ) -> Decision | None:
        if self._joining >= WRITES_MAX:
            return _BUSY
        if address is not None and not self._count_join(room, address):
            left_ms = _MINUTE_MS - self._wall_ms() % _MINUTE_MS
            return Decision(GateView("limited", _bounded(left_ms)))

        def on_outcome(joined: Outcome | None) -> None:
            self._joining -= 1
            now, decision = self._node.machine.rooms.get(room.name), None
            if (
                isinstance(joined, RoomJoined)
                and now is not None
                and now.token == joined.room_token
            ):
                decision = self._decide(now, joined.claims(), passes.sign(joined.token), passes)
            after_join(decision or _BUSY)

        self._joining += 1
        self._submit(JoinRoom(room.name, at_gate=True), owner, on_outcome)
        return None

    def _count_join(self, room: Room, address: str) -> bool:
        """Count a join; return False if the address has reached its limit."""
        minute = self._wall_ms() // _MINUTE_MS
        if minute != self._minute or len(self._joins) >= ADDRESSES_MAX:
            self._minute = minute
            self._joins.clear()
        # One customer has a whole /64 network of IPv6 addresses.
        key = room.token, IPv6Address(address).packed[:8] if ":" in address else address
        self._joins[key] += 1
        return self._joins[key] <= self._joins_per_minute

    def _submit(
        self, command: Command, owner: str, on_outcome: Callable[[Outcome | None], None]
    ) -> None:
        """Submit a command. Its outcome is None if it fails."""

        def on_reply(reply: Reply) -> None:
            on_outcome(reply.outcome if isinstance(reply, RequestAnswered) else None)

        try:
            self._node.submit(command, on_reply, timeout_ms=DOWN_MS, principal=owner)
        except CoterieError:
            on_outcome(None)


def _bounded(refresh_ms: int) -> int:
    """Return a time between requests, in whole seconds as for Retry-After."""
    return min(max(refresh_ms, REFRESH_MS_MIN), REFRESH_MS_MAX) // 1000 * 1000
