"""Changes of the members, as users request them: plain functions from members to members.

The engine checks whether a change is safe at the moment. The leader completes changes that take
several steps: a learner with `promote` becomes a voter when it has the log, unless `why_not_promoted`
has a reason against it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from coterie.errors import CoterieError, NoLeader, Refused, Timeout
from coterie.node.capacity import Capacity
from coterie.node.peers import Peers, Send
from coterie.node.pending import OnReply, Reply, RequestAnswered, RequestFailed
from coterie.node.replica import Replica
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission, Reason
from coterie.replication.engine import Engine
from coterie.wire.frames import MembersRequest, MembersResponse
from coterie.wire.members import FormerAddress, Member, Members

REMOVED_MAX = 100
"""Number of removed nodes that are remembered, to refuse them."""

FORMER_MAX = 8
"""Number of former addresses at which the nodes look for old copies."""

_STARTS_UNSEEN_MAX = 1_000
"""A node may have started this often without a request that reached the log."""


def change(members: Members, request: MembersRequest, starts: Mapping[str, int]) -> Members:
    """Return the members after a request; the same ones if there is nothing to do.

    Args:
        starts: by node, the latest start whose requests are known.

    Raises:
        Refused: the request does not fit the present members.
    """
    name, member = request.name, members.nodes.get(request.name)
    if request.action == "add":
        return _added(members, request, starts)
    if member is None:
        raise _not_found(name, members)
    # The replacement of a learner is a learner.
    votes = member.is_voter or member.promote
    if request.action == "update":
        _check_address(members, request)
        if member.address == request.address:
            return members
        moved = msgspec.structs.replace(member, address=request.address)
        return _with(_left(members, name), name, moved)
    if request.action != "promote" and members.voters == (name,):
        raise Refused(
            f'"{name}" is the only voter; add another node first',
            code="last_voter",
            status=409,
            reason={},
        )
    if request.action == "remove":
        return _without(members, name)
    if request.action == "replace":
        if not member.identity:
            return members  # It is already waiting for a new data folder.
        fresh = Member(member.address, "", is_voter=False, promote=votes)
        return _joined(_without(members, name), name, fresh, starts)
    if votes == (request.action == "promote"):
        return members
    if not votes:
        # The leader does it as soon as the node has the log.
        return _with(members, name, msgspec.structs.replace(member, promote=True))
    changed = msgspec.structs.replace(member, is_voter=False, promote=False)
    return _with(members, name, changed)


def next_steps(members: Members, identities: Mapping[str, str]) -> Iterator[Members]:
    """Yield the members that earlier requests need next, one for each node that is not complete.

    Args:
        identities: the ids of the data folders of the connected peers.
    """
    for name, member in members.nodes.items():
        identity = identities.get(name)
        if not member.identity and identity and identity not in members.removed:
            # From now on, no other data folder is accepted under this name.
            yield _with(members, name, msgspec.structs.replace(member, identity=identity))
        elif member.promote and member.identity:
            voter = msgspec.structs.replace(member, is_voter=True, promote=False)
            yield _with(members, name, voter)


def why_not_promoted(voters: Collection[str], unreachable: Sequence[str]) -> str | None:
    """Return why there must not be another voter now; None if there may be.

    With one of three voters lost, a fourth one raises the majority to three. If the new node then
    fails, the two that served before cannot elect a leader, nor take the promotion back.
    """
    count = len(voters) + 1
    if not unreachable or count - len(unreachable) - 1 > count // 2:
        return None
    return (
        f"with {count} voters and {' and '.join(unreachable)} unreachable, one failure would stop the "
        f"cluster; remove {' or '.join(unreachable)} first, or start it"
    )


def _joined(members: Members, name: str, fresh: Member, starts: Mapping[str, int]) -> Members:
    """Add a node whose starts are higher than those of any earlier node with its name."""
    first_start = max(members.last_start, starts.get(name, 0)) + _STARTS_UNSEEN_MAX
    fresh = msgspec.structs.replace(fresh, first_start=first_start)
    return msgspec.structs.replace(_with(members, name, fresh), last_start=first_start)


def _added(members: Members, request: MembersRequest, starts: Mapping[str, int]) -> Members:
    name, member = request.name, members.nodes.get(request.name)
    if member is not None:
        if request.address not in ("", member.address):
            advice = "to move it, run coterie members update; or choose another name"
        elif request.voter != (member.is_voter or member.promote):
            advice = f"run coterie members {'promote' if request.voter else 'demote'} {name}"
        else:
            return members  # A repeated request.
        detail = f'"{name}" is already a member at {member.address}; {advice}'
        raise Refused(detail, code="member_exists", status=409, reason={})
    _check_address(members, request)
    fresh = Member(request.address, "", is_voter=False, promote=request.voter)
    return _joined(members, name, fresh, starts)


def _check_address(members: Members, request: MembersRequest) -> None:
    """Refuse the address of another member."""
    for other, known in members.nodes.items():
        if request.address and other != request.name and known.address == request.address:
            detail = f'address: "{other}" is at {request.address}; update or remove it first'
            raise Refused(detail, code="member_exists", status=409, reason={})


def _with(members: Members, name: str, member: Member) -> Members:
    return msgspec.structs.replace(members, nodes={**members.nodes, name: member})


def _without(members: Members, name: str) -> Members:
    nodes = {other: member for other, member in members.nodes.items() if other != name}
    removed = members.removed
    if identity := members.nodes[name].identity:
        removed = (*removed, identity)[-REMOVED_MAX:]
    return msgspec.structs.replace(_left(members, name), nodes=nodes, removed=removed)


def _left(members: Members, name: str) -> Members:
    """Remember the address that a member leaves."""
    member = members.nodes[name]
    if not member.identity:
        return members
    left = FormerAddress(name, member.address, member.identity)
    former = (*(other for other in members.former if other != left), left)
    return msgspec.structs.replace(members, former=former[-FORMER_MAX:])


def _not_found(name: str, members: Members) -> Refused:
    names = sorted(members.nodes)
    return Refused(
        f'unknown node "{name}"; use one of {", ".join(names)}',
        code="node_not_found",
        status=404,
        reason={"nodes": names},
    )


@dataclass(slots=True)
class _Change:
    """A request of a user.

    Attributes:
        open: attempts that may have changed the members, because no refusal has arrived.
        error: the latest refusal.
    """

    request: MembersRequest
    on_reply: OnReply
    deadline: float
    no_leader_at: float
    is_member: bool
    ask_at: float = 0.0
    open: int = 0
    error: CoterieError | None = None

    @property
    def lacks_majority(self) -> bool:
        """Whether all attempts were refused, the last one because too few of the new voters respond."""
        return not self.open and self.error is not None and self.error.code == "no_majority"

    def failure(self) -> CoterieError:
        """Return the error for the user. It is definite only if every attempt was refused."""
        if not self.open:
            return self.error or NoLeader("no leader")
        return Timeout("the change is not confirmed, but may still happen; see coterie members")


class MembersAdmin:
    """Carries out requests to change the members, at any node.

    The node that received a request asks the leader, and asks again while the leader is not ready for
    the change: another one is in progress, or leadership must move first.

    Args:
        read: `NodeApi.read`.
        request_ids: yields ids that no other start of this node uses.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        admission: Admission,
        replica: Replica,
        peers: Peers,
        capacity: Capacity,
        send: Send,
        read: Callable[..., None],
        request_ids: Iterator[int],
    ) -> None:
        self._settings = settings
        self._node = settings.node
        self._engine = engine
        self._admission = admission
        self._replica = replica
        self._peers = peers
        self._capacity = capacity
        self._send = send
        self._read = read
        self._request_ids = request_ids
        self._changes: dict[int, _Change] = {}

    def request(
        self, request: MembersRequest, on_reply: OnReply, now: float, timeout_ms: int
    ) -> None:
        """Change the members; the reply comes when the change is committed, and its index includes it."""

        def on_changed(reply: Reply) -> None:
            if isinstance(reply, RequestFailed):
                on_reply(reply)
            else:
                # The caller expects that this node knows the change, unless it was removed.
                limit_s = self._settings.after(1.0, round_trips=2)
                self._read(lambda _: on_reply(reply), timeout_ms=int(limit_s * 1000))

        members = self._engine.members
        self._changes[next(self._request_ids)] = _Change(
            request,
            on_changed,
            deadline=now + timeout_ms / 1000,
            no_leader_at=now if members is None else now + self._settings.no_leader_after,
            is_member=members is not None and request.name in members.nodes,
        )

    def shown(self) -> dict[str, Member]:
        """Return the members as they are reported: the committed ones, and a new learner.

        After a restart, a replacement may not be known as committed. The new node must not be
        shown in the role of its predecessor then, because it may have no log yet.
        """
        members, committed = self._engine.members, self._engine.committed_members
        if members is None or committed is None:
            return {}
        return members.nodes | {
            name: member
            for name, member in committed.nodes.items()
            if members.nodes.get(name, member).first_start == member.first_start
        }

    def membership(self, name: str, now: float) -> dict[str, Any]:
        """Return the fields `address`, `member` and `why_not_promoted` of a `NodeStatus`."""
        member = self.shown().get(name)
        if member is None:
            return {}
        role = "voter" if member.is_voter else "joining" if member.promote else "learner"
        is_other = name == self._node and member.identity not in (
            "",
            self._admission.identity.unique,
        )
        if is_other or self._is_lost(name):
            role = "lost"
        why = None
        if role == "joining":
            is_too_small = name in self._capacity.too_small
            why = _TOO_SMALL if is_too_small else self._why_not_promoted(now)
        return {"address": member.address, "member": role, "why_not_promoted": why}

    def _why_not_promoted(self, now: float) -> str | None:
        members = self._engine.members
        if members is None or members != self._engine.committed_members:
            return None  # The promotion, or the removal that allows it, may be in progress.
        others = (name for name in members.voters if name != self._node)
        unreachable = [name for name in others if not self._peers.is_reachable(name, now)]
        return why_not_promoted(members.voters, unreachable)

    def step(self, now: float) -> None:
        """Ask the leader, and on the leader do the next step of earlier changes."""
        leader = self._engine.leader
        for number, pending in list(self._changes.items()):
            request = msgspec.structs.replace(pending.request, id=number)
            is_own_removal = (request.action, request.name) == ("remove", self._node)
            if is_own_removal and self._admission.is_refused(Reason.REMOVED):
                # The leader has closed the connection before it could respond.
                self._complete(MembersResponse(number, None))
            elif now >= pending.deadline or (
                now >= pending.no_leader_at and (leader is None or pending.lacks_majority)
            ):
                self._fail(number, pending.failure())
            elif leader is not None and pending.ask_at <= now < pending.deadline - _ASK_AGAIN_S:
                self._ask(leader, pending, request, now)
        members = self._engine.members
        if self._engine.is_leader and members is not None:
            self._continue(members, now)

    def _ask(self, leader: str, pending: _Change, request: MembersRequest, now: float) -> None:
        pending.ask_at = now + self._settings.after(_ASK_AGAIN_S, round_trips=2)
        pending.open += 1
        if leader == self._node:
            self._carry_out(request, self._complete)
        else:
            self._send(leader, request)

    def _fail(self, number: int, error: CoterieError) -> None:
        self._changes.pop(number).on_reply(RequestFailed(error))

    def on_request(self, peer: str, request: MembersRequest, now: float) -> None:
        """Carry out the request of a peer."""
        self._carry_out(request, lambda response: self._send(peer, response))

    def on_response(self, peer: str, response: MembersResponse, now: float) -> None:
        """Process the response of the leader."""
        self._complete(response)

    def _complete(self, response: MembersResponse) -> None:
        """Reply to the user, or try again later."""
        pending = self._changes.get(response.id)
        if pending is None:
            return
        # An earlier attempt has removed the node, but its response was late or lost.
        is_removed = (
            pending.request.action == "remove"
            and response.error == "node_not_found"
            and pending.is_member
        )
        if response.error is None or is_removed:
            del self._changes[response.id]
            pending.on_reply(RequestAnswered(None, max(response.index, self._engine.applied_index)))
            return
        if response.error == "unknown":
            return
        pending.open = max(0, pending.open - 1)
        code = _CODES.get(response.error, response.error)
        reason: dict[str, object] = {}
        if code == "node_not_found" and self._engine.members is not None:
            reason["nodes"] = sorted(self._engine.members.nodes)
        error = Refused(response.detail, code=code, status=response.status, reason=reason)
        error.retryable = response.error in _TEMPORARY
        pending.error = error
        if not (error.retryable or pending.open):
            self._fail(response.id, error)
        elif not error.retryable:
            pending.ask_at = pending.deadline  # Only wait for the other attempts.

    def _carry_out(
        self, request: MembersRequest, respond: Callable[[MembersResponse], None]
    ) -> None:
        def on_done(code: str | None) -> None:
            self._lead_elsewhere(code)
            detail = _DETAILS.get(code or "", "")
            respond(MembersResponse(request.id, code, detail, index=engine.commit_index))

        engine, before = self._engine, self._engine.members
        if before is None or not engine.is_settled_leader:
            on_done("not_leader")
            return
        if engine.members_index > engine.commit_index:
            # The next leader may take it back, so no response may rely on it.
            on_done("change_running")
            return
        try:
            after = change(before, request, self._starts())
        except Refused as error:
            response = MembersResponse(request.id, error.code, error.detail, error.status)
        else:
            if after != before and not self._is_replaced(before, request):
                engine.change_members(after, on_done)
                return
            response = MembersResponse(request.id, None, index=engine.commit_index)
        # This is a read of the members: another node may be the leader by now.
        engine.read_index(lambda at: on_done("not_leader") if at is None else respond(response))

    def _is_replaced(self, members: Members, request: MembersRequest) -> bool:
        """Return whether the node has its new data folder. A repeated request must not reject it, too."""
        name = request.name
        if request.action != "replace":
            return False
        member = members.nodes[name]
        is_there = member.promote or name == self._node or self._peers.is_connected(name)
        return is_there and not self._is_lost(name)

    def _lead_elsewhere(self, code: str | None) -> None:
        """Transfer leadership if this node cannot make a change because it is the leader."""
        if code == "is_leader":
            self._engine.transfer(None, lambda _: None)

    def _starts(self) -> dict[str, int]:
        """Return by node the latest start whose requests are known."""
        return {name: one.boot for name, one in self._replica.machine.requests.origins.items()}

    def _is_lost(self, name: str) -> bool:
        return self._admission.is_lost(name, is_connected=self._peers.is_connected(name))

    def _continue(self, members: Members, now: float) -> None:
        identities = {name: hello.identity for name, hello in self._admission.peers.items()}
        steps = list(next_steps(members, identities))
        if self._settings.replace_lost:
            steps += [
                change(members, MembersRequest(0, "replace", name), self._starts())
                for name in members.nodes
                if self._is_lost(name)
            ]
        for after in steps:
            promoted = set(after.voters) - set(members.voters)
            if promoted - self._capacity.promotable or (promoted and self._why_not_promoted(now)):
                continue
            # If one is accepted, the engine refuses the others until it is committed.
            self._engine.change_members(after, self._lead_elsewhere)


_ASK_AGAIN_S = 0.2

_TOO_SMALL = "it has too little memory or disk space for the state; give it more, or delete jobs"

_TEMPORARY = {"not_leader", "change_running", "is_leader", "no_majority"}
"""Errors after which the same request may succeed a moment later."""

_CODES = {"change_running": "members_changing", "is_leader": "no_candidate"}
"""Problem codes for errors of the engine, if they differ."""

_DETAILS = {
    "not_leader": "the node is no longer the leader",
    "change_running": "another change of the members is in progress",
    "is_leader": "the node is the leader, and no other node could take over",
    "no_majority": "a majority of the new members does not respond; start the missing nodes first",
    "one_at_a_time": "only one voter can change at a time",
    "other_identity": "the data folder of a voter cannot change; replace the node",
    "behind": "the node does not have the log yet",
}
