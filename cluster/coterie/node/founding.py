"""Found a cluster, at the request of an operator. An empty node never does so by itself.

The node that received the request asks all its peers. If none of them objects, it writes the members to
its own log, after the restored state if there is a backup. The others elect it, and get the log like any
follower.

The peers promise nothing, and need not: all of them name the same nodes, so two nodes that try at the
same time ask each other, and one of them gives way.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from coterie.errors import CoterieError, Refused, ShuttingDown
from coterie.node.peers import Send
from coterie.node.pending import OnReply, RequestAnswered, RequestFailed
from coterie.node.recovery import RestoreOptions, Upload, first_state
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission
from coterie.replication.engine import Engine, FirstState
from coterie.storage.background import Background
from coterie.storage.disk import Disk
from coterie.storage.snapshots import SnapshotRefused
from coterie.wire.frames import FoundingRequest, FoundingResponse
from coterie.wire.members import Member, Members

logger = logging.getLogger(__name__)

CONTACT_S: Final = 5.0
"""A member of a cluster counts as in contact for this time; it dials more often, even after a timeout."""

_ASK_AGAIN_S: Final = 0.5
_PEERS_WAIT_S: Final = 3.0


@dataclass(slots=True)
class _Attempt:
    """A request to found a cluster. All `responses` are to the request `id`, so they are recent."""

    on_reply: OnReply
    restore: RestoreOptions | None
    deadline: float
    id: int = 0
    ask_at: float = 0.0
    responses: dict[str, FoundingResponse] = field(default_factory=dict)
    missing: set[str] = field(default_factory=set)
    preparing: Future[FirstState] | None = None
    state: FirstState | None = None


class Founding:
    """The state of this node until it belongs to a cluster. Times are monotonic seconds.

    Args:
        request_ids: yields ids that no other start of this node uses.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        admission: Admission,
        send: Send,
        background: Background,
        disk: Disk,
        wall_ms: Callable[[], int],
        request_ids: Iterator[int],
        now: float,
    ) -> None:
        self._settings = settings
        self._names = tuple(sorted({settings.node, *settings.peers}))
        self._engine = engine
        self._admission = admission
        self._send = send
        self._background = background
        self._disk = disk
        self._wall_ms = wall_ms
        self._request_ids = request_ids
        self._listens_until = now + settings.listen_first
        self._contact = ""
        self._contact_has_log = False
        self._contact_until = now
        self._attempt: _Attempt | None = None
        self._upload = Upload("")
        # A restore uses up its upload, so a repeat of the request needs the result.
        self._prepared: tuple[RestoreOptions | None, FirstState] | None = None

    def advice(self, now: float) -> str:
        """Return what an operator must do with this node, which knows no members."""
        settings = self._settings
        add = f"coterie members add {settings.node} {settings.address}"
        if self._admission.cluster_id:
            return (
                "this node has joined a cluster, and waits for its log; if no other node has one, start "
                "it with an empty data folder"
            )
        if contact := self._member_in_contact(now):
            return (
                f"this node is not a member of the cluster of {contact}: run {add}; if it was one, and "
                f"has lost its data, run coterie members replace {settings.node}"
            )
        return (
            f"this node is empty and belongs to no cluster: to found one of {', '.join(self._names)}, "
            f"run coterie init --endpoints {settings.http} once, with --from-backup FILE to restore "
            f"one; to join a running cluster, run {add}"
        )

    def receive_backup(self, name: str, offset: int, data: bytes, now: float) -> None:
        """Store a piece of the backup for `init`; see `NodeApi`."""
        if (objection := self._objection(now)) is not None:
            raise objection
        if offset == 0 and name != self._upload.name:
            self._upload, self._prepared = Upload(name, self._disk.temporary()), None
        self._upload.append(name, offset, data)

    def init(self, restore: RestoreOptions | None, on_reply: OnReply, now: float) -> None:
        """Begin to found a cluster; see `NodeApi`."""
        if self._attempt is not None:
            raise _running(self._settings.node)
        if (objection := self._objection(now)) is not None:
            raise objection
        deadline = max(now, self._listens_until) + _PEERS_WAIT_S
        self._attempt = _Attempt(on_reply, restore, deadline, missing=set(self._settings.peers))

    def step(self, now: float) -> None:
        """Do the next step of `init`, if one is in progress."""
        objection, attempt = self._objection(now), self._attempt
        if self._admission.cluster_id and (self._upload.name or self._prepared):
            self._upload, self._prepared = Upload(""), None
        if attempt is None or now < self._listens_until:
            return
        if objection is not None:
            self._fail(objection)
        elif attempt.preparing is not None:
            self._await_state(attempt, attempt.preparing, now)
        elif attempt.responses.keys() == self._settings.peers.keys():
            self._proceed(attempt)
        elif now >= attempt.deadline:
            names = ", ".join(sorted(attempt.missing or self._settings.peers))
            detail = (
                f"no response from {names}; all nodes in peers must run at these addresses, with this "
                f"version and the same secret; see the log of {self._settings.node}"
            )
            self._fail(_refusal("peers_missing", detail))
        elif now >= attempt.ask_at:
            attempt.id = next(self._request_ids)
            attempt.ask_at = now + self._settings.after(_ASK_AGAIN_S, round_trips=1)
            attempt.responses = {}
            for peer in self._settings.peers:
                self._send(peer, FoundingRequest(attempt.id, self._names))

    def on_request(self, peer: str, request: FoundingRequest, now: float) -> None:
        """Respond whether a peer may found a cluster with this node."""
        node, error = self._settings.node, self._objection(now)
        if error is None and now < self._listens_until:
            return  # The peer asks again.
        if error is None and request.names != self._names:
            error = _refusal(
                "peers_differ",
                f"peers names {', '.join(request.names)} on {peer}, but {', '.join(self._names)} "
                f"on {node}; use the same nodes on all",
            )
        if error is None and self._attempt is not None:
            if node < peer:
                error = _running(node)
            else:
                self._fail(_running(peer))
        code, detail = (None, "") if error is None else (error.code, error.detail[:1_000])
        identity, level = self._admission.identity.unique, self._settings.newest_level
        self._send(
            peer, FoundingResponse(request.id, code, detail, identity, level, self._wall_ms())
        )

    def on_response(self, peer: str, response: FoundingResponse, now: float) -> None:
        """Note that a peer agrees, or give up."""
        attempt = self._attempt
        if attempt is None or response.id != attempt.id:
            return
        if response.error is not None:
            self._fail(_refusal(response.error, response.detail))
        elif peer in self._admission.reached:
            # Otherwise it has dialled this node, and its address in `peers` may be wrong.
            attempt.responses[peer] = response
            attempt.missing.discard(peer)
            self.step(now)

    def close(self) -> None:
        """Respond to a request in progress."""
        if self._attempt is not None:
            self._fail(ShuttingDown("this node is shutting down; no cluster was founded"))

    def _member_in_contact(self, now: float) -> str | None:
        if (hello := self._admission.contact) is not None:
            self._admission.contact = None
            self._contact, self._contact_until = (
                hello.node,
                now + self._settings.after(CONTACT_S, round_trips=5),
            )
            self._contact_has_log = hello.committed[0] > 0
        return self._contact if now < self._contact_until else None

    def _objection(self, now: float) -> Refused | None:
        node = self._settings.node
        if self._engine.members is not None or self._engine.last_index > 1:
            detail = (
                f"{node} already belongs to a cluster; to found a new one, all nodes must be empty"
            )
        elif self._admission.cluster_id:
            return _unfinished(node)
        elif contact := self._member_in_contact(now):
            if not self._contact_has_log:
                return _unfinished(contact)
            detail = (
                f"{contact} belongs to a cluster, and is in contact with {node}; to bring {node} back "
                f"into it, run coterie members replace {node}; if most of its nodes have lost their "
                "data, stop the others, and run coterie recover"
            )
        else:
            return None
        return _refusal("already_initialized", detail)

    def _proceed(self, attempt: _Attempt) -> None:
        """Continue when all peers have agreed."""
        responses, settings = attempt.responses, self._settings
        level = min([settings.newest_level, *(one.newest_level for one in responses.values())])
        if self._prepared is not None:
            options, state = self._prepared
            if options == attempt.restore and state.head.level <= level:
                attempt.state = state
        if attempt.restore is not None and attempt.state is None:
            # Tokens follow the time, so a slow clock must not decide.
            now_ms = max([self._wall_ms(), *(one.wall_ms for one in responses.values())])
            prepare = partial(
                first_state,
                self._upload,
                attempt.restore,
                now_ms=now_ms,
                level=level,
                newest=settings.newest_level,
            )
            attempt.preparing = self._background(prepare)
            return
        nodes = {
            name: Member(settings.peers[name], one.identity) for name, one in responses.items()
        }
        nodes[settings.node] = Member(settings.address, self._admission.identity.unique)
        # Random, because a start is.
        cluster_id = hashlib.sha256(
            f"{nodes[settings.node].identity} {self._admission.identity.start}".encode()
        ).hexdigest()[:32]
        first_level = level if attempt.state is None else attempt.state.head.level
        members = Members(cluster_id, dict(sorted(nodes.items())), first_level=first_level)
        try:
            self._engine.found(members, attempt.state)
        except SnapshotRefused as error:
            self._fail(_refusal("backup_invalid", f"{error}; give {settings.node} a larger disk"))
            return
        self._attempt = None
        fields = {"cluster_id": cluster_id, "nodes": self._names, "index": self._engine.last_index}
        logger.info("cluster founded", extra=fields)
        attempt.on_reply(RequestAnswered(None, self._engine.applied_index))

    def _await_state(self, attempt: _Attempt, preparing: Future[FirstState], now: float) -> None:
        if not preparing.done():
            return
        try:
            attempt.state = preparing.result()
        except Refused as error:
            self._fail(error)
            return
        self._prepared = attempt.restore, attempt.state
        # This may have taken minutes, so ask again.
        attempt.preparing, attempt.responses, attempt.id, attempt.ask_at = None, {}, 0, now
        attempt.deadline, attempt.missing = now + _PEERS_WAIT_S, set(self._settings.peers)

    def _fail(self, error: CoterieError) -> None:
        attempt, self._attempt = self._attempt, None
        assert attempt is not None
        attempt.on_reply(RequestFailed(error))


def _refusal(code: str, detail: str) -> Refused:
    error = Refused(detail, code=code, status=409, reason={})
    error.retryable = code in {"peers_missing", "init_running"}
    return error


def _running(node: str) -> Refused:
    return _refusal("init_running", f"another init is in progress at {node}; wait for its result")


def _unfinished(node: str) -> Refused:
    detail = (
        f"{node} has joined a cluster, and waits for its log; if the node that founded it has lost its "
        "data, start all nodes with empty data folders"
    )
    return _refusal("init_running", detail)
