"""The simulated world of a seed: virtual time, nodes, clients and the callbacks between them.

There is one heap of events, with integer times in µs. All random numbers depend on the seed. The
production node runs unchanged inside a `Host`, which provides its clock, network and disk.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from coterie.api.schema import levels
from coterie.api.schema.base import Command
from coterie.api.schema.levels import LevelNotSupported
from coterie.errors import CoterieError
from coterie.machine.kernel.entry import RequestId
from coterie.node.node import Node
from coterie.node.pending import RequestAnswered, RequestFailed
from coterie.peers.admission import Admission, PeerHello
from coterie.peers.dialling import Addresses, addresses_to_probe
from coterie.peers.handshake import NONCE_BYTES, Dialler, HandshakeRefused, Listener
from coterie.replication.base import MEMBERS
from coterie.replication.engine import EngineSettings, RestartNeeded, use_clock
from coterie.storage.disk import DiskFailed
from coterie.storage.identity import IdentityMismatch
from coterie.wire import frames
from coterie.wire.members import Members, decode_members
from jepsen.simulation.checker import Checker, Complain
from jepsen.simulation.copies import OldCopy
from jepsen.simulation.disk import SimDisk, Stopped
from jepsen.simulation.invariants import RaftInvariants, Replica, Violation
from jepsen.simulation.network import MS, REDIAL_US, SECOND, Connection, Network
from jepsen.simulation.plan import VOTE_ANSWER_TAG, VOTE_REQUEST_TAG, Injection, Plan
from jepsen.simulation.timeline import Timeline
from jepsen.simulation.trace import Trace

A = TypeVar("A")
R = TypeVar("R")

SPIN_ROUNDS_MAX = 2_000
CLOCK_READS_MAX = 10_000
"""More rounds within 0.1 s, or more clock readings in a round, are a busy loop."""

CUT_INSTALLS = 0.5
"""With the fault `cut_install`: share of installed snapshots at which the process dies."""

EARLY_US = 8 * SECOND
"""The level may rise while a node goes back to an earlier version, but not this long after it."""

CHECK_QUORUM_US = int(EngineSettings().check_quorum * SECOND)

CLEAN_REFUSALS = ("JournalCorrupt", "SnapshotCorrupt", "IdentityMismatch", "EngineFault")

READ = "read"

LATE_MS = 50
"""Time after a deadline until a healthy leader must have replicated it."""

TIME_EVERY_MS = 500
"""Maximum age of the last entry while there are deadlines."""


@dataclass(slots=True)
class Call:
    """A request to a node.

    Attributes:
        what: a command, or "read".
        on_done: called with a reply (Answered, Failed), or None if the connection broke.
        request: its id in the log, after it was submitted.
        floor: for a read: highest log position that was acknowledged before it began; for a command, committed.
    """

    what: Command | str
    key: str | None
    timeout_ms: int
    on_done: Callable[[RequestAnswered | RequestFailed | None], None]
    began_us: int
    due_us: int
    floor: int = 0
    request: RequestId | None = None
    replies: int = 0
    is_over: bool = False
    is_hung_up: bool = False


class Clock:
    """The monotonic clock of a machine, with its own origin and rate."""

    __slots__ = ("offset", "rate")

    def __init__(self, rng: random.Random, drift: float) -> None:
        self.rate = 1.0 + drift * (2 * rng.random() - 1)
        self.offset = rng.random() * 1e5

    def seconds(self, time_us: int) -> float:
        """Return the time of the clock at a true time."""
        return self.offset + self.rate * time_us / 1e6


class Host:
    """A machine: its disk survives a crash, its process does not."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.peers = tuple(n for n in world.names if n != name)
        self.lane = world.names.index(name)
        self.address = f"{name}:7201"
        # Its setting `peers`: all founders, or one of them for a node that is added later.
        founders = world.names[: world.plan.nodes]
        named = founders if name in founders else [world.rng_for(f"peers {name}").choice(founders)]
        self.named_peers = {peer: f"{peer}:7201" for peer in named if peer != name}
        self.addresses: Addresses = {peer: (f"{peer}:7201",) for peer in self.peers}  # dialled
        self.rng = world.rng_for(f"host {name}")
        self.disk = SimDisk(world.rng_for(f"disk {name}"))
        self.disk.on_sync = self._on_sync
        self.clock = Clock(self.rng, world.plan.drift)
        # In some runs, the wall clocks were never set.
        apart_ms = world.rng_for("walls").choice((500, 500, 500, 3_600_000))
        self.wall_offset_ms = self.rng.randrange(-apart_ms, apart_ms)
        self.wall_ahead_ms = 0  # set by a fault
        # The feature level that its version reads.
        self.newest = 1 if world.plan.versions else levels.LEVEL
        self.installed_us = 0  # when its version was installed
        self.subject: Node | None = None
        self.replica: Replica | None = None
        self.identity = f"unique-{name}"
        self.may_found = False  # an operator has asked it to
        # It may belong to a second cluster, so clients and checks leave it alone.
        self.is_apart = False
        self._unchecked: Replica | None = None  # its replica in that time
        self.may_be_added = False  # it was set apart with an empty disk
        self.admission: Admission | None = None  # of the process
        self.greeted: set[str] = set()  # identities that have completed a handshake with this disk
        self.copy: OldCopy | None = None  # of its disk
        self.boot = 0  # number of starts, including failed ones
        self.is_refused = False  # a bit was flipped: the node must not start again
        self.flipped: tuple[str, int] | None = None
        self.is_flip_at_end = False
        self._synced_at_end = 0  # last durable entry when the process ended
        self.paused_us = 0  # end of the pause
        self.sync_us = (20, 400)  # duration of a sync
        self._inbox: deque[tuple[str, Any, Any]] = deque()
        self._from_copied: list[tuple[OldCopy, bytes]] = []  # frames of disks that have a copy
        self._calls: list[Call] = []
        self._replies: list[tuple[Call, RequestAnswered | RequestFailed, int]] = []
        self._wake_us = -1  # the only valid wake-up
        self._busy_us = 0  # end of the last round
        self._cost_us = 0  # of the current round
        self._is_syncing = False  # waiting for the disk between two parts of a round
        self._has_taken_in = False  # input has arrived meanwhile
        self._clock_reads = 0  # clock readings in the current round
        self._clock_us = 0  # the last reading of this process
        self._is_running = False  # inside its start or a round
        self._stalled_us = 0  # end of the last long sync
        # A pause for the next round with input: after how many clock readings, and for how long.
        self.pause_in_round: tuple[int, int] | None = None
        self._spin = 0
        self._spin_since_us = 0
        self._overdue: str | None = None  # in the last round
        self._round_us = 0  # start of the last round

    # ---- interfaces of the node -----------------------------------------------------------------

    def now(self) -> float:
        """Return monotonic time. Fail if a loop waits for it to change."""
        if not self._is_running:
            # A check or a test looks at the node, which may be busy until a later time.
            return self.clock.seconds(max(self.world.now_us, self._clock_us))
        self._clock_reads += 1
        if self._clock_reads > CLOCK_READS_MAX:
            raise Violation("no busy loop", f"{self.name} reads its clock in a busy loop")
        time_us = self.world.now_us + self._cost_us
        assert time_us >= self._clock_us, f"the simulated clock of {self.name} went back"
        self._clock_us = time_us
        if self.pause_in_round is not None and self._has_taken_in:
            self._count_down_to_pause(*self.pause_in_round)
        return self.clock.seconds(time_us)

    def _count_down_to_pause(self, readings: int, for_us: int) -> None:
        self.pause_in_round = (readings - 1, for_us) if readings else None
        if not readings:
            self._cost_us += for_us
            self.paused_us = self.world.now_us + self._cost_us
            self.world.count("pauses inside a round")
            self.world.log(self.name, f"is paused inside a round for {for_us / 1e6:.3f} s")

    def wall_ms(self) -> int:
        """Return the wall clock, which can be wrong."""
        offset_ms = self.wall_offset_ms + self.wall_ahead_ms
        return 1_700_000_000_000 + offset_ms + self.world.now_us // 1_000

    def send(self, peer: str, frame: bytes) -> None:
        """Send a message."""
        world = self.world
        if (
            self.is_copy
            and not self.world.is_doomed
            and isinstance(frames.decode(frame), frames.RaftMessage)
        ):
            # If an old copy takes part in Raft, no guarantee holds any more.
            self.world.is_doomed = True
        elif frame[1] in (VOTE_ANSWER_TAG, VOTE_REQUEST_TAG) and not self.is_apart:
            self._note_vote(peer, frame)
        world.network.send(self.name, peer, frame, world.now_us + self._cost_us)

    def _note_vote(self, peer: str, frame: bytes) -> None:
        message = frames.decode(bytes(frame))
        assert isinstance(message, (frames.VoteResponse, frames.VoteRequest))
        candidate = peer if isinstance(message, frames.VoteResponse) else self.name
        self.world.note(self.world.raft.vote, self.name, message.term, candidate)

    def _on_sync(self, _: float) -> None:
        least_us, most_us = self.sync_us
        self._cost_us += least_us + int((most_us - least_us) * self.rng.random())

    # ---- start and end --------------------------------------------------------------------------

    @property
    def is_up(self) -> bool:
        """Return whether there is a process, which may be paused."""
        return self.subject is not None

    @property
    def is_paused(self) -> bool:
        """Return whether the process is paused."""
        return self.paused_us > self.world.now_us

    @property
    def is_stuck(self) -> bool:
        """Return whether the process is paused or waits for its disk."""
        return self.is_paused or self._is_syncing or self._busy_us > self.world.now_us

    @property
    def is_copy(self) -> bool:
        """Return whether it has an old copy of its disk."""
        return self.copy is not None and self.copy.is_in_use

    def install(self, newest: int) -> None:
        """Install another version, which reads this level."""
        self.newest, self.installed_us = newest, self.world.now_us
        self.world.count("other versions installed")
        self.world.log(self.name, f"gets a version that reads level {newest}")

    def upgrade(self) -> None:
        """Stop the process, and install the later version."""
        self.stop()
        self.install(2)

    def _is_too_old(self, error: LevelNotSupported) -> None:
        """Upgrade a node that cannot follow. Its version must not have been the same for long."""
        raised_us = self.world.timeline.raised_us
        # This node may be the first one to apply the entry.
        raised_us = self.world.now_us if raised_us is None else raised_us
        is_upgrade = all(members.first_level == 1 for members in self.world.committed)
        if is_upgrade and raised_us - self.installed_us > EARLY_US:
            raise Violation("an upgrade ends after all nodes have it", f"{self.name}: {error}")
        self.world.count("nodes too old")
        self.install(2)
        self._died(f"stops: {error}")

    def start(self) -> None:
        """Start the process with the data on its disk."""
        world = self.world
        if self.subject is not None or self.is_refused:
            return
        self.boot += 1
        self._round_us = world.now_us
        self._inbox.clear()
        self._clock_us = self._stalled_us = 0
        self._has_taken_in = False
        self.disk.fail_before = 0.0 if world.is_calm else world.plan.stop_share
        cuts_installs = "cut_install" in world.plan.faults and not world.is_calm
        self.disk.cut_installs = CUT_INSTALLS if cuts_installs else 0.0
        try:
            self.subject, self.replica = self._run(world.build_node, self)
        except (Stopped, DiskFailed) as death:
            self._died(f"crashed during startup: {death}")
            return
        except LevelNotSupported as error:
            self._is_too_old(error)
            return
        except Exception as error:
            if self.is_copy and isinstance(error, IdentityMismatch):
                return
            if self.flipped is None or type(error).__name__ not in CLEAN_REFUSALS:
                raise Violation(
                    "a node can restart",
                    f"{self.name}: {type(error).__name__}: {error}",
                ) from error
            self.is_refused = True
            self.subject = None
            world.count("refusals")
            world.log(self.name, f"refuses to start: {error}")
            self.disk.crash(power=False)
            return
        world.log(self.name, f"starts, boot {self.boot}")
        if self.is_copy or self.is_apart:
            # Its promises are not those of the node.
            self._unchecked, self.replica = self.replica, None
        if self.flipped is not None:
            self._check_flipped()
            if self.subject is None:
                return
        world.observe(self)
        world.network.node_up(self.name)
        world.spawn(self._keep_probing(self.admission), lane=self.lane)
        self.wake(self._busy_us)

    def end_apart_if_added(self) -> None:
        """Check the node again if the cluster has added it before it could found another one."""
        members = None if self.subject is None else self.subject.engine.members
        if members is not None and members.cluster_id == self.world.cluster_id:
            member = members.nodes.get(self.name)
            if member is not None and member.identity == self.identity:
                self.is_apart, self.replica = False, self._unchecked

    def _keep_probing(self, admission: Admission | None) -> Generator[int, None, None]:
        """Do what the transport does: look for old copies at the former places of members."""
        world, rng = self.world, self.world.rng_for(f"probes {self.name} {self.boot}")
        yield rng.randrange(REDIAL_US // 2, REDIAL_US)
        while admission is not None and admission is self.admission:
            for place in () if self.is_paused else addresses_to_probe(self.name, admission.members):
                for there in world.up():
                    is_cut = there is self or world.network.is_cut(self.name, there.name)
                    if there.address == place.address and not is_cut:
                        world.shake_hands(self, admission.probe(place), there, place.name)
            yield rng.randrange(REDIAL_US // 2, REDIAL_US)

    def _check_flipped(self) -> None:
        """Check that a node that starts with a flipped bit has not lost acknowledged entries.

        A flipped bit at the end of the journal cannot be distinguished from an incomplete write,
        unless another write follows. Such a node is excluded here, and counted.
        """
        world, replica = self.world, self.replica
        assert replica is not None
        kept = world.raft.durable(self.name)
        has_all = replica.log[-1][1] >= kept and replica.hard_state[0] >= world.promised_term(self)
        if self.is_flip_at_end:
            # Also count entries that the leader may still learn about.
            has_all = has_all and replica.log[-1][1] >= self._synced_at_end
        flipped, self.flipped = self.flipped, None
        if has_all:
            world.count("flips without effect")
            return
        if not self.is_flip_at_end:
            raise Violation(
                "corruption is detected",
                f"{self.name} started without acknowledged data, although the flipped bit "
                f"({flipped}) is not in the last write",
            )
        world.count("flips taken for a torn tail")
        world.log(self.name, "a flipped bit at the end of the journal looked like a torn write")
        self.is_refused = True
        self.subject = self.replica = None

    def wipe(self) -> None:
        """Replace the disk of a node that is down by an empty one."""
        assert self.subject is None
        self.identity = f"unique-{self.name}-{self.boot}"
        self.may_found = self.is_apart = self.may_be_added = False
        self.greeted.clear()
        self.disk = SimDisk(self.world.rng_for(f"disk {self.identity}"))
        self.disk.on_sync = self._on_sync
        self.copy = self.flipped = None
        self.world.raft.wiped(self.name)
        self.world.forget_terms(self.name)
        self.world.log(self.name, "has an empty disk")

    def take_copy(self) -> OldCopy:
        """Copy the disk of the running node."""
        assert self.replica is not None
        rng = self.world.rng_for(f"copy {self.identity} {self.world.now_us}")
        self.copy = OldCopy(self.disk, self.replica, rng)
        return self.copy

    def set_back(self) -> None:
        """Give a node that is down the copy of its disk. It no longer counts as this node."""
        assert self.subject is None and self.copy is not None
        self.disk, self.copy.is_in_use = self.copy.disk, True
        self.disk.on_sync = self._on_sync
        self.world.raft.wiped(self.name)
        self.world.count("set back")
        self.world.log(self.name, "gets an old copy of its disk")

    def follow(self, addresses: Addresses) -> None:
        """Do what the transport does: dial these addresses, and check the open connections."""
        moved = [peer for peer, at in addresses.items() if self.addresses.get(peer) != at]
        self.addresses, admission = addresses, self.admission
        assert admission is not None
        self.world.network.follow(
            self.name, moved, lambda session: admission.check(session.hello, session.own) is None
        )

    def shake_hands(self, side: Dialler | Listener, data: bytes) -> bytes:
        """Run a step of the handshake, and return the bytes to send."""
        try:
            return side.receive(data)
        except HandshakeRefused as refused:
            return refused.final_bytes
        except (Stopped, DiskFailed) as death:
            self._died(f"crashes during a handshake: {death}")
            return b""

    def stop(self) -> None:
        """Stop the process, as an operator does."""
        if self.subject is not None:
            self._end(power=False)
            self.world.log(self.name, "is stopped")

    def kill(self, *, power: bool) -> None:
        """Kill the process between two rounds."""
        if self.subject is None:
            return
        self._end(power=power)
        self.world.log(self.name, "loses power" if power else "is killed")

    def _died(self, trace_text: str) -> None:
        """Handle that the process has ended in the middle of its work, and start it again soon."""
        world = self.world
        power = not world.plan.kill_only and self.rng.random() < 0.6 and not world.is_calm
        self._end(power=power)
        world.log(self.name, f"{trace_text}{', with a power loss' if power else ''}")
        world.at(world.now_us + self.rng.randrange(20 * MS, 2 * SECOND), self.start, lane=self.lane)

    def _end(self, *, power: bool) -> None:
        world = self.world
        world.count("crashes")
        if self.replica is not None:
            self._synced_at_end = self.replica.synced_index
        subject, self.subject, self.replica = self.subject, None, None
        self.admission = None
        if subject is not None:
            world.count("snapshots installed", subject.engine.snapshots_installed)
        self.disk.crash(power=power)
        self.disk.full = self.disk.write_fails = self.disk.sync_fails = False
        self.paused_us = 0
        self._wake_us = -1
        self._is_syncing = False
        self._overdue = None
        self._inbox.clear()
        self._from_copied.clear()
        self._cost_us = 0
        world.raft.stopped(self.name)
        world.network.node_down(self.name)
        # Replies of the last round may have been sent.
        for call, reply, position in self._replies:
            if self.rng.random() < 0.5:
                self._settle(call, reply, position)
        self._replies.clear()
        calls, self._calls = self._calls, []
        for call in calls:
            if not call.is_over:
                self._close(call)
                world.after(self.rng.randrange(1, 20 * MS), call.on_done, None, lane=self.lane)

    def pause(self, for_us: int) -> None:
        """Pause the process for a while; its clock continues."""
        self.paused_us = max(self.paused_us, self.world.now_us + for_us)
        self.world.log(self.name, f"is paused for {for_us / 1e6:.3f} s")
        self.wake(self.paused_us)

    def resume(self) -> None:
        """Resume the process. A round or a sync that has begun still takes its time."""
        self.paused_us = min(self.paused_us, self.world.now_us)
        self.pause_in_round = None
        self.wake(self.world.now_us)

    # ---- input ----------------------------------------------------------------------------------

    def post(self, kind: str, first: Any, second: Any = None) -> None:
        """Add input for the next round."""
        if self.subject is None:
            return
        self._inbox.append((kind, first, second))
        self.wake(self.world.now_us + 10 + int(150 * self.rng.random()))

    def ask(self, call: Call) -> bool:
        """Send a request; return False if the node is not running."""
        if self.subject is None or self.is_copy or self.is_apart:
            return False
        call.floor = self.world.timeline.acknowledged
        self._calls.append(call)
        self.post("call", call)
        return True

    def abandon(self, call: Call) -> None:
        """Disconnect the client of a request."""
        call.is_hung_up = True
        if call.request is not None:
            self.world.timeline.given_up(call.request)
        self.post("hang up", call)

    def wake(self, time_us: int) -> None:
        """Run a round at this time or earlier, if there is a process."""
        if self.subject is None:
            return
        time_us = max(time_us, self._busy_us, self.paused_us, self.world.now_us)
        if self._wake_us < 0 or time_us < self._wake_us:
            self._wake_us = time_us
            self.world.at(time_us, self._on_wake, time_us, self.boot, lane=self.lane)

    # ---- rounds ---------------------------------------------------------------------------------

    def _on_wake(self, time_us: int, boot: int) -> None:
        if self.subject is None or boot != self.boot or time_us != self._wake_us:
            return
        self._wake_us = -1
        if max(self.paused_us, self._busy_us) > self.world.now_us:
            self.wake(self.world.now_us)
        elif self._is_syncing:
            self._guarded(self._take_in)
        else:
            self._guarded(self._round)

    def _run(self, work: Callable[[A], R], argument: A) -> R:
        """Run code of the node. Its syncs and pauses keep the process busy afterwards."""
        use_clock(self.now)  # The clock of the library is global.
        self._is_running, self._cost_us, self._clock_reads = True, 0, 0
        try:
            return work(argument)
        finally:
            self._is_running = False
            self._busy_us = self.world.now_us + self._cost_us
            if self._cost_us > SECOND:
                self._stalled_us = self._busy_us

    def _guarded(self, work: Callable[[Node], float | None]) -> None:
        """Call the node, check its state, deliver its replies, and schedule the next round."""
        world, subject = self.world, self.subject
        assert subject is not None
        try:
            wait = self._run(work, subject)
        except (Stopped, DiskFailed) as death:
            world.observe(self)
            self._died(f"dies: {death}")
            return
        except LevelNotSupported as error:
            # The state machine has applied a part of the entry, which the process never shows. Before
            # that, the node may have stored and acknowledged entries.
            if self.replica is not None:
                world.raft.observe_log(self.name, self.replica)
            self._is_too_old(error)
            return
        except RestartNeeded as restart:
            world.observe(self)
            world.count("restarts for a snapshot")
            self._died(f"restarts: {restart}")
            return
        except Violation:
            raise
        except Exception as error:
            if self.is_copy and isinstance(error, IdentityMismatch):
                world.count("copies refused")
                self.stop()
                return
            world.observe(self)
            raise Violation(
                "no exception in a round", f"{self.name}: {type(error).__name__}: {error}"
            ) from error
        world.observe(self)
        if self.replica is not None:
            world.raft.compare_voters(self.name, self.replica)
        for call, reply, position in self._replies:
            self._settle(call, reply, position)
        self._replies.clear()
        if wait is not None:
            self._watch_duties(subject)
            self._watch_spin()
            self.wake(self._busy_us + max(1, int(wait * 1e6 / self.clock.rate) + 1))
        self._cost_us = 0

    def _round(self, subject: Node) -> float | None:
        """Run a round; return None if it continues later."""
        self._has_taken_in = False
        self._take_in(subject)
        if self._cost_us:
            # The process was paused while it accepted requests, so the round begins later.
            self.wake(self.world.now_us + self._cost_us)
            return None
        self._leave_out_stop()
        is_syncing = subject.begin_round()
        for copy, frame in self._from_copied:
            copy.witnessed(self, frame)
        self._from_copied.clear()
        if is_syncing:
            if self.world.plan.threaded:
                self._begin_sync(subject)
                return None
            subject.wait_for_disk()
        return subject.end_round()

    def _begin_sync(self, subject: Node) -> None:
        """Wait for the disk in a thread, which ends at a random time."""
        least_us, most_us = self.sync_us
        delay_us = least_us + int((most_us - least_us) * self.rng.random())
        is_early = self.rng.random() < 0.5
        self._is_syncing, self._has_taken_in = True, False
        if is_early:
            self._sync_in_thread(subject)
        delay_us += self._cost_us
        self.world.after(delay_us, self._end_sync, is_early, self.boot, lane=self.lane)

    def _sync_in_thread(self, subject: Node) -> None:
        """Sync. The thread measures the duration, but no time passes for the event loop."""
        before = self._cost_us, self._clock_us, self.pause_in_round
        self.pause_in_round = None
        subject.wait_for_disk()
        self._cost_us, self._clock_us, self.pause_in_round = before

    def _end_sync(self, is_early: bool, boot: int) -> None:
        if self.subject is None or boot != self.boot:
            return
        if (free_us := max(self.paused_us, self._busy_us)) > self.world.now_us:
            self.world.at(free_us, self._end_sync, is_early, boot, lane=self.lane)
            return

        def finish(subject: Node) -> float:
            if not is_early:
                self._sync_in_thread(subject)
            self._is_syncing = False
            wait = subject.end_round()
            return 0.0 if self._has_taken_in else wait

        self._guarded(finish)

    def _take_in(self, subject: Node) -> None:
        """Process all new input."""
        inbox = self._inbox
        while inbox:
            self._has_taken_in = True
            kind, first, second = inbox.popleft()
            if kind == "frame":
                subject.receive(first, second)
                if self.world.copies and (copy := self.world.copies.get(first.identity)):
                    self._from_copied.append((copy, second))
            elif kind == "call":
                self._submit(subject, first)
            elif kind == "connected":
                subject.connected(first)
            elif kind == "disconnected":
                subject.disconnected(first)
            elif kind == "hang up":
                if first.request is not None and not first.is_over:
                    subject.abandon(first.request.seq)
            elif kind == "transfer":
                subject.transfer(first, second)
            elif kind == "do":
                first(subject)

    def _submit(self, subject: Node, call: Call) -> None:
        def on_reply(reply: RequestAnswered | RequestFailed) -> None:
            call.replies += 1
            if call.replies > 1:
                self.world.complain("one reply", f"{self.name} answered {call.what} again: {reply}")
            position = subject.applied_index
            self._replies.append((call, reply, position))

        if call.what == READ:
            subject.read(on_reply, timeout_ms=call.timeout_ms)
            return
        assert isinstance(call.what, Command)
        try:
            seq = subject.submit(
                call.what,
                on_reply,
                timeout_ms=call.timeout_ms,
                key=call.key,
                fingerprint=None if call.key is None else call.key.encode(),
                principal=f"client-of-{self.name}" if self.world.plan.principals else "",
            )
        except CoterieError as error:
            on_reply(RequestFailed(error))
            return
        call.floor = self.world.timeline.machine.index
        call.request = RequestId(self.name, subject.replica.origin.boot, seq)
        self.world.timeline.submitted(call.request, call.began_us)

    def _settle(self, call: Call, reply: RequestAnswered | RequestFailed, position: int) -> None:
        """Check and deliver the reply to a client."""
        world = self.world
        if call.is_over:
            return
        self._close(call)
        if call.what == READ:
            if isinstance(reply, RequestAnswered):
                world.timeline.read_served(self.name, call.floor, position)
                world.count("reads")
        elif call.request is not None:
            world.check_reply(call.request, reply, call.floor, call.began_us)
        delay_us = 50 + int(2 * MS * self.rng.random())
        world.after(self._cost_us + delay_us, call.on_done, reply, lane=self.lane)

    def _close(self, call: Call) -> None:
        call.is_over = True
        if call.request is not None:
            self.world.timeline.given_up(call.request)

    def overdue(self) -> Call | None:
        """Return a request that should have a reply by now, excluding pauses and stalls."""
        self._calls = [call for call in self._calls if not call.is_over]
        now_us = self.world.now_us
        if self.subject is None or now_us < max(self.paused_us, self._stalled_us) + 5 * SECOND:
            return None
        for call in self._calls:
            if not call.is_hung_up and call.due_us < now_us:
                return call
        return None

    def _leave_out_stop(self) -> None:
        """Exclude the time in which the only leader was paused from deadlines."""
        world = self.world
        stopped_us, self._round_us = world.now_us - self._round_us, world.now_us
        if stopped_us > CHECK_QUORUM_US and world.led_last(self):
            left_out_us = int(stopped_us * (1 - world.plan.drift)) - CHECK_QUORUM_US
            world.timeline.stopped_us += max(0, left_out_us)

    def _watch_duties(self, subject: Node) -> None:
        """Check that due tasks are done in the next round. A new leader may need this round."""
        before, self._overdue = self._overdue, _overdue(subject)
        if before is not None and self._overdue is not None:
            raise Violation("deadlines are processed", f"{self.name} is late: {self._overdue}")

    def _watch_spin(self) -> None:
        now_us = self.world.now_us
        self._spin += 1
        if now_us - self._spin_since_us > 100 * MS:
            self._spin = 0
            self._spin_since_us = now_us
        elif self._spin > SPIN_ROUNDS_MAX:
            raise Violation("no busy loop", f"{self.name}: {self._spin} rounds within 0.1 s")


@dataclass(slots=True)
class Service:
    """True time with a working leader.

    Attributes:
        us: total time.
        changes: number of leaders.
    """

    us: int = 0
    changes: int = 0
    _last: tuple[str, int] | None = None

    def sample(self, server: Host | None, since_us: int) -> None:
        """Add the time since the last call."""
        if server is None or server.replica is None:
            return
        now = server.name, server.replica.term
        self.changes += now != self._last
        self._last = now
        self.us += since_us


class World:
    """The state of a run."""

    def __init__(
        self,
        plan: Plan,
        build_node: Callable[[Host], tuple[Node, Replica]],
        trace: Trace,
        checkers: Sequence[Callable[[Complain], Checker]] = (),
    ) -> None:
        self.plan = plan
        self.build_node = build_node
        self.trace = trace
        self.now_us = 0
        self.steps = 0
        self.is_calm = False  # the phase with faults is over
        self.latest_wall_ms = 0  # of all committed entries
        self.has_absence = False  # see the fault `absence`
        self.disks_at_risk = 0  # nodes with flipped bits
        self.cluster_id = ""  # of the first cluster
        self.committed: list[Members] = []  # its members, in order
        self.copies: dict[str, OldCopy] = {}  # by identity, until they are put back
        self.moving: Host | None = None  # its new address is not in the log yet
        self.is_doomed = False  # an old copy that no node could detect has taken part
        self.counts: dict[str, int] = {}
        self.names = [f"n{number}" for number in range(1, plan.nodes + plan.spares + 1)]
        self._heap: list[tuple[int, int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._pushed = 0
        self._faults: list[Generator[int, None, None]] = []
        self.injected: list[Injection] = []
        self._complaint: Violation | None = None
        self._terms = dict.fromkeys(self.names, 0)
        self._roles = dict.fromkeys(self.names, ("down", 0))
        self.service = Service()
        self.timeline = Timeline(
            lambda: self.now_us,
            self.complain,
            [make(self.complain) for make in checkers],
            drift=plan.drift,
            served=lambda: (self.service.us, self.service.changes),
        )
        self.raft = RaftInvariants(
            self.names,
            self.names[: plan.nodes],
            on_append=self.timeline.appended,
            on_commit=self._on_commit,
            digest_at=self.timeline.digest_at,
        )
        self.network = Network(self, self.names, plan.link_quality, self.rng_for)
        self.hosts = {name: Host(self, name) for name in self.names}

    # ---- time, random numbers and trace ---------------------------------------------------------

    def rng_for(self, purpose: str) -> random.Random:
        """Return a separate random generator for each purpose, so that they do not affect each other."""
        return random.Random(f"{self.plan.seed}/{purpose}")

    def at(self, time_us: int, callback: Callable[..., None], *args: Any, lane: int = 99) -> None:
        """Schedule a call. At the same time, lower lanes come first."""
        self._pushed += 1
        heapq.heappush(self._heap, (time_us, lane, self._pushed, callback, args))

    def after(
        self, delay_us: int, callback: Callable[..., None], *args: Any, lane: int = 99
    ) -> None:
        """Schedule a call after a delay."""
        self.at(self.now_us + delay_us, callback, *args, lane=lane)

    def spawn_fault(self, steps: Generator[int, None, None]) -> None:
        """Like `spawn`, but `end_faults` ends it."""
        self._faults.append(steps)
        self.spawn(steps, lane=40)

    def end_faults(self) -> None:
        """End all faults at their current step, so that none does anything afterwards."""
        self.is_calm = True
        while self._faults:
            self._faults.pop().close()

    def spawn(self, steps: Generator[int, None, None], lane: int = 99) -> None:
        """Run a generator that yields the µs until it continues."""

        def resume() -> None:
            delay_us = next(steps, None)
            if delay_us is not None:
                self.after(delay_us, resume, lane=lane)

        resume()

    def log(self, who: str, text: str) -> None:
        """Add a line to the trace."""
        if self.trace.wanted:
            self.trace.log(self.now_us, who, text)

    def count(self, what: str, number: int = 1) -> None:
        """Add to the summary."""
        self.counts[what] = self.counts.get(what, 0) + number

    def check_reply(
        self,
        request: RequestId,
        reply: RequestAnswered | RequestFailed,
        committed: int,
        asked_us: int,
    ) -> None:
        """Compare the reply to a command with the log. A combined keepalive has the number 0.

        Args:
            committed: the last committed position when the command was submitted.
        """
        if isinstance(reply, RequestAnswered):
            assert reply.outcome is not None
            self.count("acknowledged")
            if request.seq:
                self.timeline.acknowledge(request, reply.outcome, reply.index)
            else:
                self.count("combined keepalives")
                positions = range(committed + 1, reply.index + 1)
                self.timeline.acknowledge_combined(reply.outcome, positions, asked_us)
        elif reply.error.definite and request.seq:
            self.timeline.refused(request, reply.error)

    def complain(self, invariant: str, detail: str) -> None:
        """Report a violation from inside a call of the node, which may catch exceptions."""
        if self._complaint is None:
            self._complaint = Violation(invariant, detail)

    def note(self, check: Callable[..., None], *args: Any) -> None:
        """Run a check inside a call of the node."""
        try:
            check(*args)
        except Violation as violation:
            if self._complaint is None:
                self._complaint = violation

    # ---- running --------------------------------------------------------------------------------

    def run_until(self, time_us: int, is_done: Callable[[], bool] | None = None) -> bool:
        """Run until a condition is true or the time is over.

        Returns:
            True if the condition is true.

        Raises:
            Violation: an invariant was violated.
        """
        heap = self._heap
        pop = heapq.heappop
        while heap and heap[0][0] <= time_us:
            at_us, _, _, callback, args = pop(heap)
            self.now_us = at_us
            self.steps += 1
            callback(*args)
            if self._complaint is not None:
                raise self._complaint
            if is_done is not None and is_done():
                return True
        self.now_us = max(self.now_us, time_us)
        return False

    def observe(self, host: Host) -> None:
        """Check a node after a step."""
        if host.is_apart and host.may_be_added:
            host.end_apart_if_added()
        replica = host.replica
        if replica is None:
            return
        if host.admission is not None and host.admission.cluster_id not in ("", self.cluster_id):
            self._note_cluster(host, host.admission.cluster_id)
        self.raft.observe(host.name, replica)
        term, role = replica.term, replica.role
        self._terms[host.name] = term
        if (role, term) != self._roles[host.name]:
            self._roles[host.name] = (role, term)
            if self.trace.wanted:
                self.log(host.name, f"is {role} in term {term}, log ends at {replica.log[-1][1:]}")
        if self._complaint is not None:
            raise self._complaint

    def _note_cluster(self, host: Host, cluster_id: str) -> None:
        """Check that only an operator founds a cluster, and only one."""
        if self.cluster_id or not host.may_found:
            raise Violation("one cluster", f"{host.name} belongs to the new cluster {cluster_id}")
        self.cluster_id = cluster_id

    def _on_commit(self, index: int, term: int, command: bytes) -> None:
        if command[:1] == MEMBERS:
            self.committed.append(decode_members(command[1:]))
        machine = self.timeline.machine
        level, quota = machine.level, machine.core.accounts.quota
        self.timeline.commit(index, term, command)
        self.latest_wall_ms = max(self.latest_wall_ms, machine.core.wall_ms)
        # No node gets more memory, so only a change of the members may raise the quota.
        if 0 < quota < machine.core.accounts.quota and not self.plan.spares:
            detail = f"entry {index} raises the quota from {quota} to {machine.core.accounts.quota}"
            self.complain("the smallest memory counts", detail)
        if level < levels.LEVEL and machine.tokens.last and not self.plan.versions:
            detail = f"entry {index} serves a client at level {level}"
            self.complain("a new cluster has the newest level", detail)

    def promised_term(self, host: Host) -> int:
        """Return the last observed term of this node."""
        return self._terms[host.name]

    # ---- callbacks of the network ---------------------------------------------------------------

    def deliver(self, source: str, target: str, hello: PeerHello | None, frame: bytes) -> None:
        """Deliver a message."""
        if hello is not None and hello.identity not in self.hosts[target].greeted:
            # Late messages outlive the disk that they were sent to. A real node gets frames only after a
            # handshake, so they cannot make the next disk join a cluster.
            return
        self.trace.mark(self.now_us, frame)
        self.hosts[target].post("frame", hello or source, frame)

    def connected(self, source: str, target: str) -> None:
        """Handle a new connection from source to target."""
        self.hosts[source].post("connected", target)

    def disconnected(self, source: str, target: str) -> None:
        """Handle the end of the connection from source to target."""
        self.hosts[source].post("disconnected", target)

    def is_listening(self, name: str) -> bool:
        """Return whether there is a process."""
        return self.hosts[name].subject is not None

    def is_answered(self, source: str, target: str) -> bool:
        """Return whether any process listens at an address that `source` dials for `target`."""
        return bool(self._listeners(self.hosts[source], target))

    def dial(self, source: str, target: str) -> Connection | None:
        """Run the real handshake with each of these processes, until one succeeds."""
        here = self.hosts[source]
        for there in self._listeners(here, target):
            if here.admission is None or there.admission is None:
                break
            if there is not here and self.network.is_cut(source, there.name):
                continue
            dialler, listener = self.shake_hands(here, here.admission, there, target)
            for one, other in ((here, there), (there, here)):
                copy = one.copy if one.is_copy and there.name == target else None
                if copy is not None and copy.has_escaped(one, other, has_dialled=one is here):
                    detail = f"{one.name} goes on after it met {other.name}"
                    self.complain("an old copy is refused", detail)
            if dialler.session is not None and listener.session is not None:
                if len({here.admission.cluster_id, there.admission.cluster_id} - {""}) > 1:
                    self.complain("one cluster", f"{source} and {target} connect two clusters")
                here.greeted.add(there.identity)
                there.greeted.add(here.identity)
                return {source: dialler.session, target: listener.session}
        return None

    def shake_hands(
        self, here: Host, admission: Admission, there: Host, target: str
    ) -> tuple[Dialler, Listener]:
        """Run the real handshake between two processes, and return its two sides."""
        assert there.admission is not None
        dialler = Dialler(admission, target, bytes(NONCE_BYTES))
        listener = Listener(there.admission, bytes(NONCE_BYTES))
        data = dialler.hello()
        for host, side in ((there, listener), (here, dialler)) * 2:
            data = data and host.shake_hands(side, data)
        return dialler, listener

    def _listeners(self, host: Host, target: str) -> list[Host]:
        return [
            other
            for address in host.addresses.get(target, ())
            for other in self.up()
            if other.address == address
        ]

    def forget_terms(self, name: str) -> None:
        """A node has lost its disk, and with it its promises."""
        self._terms[name] = 0

    def members(self) -> Members | None:
        """Return the members in force at the leader."""
        leader = self.leader()
        return None if leader is None or leader.subject is None else leader.subject.engine.members

    def committed_members(self) -> Members | None:
        """Like `members`, but None during a change, because the next leader may take it back."""
        leader, members = self.leader(), self.members()
        if leader is None or leader.subject is None or members is None:
            return None
        engine = leader.subject.engine
        return members if engine.members_index <= engine.commit_index else None

    def is_member(self, host: Host) -> bool:
        """Return whether a node belongs to the cluster, with its present disk."""
        members = self.members()
        member = None if members is None else members.nodes.get(host.name)
        is_named = members is None or (member is not None and member.identity == host.identity)
        return is_named and not (host.is_copy or host.is_apart)

    # ---- roles ----------------------------------------------------------------------------------

    def up(self) -> Sequence[Host]:
        """Return the hosts with a process."""
        return [host for host in self.hosts.values() if host.subject is not None]

    def leader(self) -> Host | None:
        """Return the leader of the highest term."""
        leaders = [
            host
            for host in self.hosts.values()
            if host.replica is not None and host.replica.role == "leader"
        ]
        return max(leaders, key=lambda host: host.replica.term, default=None)  # type: ignore[union-attr]

    def lull_us(self) -> int:
        """Return how long clients still pause; 0 while they are active."""
        lull_us = 0 if self.is_calm else self.plan.lull_us
        busy_us = 4 * SECOND
        at_us = self.now_us % (busy_us + lull_us)
        return busy_us + lull_us - at_us if lull_us and at_us >= busy_us else 0

    def led_last(self, host: Host) -> bool:
        """Return whether a host is the leader that was elected last."""
        replica = host.replica
        return (
            replica is not None
            and replica.role == "leader"
            and replica.term == max(self.raft.leaders, default=0)
        )

    def serving(self) -> Host | None:
        """Return the leader of the highest term if it serves.

        It does not while it waits for its disk, or for a majority to confirm an entry.
        """
        host = self.leader()
        if host is None or host.replica is None or not host.replica.serves or host.is_stuck:
            return None
        return host


def _overdue(subject: Node) -> str | None:
    """Return the overdue work that a healthy leader should have replicated."""
    engine, machine, clock = subject.engine, subject.machine, subject.leadership.term.clock
    if not clock or not engine.can_take_entry or engine.last_index > engine.applied_index:
        return None
    now_ms, due_ms = clock.now_ms(subject.health.round_at), machine.next_deadline_ms()
    if due_ms is not None and now_ms > due_ms + LATE_MS:
        return f"a deadline was due at {due_ms} ms, and the time is {now_ms} ms"
    if due_ms is not None and now_ms > machine.now_ms + TIME_EVERY_MS + LATE_MS:
        return f"the last entry has the time {machine.now_ms} ms, and the time is {now_ms} ms"
    return None


@dataclass(slots=True)
class Result:
    """The result of a seed.

    Attributes:
        invariant: the violated one, if any.
        is_void: the run shows nothing, because an old copy took part that no node could detect.
        injected: the faults that have begun.
    """

    plan: Plan
    hash: int
    counts: dict[str, int] = field(default_factory=dict)
    invariant: str | None = None
    detail: str = ""
    at_us: int = 0
    virtual_us: int = 0
    trace_text: str = ""
    is_void: bool = False
    injected: tuple[Injection, ...] = ()
