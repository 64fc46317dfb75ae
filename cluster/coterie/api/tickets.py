"""Tickets of resources: some sessions issue them, and others claim them.

Commands and outcomes have the numbers 40 to 49, and one is among those of `revocations.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, ClassVar
from urllib.parse import quote

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.holds import HoldNumber, Poll, WasRevoked
from coterie.api.revocations import Revoke, RevokedEndsInMs
from coterie.api.schema.base import (
    Command,
    GrantId,
    NotFound,
    NotHolder,
    Occupied,
    Outcome,
    QueueFull,
    Refusal,
    Space,
    StaleToken,
    Value,
    Verb,
)
from coterie.api.schema.durations import roughly
from coterie.api.schema.fields import (
    JSON_PER_BYTE_MAX,
    Count,
    Ms,
    Name,
    Note,
    Owner,
    OwnTtl,
    OwnTtlMs,
    Priority,
    PublicId,
    SecretOrId,
    SessionId,
    Token,
    Wait,
    WaitMs,
)
from coterie.api.schema.operations import (
    AFTER,
    BODY_BYTES_MAX,
    LIMIT,
    PREFIX,
    SEARCH,
    Body,
    CheckToken,
    TokenChecked,
    read,
    revoke,
    write,
)
from coterie.api.schema.settings import ALL, KEEP, Named, Settings

TicketData = Annotated[bytes, Meta(max_length=limits.TICKET_DATA_BYTES_MAX)]
OneTicket = Annotated[Name, Meta(description="only this ticket")]

Labels = Annotated[tuple[tuple[Name, Name], ...], Meta(max_length=limits.LABELS_PER_TICKET_MAX)]
"""Pairs of name and value, in order of name."""
HowMany = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.TICKETS_PER_CLAIM_MAX,
        description="claim this number of tickets in one step, all or none",
    ),
]


def _label_map(meaning: str) -> Meta:
    return Meta(max_length=limits.LABELS_PER_TICKET_MAX, description=meaning)


TICKET_SETTINGS = Settings("data=data,is_text", "labels")


class IssueTicket(Command, frozen=True, tag=40):
    """Issue a ticket, or change its data; a claim on it is kept.

    Issuing a ticket of another session takes it over.

    Attributes:
        data: opaque to the cluster; None if there is none.
        is_text: the client sent the data as text; None: as another JSON value.
    """

    adds: ClassVar[str] = "tickets"
    needs_space: ClassVar[Space] = Space.SNAPSHOT
    internal: ClassVar[tuple[str, ...]] = ("refresh",)

    session: SessionId
    name: Name
    ticket: Name
    data: TicketData | None = None
    is_text: bool | None = False
    # For clients of ticketd: also renew the session.
    refresh: bool = False
    labels: Labels | None = None
    named: Named = ALL


class IssuePermanentTicket(Command, frozen=True, tag=46):
    """Issue a ticket that needs no session, or change it; see `IssueTicket`."""

    adds: ClassVar[str] = "tickets"
    needs_space: ClassVar[Space] = Space.SNAPSHOT
    verb: ClassVar[Verb] = "admin"

    name: Name
    ticket: Name
    data: TicketData | None = None
    is_text: bool | None = False
    labels: Labels | None = None
    named: Named = ALL


class RemoveTicket(Command, frozen=True, tag=41):
    """Remove a ticket. A claim on it is revoked, and the ticket ends with that claim."""

    internal: ClassVar[tuple[str, ...]] = ("anybody",)

    session: SessionId
    name: Name
    ticket: Name
    # For clients of ticketd: also a ticket that another session issued.
    anybody: bool = False


class DeleteTicket(Command, frozen=True, tag=47):
    """Remove a ticket of any issuer, or a permanent one. A claim on it is revoked."""

    verb: ClassVar[Verb] = "admin"

    name: Name
    ticket: Name


class DrainTicket(Command, frozen=True, tag=48):
    """Let the holder of a ticket finish, and grant it to no other claim.

    It stays drained until an administrator resumes or removes it, even if its issuer ends or changes.
    """

    name: Name
    ticket: Name
    session: (
        Annotated[
            SessionId,
            Meta(
                description="the session of its issuer, which is stopping: drain it only until it is issued again"
            ),
        ]
        | None
    ) = None


class ResumeTicket(Command, frozen=True, tag=49):
    """Let a drained ticket be claimed again."""

    verb: ClassVar[Verb] = "admin"

    name: Name
    ticket: Name


class ClaimTicket(Command, frozen=True, tag=42):
    """Claim a ticket, or several, waiting at most `wait`; see `ClaimBody`."""

    kind: ClassVar[str] = "ticket"
    adds: ClassVar[str] = "ticket"
    may_open_session: ClassVar[bool] = True

    session: SessionId
    name: Name
    wait_ms: WaitMs = 0
    ticket: OneTicket | None = None
    ttl_ms: OwnTtlMs | None = None
    labels: Labels | None = None
    count: HowMany | None = None
    priority: Priority | None = None
    note: Note | None = None
    hold: HoldNumber | None = None

    @property
    def wanted(self) -> object:
        """The values, beside the name, that all acquires of a hold must have in common."""
        return self.ticket, self.labels, self.count

    @property
    def added(self) -> int:
        return self.count or 1

    def __post_init__(self) -> None:
        if self.ticket is not None and (self.labels or self.count):
            raise ValueError("a claim for one ticket cannot have labels or a count")


class ClaimBody(Body, frozen=True):
    """Claim a ticket, or several, waiting at most `wait`.

    Free tickets are granted in turns: the one whose last claim is the oldest. Each claim gets its own
    tickets, beside those that the session already has.
    """

    session: SessionId | None = None
    wait: Wait | None = None
    ticket: OneTicket | None = None
    ttl: OwnTtl | None = None
    labels: Annotated[dict[Name, Name], _label_map("only tickets with all these labels")] | None = (
        None
    )
    count: HowMany | None = None
    priority: Priority = 0
    note: Note | None = None
    hold: HoldNumber | None = None
    poll: Poll | None = None


class ReleaseTicket(Command, frozen=True, tag=43):
    """Release tickets: end a `hold` in any state, or the claim of `ticket` with `token`.

    Attributes:
        token: the fencing token of the claim; without `hold`, None only from clients of ticketd: whatever the token is.
    """

    kind: ClassVar[str] = "ticket"
    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId
    name: Name
    ticket: Name | None = None
    token: Count | None = None
    hold: HoldNumber | None = None


class RevokeClaim(Revoke, frozen=True, tag=182):
    """Take tickets away from their claimants, without two holders at a time.

    The holder is asked to stop. The grant ends with its release, or at the current deadline of its session. The
    response comes when the grant has ended, or after `wait`.
    """

    kind: ClassVar[str] = "ticket"

    ticket: OneTicket | None = None

    @property
    def part(self) -> str | None:
        return self.ticket


# Only clients of ticketd have these two: a resource can be a lock instead of having tickets.


class LockResource(Command, frozen=True, tag=44):
    """Lock a resource. If the session already holds the lock, it gets the same grant again."""

    adds: ClassVar[str] = "ticket"
    needs_space: ClassVar[Space] = Space.LOG

    session: SessionId
    name: Name


class UnlockResource(Command, frozen=True, tag=45):
    """Release the lock of a resource, if this session holds it."""

    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId
    name: Name


class TicketIssued(Outcome, frozen=True, tag=40):
    """The session is the issuer of the ticket under `token`; it is empty for a permanent ticket.

    `taken_from` is the session that had issued it before, `claimant` the one that holds it.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (201, 200)

    name: str
    ticket: str
    session: str
    token: Token
    created: bool
    taken_from: str | None
    claimant: str | None

    @property
    def location(self) -> str | None:
        if not self.created:
            return None
        return f"/v1/resources/{quote(self.name, safe='')}/tickets/{quote(self.ticket, safe='')}"

    def granted(self) -> tuple[GrantId, ...]:
        return (GrantId("ticket", self.name, self.token),) if self.session else ()


class TicketRemoved(Outcome, frozen=True, tag=41):
    """The ticket was removed; `claimant` must release it."""

    internal: ClassVar[tuple[str, ...]] = ("name", "ticket")
    removed: ClassVar[bool] = True

    name: str
    ticket: str
    claimant: str | None


class TicketDrained(Outcome, frozen=True, tag=49):
    """`drained`: no claim gets the ticket. `claimant` still holds it."""

    name: str
    ticket: str
    drained: bool
    claimant: str | None


class ClaimedTicket(Value, frozen=True):
    """One of several tickets. Each has its own token."""

    internal: ClassVar[tuple[str, ...]] = ("pairs",)

    ticket: str
    token: Token
    issuer: str
    data: bytes | None
    is_text: bool | None
    pairs: Labels

    @property
    def labels(self) -> dict[str, str]:
        return dict(self.pairs)


class TicketClaimed(Outcome, frozen=True, tag=42):
    """The session holds the ticket under `token`; `data` and `labels` are from its issuer.

    `issuer` is empty for a permanent ticket. If the claim has a `count`, `tickets` lists all of them, and the
    other members are those of the first.
    """

    internal: ClassVar[tuple[str, ...]] = ("pairs",)

    name: str
    ticket: str
    session: SecretOrId
    token: Token
    issuer: str
    data: bytes | None
    is_text: bool | None
    pairs: Labels = ()
    tickets: tuple[ClaimedTicket, ...] | None = None
    hold: int | None = None

    @property
    def id(self) -> PublicId:
        return self.session

    @property
    def labels(self) -> dict[str, str]:
        return dict(self.pairs)

    def without_payloads(self) -> TicketClaimed:
        tickets = self.tickets and tuple(replace(one, data=None, pairs=()) for one in self.tickets)
        return replace(self, data=None, pairs=(), tickets=tickets)

    def all(self) -> Sequence[TicketClaimed | ClaimedTicket]:
        """Return each ticket, with or without a count."""
        return self.tickets or (self,)

    def granted(self) -> tuple[GrantId, ...]:
        return tuple(GrantId("ticket", self.name, one.token) for one in self.all())


class TicketReleased(Outcome, frozen=True, tag=43):
    """The ticket was released."""

    internal: ClassVar[tuple[str, ...]] = ("name", "ticket")
    released: ClassVar[bool] = True

    name: str
    ticket: str
    revoked: WasRevoked = False


class ResourceNotFound(NotFound, frozen=True, tag=44):
    """No such resource.

    A resource exists while it has tickets or waiters.
    """

    code: ClassVar[str] = "resource_not_found"

    name: str

    def detail(self) -> str:
        return f'resource "{self.name}" has no tickets; issue one to create it'


class TicketNotFound(NotFound, frozen=True, tag=45):
    """No such ticket."""

    code: ClassVar[str] = "ticket_not_found"

    name: str
    ticket: str

    def detail(self) -> str:
        return (
            f'resource "{self.name}" has no ticket "{self.ticket}": it was never issued, or was '
            "removed, or the session that issued it has ended"
        )


class NotIssuer(Refusal, frozen=True, tag=46):
    """Another session issued the ticket."""

    code: ClassVar[str] = "not_issuer"

    name: str
    ticket: str
    session: str
    issuer: str

    def detail(self) -> str:
        if not self.issuer:
            return (
                f'ticket "{self.ticket}" of resource "{self.name}" is permanent; an administrator '
                "can change or remove it, without a session"
            )
        return (
            f'ticket "{self.ticket}" of resource "{self.name}" was issued by session '
            f"{self.issuer}, not by {self.session}; issue it to take it over, then remove it"
        )


class NoTicketFree(Occupied, frozen=True, tag=47):
    """No ticket is free.

    `claimed` of the `tickets` are held. `holder` has the oldest claim, or the one on the requested
    `ticket`. `queue_length` does not include this request; `position` counts from 1, among the
    requests for the same ticket. `holder_note` is the note of that claim. `matching`: the number of tickets
    that the request could get, if some do not have its labels or are drained, or if it needs several.
    """

    code: ClassVar[str] = "no_ticket_free"

    name: str
    ticket: str | None
    tickets: int
    claimed: int
    holder: str | None
    held_for_ms: Ms
    holder_token: Token | None
    queue_length: int
    position: int
    holder_note: str | None = None
    matching: int | None = None

    def detail(self) -> str:
        if not self.tickets:
            return f'resource "{self.name}" has no tickets; check its name, or start its provider'
        what = "no free ticket" if self.ticket is None else f'no free ticket "{self.ticket}"'
        why = f"{self.claimed} of its {self.tickets} are claimed"
        if self.matching is not None:
            what = "too few free tickets" if self.ticket is None else what
            why += f", {self.matching} can serve this claim (by labels, and not drained)"
        if self.holder is not None:
            which = "the oldest" if self.ticket is None else "this one"
            why = (
                f"{why}, {which} by session {self.holder} for {roughly(self.held_for_ms)} under "
                f"token {self.holder_token}"
            )
            if self.holder_note is not None:
                why += f" ({self.holder_note})"
        advice = self._advice(self.queue_length, self.position)
        if self.matching is not None and self.holder is None and not self.queue_length:
            advice = "check the labels, the count and the drains, or wait for more tickets"
        elif self.ticket is not None and self.holder is None and not self.queue_length:
            advice = "check the name of the ticket, or start its provider"
        return f'resource "{self.name}" has {what}: {why}; {advice}'


class WrongKind(Refusal, frozen=True, tag=48):
    """The resource has another kind.

    `is_lock`: clients of ticketd use it as a lock, so it cannot have tickets.
    """

    code: ClassVar[str] = "wrong_kind"

    name: str
    is_lock: bool

    def detail(self) -> str:
        what = "is a lock of a ticketd client" if self.is_lock else "has tickets and is not a lock"
        return f'resource "{self.name}" {what}; use another name'


class TicketView(msgspec.Struct, frozen=True):
    """One ticket: `token` is of its issue, `claim_token` of its claim.

    The members of the claim are null while the ticket is free. `data_bytes` is the length of the
    data. A response with many tickets omits `data` above a total size: request the ticket alone.
    `issuer` is empty for a permanent ticket. `drained`: no further claim gets it. `orphaned`: its issuer
    has ended or removed it; it stays only for its drain or its last claim.
    """

    newer: ClassVar[Mapping[str, int]] = {"revoked_ends_in_ms": 2}

    ticket: str
    issuer: str
    token: Token
    issued_for_ms: Ms
    data: bytes | None
    is_text: bool | None
    data_bytes: int | None
    claimant: str | None
    claim_token: Token | None
    held_for_ms: Ms | None
    note: str | None = None
    labels: dict[str, str] = {}
    drained: bool = False
    orphaned: bool = False
    principal: Owner = msgspec.UNSET
    revoked_ends_in_ms: RevokedEndsInMs | None = None


class ClaimWaiter(msgspec.Struct, frozen=True):
    """One request in the queue, for any ticket or a certain one.

    `position` counts from 1, among the requests for the same ticket. The request is withdrawn after
    `expires_in_ms`.
    """

    session: str
    ticket: str | None
    position: int
    waited_ms: Ms
    expires_in_ms: Ms
    labels: dict[str, str] = {}
    count: int = 1
    priority: int = 0
    note: str | None = None


class ResourceView(msgspec.Struct, frozen=True):
    """One resource: its tickets in order of their first issue, its waiters in order of the queue."""

    name: str
    tickets: list[TicketView]
    waiters: list[ClaimWaiter]
    ticket_count: int
    free_count: int
    queue_length: int
    principal: Owner = msgspec.UNSET


class ResourcePage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Resources that have tickets or waiters, by name; pass `next` as `after` to get the next page."""

    resources: list[ResourceView]
    next: str | None = None


class Issue(Body, frozen=True):
    """Issue a ticket, change its data and labels, or take it over from the session that issued it.

    If its issuer stays the same, `data` and `labels` stay as they are if they are left out; null removes them.
    """

    ticket: Name
    session: (
        Annotated[SessionId, Meta(description="the ticket ends with it; default: it is permanent")]
        | None
    ) = None
    data: Annotated[Any, Meta(description="data for the client that claims the ticket")] | None = (
        KEEP
    )
    labels: Annotated[dict[Name, Name], _label_map("claims can select tickets by them")] | None = (
        KEEP
    )


class ReleaseClaim(Body, frozen=True):
    """Release tickets: end a `hold` in any state, or the claim of `ticket` with `token`."""

    session: SessionId
    ticket: Name | None = None
    token: Token | None = None
    hold: HoldNumber | None = None


OPERATIONS = (
    write(
        "POST /v1/resources/{name}/tickets",
        IssueTicket,
        TicketIssued,
        WrongKind,
        NotIssuer,
        QueueFull,
        body=Issue,
        body_bytes_max=limits.TICKET_DATA_BYTES_MAX * JSON_PER_BYTE_MAX + BODY_BYTES_MAX,
    ),
    write(
        "POST /v1/resources/{name}/tickets/{ticket}/remove",
        RemoveTicket,
        TicketRemoved,
        ResourceNotFound,
        TicketNotFound,
        NotIssuer,
    ),
    write(
        "DELETE /v1/resources/{name}/tickets/{ticket}",
        DeleteTicket,
        TicketRemoved,
        ResourceNotFound,
        TicketNotFound,
    ),
    write(
        "POST /v1/resources/{name}/claim",
        ClaimTicket,
        TicketClaimed,
        NoTicketFree,
        WrongKind,
        QueueFull,
        summary="Claim a ticket, or several, waiting at most `wait`.",
        body=ClaimBody,
    ),
    write(
        "POST /v1/resources/{name}/release",
        ReleaseTicket,
        TicketReleased,
        ResourceNotFound,
        TicketNotFound,
        StaleToken,
        NotHolder,
        body=ReleaseClaim,
    ),
    write(
        "POST /v1/resources/{name}/tickets/{ticket}/drain",
        DrainTicket,
        TicketDrained,
        ResourceNotFound,
        TicketNotFound,
        NotIssuer,
        WrongKind,
    ),
    write(
        "POST /v1/resources/{name}/tickets/{ticket}/resume",
        ResumeTicket,
        TicketDrained,
        ResourceNotFound,
        TicketNotFound,
        WrongKind,
    ),
    revoke("POST /v1/resources/{name}/revoke", RevokeClaim),
    read(
        "POST /v1/resources/{name}/tickets/{ticket}/check",
        TokenChecked,
        body=CheckToken,
        summary="Check whether a token of a ticket is still valid.",
    ),
    read(
        "GET /v1/resources/{name}/tickets/{ticket}",
        TicketView,
        TicketNotFound,
        summary="Show a ticket: its issuer, its holder, its data.",
    ),
    read(
        "GET /v1/resources/{name}",
        ResourceView,
        ResourceNotFound,
        summary="Show a resource: its tickets and waiters.",
    ),
    read(
        "GET /v1/resources",
        ResourcePage,
        query=(PREFIX, SEARCH, AFTER, LIMIT),
        summary="List the resources that have tickets or waiters, by name.",
    ),
)
