"""Access control: the rights of a role, and the tokens with which clients identify themselves.

A right is a text such as `use locks/orders`: what may be done, the kind of objects, and how their names
begin. `use` includes `read`, and `admin` includes both. `read *` is for all kinds.

A client sends a token as `ct_<id>_<secret>`. The cluster knows only a digest of the secret, which the
creator of the token chooses.

Commands and outcomes have the numbers 170 to 179.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, ClassVar, Final

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.schema.base import (
    Command,
    NotFound,
    Outcome,
    QueueFull,
    Verb,
)
from coterie.api.schema.fields import Name, WallMs
from coterie.api.schema.operations import (
    AFTER,
    LIMIT,
    PREFIX,
    Body,
    Nothing,
    read,
    switch,
    write,
)
from coterie.api.schema.settings import ALL, KEEP, Named, Settings

ROLES_MAX = 10_000
ROLES_PER_PRINCIPAL_MAX = 100
"""Different roles in all its tokens. Each of its writes examines their memory limits."""

TOKENS_MAX = 100_000

NOTICE_DIVISOR: Final = 4
NOTICE_MS_MAX: Final = 14 * 86_400_000
"""The warning before the expiry of a token lasts for a part of its lifetime, so that a new token never has one."""

SHORT_TOKEN_MS: Final = 86_400_000
"""Tokens for at most this time are meant to expire, like that of one build. Operators get no warning."""


BUILT_IN_ROLES: Final = {"admin": ("admin *",), "reader": ("read *",)}
"""Roles that exist unless they are set to other rights."""

FRONTS: Final = "fronts"
"""The clients of fronts are one principal, whose name contains their role: `fronts:ROLE`."""

CERTIFICATES: Final = "cert"
"""Comes before the name in a client certificate, like the name of an issuer before the subject of a JWT."""

Rights = Annotated[
    tuple[
        Annotated[str, Meta(pattern=r"^(read|use|admin) ([a-z]+|\*)(/[^\x00-\x1f\x7f-\x9f]*)?$")],
        ...,
    ],
    Meta(
        max_length=100,
        description='such as "use locks/orders" for all locks whose names begin with orders, or "read *"',
    ),
]
RoleNames = Annotated[tuple[Name, ...], Meta(max_length=100, description="names of existing roles")]


RoleRate = Annotated[
    int,
    Meta(
        ge=1,
        le=1_000_000_000,
        description="requests per second that each principal with this role may send to each "
        "node, without keepalives and releases; default: no limit",
    ),
]
MemoryLimit = Annotated[
    int,
    Meta(
        ge=1,
        le=2**48,
        description="bytes that the jobs and other objects of each principal with this role may "
        "use; default: no limit",
    ),
]


class SetRoleBody(Body, frozen=True):
    """Create a role, or change its rights or limits.

    A new role requires `rights`. A setting that is left out stays as it is; null gives it its default.
    """

    rights: Rights = KEEP
    rate: RoleRate | None = KEEP
    memory_limit: MemoryLimit | None = KEEP


class SetRole(Command, frozen=True, tag=170):
    """Set the rights or limits of a role. Tokens with this role have them immediately."""

    verb: ClassVar[Verb] = "admin"
    settings: ClassVar[Settings] = Settings("rights", "rate", "memory_limit")

    role: Name
    rights: Rights | None
    rate: RoleRate | None = None
    memory_limit: MemoryLimit | None = None
    named: Named = ALL

    def texts_inside(self) -> Iterable[str]:
        return self.rights or ()


class DeleteRole(Command, frozen=True, tag=171):
    """Delete a role. Tokens with this role lose its rights."""

    verb: ClassVar[Verb] = "admin"

    role: Name


class SetToken(Command, frozen=True, tag=172):
    """Create or replace a token, which is then `ct_<id>_<secret>`.

    The secret is a random text that only the client knows. `coterie tokens create` chooses it.
    """

    verb: ClassVar[Verb] = "admin"

    id: Name
    digest: Annotated[
        str, Meta(pattern="^[0-9a-f]{64}$", description="SHA-256 of the secret in hexadecimal")
    ]
    principal: Annotated[Name, Meta(description="who uses the token; sessions belong to it")]
    roles: RoleNames
    ttl_ms: Annotated[
        int,
        Meta(
            ge=0,
            le=limits.WALL_MS_MAX,
            description="the token expires after this time; default: never",
            extra={"http_ms": (0, 100 * 366 * 86_400_000)},
        ),
    ] = 0

    def texts_inside(self) -> Iterable[str]:
        return self.roles


class DeleteToken(Command, frozen=True, tag=173):
    """Delete a token. Nodes refuse it as soon as they apply this."""

    verb: ClassVar[Verb] = "admin"

    id: Name
    revoke_sessions: bool = False


class RoleSet(Outcome, frozen=True, tag=170):
    """The role has these rights."""

    role: str
    rights: tuple[str, ...]
    rate: int | None = None
    memory_limit: int | None = None


class RoleDeleted(Outcome, frozen=True, tag=171):
    """The role was deleted."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    role: str


class TokenSet(Outcome, frozen=True, tag=172):
    """The token can be used. `expires_ms`: milliseconds since 1970, or null."""

    id: str
    principal: str
    roles: tuple[str, ...]
    expires_ms: WallMs | None


class TokenDeleted(Outcome, frozen=True, tag=173):
    """The token was deleted."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    id: str
    principal: str


class RoleNotFound(NotFound, frozen=True, tag=174):
    """No such role."""

    code: ClassVar[str] = "role_not_found"

    role: str

    def detail(self) -> str:
        return f'there is no role "{self.role}"; check the list of roles'


class AccessTokenNotFound(NotFound, frozen=True, tag=175):
    """No such token."""

    code: ClassVar[str] = "access_token_not_found"

    id: str

    def detail(self) -> str:
        return f'there is no token with the id "{self.id}"; check the list of tokens'


class RoleView(msgspec.Struct, frozen=True):
    """A role and its rights. `rate`: requests per second, or null. `memory_limit`: bytes, or null."""

    role: str
    rights: tuple[str, ...]
    rate: int | None = None
    memory_limit: int | None = None


class RolePage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Roles by name; pass `next` as `after` to get the next page."""

    roles: list[RoleView]
    next: str | None = None


class TokenView(msgspec.Struct, frozen=True):
    """A token without its secret. `expires_ms`: milliseconds since 1970, or null."""

    id: str
    principal: str
    roles: tuple[str, ...]
    expires_ms: int | None


class TokenPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Tokens by id; pass `next` as `after` to get the next page."""

    tokens: list[TokenView]
    next: str | None = None


class PrincipalView(msgspec.Struct, frozen=True):
    """Who sends the request. `principal` is empty if access control is off and there is no token.

    `expires_ms`: the end of its token in milliseconds since 1970, or null. `expires_soon`: the token is in the
    last quarter of its lifetime, and in its last 14 days; false for JWTs.
    """

    principal: str
    roles: tuple[str, ...]
    rights: tuple[str, ...]
    expires_ms: int | None
    expires_soon: bool


class ShareView(msgspec.Struct, frozen=True):
    """How much of a quota a principal uses. `limit` changes with the use of the others.

    For clients without a valid token, `principal` is empty, and `address` is set.
    """

    quota: str
    principal: str
    address: str | None
    used: int
    limit: int


class UsageView(msgspec.Struct, frozen=True):
    """The shares at one node; only the quota `memory-bytes` is the same at all nodes.

    `rate`: requests per second that the client may send to each node, or null.
    """

    node: str
    rate: int | None
    shares: list[ShareView]


SHARES_SHOWN_MAX: Final = 20
_ALL: Final = switch(
    "all",
    f'the {SHARES_SHOWN_MAX} largest users of each quota instead of your own shares; needs "read cluster"',
)
REVOKE_SESSIONS = switch(
    "revoke_sessions",
    "true: also revoke all sessions of its principal, including those of its other tokens",
)

OPERATIONS = (
    write("PUT /v1/roles/{role}", SetRole, RoleSet, QueueFull, body=SetRoleBody),
    write("DELETE /v1/roles/{role}", DeleteRole, RoleDeleted, RoleNotFound),
    read(
        "GET /v1/roles", RolePage, query=(PREFIX, AFTER, LIMIT), summary="List the roles by name."
    ),
    write("PUT /v1/tokens/{id}", SetToken, TokenSet, RoleNotFound, QueueFull),
    write(
        "DELETE /v1/tokens/{id}",
        DeleteToken,
        TokenDeleted,
        AccessTokenNotFound,
        body=Nothing,
        query=(REVOKE_SESSIONS,),
    ),
    read(
        "GET /v1/tokens", TokenPage, query=(PREFIX, AFTER, LIMIT), summary="List the tokens by id."
    ),
    read("GET /v1/whoami", PrincipalView, summary="Show who you are, and your rights."),
    read(
        "GET /v1/usage",
        UsageView,
        query=(_ALL,),
        summary="Show how much of a node's capacity you use, and your limits.",
    ),
)
