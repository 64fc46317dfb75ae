"""The identity of a data folder: cluster, node, a random id, and its starts and those of its peers (see
`copies.py`).

It also stores the number of the newest journal segment. If that segment were removed, the other
segments would not show it, and votes and acknowledged entries would be lost.

All of this is durable before the node sends anything. The random id lets peers reject a node that
comes back with an empty disk: it has lost its votes and acknowledged entries. The boot number makes
request ids unique across restarts.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from coterie.storage import copies
from coterie.storage.disk import Disk
from coterie.storage.snapshots import remove_unfinished
from coterie.version import FORMAT, LAST_COMMITS, describe_format
from coterie.wire.frames import Acknowledged, Position

_STARTS_MAX = 100
FILE_NAME = "identity"
_TEMPORARY = "identity.tmp"


class IdentityMismatch(Exception):
    """The data folder belongs to another node or cluster, or is damaged. The message explains what
    to do.
    """


class OtherFormat(IdentityMismatch):
    """A version with another `FORMAT` wrote the data folder.

    Args:
        start: how to start the nodes of this version.
    """

    def __init__(self, found: int, start: str = "start the nodes of this version") -> None:
        self.found = found
        self.advice = "run the version that wrote it, or found a new cluster with empty folders"
        if found in LAST_COMMITS:
            self.advice = (
                "to keep the data:\n"
                f"  1. stop the clients, and start the nodes with commit {LAST_COMMITS[found]} of Coterie\n"
                "  2. run with that commit: coterie backup old.backup\n"
                f"  3. stop the nodes, and move their data folders aside; then {start}\n"
                "  4. run: coterie init --from-backup old.backup --keep-tokens all\n"
                "  5. run: coterie upgrade finish\n"
                "  6. upgrade the clients, as CHANGELOG.md describes, and start them"
            )
        super().__init__(
            f"the data folder {describe_format(found)}, and was left unchanged; {self.advice}"
        )


class _Format(msgspec.Struct):
    """The only field that all formats have."""

    format: int = 1


class _Stored(msgspec.Struct):
    cluster: str
    node: str
    unique: str
    boot: int
    segment: int = 0
    history: list[str] = []
    starts: dict[str, str] = {}
    format: int = FORMAT
    cluster_id: str = ""
    began: dict[str, Position] = {}
    acknowledged: Acknowledged = {}
    refused_by: str = ""
    diverged: str = ""
    backup: tuple[int, int] = (0, 0)


class Identity:
    """The identity of one start of one node.

    Attributes:
        unique: random id of the data folder.
        boot: incremented at every start, and durable before the start continues.
        start: unique id of this start; those of later starts are greater.
        history: ids of the latest starts of this data folder, including this one.
    """

    def __init__(self, disk: Disk, stored: _Stored) -> None:
        self._disk = disk
        self._stored = stored

    @classmethod
    def open(
        cls, disk: Disk, *, cluster: str, node: str, fresh_unique: str, start: str = ""
    ) -> Identity:
        """Read the identity of a data folder, or create it, and count this start.

        Args:
            fresh_unique: random id for a new folder.
            start: random text for this start; default: `fresh_unique`.
        Raises:
            IdentityMismatch: the folder belongs to another cluster or node, is known to be an old
                copy, or its identity is missing.
        """
        names = disk.names()
        if FILE_NAME in names:
            stored = _parse(disk.read(FILE_NAME))
            for what, ours, theirs in (
                ("cluster", cluster, stored.cluster),
                ("node", node, stored.node),
            ):
                if ours != theirs:
                    raise IdentityMismatch(
                        f'the data folder belongs to {what} "{theirs}", but this is "{ours}": '
                        "use a separate folder for each node"
                    )
        elif any(name.endswith((".seg", ".snap")) for name in names):
            raise IdentityMismatch(
                "the data folder contains a journal but no identity: restore the missing file, or "
                "replace this node"
            )
        else:
            stored = _Stored(cluster, node, fresh_unique, 0)
        # Before the first write, because an unfinished snapshot may have filled the disk.
        remove_unfinished(disk)
        stored.boot += 1
        stored.history.append(f"{stored.boot:010}-{(start or fresh_unique)[:8]}")
        del stored.history[: -copies.HISTORY_MAX]
        identity = cls(disk, stored)
        identity.check_not_a_copy()
        identity._store()
        return identity

    @classmethod
    def read(cls, disk: Disk) -> Identity:
        """Read the identity of a data folder without counting a start.

        Raises:
            IdentityMismatch: it is damaged.
        """
        return cls(disk, _parse(disk.read(FILE_NAME)))

    @property
    def cluster(self) -> str:
        return self._stored.cluster

    @property
    def node(self) -> str:
        return self._stored.node

    @property
    def unique(self) -> str:
        return self._stored.unique

    @property
    def boot(self) -> int:
        return self._stored.boot

    @property
    def start(self) -> str:
        return self._stored.history[-1]

    @property
    def history(self) -> tuple[str, ...]:
        return tuple(self._stored.history)

    @property
    def cluster_id(self) -> str:
        """The cluster that this folder joined while it was empty; empty for a founder."""
        return self._stored.cluster_id

    def join(self, cluster_id: str) -> None:
        """Store the cluster durably, before the node votes or stores an entry."""
        self._stored.cluster_id = cluster_id
        self._store()

    @property
    def began(self) -> Mapping[str, Position]:
        """By start, the position of this folder before the node received any message."""
        return self._stored.began

    def begin(self, position: Position) -> None:
        """Store the position at which this start begins."""
        stored = self._stored
        stored.began = copies.latest({**stored.began, self.start: position}, copies.HISTORY_MAX)
        self._store()

    def mark_as_copy(self, witness: str) -> None:
        """Store that the node `witness` has proved that this folder is an old copy."""
        self._stored.refused_by = witness
        self._store()

    def mark_as_diverged(self, message: str) -> None:
        """Store that the leader lacks committed entries of this folder. Its snapshot would replace them."""
        self._stored.diverged = message
        self._store()

    def check_not_a_copy(self) -> None:
        """Raise IdentityMismatch after `mark_as_copy` or `mark_as_diverged`, also in all later starts."""
        if self._stored.refused_by or self._stored.diverged:
            raise IdentityMismatch(_refusal(self._stored))

    @property
    def acknowledged(self) -> Acknowledged:
        """What the peers have acknowledged, as it was last stored."""
        return self._stored.acknowledged

    def store_acknowledged(self, acknowledged: Acknowledged) -> None:
        """Store what the peers have acknowledged, unless it is unchanged."""
        if acknowledged != self._stored.acknowledged:
            self._stored.acknowledged = acknowledged
            self._store()

    @property
    def backup(self) -> tuple[int, int]:
        """Log position and wall time in ms of the last known backup of the cluster; zeros without one."""
        return self._stored.backup

    def store_backup(self, backup: tuple[int, int]) -> None:
        """Store the last backup, unless it is unchanged."""
        if backup != self._stored.backup:
            self._stored.backup = backup
            self._store()

    @property
    def segment(self) -> int:
        """The newest journal segment that was written to. The node does not start without it."""
        return self._stored.segment

    def learn_segment(self, number: int) -> None:
        """Store the number of a new segment durably, before the node relies on its contents."""
        self._stored.segment = number
        self._store()

    def raise_boot(self, boot: int) -> None:
        """Continue to count from `boot`, because an earlier node had the same name."""
        self._stored.boot = boot
        self._store()

    @property
    def knows_starts(self) -> bool:
        """Whether any start of a node is stored."""
        return bool(self._stored.starts)

    def latest_start(self, peer: str) -> str:
        """Return the latest start of the peer with this random id; empty if it is unknown."""
        return self._stored.starts.get(peer, "")

    def learn_start(self, peer: str, start: str) -> None:
        """Store a start of a peer durably. Data folders without it in their history are refused."""
        starts = self._stored.starts
        if starts.get(peer) != start:
            # Put it last, so that the peers that were not seen for longest are forgotten first.
            starts.pop(peer, None)
            starts[peer] = start
            while len(starts) > _STARTS_MAX:
                del starts[next(iter(starts))]
            self._store()

    def _store(self) -> None:
        disk = self._disk
        body = msgspec.json.encode(self._stored)
        if _TEMPORARY in disk.names():
            disk.unlink(_TEMPORARY)
        file = disk.create(_TEMPORARY)
        file.append(b"%08x %s\n" % (zlib.crc32(body), body))
        file.sync()
        file.close()
        disk.rename(_TEMPORARY, FILE_NAME)
        disk.sync_directory()


def check_format(folder: Path) -> None:
    """Raise OtherFormat if this version cannot use the folder. Unlike `OsDisk`, it writes no lock file."""
    try:
        _parse((folder / FILE_NAME).read_bytes())
    except OtherFormat:
        raise
    except (OSError, IdentityMismatch):
        pass  # The folder is new, or opening it reports the problem.


def why_refused(folder: Path) -> str:
    """Return why no node will start with a folder again; empty if it is not marked so."""
    try:
        return _refusal(_parse((folder / FILE_NAME).read_bytes()))
    except (OSError, IdentityMismatch):
        return ""


def _refusal(stored: _Stored) -> str:
    if stored.diverged or not stored.refused_by:
        return stored.diverged
    return (
        f"the data folder is an old copy: {stored.refused_by} knows that {stored.node} has acknowledged "
        "more, or runs with another copy; start it with an empty folder, and run coterie "
        f"members replace {stored.node}"
    )


def _parse(data: bytes) -> _Stored:
    hint = "restore it from a backup, or replace this node"
    checksum, _, body = data.rstrip(b"\n").partition(b" ")
    if checksum != b"%08x" % zlib.crc32(body):
        raise IdentityMismatch(f"the identity file is damaged: {hint}")
    try:
        if (found := msgspec.json.decode(body, type=_Format).format) != FORMAT:
            raise OtherFormat(found)
        return msgspec.json.decode(body, type=_Stored)
    except msgspec.MsgspecError as error:
        raise IdentityMismatch(f"the identity file cannot be read ({error}): {hint}") from None
