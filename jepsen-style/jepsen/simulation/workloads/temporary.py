"""Locks that are acquired with a TTL instead of a session, by clients that follow the documentation.

A client counts the TTL in true time from the attempt that got a response, without a margin. Until that
time is over, the committed state must have it as the only holder.
"""

from __future__ import annotations

from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock
from coterie.api.schema.base import Command
from coterie.api.sessions import KeepAlive, SessionRenewed
from coterie.node.pending import RequestAnswered
from jepsen.simulation.checker import Checker, Entry
from jepsen.simulation.clients import Ask, Client, Part, Pause, Script, Workload
from jepsen.simulation.network import MS
from jepsen.simulation.timeline import AHEAD_US

LOCKS = ("sim-report", "sim-export")
TTLS_MS = (300, 1_000, 2_500)


class TemporaryChecker(Checker):
    """Check that a temporary session lasts no longer than its wait, its grant and its TTL."""

    def applied(self, entry: Entry) -> None:
        for _, command, outcome in entry.fresh:
            if isinstance(outcome, LockGranted) and outcome.name in LOCKS:
                entry.gave(outcome.token, outcome)
                self.count("granted")
            elif getattr(command, "ttl_ms", None) and isinstance(outcome, SessionRenewed):
                self.count("extended")
        for session in entry.machine.sessions:
            if not session.is_temporary or entry.is_late:
                continue
            if not session.size:
                self.complain("sessions end in time", f"{session.id} is empty at {entry.index}")
            if session.owned and session.deadline_ms > entry.now_ms + max(TTLS_MS):
                self.complain("sessions end in time", f"{session.id} holds beyond its TTL")


def _repeat(client: Client, command: Command) -> Part:
    """Send a command until it has an outcome. Return it, and when its attempt was sent."""
    rng = client.rng
    for _ in range(8):
        sent_us = client.world.now_us
        give_up_us = rng.randrange(1, 400 * MS) if rng.random() < 0.2 else None
        reply = yield Ask(client.host(), command, None, rng.choice((300, 1_000)), give_up_us)
        # Some responses are lost on their way to the client.
        if isinstance(reply, RequestAnswered) and rng.random() < 0.8:
            return reply.outcome, sent_us
        if client.is_stopped:
            break
        yield Pause(rng.randrange(10 * MS, 400 * MS))
    return None, 0


def _hold(client: Client, grant: LockGranted, sent_us: int, ttl_ms: int, share: float) -> Part:
    """Rely on a grant for a share of the time that is left of its TTL."""
    world = client.world
    until_us = sent_us + int(ttl_ms * MS / (1 + world.plan.drift)) - AHEAD_US
    yield Pause(max(1, int((until_us - world.now_us) * share)))
    machine = world.timeline.machine
    holders = [one.token for one in machine.locks.view(grant.name, machine.now_ms).holders]
    if world.now_us <= until_us and holders != [grant.token]:
        detail = f"a client relies on {grant}, but the holders have the tokens {holders}"
        world.complain("a lease ends before its session", detail)


def live(client: Client) -> Script:
    """Acquire a lock, renew it or extend it a few times, and release or forget it."""
    rng = client.rng
    ttl_ms, nonce = rng.choice(TTLS_MS), f"{rng.getrandbits(64):016x}"
    wait_ms = 0 if rng.random() < 0.3 else rng.randrange(50, 2_500)
    acquire = AcquireLock(nonce, rng.choice(LOCKS), wait_ms=wait_ms, ttl_ms=ttl_ms)
    grant, sent_us = yield from _repeat(client, acquire)
    if not isinstance(grant, LockGranted):
        return
    for _ in range(rng.choice((0, 0, 1, 3))):
        yield from _hold(client, grant, sent_us, ttl_ms, rng.random())
        longer_ms = rng.choice((None, *TTLS_MS))
        renewal = KeepAlive(grant.session, longer_ms)
        renewed, sent_us = yield from _repeat(client, renewal)
        if not isinstance(renewed, SessionRenewed):
            return
        ttl_ms = renewed.expires_in_ms
    is_forgotten = rng.random() < 0.3
    yield from _hold(client, grant, sent_us, ttl_ms, 1 if is_forgotten else rng.random() / 4)
    if not is_forgotten:
        yield from client.call(ReleaseLock(grant.session, grant.name, grant.token))


WORKLOAD = Workload("temporary", checker=TemporaryChecker, live=live)
