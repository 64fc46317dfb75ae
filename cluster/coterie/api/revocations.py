"""Revocations: taking a grant or a session away from its holder, without two holders.

A revoked grant stays with its holder until the release, or until the deadline that its session had. Renewals
fail unless they name it, so a holder cannot overlook the revocation.

Each primitive declares its own command. Commands have the numbers 180 to 189, outcomes 181 to 185.
"""

from __future__ import annotations

from typing import Annotated, ClassVar

from msgspec import Meta
from msgspec.structs import asdict

from coterie.api.schema.base import Command, Outcome, Refusal, Value, Verb
from coterie.api.schema.fields import Ms, Name, Token, WaitMs

Reason = Annotated[Name, Meta(description='why, such as "deploy 812"; the holder sees it')]
RevokedEndsInMs = Annotated[
    Ms,
    Meta(
        description="the grant is revoked, and ends within this time unless its holder releases it earlier"
    ),
]
Force = Annotated[
    bool,
    Meta(
        description="do not wait for the holder. It may still be working, so there can be two "
        "holders until its next renewal, or for one TTL"
    ),
]
OneGrant = Annotated[Token, Meta(description="only the grant with this token; default: all")]


class Revoke(Command, frozen=True):
    """Base of the commands that revoke the grants of an object.

    Attributes:
        kind: the kind of the object.
    """

    verb: ClassVar[Verb] = "admin"
    kind: ClassVar[str]
    selectors: ClassVar[tuple[str, ...]] = ("token", "ticket", "task")

    name: Name
    token: OneGrant | None = None
    reason: Reason | None = None
    force: Force = False
    wait_ms: WaitMs = 0

    @property
    def part(self) -> str | None:
        """The only ticket or task whose grant is revoked; None for all."""
        return None


class RevokedGrant(Value, frozen=True):
    """A grant that its holder must release. `part` is its ticket or task; else it is empty.

    `force`: it was taken already, so another session may hold it. If `kind` is `session`, the whole
    session is revoked, and must be closed. `hold`: the number of its hold; without one, minus its token.
    """

    kind: str
    name: str
    token: Token
    reason: str | None
    part: str
    force: bool
    hold: int


class Holder(Value, frozen=True):
    """A session, and the token of its grant."""

    session: str
    token: Token


class RevokeStatus(Outcome, frozen=True, tag=181):
    """The grants of `holders` are revoked; it is empty if nothing was held.

    `ended`: all of them have ended. If not, they end within `ends_within_ms` while there is a leader.
    A repeated request reports on the same grants, and waits for them again.
    """

    ended: bool
    ends_within_ms: Ms
    holders: tuple[Holder, ...]


class Revoked(Refusal, frozen=True, tag=182):
    """The session, or one of its grants, is revoked.

    Stop using `grants`, and release them. Until then, a renewal must have the `hold` of each in `revoked`. The
    release by token of a grant that was taken already is refused, but it counts.
    """

    code: ClassVar[str] = "revoked"
    retryable: ClassVar[bool] = True

    session: str
    grants: tuple[RevokedGrant, ...]

    def without_payloads(self) -> Revoked:
        return Revoked(
            self.session, self.grants[:1]
        )  # Only renewals get more, and are executed again.

    def reason(self) -> dict[str, object]:
        return {"session": self.session, "grants": [asdict(grant) for grant in self.grants]}

    def detail(self) -> str:
        grant = self.grants[0]
        kind, name, part = grant.kind, grant.name, grant.part
        why = "" if grant.reason is None else f" ({grant.reason})"
        if kind == "session":
            return f'session "{name}" was revoked{why}; stop its work, and close it'
        what = f'{kind} "{part}" of "{name}"' if part else f'{kind} "{name}"'
        return (
            f"{what} with token {grant.token} was revoked{why}; stop its work and release it, then "
            f"session {self.session} can be renewed again"
        )


class TooManyGrants(Refusal, frozen=True, tag=183):
    """The object has too many grants for one revocation."""

    code: ClassVar[str] = "too_many_grants"

    kind: str
    name: str
    limit: int

    def detail(self) -> str:
        return f'{self.kind} "{self.name}" has more than {self.limit} grants; revoke them by token'
