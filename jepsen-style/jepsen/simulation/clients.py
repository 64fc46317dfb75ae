"""Simulated clients: they have sessions, retry requests, disconnect, and forget their grants.

They use nodes only through `Host.ask` and `Host.abandon`, like the HTTP server. Workloads define
their requests. Outcomes are checked when the reply leaves the node.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from coterie.api.schema.base import Command, Outcome, SessionExpired, SessionNotFound
from coterie.api.sessions import CloseSession, OpenSession, SessionOpened

# Planted bugs replace functions of these modules.
from coterie.client.leases import keepalives
from coterie.client.leases import session as sdk_session
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.session import OpenedSession
from coterie.errors import CoterieError, Refused
from coterie.node.pending import RequestAnswered, RequestFailed
from jepsen.simulation.checker import Checker, Complain
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.sdk import SdkConnection, Until, driven
from jepsen.simulation.world import READ, Call, Host, World

OVERDUE_US = 4 * SECOND
"""How much later than its timeout a reply may arrive before it counts as missing."""


@dataclass(slots=True)
class Pause:
    """An effect: wait."""

    us: int


@dataclass(slots=True)
class Ask:
    """An effect: send a request to a node, and wait for the reply.

    `give_up_us`: disconnect after this time.
    """

    host: Host
    what: Command | str
    key: str | None = None
    timeout_ms: int = 3_000
    give_up_us: int | None = None


T = TypeVar("T")
Effect = Pause | Ask | Until
Script = Generator[Effect, Any, None]
Part = Generator[Effect, Any, Any]


class Task:
    """Runs a generator of effects, and sends it their results."""

    def __init__(self, world: World, script: Script, lane: int) -> None:
        self._world = world
        self._script = script
        self._lane = lane
        self._resume(None)

    def _resume(self, value: Any) -> None:
        try:
            effect = self._script.send(value)
        except StopIteration:
            return
        if isinstance(effect, Pause):
            self._world.after(effect.us, self._resume, None, lane=self._lane)
        elif isinstance(effect, Until):
            self._start(effect)
        else:
            self._ask(effect)

    def _start(self, effect: Until) -> None:
        if (lull_us := self._world.lull_us()) > 0:
            self._world.after(lull_us, self._start, effect, lane=self._lane)
        else:
            effect.start(self._resume)

    def _ask(self, ask: Ask) -> None:
        world = self._world
        if (lull_us := world.lull_us()) > 0:
            world.after(lull_us, self._ask, ask, lane=self._lane)
            return
        wait_ms: int = getattr(ask.what, "wait_ms", 0)
        is_done = False

        def on_done(reply: RequestAnswered | RequestFailed | None) -> None:
            nonlocal is_done
            if not is_done:
                is_done = True
                self._resume(reply)

        call = Call(
            what=ask.what,
            key=ask.key,
            timeout_ms=ask.timeout_ms,
            on_done=on_done,
            began_us=world.now_us,
            due_us=world.now_us + (ask.timeout_ms + wait_ms) * MS * 5 // 4 + OVERDUE_US,
        )
        if not ask.host.ask(call):
            world.after(1 * MS, on_done, None, lane=self._lane)
            return
        if ask.give_up_us is not None:

            def abandon() -> None:
                if not is_done:
                    ask.host.abandon(call)
                    on_done(None)

            world.after(ask.give_up_us, abandon, lane=self._lane)


@dataclass(frozen=True, slots=True)
class Workload:
    """The behaviour of clients.

    Attributes:
        name: of the module.
        checker: creates the checker of a run.
        turn: runs an operation with a session, and its further steps. The client itself pauses
            between operations.
        live: runs a client without a session, or with several ones. It must return soon after
            `client.is_stopped`, and is then called again. By default, a client opens a session and
            runs several turns.
    """

    name: str
    checker: Callable[[Complain], Checker]
    turn: Callable[[Client, Session], Part] | None = None
    live: Callable[[Client], Script] | None = None

    def __post_init__(self) -> None:
        if self.turn is None and self.live is None:
            raise ValueError(f"clients of {self.name} have nothing to do")


class Client:
    """A client with one of several kinds of behaviour.

    Attributes:
        home: the node that it uses while it responds.
        is_stopped: the client must not start new operations.
    """

    def __init__(self, world: World, number: int, workloads: Sequence[Workload]) -> None:
        self.world = world
        self._workloads = workloads
        self._turns = [workload.turn for workload in workloads if workload.turn is not None]
        self.name = f"c{number}"
        self.lane = 50 + number
        self.rng = world.rng_for(f"client {number}")
        self.home = self.rng.choice(world.names)
        self.is_stopped = False
        self._keys = 0
        self.sdk = SdkConnection(world, world.rng_for(f"sdk {number}"), self.lane, self._key)
        Task(world, self._live(), self.lane)

    def stop(self) -> None:
        """Start no new operations."""
        self.is_stopped = True

    # ---- requests -----------------------------------------------------------------------------

    def host(self) -> Host:
        """Return the node for the next request, which is sometimes another one."""
        if self.rng.random() < 0.1:
            self.home = self.rng.choice(self.world.names)
        return self.world.hosts[self.home]

    def _key(self) -> str:
        self._keys += 1
        return f"{self.name}-{self._keys}"

    def call(self, command: Command, *, give_up_us: int | None = None) -> Part:
        """Send a request until there is an outcome, with one key, perhaps to several nodes.

        Returns:
            the outcome; None if the client gives up or is stopped.
        """
        rng = self.rng
        key = self._key() if rng.random() < self.world.plan.key_share else None
        timeout_ms = rng.choice((300, 1_000, 3_000))
        for attempt in range(30):
            reply = yield Ask(self.host(), command, key, timeout_ms, give_up_us)
            if isinstance(reply, RequestAnswered):
                return reply.outcome
            if self.is_stopped:
                return None
            if isinstance(reply, RequestFailed):
                error: CoterieError = reply.error
                if not error.definite and key is None:
                    return None  # Without a key, a repeat could be executed twice.
            elif key is None or give_up_us is not None:
                return None
            # The request was refused, or its outcome is unknown. Another node may respond.
            if rng.random() < 0.6:
                self.home = rng.choice(self.world.names)
            yield Pause(rng.randrange(10 * MS, 200 * MS) * (1 + attempt // 5))
        return None

    def think(self) -> Pause:
        """Wait between two operations."""
        return Pause(1 + int(self.rng.expovariate(1.0 / self.world.plan.think_us)))

    # ---- operations ---------------------------------------------------------------------------

    def _live(self) -> Script:
        rng = self.rng
        yield Pause(rng.randrange(500 * MS))
        while not self.is_stopped:
            workload = self._pick(self._workloads)
            if workload.live is None:
                yield from self._live_in_session()
            else:
                yield from workload.live(self)
                yield self.think()

    def _pick(self, among: Sequence[T]) -> T:
        # Draw no random number for a single workload, so that its seeds remain the same.
        return among[0] if len(among) == 1 else self.rng.choice(among)

    def open(self, ttl_ms: int) -> Part:
        """Open a session, and renew it in the background or not, depending on the client.

        Returns:
            the `Session`; None if it could not be opened.
        """
        try:
            opened = yield from driven(sdk_session.open_session(self.sdk, ttl_ms, self.name))
        except CoterieError:
            return None
        session = Session(self, opened)
        Task(self.world, session.keep(), self.lane)
        return session

    def _live_in_session(self) -> Part:
        session = yield from self.open(self.rng.choice((600, 1_500, 3_000, 8_000)))
        if session is None:
            yield self.think()
            return
        for _ in range(self.rng.randrange(2, 14)):
            if session.is_over or self.is_stopped:
                break
            yield from self._do(session)
            yield self.think()
        yield from session.end()

    def _do(self, session: Session) -> Part:
        if self.rng.random() < self.world.plan.read_share:
            yield from self.read()
        else:
            yield from self._pick(self._turns)(self, session)

    def read(self) -> Part:
        """Read the state, which must include all acknowledged writes."""
        yield Ask(self.host(), READ, timeout_ms=self.rng.choice((300, 2_000)))


class Session:
    """The session of a client, its state as the client knows it, and the task that renews it."""

    def __init__(self, client: Client, opened: OpenedSession) -> None:
        self.client = client
        self.id = opened.session
        self.ttl_ms = opened.ttl_ms
        self.is_over = False
        # Some sessions are never renewed, and some only for a while.
        rng = client.rng
        self._renewals = rng.choice((0, 1, 5, 1_000))
        self._lease = Lease(
            opened.ttl_ms, sent_ms=opened.sent_ms, expires_in_ms=opened.expires_in_ms
        )
        client.world.timeline.trust(self.id, self.is_trusted)

    def is_trusted(self) -> bool:
        """Return whether the client relies on the session now."""
        return self._lease.state(self.client.sdk.clock()) != "lost"

    def note(self, outcome: Outcome | None) -> None:
        """Check whether an outcome means that the session has ended."""
        if isinstance(outcome, (SessionExpired, SessionNotFound)):
            self.is_over = True

    def keep(self) -> Script:
        """Renew the session after each third of its TTL."""
        client, lease = self.client, self._lease
        for _ in range(self._renewals):
            yield Pause(self.ttl_ms * MS // 3)
            if self.is_over or client.is_stopped:
                return
            within_ms = client.rng.choice((max(300, lease.interval_ms), 3_000))
            try:
                if client.rng.random() < 0.7:
                    renewing = keepalives.renew_session(client.sdk, self.id, within_ms)
                    renewed = yield from driven(renewing)
                else:
                    sessions = [self.id, "0-none"]
                    several = keepalives.renew_sessions(client.sdk, sessions, within_ms)
                    result = (yield from driven(several))[self.id]
                    if isinstance(result, Refused):
                        raise result
                    renewed = result
            except Refused:
                self.is_over = True
            except CoterieError:
                continue
            else:
                was_trusted = self.is_trusted()
                lease.renewed(Renewal(renewed.expires_in_ms, renewed.sent_ms), client.sdk.clock())
                if self.is_trusted() and not was_trusted:
                    client.world.complain("a lost lease stays lost", self.id)

    def end(self) -> Part:
        """Close the session, or only forget it."""
        client = self.client
        if not self.is_over and client.rng.random() < 0.6:
            yield from client.call(CloseSession(self.id))
        self.is_over = True


class Probe:
    """Writes through each node after the faults, to check that the cluster works again."""

    def __init__(self, world: World, host: Host, rng: random.Random) -> None:
        self.is_answered = False
        self._world = world
        self.host = host
        self._rng = rng
        Task(world, self._script(), 90)

    def _script(self) -> Script:
        number = 0
        while not self.is_answered:
            number += 1
            command = OpenSession(f"{self._rng.getrandbits(64):x}", 60_000, name="probe")
            reply = yield Ask(self.host, command, f"probe-{self.host.name}", 2_000)
            if isinstance(reply, RequestAnswered):
                self.is_answered = isinstance(reply.outcome, SessionOpened)
            yield Pause(50 * MS)
