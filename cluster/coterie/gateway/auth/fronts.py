"""Access control and the audit log for the clients of fronts."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import structlog

from coterie.api.schema.base import Command
from coterie.errors import CoterieError, Refused
from coterie.gateway import replies
from coterie.gateway.auth.access import Need, check_command, require
from coterie.gateway.auth.audit import AuditLog
from coterie.gateway.auth.waits import WaitChecker
from coterie.gateway.credentials.principals import (
    ANYBODY,
    FrontPrincipal,
    Principal,
    Principals,
    rights_of,
)
from coterie.gateway.replies import ABANDONED_STATUS, Problem
from coterie.machine.primitives.access import Access
from coterie.net.senders import SENDER
from coterie.node.api import NodeApi
from coterie.node.pending import Reply, RequestAnswered

_log: Final = structlog.get_logger("coterie.fronts")


class FrontAccess:
    """Creates a `FrontGuard` for the clients of each front. All guards of a node share one audit log."""

    def __init__(
        self, node: NodeApi, principals: Principals, *, audit_writes: bool = False
    ) -> None:
        self.node = node
        self.audit = AuditLog(has_all_writes=audit_writes)
        self.waits = WaitChecker(node, principals)
        self._principals = principals

    def with_role(self, role: str) -> FrontGuard:
        """Return the guard for clients that cannot send a token. They all get the rights of this role."""
        principal = FrontPrincipal(role, ())

        def find(access: Access) -> Principal:
            nonlocal principal
            rights = tuple(dict.fromkeys(rights_of(access, (role,))))
            if rights != principal.rights:
                principal = FrontPrincipal(role, rights)
            return principal

        return FrontGuard(self, find)

    def with_token(self, token: str) -> FrontGuard:
        """Return the guard of a client that has sent an access token.

        Raises:
            Refused: the token is not valid.
        """
        return FrontGuard(self, lambda _: self._principals.find(self.node, f"Bearer {token}"))


class FrontGuard:
    """Checks and logs the requests of one principal; see `fronts.shared.node_client.Guard`.

    Args:
        find: returns the principal with its current rights, or raises a Problem.
    """

    def __init__(self, access: FrontAccess, find: Callable[[Access], Principal]) -> None:
        self._access = access
        self._find = find
        self._principal = ANYBODY
        self._require(())  # Refuses an invalid token before the first request.

    @property
    def principal(self) -> str:
        """Name of the principal."""
        return self._principal.name

    @property
    def mark(self) -> str:
        """The suffix that marks the id of a session as belonging to this principal."""
        return self._principal.mark

    def check(self, command: Command) -> Sequence[Need]:
        """Return the rights that allow a command, or raise Refused."""
        machine = self._access.node.machine
        try:
            self._principal = self._find(machine.access)
            return check_command(machine, command, self._principal)
        except Problem as problem:
            raise self._refusal(problem) from None

    def check_read(self, kind: str, name: str) -> None:
        """Raise Refused unless the client may read an object. Without a kind, check only its token."""
        self._require([Need("read", kind, name)] if kind else ())

    def _require(self, needs: Sequence[Need]) -> None:
        """Look up the principal again, and raise Refused unless its token is valid and has these rights."""
        try:
            self._principal = self._find(self._access.node.machine.access)
            require(self._principal, needs)
        except Problem as problem:
            raise self._refusal(problem) from None

    @contextmanager
    def waiting(self, command: Command, end: Callable[[], object]) -> Iterator[None]:
        """Call `end` if the client loses a right that a waiting command needs."""

        def check() -> Principal | None:
            machine = self._access.node.machine
            try:
                principal = self._find(machine.access)
                check_command(machine, command, principal)
            except Problem:
                end()
                return None
            return principal

        self._access.waits.add(check, self._principal)
        try:
            yield
        finally:
            self._access.waits.discard(check)

    def record(self, command: Command, needs: Sequence[Need], reply: Reply | None) -> None:
        """Write a command to the audit log. `reply` is None if the client has disconnected before it arrived."""
        if not self._access.audit.covers(command, needs):
            return
        front, address = SENDER.get()
        outcome, index = None, None
        if reply is None:
            status, may_have_effect = ABANDONED_STATUS, True
        elif isinstance(reply, RequestAnswered):
            outcome, index = reply.outcome, reply.index
            assert outcome is not None
            status, may_have_effect = outcome.http_status, not outcome.changed_nothing
        else:
            status, may_have_effect = (
                replies.from_error(reply.error).status,
                not reply.error.definite,
            )
        audit, principal = self._access.audit, self._principal
        if may_have_effect:
            audit.changed(
                principal,
                address,
                front,
                status,
                needs=needs,
                index=index,
                command=command,
                outcome=outcome,
            )
        else:
            audit.unchanged(principal, address, front, status)

    def _refusal(self, problem: Problem) -> CoterieError:
        """Return the error for a problem. Log a missing right, because most protocols cannot report it to the client."""
        (front, address), principal = SENDER.get(), self._principal
        if problem.code in replies.ACCESS_CODES:
            is_logged = self._access.audit.unchanged(principal, address, front, problem.status)
            if is_logged and problem.code == "forbidden":
                _log.warning(
                    "a client of a front lacks a right",
                    front=front,
                    roles=principal.roles,
                    reason=problem.detail,
                )
        reason = dict(problem.reason)
        return Refused(problem.detail, code=problem.code, status=problem.status, reason=reason)
