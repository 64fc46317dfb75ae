"""The routes of roles and tokens."""

from __future__ import annotations

import re

from coterie.api.access import (
    OPERATIONS,
    SHARES_SHOWN_MAX,
    DeleteToken,
    PrincipalView,
    RolePage,
    SetRole,
    SetToken,
    TokenPage,
    UsageView,
)
from coterie.api.schema.base import Command
from coterie.gateway.credentials.principals import KINDS
from coterie.gateway.operations.derived import command_maker, routes
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, check_name
from coterie.gateway.operations.route import Lane, ReadContext
from coterie.gateway.operations.views import page_of
from coterie.shares import ROOT

_WITHOUT_NAMES = {"backups", "cluster"}
_token_of = command_maker(SetToken, "/v1/tokens/{id}")


def whoami(context: ReadContext, request: ParsedRequest) -> PrincipalView:
    """Return the principal of the request."""
    principal = request.principal
    token = context.machine.access.tokens.names.get(principal.token_id)
    is_soon = token is not None and token.is_near_expiry(context.wall_ms())
    return PrincipalView(
        principal.name, principal.roles, principal.rights, principal.expires_ms, is_soon
    )


def usage(context: ReadContext, request: ParsedRequest) -> UsageView:
    """Return the shares of the client, or the largest ones."""
    usage, principal = context.usage, request.principal
    shares = usage.largest(SHARES_SHOWN_MAX) if request.query["all"] else usage.of(principal.name)
    return UsageView(usage.node, principal.rate, list(shares))


def _set_role(request: ParsedRequest) -> SetRole:
    body, named = SetRole.settings.split(request.body)
    for at, right in enumerate(body.rights or ()):
        check_name(right, f"rights[{at}]")
        if mistake := _mistake_in(right):
            raise bad_request(f"rights[{at}]", mistake)
    role = check_name(request.path["role"], "role")
    return SetRole(role, body.rights, body.rate, body.memory_limit, named)


def _mistake_in(right: str) -> str | None:
    """Return why a right would not allow the objects that it seems to; None if it does."""
    kind, _, prefix = right.partition(" ")[2].partition("/")
    if kind not in (*KINDS, "*"):
        return f'"{kind}" is unknown; use * or one of: {", ".join(KINDS)}'
    if re.search("[, ](read|use|admin) ", prefix):
        return f'"{right}" contains several rights; give each one separately'
    if "*" in prefix:
        meant = right.removesuffix(prefix[prefix.index("*") :])
        return f'"{prefix}" is a prefix, which has no wildcards; "{meant}" allows all names that begin like this'
    if prefix and kind in _WITHOUT_NAMES:
        return f'"{kind}" has no names; remove "/{prefix}"'
    return None


def _delete_token(request: ParsedRequest) -> DeleteToken:
    return DeleteToken(check_name(request.path["id"], "id"), request.query["revoke_sessions"])


def _set_token(request: ParsedRequest) -> Command:
    for at, role in enumerate(request.body.roles):
        check_name(role, f"roles[{at}]")
    principal = request.body.principal
    if principal == ROOT or ":" in principal:
        # The token would own the sessions of that principal, and have its name in the audit log.
        raise bad_request(
            "principal",
            f'"{principal}" is reserved; use a name without a colon, and not {ROOT}',
        )
    if request.path["id"] == ROOT:
        raise bad_request("id", f'"{ROOT}" is reserved for the root token; use another id')
    return _token_of(request)


ROUTES = routes(
    "access",
    OPERATIONS,
    {
        "GET /v1/roles": page_of("access.roles", RolePage),
        "GET /v1/tokens": page_of("access.tokens", TokenPage),
        "GET /v1/whoami": whoami,
        "GET /v1/usage": usage,
    },
    makers={
        "PUT /v1/roles/{role}": _set_role,
        "PUT /v1/tokens/{id}": _set_token,
        "DELETE /v1/tokens/{id}": _delete_token,
    },
    # A client needs it most when it has no room for ordinary requests.
    overrides={"GET /v1/usage": {"lane": Lane.KEEPALIVE}},
)
