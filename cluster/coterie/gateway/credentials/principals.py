"""Principals: who sends a request, and what it may do.

A principal is found by the bearer token of the request, or by the certificate of the client, without
I/O. The rights are those of `api/access.py`. Sessions and Idempotency-Keys belong to the principal that
has made them: their ids and keys end with a mark that every node computes from its name. In keys, it
follows a space, because clients choose their keys, but cannot send a space.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from coterie.api.access import BUILT_IN_ROLES, CERTIFICATES, FRONTS
from coterie.api.primitives import COLLECTIONS
from coterie.api.schema.base import Verb
from coterie.gateway.replies import Problem
from coterie.machine.kernel.events import Event
from coterie.machine.primitives.access import Access
from coterie.node.api import NodeApi
from coterie.shares import ROOT

if TYPE_CHECKING:
    from coterie.gateway.credentials.jwts import JwtIssuers  # It needs libraries that are optional.

KIND_OF: Final = {kind: "jobs" if kind == "tube" else f"{kind}s" for kind in COLLECTIONS}
"""The kinds of objects in rights, by those of the state machine."""

KINDS: Final = (*KIND_OF.values(), "access", "cluster", "backups")
"""All kinds that rights can name."""

KNOWN_BYTES_MAX: Final = 8 * 1024 * 1024
_PRINCIPAL_BYTES: Final = 1024
"""Size of the cache of principals, and of one of them without its token."""

_ROOT_LABEL: Final = b"coterie root token, version 1"
_MARK: Final = re.compile("-[0-9a-f]{12}$")
_SCOPED_KEY_LENGTH_MAX: Final = 240
"""Longer keys are stored as a digest, so that there is room for the mark."""

_CHALLENGE: Final = {"WWW-Authenticate": 'Bearer realm="coterie"'}
_INCLUDED: Final[Mapping[str, tuple[Verb, ...]]] = {
    "read": ("read",),
    "use": ("read", "use"),
    "admin": ("read", "use", "admin"),
}


class Principal:
    """A client, with its rights.

    Attributes:
        name: the name, as its token says; empty if it is unknown.
        mark: end of the ids of its sessions.
        expires_ms: wall time at which its token expires.
        rate: requests per second that it may send to each node; None without a limit.
        token_id: id of its token; None for JWTs and certificates.
    """

    __slots__ = ("_prefixes", "expires_ms", "mark", "name", "rate", "rights", "roles", "token_id")

    def __init__(
        self,
        name: str,
        rights: Iterable[str],
        roles: tuple[str, ...] = (),
        expires_ms: int | None = None,
        rate: int | None = None,
        *,
        token_id: str | None = None,
    ) -> None:
        self.name = name
        self.rate = rate
        self.token_id = token_id
        self.roles = roles
        self.rights = tuple(dict.fromkeys(rights))
        self.expires_ms = expires_ms
        digest = hashlib.blake2b(name.encode(), digest_size=6)
        self.mark = f"-{digest.hexdigest()}" if name else ""
        # By verb and kind: how the names begin.
        self._prefixes: dict[tuple[str, str], tuple[str, ...]] = {}
        for right in self.rights:
            verb, _, rest = right.partition(" ")
            kind, _, prefix = rest.partition("/")
            for included in _INCLUDED[verb]:
                for each in KINDS if kind == "*" else (kind,):
                    self._prefixes[included, each] = (*self.prefixes(included, each), prefix)
                if included == "use":
                    # Whoever may use anything needs sessions, which belong to it.
                    self._prefixes["use", "sessions"] = ("",)
        if self.may("admin", "backups", ""):
            # `coterie backup` first checks that its endpoints belong to one cluster.
            self._prefixes["read", "cluster"] = ("",)

    def has_expired(self, node: NodeApi) -> bool:
        """Return whether its token has expired, by the time on which the nodes agree."""
        return self.expires_ms is not None and node.wall_ms() >= self.expires_ms

    def prefixes(self, verb: str, kind: str) -> tuple[str, ...]:
        """Return how the names begin with which this principal may do something."""
        return self._prefixes.get((verb, kind), ())

    def may(self, verb: str, kind: str, name: str) -> bool:
        """Return whether this principal may do something. An empty name stands for all objects."""
        return name.startswith(self.prefixes(verb, kind))

    def owns(self, session: str) -> bool:
        """Return whether this principal may act for a session."""
        return session.endswith(self.mark) or self.may("admin", "sessions", "")

    def scoped_key(self, key: str) -> str:
        """Return an Idempotency-Key as it is stored: every principal has its own keys."""
        if not self.mark:
            return key
        if len(key) > _SCOPED_KEY_LENGTH_MAX:
            # The first character can have a meaning; see `machine/kernel/keys.py`.
            key = key[0] + hashlib.sha256(key.encode()).hexdigest()
        return f"{key} {self.mark[1:]}"

    def may_see(self, event: Event) -> bool:
        """Return whether this principal may see an event: of its sessions, or of what it may read."""
        return (event.session is not None and event.session.endswith(self.mark)) or self.may(
            "read", KIND_OF[event.kind], event.name
        )


class FrontPrincipal(Principal):
    """The clients of fronts. Their sessions have no mark, because older systems have other ids."""

    def __init__(self, role: str, rights: Iterable[str]) -> None:
        super().__init__(f"{FRONTS}:{role}", rights, (role,))
        self.mark = ""

    def owns(self, session: str) -> bool:
        return _MARK.search(session) is None or self.may("admin", "sessions", "")


ANYBODY: Final = Principal("", ("admin *",))
"""The principal of requests without a valid token, if access control is off."""


class NotYetKnown(Problem):
    """The request needs a token or a job that this node does not have, or not yet.

    The same applies to an expiry: a node that has just started may not know yet that its clock is wrong.
    """


class Principals:
    """Finds the principals of requests.

    Args:
        secrets: the secrets of the cluster; the root token is derived from each of them. They can change.
        issuers: their JWTs are accepted as access tokens.

    Attributes:
        is_on: requests need a token, and rights are checked.
    """

    def __init__(
        self,
        secrets: Sequence[bytes] = (),
        *,
        is_on: bool = False,
        issuers: JwtIssuers | None = None,
    ) -> None:
        self.is_on = is_on
        self._secrets = secrets
        self._issuers = issuers
        # By the value of the header field, or the names in the certificate, as of a revision of a state.
        self._known: dict[str | tuple[str, ...], Principal] = {}
        self._known_bytes = 0
        self._as_of: tuple[object, ...] = ()

    def find(
        self, node: NodeApi, authorization: str | None, names: tuple[str, ...] = ()
    ) -> Principal:
        """Return the principal of a request.

        Args:
            names: the names in the certificate of the client. They count if there is no token.

        Raises:
            Problem: the client is unknown, but access control is on.
        """
        as_of = self.revision(node.machine.access)
        if as_of != self._as_of or self._known_bytes >= KNOWN_BYTES_MAX:
            self._known.clear()
            self._as_of, self._known_bytes = as_of, 0
        principal = self._known.get(authorization or names)
        if principal is None or principal.has_expired(node):
            try:
                principal = self._identify(node, authorization, names)
            except Problem:
                if self.is_on:
                    raise
                return ANYBODY
            self._known[authorization or names] = principal
            self._known_bytes += _PRINCIPAL_BYTES + len(authorization or "")
        return principal

    def revision(self, access: Access) -> tuple[object, ...]:
        """Return a value that changes with all tokens, roles, keys and secrets."""
        keys = None if self._issuers is None else self._issuers.revision
        return (access, access.revision, keys, *self._secrets)

    def _identify(
        self, node: NodeApi, authorization: str | None, names: tuple[str, ...]
    ) -> Principal:
        access = node.machine.access
        if not authorization:
            if names:
                return _with_role(access, tuple(f"{CERTIFICATES}:{name}" for name in names))
            detail = "the request has no access token; send one"
            raise Problem("access_token_missing", detail, headers=_CHALLENGE)
        scheme, _, token = authorization.strip().partition(" ")
        token = token.strip()
        if scheme.lower() == "bearer":
            if self._issuers is not None and not token.startswith("ct_"):
                return _of_jwt(node, self._issuers, token)
            principal = self._of_token(access, token)
            if principal is not None and not principal.has_expired(node):
                return principal
        detail = "the access token is unknown or has expired; ask for a new one"
        raise NotYetKnown("access_token_invalid", detail, headers=_CHALLENGE)

    def _of_token(self, access: Access, text: str) -> Principal | None:
        start, _, secret = text.rpartition("_")
        id = start.removeprefix("ct_")
        if id == ROOT:
            known = [root_token(key).encode() for key in tuple(self._secrets)]
            matches = [hmac.compare_digest(token, text.encode()) for token in known]
            return Principal(ROOT, ("admin *",), token_id=ROOT) if any(matches) else None
        token = access.tokens.names.get(id)
        if token is None or not start.startswith("ct_"):
            return None
        digest = hashlib.sha256(secret.encode()).hexdigest()
        if not hmac.compare_digest(digest, token.digest):
            return None
        rights = rights_of(access, token.roles)
        rate = access.roles.rate_of(token.roles)
        return Principal(token.principal, rights, token.roles, token.expires_ms, rate, token_id=id)


def _of_jwt(node: NodeApi, issuers: JwtIssuers, text: str) -> Principal:
    try:
        name, valid_ms = issuers.read(text)
    except ValueError as error:
        raise Problem("access_token_invalid", str(error), headers=_CHALLENGE) from None
    if (now_ms := node.wall_ms()) not in valid_ms:
        problem = "has expired" if now_ms >= valid_ms.stop else "is not yet valid"
        detail = f"the JWT {problem}; send a current one, or check the clock of its issuer"
        raise NotYetKnown("access_token_invalid", detail, headers=_CHALLENGE)
    return _with_role(node.machine.access, (name,), valid_ms.stop)


def _with_role(access: Access, names: tuple[str, ...], expires_ms: int | None = None) -> Principal:
    """Return the principal with the first of these names that is also the name of a role.

    The names have a prefix with a colon, so that a client cannot get a role that is meant for others.

    Raises:
        NotYetKnown: there is no such role.
    """
    roles = access.roles.names
    for name in names:
        if name in roles:
            return Principal(name, roles[name], (name,), expires_ms, access.roles.rate_of((name,)))
    shown = '" or "'.join(names).encode(errors="replace").decode()
    detail = f'there is no role "{shown}" for this client; create it, or send another access token'
    raise NotYetKnown("access_token_invalid", detail, headers=_CHALLENGE)


def rights_of(access: Access, roles: Iterable[str]) -> Iterator[str]:
    """Return the rights of roles; unknown roles have none."""
    for role in roles:
        yield from access.roles.names.get(role, BUILT_IN_ROLES.get(role, ()))


def root_token(secret: bytes) -> str:
    """Return the token that may do everything, derived from the secret of a cluster."""
    return f"ct_{ROOT}_{hmac.digest(secret, _ROOT_LABEL, 'sha256').hex()}"
