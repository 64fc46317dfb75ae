"""The local copy of the replicated state. The engine passes it entries, snapshots and members."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from coterie.api.schema import levels
from coterie.host.memory import release_freed
from coterie.machine.kernel.entry import Origin, RequestOutcome
from coterie.machine.kernel.tallies import Tallies
from coterie.machine.machine import Machine
from coterie.node import digests
from coterie.node.clock import FollowerClock
from coterie.node.digests import Digests
from coterie.node.garbage import dismantle
from coterie.node.replay import ReplayCheck
from coterie.node.settings import Counters, NodeSettings
from coterie.peers.admission import Admission
from coterie.wire import batch, commands, snapshot
from coterie.wire.cbor import WireError
from coterie.wire.frames import Status
from coterie.wire.members import Members

_FIRST_APPLIED = 2
"""Each node writes entry 1 itself, and does not apply it."""

_STEPS_PER_ENTRY = 80
"""The work to read and decode an entry, which its budget does not count."""

_STATE_BYTES_PER_STEP = 100
"""The snapshot of a larger state costs more, so it waits for more work."""


class Replica:
    """The state machine of one node; implements the engine's `Application`.

    Args:
        clock: returns monotonic seconds.

    Attributes:
        machine: the state. A snapshot replaces it, so do not keep it beyond a round.
        codec: encodes commands at the feature level of the state.
        origin: node and start, as in the ids of this node's requests.
        is_member: the members in force name this node and its data folder.
        first_level: see `Members`.
        replays_to: the last entry that was in the log at the start.
        last_backup: see `Identity.backup`. The position decides which is the last, because a clock can be wrong.
        is_backing_up: a backup has a copy of the state, or waits for its turn; set by `Backups`.
        on_entry: called with the position and the outcomes of each applied entry.
        on_compared: called after digests were compared, before clients get further outcomes.
        on_snapshot: called with the position of a snapshot that has replaced the state.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        admission: Admission,
        replay: ReplayCheck,
        counters: Counters,
        clock: Callable[[], float],
    ) -> None:
        self.machine = Machine(settings.newest_level, levels.LEAST)
        self.codec = commands.at(self.machine.level)
        self.origin = Origin(admission.identity.node, admission.identity.boot)
        self.is_member = False
        self.first_level = levels.LEAST
        self.follower_clock = FollowerClock()
        self.digests = Digests()
        self.digests.newest = replay.recorded
        self.replay = replay
        self.replays_to = 0
        self.last_backup = admission.identity.backup
        self.is_backing_up = False
        self.on_entry: Callable[[int, Sequence[RequestOutcome]], None] = lambda index, outcomes: (
            None
        )
        self.on_compared: Callable[[], None] = lambda: None
        self.on_snapshot: Callable[[int], None] = lambda index: None
        self._settings = settings
        self._admission = admission
        self._counters = counters
        self._clock = clock
        self._snapshot_steps = 0
        admission.levels = levels.LEAST, settings.newest_level

    def compare_with(self, peer: str, status: Status) -> None:
        """Compare the digests in the status of a peer, except those of an unchecked replay on either side."""
        reports = [status.digest_at]
        if status.applied_index > status.digest_at[0]:
            reports.append((status.applied_index, status.digest))
        first = self.replay.recorded[0] if self.replay.is_pending else _FIRST_APPLIED
        for index, digest in reports:
            if index >= first:
                self.digests.receive(peer, index, digest, (self.machine.index, self.machine.digest))

    def is_snapshot_due(self) -> bool:
        """Return whether the work that a restart would repeat justifies a snapshot."""
        excess = self._steps() - self._snapshot_steps - self._settings.snapshot_steps
        return excess >= 0 and excess >= self.machine.bytes_max // _STATE_BYTES_PER_STEP

    # ---- called by the engine; see `Application`

    @property
    def level(self) -> int:
        return self.machine.level

    @property
    def newest_level(self) -> int:
        return self.machine.newest

    @property
    def has_copy(self) -> bool:
        return self.is_backing_up

    @property
    def state_bytes(self) -> int:
        return self.machine.bytes_max

    def apply(self, index: int, payload: bytes) -> None:
        now = self._clock()
        outcomes = self.machine.apply(index, batch.decode(payload, self.codec))
        if not self.digests.is_diverged:
            self.replay.on_entry(index, self.machine.running_digest)
        if index <= self.replays_to:
            # The previous process has counted this entry; in the metrics, it would look like new work.
            self.machine.core.tallies = Tallies()
        self._follow_level()
        self._note_digest(index)
        self._counters.entries_applied += 1
        self._counters.commands_applied += len(outcomes)
        self.follower_clock.see(now, self.machine.now_ms)
        self.on_entry(index, outcomes)

    def skip(self, index: int) -> None:
        self.machine.skip(index)
        self._note_digest(index)

    def apply_members(self, index: int, members: Members) -> None:
        # Members are not part of the state.
        self.skip(index)
        self._admission.removed = members.removed
        self._admission.on_change()

    def follow_members(self, members: Members | None, settled: Members | None) -> None:
        admission, identity = self._admission, self._admission.identity
        admission.members = members
        self.first_level = levels.LEAST if members is None else members.first_level
        if settled is not None:
            admission.removed = settled.removed
        ours = None if members is None else members.nodes.get(self._settings.node)
        self.is_member = False
        if ours is not None and ours.identity == identity.unique:
            self.is_member = True
            if ours.first_start > self.origin.boot:
                # Requests of an earlier node with this name have lower numbers.
                identity.raise_boot(ours.first_start)
                self.origin = Origin(identity.node, identity.boot)
        admission.on_change()

    def on_dump(self) -> None:
        self._snapshot_steps = self._steps()

    def dump(self) -> Iterable[bytes]:
        if self.digests.verdict:
            # After a restart, the last snapshot and the log may give the right state.
            raise ValueError(self.digests.verdict)
        return snapshot.save(self.machine)

    def decode(self, chunks: Iterable[bytes]) -> Machine:
        return Machine.load(snapshot.decode(chunks), self._settings.newest_level)

    def load(self, index: int, machine: Machine) -> None:
        dismantle(self.machine)
        self.machine = machine
        release_freed()  # Decoding leaves some MiB of freed buffers.
        self._snapshot_steps = self._steps()
        self._follow_level()
        if machine.index != index:
            raise WireError(
                f"the snapshot of entry {index} contains the state of entry {machine.index}"
            )
        self.digests.forget_own(index)
        self.replay.on_snapshot(index)
        self.follower_clock.see(self._clock(), machine.now_ms)
        self.on_snapshot(index)

    def _steps(self) -> int:
        return self.machine.core.budget.total + _STEPS_PER_ENTRY * self.machine.index

    def _note_digest(self, index: int) -> None:
        is_compared = index % digests.EVERY == 0 or index in self.digests.awaited
        if is_compared and not self.replay.is_pending:
            self.digests.note(index, self.machine.digest)
            self.on_compared()

    def _follow_level(self) -> None:
        self._admission.level = level = self.machine.level
        self.codec = commands.at(level)
