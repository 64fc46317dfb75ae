"""Roles and tokens. Every node checks requests by its own copy (`gateway/auth/access.py`)."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.access import (
    BUILT_IN_ROLES,
    QUOTAS_MAX,
    ROLES_MAX,
    TOKENS_MAX,
    AccessTokenNotFound,
    DeleteQuota,
    DeleteRole,
    DeleteToken,
    QuotaDeleted,
    QuotaNotFound,
    QuotaSet,
    RoleDeleted,
    RoleNotFound,
    RoleSet,
    RoleView,
    SetQuota,
    SetRole,
    SetToken,
    TokenDeleted,
    TokenSet,
    TokenView,
)
from coterie.api.schema.base import Outcome, QueueFull
from coterie.api.sessions import RevokeSessions
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Handler, Primitive, Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring


class _RoleRecord(Record):
    role: str
    rights: tuple[str, ...]
    rate: int | None = None


class _QuotaRecord(Record):
    objects: str
    limit: int


class AccessToken(Record):
    """A token; see `api.access.SetToken`."""

    id: str
    digest: str
    principal: str
    roles: tuple[str, ...]
    expires_ms: int | None


class Roles:
    """The rights of each role by name, and the rates of those that have one."""

    def __init__(self) -> None:
        self.names: SortedDict[str, tuple[str, ...]] = SortedDict()
        self.rates: dict[str, int] = {}

    def set(self, name: str, rights: tuple[str, ...], rate: int | None) -> None:
        """Create or replace a role."""
        self.names[name] = rights
        self.rates.pop(name, None)
        if rate is not None:
            self.rates[name] = rate

    def rate_of(self, roles: Iterable[str]) -> int | None:
        """Return the lowest rate of these roles; None if none has a rate."""
        return min((self.rates[role] for role in roles if role in self.rates), default=None)

    def view(self, name: str, now_ms: int) -> RoleView:
        """Return a role that exists."""
        return RoleView(name, self.names[name], self.rates.get(name))


class AccessTokens:
    """The tokens by id."""

    def __init__(self) -> None:
        self.names: SortedDict[str, AccessToken] = SortedDict()

    def view(self, name: str, now_ms: int) -> TokenView:
        """Return a token that exists."""
        token = self.names[name]
        return TokenView(token.id, token.principal, token.roles, token.expires_ms)


class Access(Primitive):
    """All roles, tokens and quotas.

    Attributes:
        revision: changes with every change. It is not part of the state.
    """

    kind = "access"

    def __init__(self, core: Core, revoke_sessions: Handler) -> None:
        self._core = core
        self._revoke_sessions = revoke_sessions
        self.roles = Roles()
        self.tokens = AccessTokens()
        self.quotas = core.quotas
        self.names = self.roles.names
        self.revision = 0
        self.handlers = {
            SetRole: self.set_role,
            DeleteRole: self.delete_role,
            SetToken: self.set_token,
            DeleteToken: self.delete_token,
            SetQuota: self.set_quota,
            DeleteQuota: self.delete_quota,
        }
        self.tables = (
            Table("roles", _RoleRecord, self._dump_roles, self._load_roles),
            Table("access tokens", AccessToken, self._dump_tokens, self._load_tokens),
            Table("quotas", _QuotaRecord, self._dump_quotas, self._load_quotas),
        )

    def set_role(self, command: SetRole, _: RequestId) -> Outcome:
        """Create or change a role."""
        roles = self.roles.names
        limit = ROLES_MAX
        if command.role not in roles and len(roles) >= limit:
            return QueueFull("roles", limit)
        self.roles.set(command.role, command.rights, command.rate)
        self.revision += 1
        return RoleSet(command.role, command.rights, command.rate)

    def delete_role(self, command: DeleteRole, _: RequestId) -> Outcome:
        """Delete a role."""
        if self.roles.names.pop(command.role, None) is None:
            return RoleNotFound(command.role)
        self.roles.rates.pop(command.role, None)
        self.revision += 1
        return RoleDeleted(command.role)

    def set_token(self, command: SetToken, _: RequestId) -> Outcome:
        """Create or replace a token."""
        for role in command.roles:
            if role not in self.roles.names and role not in BUILT_IN_ROLES:
                return RoleNotFound(role)
        tokens, id = self.tokens.names, command.id
        limit = TOKENS_MAX
        if id not in tokens and len(tokens) >= limit:
            return QueueFull("tokens", limit)
        ends_ms = min(self._core.wall_ms + command.ttl_ms, limits.WALL_MS_MAX)
        expires_ms = ends_ms if command.ttl_ms else None
        tokens[id] = AccessToken(id, command.digest, command.principal, command.roles, expires_ms)
        self.revision += 1
        return TokenSet(id, command.principal, command.roles, expires_ms)

    def delete_token(self, command: DeleteToken, request: RequestId) -> Outcome:
        """Delete a token."""
        token = self.tokens.names.pop(command.id, None)
        if token is None:
            return AccessTokenNotFound(command.id)
        if command.revoke_sessions:
            self._revoke_sessions(RevokeSessions(token.principal, "token deleted"), request)
        self.revision += 1
        return TokenDeleted(command.id)

    def set_quota(self, command: SetQuota, _: RequestId) -> Outcome:
        """Create or change a quota. Objects that exist remain."""
        quotas, limit = self.quotas, QUOTAS_MAX
        if command.objects not in quotas.names and len(quotas.names) >= limit:
            return QueueFull("quotas", limit)
        quotas.set(command.objects, command.limit)
        return QuotaSet(command.objects, command.limit)

    def delete_quota(self, command: DeleteQuota, _: RequestId) -> Outcome:
        """Delete a quota."""
        if not self.quotas.delete(command.objects):
            return QuotaNotFound(command.objects)
        return QuotaDeleted(command.objects)

    # Snapshots.

    def _dump_roles(self) -> WeightedRows:
        for role, rights in self.roles.names.items():
            yield 1 + len(rights), [role, list(rights), self.roles.rates.get(role)]

    def _load_roles(self, records: Iterable[_RoleRecord], restoring: Restoring) -> None:
        for record in records:
            self.roles.set(record.role, record.rights, record.rate)

    def _dump_tokens(self) -> WeightedRows:
        for token in self.tokens.names.values():
            yield 1 + len(token.roles), msgspec.to_builtins(token)

    def _load_tokens(self, records: Iterable[AccessToken], restoring: Restoring) -> None:
        for record in records:
            self.tokens.names[record.id] = record

    def _dump_quotas(self) -> WeightedRows:
        for objects, limit in self.quotas.names.items():
            yield 1, [objects, limit]

    def _load_quotas(self, records: Iterable[_QuotaRecord], restoring: Restoring) -> None:
        for record in records:
            self.quotas.set(record.objects, record.limit)
