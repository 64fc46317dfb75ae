"""Roles and tokens. Every node checks requests by its own copy (`gateway/auth/access.py`)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import msgspec
from sortedcontainers import SortedDict, SortedList

from coterie.api import limits
from coterie.api.access import (
    BUILT_IN_ROLES,
    NOTICE_DIVISOR,
    NOTICE_MS_MAX,
    ROLES_MAX,
    ROLES_PER_PRINCIPAL_MAX,
    SHORT_TOKEN_MS,
    TOKENS_MAX,
    AccessTokenNotFound,
    DeleteRole,
    DeleteToken,
    RoleDeleted,
    RoleNotFound,
    RoleSet,
    RoleView,
    SetRole,
    SetToken,
    TokenDeleted,
    TokenSet,
    TokenView,
)
from coterie.api.schema.base import InvalidSetting, Outcome, QueueFull
from coterie.api.sessions import RevokeSessions
from coterie.machine.kernel.accounts import Accounts, Ceilings
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Handler, Primitive, Record, Table, WeightedRows
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sizes import text_bytes
from coterie.shares import ROOT


class _RoleRecord(Record):
    role: str
    rights: tuple[str, ...]
    rate: int | None = None
    memory_limit: int | None = None


class _LastRolesRecord(Record):
    principal: str
    roles: tuple[str, ...]


class AccessToken(Record):
    """A token; see `api.access.SetToken`.

    Attributes:
        removed_ms: cluster time at which it is removed. By wall time, a wrong clock could remove valid tokens.
        ttl_ms: its whole lifetime.
    """

    id: str
    digest: str
    principal: str
    roles: tuple[str, ...]
    expires_ms: int | None
    removed_ms: int | None
    ttl_ms: int

    def is_near_expiry(self, wall_ms: int) -> bool:
        """Return whether it expires soon, or has expired recently."""
        notice_ms = min(self.ttl_ms // NOTICE_DIVISOR, NOTICE_MS_MAX)
        return self.expires_ms is not None and abs(self.expires_ms - wall_ms) <= notice_ms


class Roles:
    """The rights of each role by name, and the rates and ceilings of those that have one."""

    def __init__(self, ceilings: Ceilings) -> None:
        self.names: SortedDict[str, tuple[str, ...]] = SortedDict()
        self.rates: dict[str, int] = {}
        self._ceilings = ceilings.by_role

    def set(self, role: RoleSet | _RoleRecord) -> None:
        """Create or replace a role."""
        self.delete(role.role)
        self.names[role.role] = role.rights
        if role.rate is not None:
            self.rates[role.role] = role.rate
        if role.memory_limit is not None:
            self._ceilings[role.role] = role.memory_limit

    def delete(self, name: str) -> bool:
        """Delete a role. Return whether it existed."""
        self.rates.pop(name, None)
        self._ceilings.pop(name, None)
        return self.names.pop(name, None) is not None

    def rate_of(self, roles: Iterable[str]) -> int | None:
        """Return the lowest rate of these roles; None if none has a rate."""
        return min((self.rates[role] for role in roles if role in self.rates), default=None)

    def view(self, name: str, now_ms: int) -> RoleView:
        """Return a role that exists."""
        return RoleView(name, self.names[name], self.rates.get(name), self._ceilings.get(name))


class AccessTokens:
    """The tokens by id.

    Attributes:
        removals: `removed_ms` and id of the tokens that expire, sorted.
    """

    def __init__(self, accounts: Accounts) -> None:
        self.names: SortedDict[str, AccessToken] = SortedDict()
        self.removals: SortedList[tuple[int, str]] = SortedList()
        # The same without short tokens, of which there can be very many.
        self._long_lived: SortedList[tuple[int, str]] = SortedList()
        self._numbers: Counter[str] = Counter()
        self._accounts = accounts
        self._ceilings = accounts.ceilings

    def set(self, token: AccessToken) -> None:
        """Create or replace a token."""
        self.delete(token.id)
        self.names[token.id] = token
        self._count(token, 1)
        self._ceilings.last_roles.pop(token.principal, None)

    def delete(self, id: str) -> AccessToken | None:
        """Delete a token, and return it if it existed."""
        token: AccessToken | None = self.names.pop(id, None)
        if token is not None:
            self._count(token, -1)
            if not self._numbers[token.principal]:
                del self._numbers[token.principal]
                self._keep_roles(token)
        return token

    def _count(self, token: AccessToken, sign: int) -> None:
        self._numbers[token.principal] += sign
        self._ceilings.count_token(token.principal, token.roles, sign)
        size = text_bytes(token.principal, *token.roles)
        self._accounts.change(ROOT, "access tokens", sign, sign * size)
        if token.removed_ms is not None:
            change, entry = (
                SortedList.add if sign > 0 else SortedList.remove,
                (token.removed_ms, token.id),
            )
            change(self.removals, entry)
            if token.ttl_ms > SHORT_TOKEN_MS:
                change(self._long_lived, entry)

    def expiring(self, wall_ms: int, examined_max: int) -> dict[str, int]:
        """Return `expires_ms` by id of the tokens that an operator should replace; the earliest first."""
        tokens = (self.names[id] for _, id in self._long_lived.islice(stop=examined_max))
        return {one.id: one.expires_ms for one in tokens if one.is_near_expiry(wall_ms)}

    def _keep_roles(self, last: AccessToken) -> None:
        """Keep the ceiling of a principal for the objects that it leaves."""
        kept = self._ceilings.last_roles
        # Each new entry examines two old ones, so those of principals without objects cannot pile up.
        for _ in range(min(2, len(kept))):
            principal, roles = kept.popitem(last=False)
            if self._accounts.of(principal).total:
                kept[principal] = roles
        kept[last.principal] = last.roles

    def view(self, name: str, now_ms: int) -> TokenView:
        """Return a token that exists."""
        token = self.names[name]
        return TokenView(token.id, token.principal, token.roles, token.expires_ms)


class Access(Primitive):
    """All roles and tokens.

    Attributes:
        revision: changes with every change. It is not part of the state.
    """

    kind = "access"

    def __init__(self, core: Core, revoke_sessions: Handler) -> None:
        self._core = core
        self._revoke_sessions = revoke_sessions
        self.roles = Roles(core.accounts.ceilings)
        self.tokens = AccessTokens(core.accounts)
        self.names = self.roles.names
        self.revision = 0
        self.handlers = {
            SetRole: self.set_role,
            DeleteRole: self.delete_role,
            SetToken: self.set_token,
            DeleteToken: self.delete_token,
        }
        self.tables = (
            Table("roles", _RoleRecord, self._dump_roles, self._load_roles),
            Table("access tokens", AccessToken, self._dump_tokens, self._load_tokens),
            Table("last roles", _LastRolesRecord, self._dump_last_roles, self._load_last_roles),
        )

    def set_role(self, command: SetRole, _: RequestId) -> Outcome:
        """Create or change a role."""
        roles = self.roles.names
        current = self.roles.view(command.role, 0) if command.role in roles else None
        if current is None and command.role in BUILT_IN_ROLES:
            current = RoleView(command.role, BUILT_IN_ROLES[command.role])
        command = command.settings.merge(command, command.named, current)
        if command.rights is None:
            return InvalidSetting("rights", "new_role", (command.role,))
        if command.role not in roles and len(roles) >= ROLES_MAX:
            return QueueFull("roles", ROLES_MAX)
        role = RoleSet(command.role, command.rights, command.rate, command.memory_limit)
        self.roles.set(role)
        self.revision += 1
        return role

    def delete_role(self, command: DeleteRole, _: RequestId) -> Outcome:
        """Delete a role."""
        if not self.roles.delete(command.role):
            return RoleNotFound(command.role)
        self.revision += 1
        return RoleDeleted(command.role)

    def set_token(self, command: SetToken, _: RequestId) -> Outcome:
        """Create or replace a token."""
        for role in command.roles:
            if role not in self.roles.names and role not in BUILT_IN_ROLES:
                return RoleNotFound(role)
        tokens, id = self.tokens.names, command.id
        if id not in tokens and len(tokens) >= TOKENS_MAX:
            return QueueFull("tokens", TOKENS_MAX)
        roles = {*self._core.accounts.ceilings.roles_of(command.principal), *command.roles}
        self._core.budget.spend(len(roles))
        if len(roles) > ROLES_PER_PRINCIPAL_MAX:
            return QueueFull("roles of a principal", ROLES_PER_PRINCIPAL_MAX)
        ends_ms = min(self._core.wall_ms + command.ttl_ms, limits.WALL_MS_MAX)
        expires_ms = ends_ms if command.ttl_ms else None
        kept_ms = ends_ms - self._core.wall_ms + limits.EXPIRED_TOKEN_MS
        removed_ms = self._core.now_ms + kept_ms if command.ttl_ms else None
        self.tokens.set(
            AccessToken(
                id,
                command.digest,
                command.principal,
                command.roles,
                expires_ms,
                removed_ms,
                command.ttl_ms,
            )
        )
        self.revision += 1
        return TokenSet(id, command.principal, command.roles, expires_ms)

    def delete_token(self, command: DeleteToken, request: RequestId) -> Outcome:
        """Delete a token."""
        token = self.tokens.delete(command.id)
        if token is None:
            return AccessTokenNotFound(command.id)
        principal = token.principal
        if command.revoke_sessions:
            self._revoke_sessions(RevokeSessions(principal, "token deleted"), request)
        self.revision += 1
        return TokenDeleted(command.id, principal)

    def remove_expired(self) -> bool:
        """Remove a token that has long expired. Return False if there is none."""
        removals = self.tokens.removals
        if not removals or removals[0][0] > self._core.now_ms:
            return False
        token = self.tokens.delete(removals[0][1])
        assert token is not None
        self._core.budget.spend(ACTION + len(token.roles))
        self.revision += 1
        return True

    # Snapshots.

    def _dump_roles(self) -> WeightedRows:
        for role, rights in self.roles.names.items():
            view = self.roles.view(role, 0)
            yield 1 + len(rights), [getattr(view, name) for name in _RoleRecord.__struct_fields__]

    def _load_roles(self, records: Iterable[_RoleRecord], restoring: Restoring) -> None:
        for record in records:
            self.roles.set(record)

    def _dump_tokens(self) -> WeightedRows:
        for token in self.tokens.names.values():
            yield 1 + len(token.roles), msgspec.to_builtins(token)

    def _load_tokens(self, records: Iterable[AccessToken], restoring: Restoring) -> None:
        for record in records:
            self.tokens.set(record)

    def _dump_last_roles(self) -> WeightedRows:
        for principal, roles in self._core.accounts.ceilings.last_roles.items():
            yield 1 + len(roles), [principal, roles]

    def _load_last_roles(self, records: Iterable[_LastRolesRecord], restoring: Restoring) -> None:
        for record in records:
            self._core.accounts.ceilings.last_roles[record.principal] = record.roles
