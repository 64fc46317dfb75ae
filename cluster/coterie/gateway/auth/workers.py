"""Retires the workers of principals that may no longer use their pool.

A worker has a share of the tasks even while it sends no requests, so other workers would not get them.
"""

from __future__ import annotations

import math
from functools import cache
from typing import Final

from coterie.api.access import FRONTS
from coterie.api.indirect import RetireWorker
from coterie.gateway.credentials.principals import Principal, rights_of
from coterie.machine.primitives.access import AccessToken
from coterie.node.api import NodeApi
from coterie.shares import EVERYBODY, ROOT

_CHECKED_S: Final = 1.0
"""Time after which a pool is checked again, because tokens expire without a change of the state."""


class WorkerChecker:
    """Checks the workers of a pool when one of them asks for tasks."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        # The tokens by principal, as of a revision of a state.
        self._tokens: dict[str, list[AccessToken]] = {}
        self._as_of: object = None
        # Names of the pools that need no check until a time.
        self._checked: set[str] = set()
        self._until_s = -math.inf

    def check(self, name: str, now_s: float) -> None:
        """Retire the workers of a pool whose principals have no token or role with the right for it."""
        self._refresh(now_s)
        pool = self._node.machine.tasks.pools.get(name)
        if pool is None or name in self._checked:
            return
        self._checked.add(name)
        may_use = cache(self._may_use)
        for worker in pool.workers.values():
            if not worker.is_retired and not may_use(worker.principal, name):
                self.retire(worker.session, name, worker.principal)

    def retire(self, session: str, pool: str, principal: str) -> None:
        """Retire one worker."""
        self._node.issue(RetireWorker(session, pool), principal=principal)

    def _refresh(self, now_s: float) -> None:
        access = self._node.machine.access
        if (access, access.revision) != self._as_of:
            self._as_of, self._tokens, self._until_s = (access, access.revision), {}, -math.inf
            for token in access.tokens.names.values():
                self._tokens.setdefault(token.principal, []).append(token)
        if now_s >= self._until_s:
            self._checked, self._until_s = set(), now_s + _CHECKED_S

    def _may_use(self, principal: str, pool: str) -> bool:
        if principal in {EVERYBODY, ROOT} or principal.startswith(f"{FRONTS}:"):
            return True  # Their rights are not in the state.
        access = self._node.machine.access
        if ":" in principal:
            # The client has a JWT or a certificate, and the role with its name.
            return Principal(principal, rights_of(access, (principal,))).may("use", "tasks", pool)
        clients = (
            Principal(principal, rights_of(access, token.roles), expires_ms=token.expires_ms)
            for token in self._tokens.get(principal, ())
        )
        return any(
            not one.has_expired(self._node) and one.may("use", "tasks", pool) for one in clients
        )
