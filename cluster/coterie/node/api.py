"""The interface of a node for the gateway and the fronts.

`coterie.node.node.Node` implements it. `coterie.testing.local_node` implements it without
replication.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from coterie.api.schema.base import Command
from coterie.machine.machine import Machine
from coterie.node.peers import ClusterStatus
from coterie.node.pending import OnReply
from coterie.node.recovery import RestoreOptions
from coterie.node.refusals import RecentRefusals
from coterie.node.settings import Counters
from coterie.node.window import WriteWindow
from coterie.shares import FairQuota
from coterie.storage.backups import BackupStream
from coterie.wire.frames import MembersRequest


class NodeApi(Protocol):
    """The operations of a node. Each callback is called once with the reply, usually later."""

    @property
    def machine(self) -> Machine:
        """The local state; read-only."""

    @property
    def counters(self) -> Counters:
        """Event counters since the start."""

    @property
    def refusals(self) -> RecentRefusals:
        """The limits that have refused requests. The node adds those of commands itself."""

    @property
    def cluster_id(self) -> str | None:
        """Id of the cluster; None while this node belongs to none. Once set, it never changes."""

    @property
    def applied_index(self) -> int:
        """Log position that the local state reflects."""

    @property
    def in_progress(self) -> int:
        """Number of requests in progress, without parked requests."""

    @property
    def parked(self) -> int:
        """Number of requests that wait in a queue of the state machine."""

    @property
    def window(self) -> WriteWindow:
        """The writes in progress that were submitted with `is_windowed`."""

    def quotas(self) -> Mapping[str, FairQuota]:
        """Return what the principals share in this node, by name; read-only."""

    def submit(
        self,
        command: Command,
        on_reply: OnReply,
        *,
        timeout_ms: int = 10_000,
        key: str | None = None,
        fingerprint: bytes | None = None,
        waits_for_leader: bool = False,
        principal: str = "",
        is_windowed: bool = False,
    ) -> int:
        """Submit a command; return a handle for `abandon`.

        A keepalive may be combined with others. Its handle is then 0, and it cannot be abandoned.

        Args:
            timeout_ms: time limit until the command is applied; a wait that the command requests is
                added.
            key, fingerprint: the client's Idempotency-Key and the digest of the request.
            waits_for_leader: wait for a leader until the timeout; otherwise only for a few seconds.
            principal: name of the client, whose shares it uses; empty if access control is off.
            is_windowed: the caller waits while `window` is full, so this command counts in it.

        Raises:
            Overloaded, ShuttingDown, Refused: the command was not accepted, and certainly does not
                happen.
        """

    def issue(self, command: Command, on_reply: OnReply = ..., /, *, principal: str = "") -> None:
        """Submit an internal command, which is repeated until it is applied.

        Args:
            principal: the principal of the client that has caused it, whose turns it takes.
        """

    def abandon(self, handle: int, /, *, is_cancelled: bool = False) -> None:
        """Abandon a request because its client has disconnected. If it is parked, it leaves its
        queue. A grant is undone if the request has no key, or if the client has cancelled it.
        """

    def read(self, on_ready: OnReply, *, timeout_ms: int = 10_000) -> None:
        """Call `on_ready` when the local state reflects all writes acknowledged before this call."""

    def on_applied(self, callback: Callable[[], None], /) -> Callable[[], None]:
        """Call `callback` after every round that changed the local state; return a function that
        cancels this.

        The callback must be fast and must not raise.
        """

    def now_ms(self) -> int:
        """Return the estimated current cluster time."""

    def wall_ms(self) -> int:
        """Return the wall time on which the nodes agree, in ms since 1970. The clock of this machine may be wrong."""

    def stale_ms(self) -> int | None:
        """Return the maximum age of the local state; None if it is unknown."""

    def status(self) -> ClusterStatus:
        """Return the state of the cluster as known to this node."""

    def finish_upgrade(self, on_reply: OnReply) -> None:
        """Raise the feature level of the cluster to the newest one.

        Raises:
            Refused: not all nodes read it.
        """

    def init(self, restore: RestoreOptions | None, on_reply: OnReply) -> None:
        """Found a cluster of this node and its peers; reply when this node has stored its members.

        Raises:
            Refused: this node belongs to a cluster, or is in contact with one.
        """

    def receive_backup(self, name: str, offset: int, data: bytes) -> None:
        """Store a piece of the backup `name` for `init`. The first piece of another one replaces it.

        Raises:
            Refused: as for `init`; or a piece is missing or damaged.
        """

    def change_members(self, request: MembersRequest, on_reply: OnReply) -> None:
        """Add, remove, promote, demote, replace or move a node; reply when the change is committed."""

    def backup(self) -> BackupStream | None:
        """Start a backup of the local state; None if it must wait for a snapshot. Call this again soon then.

        Raises:
            Overloaded: another one is in progress, or there are too many files or processes.
        """

    def transfer(self, to: str | None, on_reply: OnReply) -> None:
        """Transfer leadership to `to`, or to the node that the leader selects."""
