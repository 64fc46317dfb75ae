"""Time without service after the leader was killed, and during a leadership transfer.

Each probe starts an attempt every 10 ms, even if earlier ones have no response. Otherwise, slow
responses would hide pauses.

An attempt acquires and releases a lock, with one session per probe. The gap after a kill ends with
the response to the first acquire that was *sent after* the kill. For kills, the probe is the Go client of
each system (`go/load/outage.go`). For transfers, each node has its own probe, which uses HTTP.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import select
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from benchmarks import figures, throughput
from benchmarks.contenders import NODES, Contender, Coterie, Etcd
from benchmarks.dialects import DIALECTS, reason_of
from benchmarks.exchange import Exchange, request
from benchmarks.load import Plan, repeat
from benchmarks.results import Ratio

EVERY_S = 0.01
TIMEOUT_S = 0.5
SESSION_TTL_MS = 60_000
BEFORE_S = 0.5
GAP_S_MAX = 20.0
AFTER_HANDOVER_S = 1.0


class NoAnswer(Exception):
    """No response in time, or the connection was closed. The request may have been executed."""


class Channel(Exchange):
    """A connection whose responses can be awaited."""

    def __init__(self) -> None:
        super().__init__()
        self._answer: asyncio.Future[tuple[int, bytes]] | None = None

    async def exchange(self, data: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Send a request, and return its response.

        Raises:
            NoAnswer: the channel is closed, and must not be used again.
        """
        if self.transport is None:
            raise NoAnswer("closed")
        self._answer = asyncio.get_running_loop().create_future()
        self.send(data)
        try:
            async with asyncio.timeout(timeout_s):
                return await self._answer
        except (TimeoutError, ConnectionError) as error:
            self.close()
            raise NoAnswer(type(error).__name__) from error
        finally:
            self._answer = None

    def close(self) -> None:
        """Abort the connection."""
        if self.transport is not None:
            self.transport.abort()

    def on_answer(self, status: int, body: bytes) -> None:
        if self._answer is not None and not self._answer.done():
            self._answer.set_result((status, body))

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        if self._answer is not None and not self._answer.done():
            self._answer.set_exception(ConnectionResetError("lost"))


@dataclass(slots=True)
class Probe:
    """A client of one node, which sends requests at a constant rate."""

    dialect: str
    port: int
    granted_at: list[float] = field(default_factory=list)
    failures: dict[str, int] = field(default_factory=dict)
    _idle: list[Channel] = field(default_factory=list)
    _runner: asyncio.Task[None] | None = None
    _session: str = ""

    async def start(self) -> None:
        """Open the session and start; retry while there is no leader.

        Raises:
            NoAnswer: the node did not open a session.
        """
        dialect = DIALECTS[self.dialect]
        for _ in range(20):
            try:
                channel = await self._channel()
                status, body = await channel.exchange(dialect.open(SESSION_TTL_MS), 5.0)
            except (NoAnswer, OSError):
                continue
            session = dialect.opened(status, body)
            if session is not None:
                self._session = session
                self._idle.append(channel)
                self._runner = asyncio.create_task(self._run())
                return
            channel.close()
        raise NoAnswer("no session")

    async def stop(self) -> None:
        """Stop, and close the session."""
        if self._runner is not None:
            self._runner.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._runner
        if self._session:
            try:
                channel = await self._channel()
                await channel.exchange(DIALECTS[self.dialect].close(self._session), 5.0)
                channel.close()
            except (NoAnswer, OSError):
                pass  # The session expires.
        for channel in self._idle:
            channel.close()

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as attempts:
            await repeat(attempts, 1 / EVERY_S, self._attempt)

    async def _attempt(self, number: int, _due_s: float) -> None:
        dialect, name = DIALECTS[self.dialect], f"probe-{self.port}-{number}"
        try:
            channel = await self._channel()
            status, body = await channel.exchange(dialect.acquire(self._session, name), TIMEOUT_S)
            grant = dialect.granted(status, body)
            if grant is None:
                self._failed(reason_of(status, body))
            else:
                self.granted_at.append(time.monotonic())
                await channel.exchange(dialect.release(self._session, name, grant), TIMEOUT_S)
        except (NoAnswer, OSError) as error:
            self._failed(str(error) or type(error).__name__)
        else:
            self._idle.append(channel)

    async def _channel(self) -> Channel:
        while self._idle:
            channel = self._idle.pop()
            if channel.transport is not None:
                return channel
        loop = asyncio.get_running_loop()
        _, channel = await loop.create_connection(Channel, "127.0.0.1", self.port)
        return channel

    def _failed(self, reason: str) -> None:
        self.failures[reason] = self.failures.get(reason, 0) + 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """The effect of a kill: milliseconds until the first acknowledged write that was sent after it."""

    contender: str
    number: int
    ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """The effect of a leadership transfer: longest time between two responses, in milliseconds.

    Attributes:
        any_ms: of all nodes together.
        worst_ms: of the node with the longest pause.
        calm_ms: as `worst_ms`, for the same time before the transfer, as a baseline.
        took_ms: until the response to the transfer request.
        error: response if the transfer failed; otherwise empty.
    """

    contender: str
    number: int
    any_ms: float
    worst_ms: float
    calm_ms: float
    took_ms: float
    error: str


def kill_leader(contender: Contender, number: int) -> Gap:
    """Kill the leader under load, and restart it after the measurement.

    Raises:
        Unsettled: the cluster was not stable before or after.
        NoAnswer: there was no service in time.
    """
    leader = contender.settled()
    client = "sdk-go" if isinstance(contender, Coterie) else "etcd-grpc"
    plan = Plan(client=client, work="outage", ports=contender.ports, in_flight=1, seconds=0)
    with throughput.generator(plan, contender) as probe:
        _wait_for_grant(probe, contender)
        time.sleep(BEFORE_S)
        killed = time.monotonic()
        contender.kill_node(leader)
        _wait_for_grant(probe, contender)
        gap = Gap(contender=contender.name, number=number, ms=(time.monotonic() - killed) * 1_000)
    contender.start_node(leader)
    contender.settled()
    return gap


def _wait_for_grant(probe: subprocess.Popen[bytes], contender: Contender) -> None:
    """Wait until an acquire that begins after this call has succeeded."""
    probe.stdin.write(b"\n")
    probe.stdin.flush()
    if not select.select([probe.stdout], [], [], GAP_S_MAX)[0] or not probe.stdout.readline():
        probe.kill()
        raise NoAnswer(f"{contender.name}: no service within {GAP_S_MAX:g} s")


def hand_over(contender: Contender, number: int) -> Pause:
    """Transfer leadership to the next node under load.

    Raises:
        Unsettled: the cluster was not stable.
    """
    leader = contender.settled()
    method, path, body = contender.hand_over(leader, (leader + 1) % NODES)
    return asyncio.run(_hand_over(contender, number, leader, request(method, path, body)))


async def _hand_over(contender: Contender, number: int, leader: int, acquire_body: bytes) -> Pause:
    probes = [Probe(contender.name, port) for port in contender.ports]
    loop = asyncio.get_running_loop()
    try:
        for probe in probes:
            await probe.start()
        _, channel = await loop.create_connection(Channel, "127.0.0.1", contender.ports[leader])
        await asyncio.sleep(BEFORE_S + AFTER_HANDOVER_S)
        asked = time.monotonic()
        try:
            status, answer = await channel.exchange(acquire_body, 10.0)
            error = "" if status < 300 else reason_of(status, answer)
        except NoAnswer as missing:
            error = str(missing)
        took = time.monotonic() - asked
        await asyncio.sleep(AFTER_HANDOVER_S)
        channel.close()
    finally:
        await asyncio.gather(*(probe.stop() for probe in probes))
    times = [probe.granted_at for probe in probes]
    merged = sorted(at for ones in times for at in ones)
    until = asked + took + AFTER_HANDOVER_S
    return Pause(
        contender=contender.name,
        number=number,
        any_ms=_longest(merged, asked, until),
        worst_ms=max(_longest(ones, asked, until) for ones in times),
        calm_ms=max(_longest(ones, asked - AFTER_HANDOVER_S - took, asked) for ones in times),
        took_ms=took * 1000,
        error=error,
    )


def _longest(times: Sequence[float], start: float, stop: float) -> float:
    """Return the longest time without a response between `start` and `stop`, in milliseconds."""
    inside = [start, *(at for at in times if start < at < stop), stop]
    return max(b - a for a, b in itertools.pairwise(inside)) * 1000


def report_gaps(gaps: Sequence[Gap], contenders: Sequence[str]) -> str:
    """Return the table of kills."""
    rows = [[name, *_spread(sorted(_times_of(gaps, name)))] for name in contenders]
    return figures.table(("kill -9 of the leader, ms", "kills", *_SPREAD), rows)


def ratios(gaps: Sequence[Gap]) -> list[Ratio]:
    """Return the outages beside those of etcd, if that was measured. Each pair of kills is a round."""
    ratio = Ratio(
        title="outage after kill -9 of the leader, ms",
        beside="etcd, Go client",
        lower_is_better=True,
        ours=_times_of(gaps, Coterie.name),
        theirs=_times_of(gaps, Etcd.name),
    )
    return [ratio] if ratio.theirs else []


def _times_of(gaps: Sequence[Gap], contender: str) -> list[float]:
    return [gap.ms for gap in gaps if gap.contender == contender]


def report_pauses(pauses: Sequence[Pause], contenders: Sequence[str]) -> str:
    """Return the table of leadership transfers."""
    rows = []
    for name in contenders:
        these = [pause for pause in pauses if pause.contender == name]
        for field_name, meaning in (
            ("any_ms", "longest pause, all nodes together"),
            ("worst_ms", "longest pause of one node"),
            ("calm_ms", "the same without a hand-over"),
            ("took_ms", "answer to the call"),
        ):
            ordered = sorted(getattr(pause, field_name) for pause in these if not pause.error)
            if ordered:
                rows.append([f"{name}: {meaning}", *_spread(ordered)])
        failed = [pause.error for pause in these if pause.error]
        if failed:
            rows.append(
                [f"{name}: refused: {', '.join(sorted(set(failed)))}", str(len(failed)), *"----"]
            )
    return figures.table(("planned hand-over, ms", "times", *_SPREAD), rows)


_SPREAD = ("p50", "p90", "p99", "max")


def _spread(ordered: Sequence[float]) -> list[str]:
    shares = (figures.percentile(ordered, share) for share in (0.5, 0.9, 0.99))
    return [str(len(ordered)), *(f"{value:.0f}" for value in shares), f"{ordered[-1]:.0f}"]
