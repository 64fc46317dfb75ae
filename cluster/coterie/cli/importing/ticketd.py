"""Import ticketd's snapshot: `sessions.gob` and `resources.gob`.

Each file is a gob stream with one struct per record. Tickets contain their sessions, and sessions
their tickets; only the ids of these copies are used.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from coterie.api.schema.fields import TTL_MS_MAX, TTL_MS_MIN
from coterie.cli.importing.items import ImportItem, NotImportable, SourceError
from coterie.cli.importing.writer import Importer
from coterie.cli.support.verbs import payload
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Operation
from coterie.fronts.gob.decoder import Decoder
from coterie.fronts.gob.kinds import GobError
from coterie.fronts.gob.messages import Messages

FILE_BYTES_MAX: Final = 1 << 30
VALUES_MAX: Final = 10_000_000


@dataclass(frozen=True, slots=True)
class ImportedSession:
    """A session of ticketd."""

    id: str
    name: str
    src: str
    ttl_ms: int


@dataclass(frozen=True, slots=True)
class ImportedTicket:
    """A ticket of ticketd, or the only ticket of a lock."""

    resource: str
    name: str
    data: bytes
    issuer: str | None
    claimant: str | None
    is_lock: bool


def sessions(data: bytes) -> list[ImportedSession]:
    """Return all sessions.

    Raises:
        SourceError: the file is not valid.
    """
    return [
        ImportedSession(
            _text(one, "Id"), _text(one, "Name"), _text(one, "Src"), _typed(one, "Ttl", int, 0)
        )
        for one in _structs(data)
    ]


def tickets(data: bytes) -> list[ImportedTicket]:
    """Return all tickets, ordered by resource and name.

    Raises:
        SourceError: the file is not valid.
    """
    found = []
    for resource in _structs(data):
        name, is_lock = _text(resource, "Name"), _typed(resource, "IsLock", bool, False)
        held: dict[Any, Any] = _typed(resource, "Tickets", dict, {})
        for ticket_name, one in sorted(held.items()):
            data_of: bytes = _typed(one, "Data", bytes, b"")
            issuer, claimant = (_id_of(one, role) for role in ("Issuer", "Claimant"))
            found.append(ImportedTicket(name, ticket_name, data_of, issuer, claimant, is_lock))
    return sorted(found, key=lambda one: (one.resource, one.name))


async def write(
    importer: Importer, sessions: list[ImportedSession], tickets: list[ImportedTicket]
) -> list[str]:
    """Open the sessions, then issue and claim their tickets; return notes with the new ids."""
    importer.expect(len(sessions))
    notes = []
    new_ids = {} if importer.is_dry else await _imported_sessions(importer)
    for session in sessions:
        if session.id in new_ids:
            importer.add_existing("session")
        else:
            body: dict[str, object] = {
                "ttl": f"{min(max(session.ttl_ms, TTL_MS_MIN), TTL_MS_MAX)}ms",
                "meta": {"ticketd_id": session.id, "ticketd_src": session.src},
            }
            if session.name:
                body["name"] = session.name
            opened = await importer.write(
                ImportItem("session", session.id, operations.open_session(**body))
            )
            if opened is None:
                continue
            new_ids[session.id] = str(opened.get("session", session.id))
        notes.append(f"session {session.id} is now {new_ids[session.id]}")

    existing = set() if importer.is_dry else await _imported_tickets(importer, new_ids)

    async def add(
        kind: str,
        session: str | None,
        ticket: ImportedTicket,
        operation: Operation[Any],
        **fields: object,
    ) -> bool:
        """Issue or claim a ticket; return whether it exists now."""
        name = f"{ticket.resource}/{ticket.name}"
        if session is None or session not in new_ids:
            importer.add_failed(NotImportable(kind, name, "its session does not exist"))
            return False
        importer.expect(1)
        if (kind, ticket.resource, ticket.name, new_ids[session]) in existing:
            importer.add_existing(kind)
            return True
        request = operation(ticket.resource, session=new_ids[session], ticket=ticket.name, **fields)
        return await importer.write(ImportItem(kind, name, request)) is not None

    for ticket in tickets:
        if ticket.is_lock:
            why = "locks cannot be imported: its client has to acquire it again"
            importer.add_failed(NotImportable("lock", ticket.resource, why))
            continue
        data = payload(ticket.data)
        is_issued = await add("ticket", ticket.issuer, ticket, operations.issue_ticket, data=data)
        if is_issued and ticket.claimant is not None:
            await add("claim", ticket.claimant, ticket, operations.claim_ticket)
    return notes


async def _imported_sessions(importer: Importer) -> dict[str, str]:
    """Return the sessions opened by an earlier import, by their ids in ticketd."""
    sessions = {}
    async for session in importer.pages(operations.list_sessions):
        if (old_id := (session["meta"] or {}).get("ticketd_id")) is not None:
            sessions[str(old_id)] = str(session["session"])
    return sessions


async def _imported_tickets(
    importer: Importer, new_ids: dict[str, str]
) -> set[tuple[str, str, str, str]]:
    """Return the tickets and claims of these sessions: kind, resource, ticket, session."""
    return {
        (kind, resource["name"], ticket["ticket"], str(ticket[role]))
        async for resource in importer.pages(operations.list_resources)
        for ticket in resource["tickets"]
        for kind, role in (("ticket", "issuer"), ("claim", "claimant"))
        if ticket[role] in new_ids.values()
    }


def _structs(data: bytes) -> list[dict[str, Any]]:
    decoder, found = Decoder(values_max=VALUES_MAX), []
    messages = Messages(bytes_max=FILE_BYTES_MAX)
    try:
        for message in messages.feed(data):
            assert isinstance(message, bytes)
            try:
                value = decoder.message(message)
            except GobError as error:
                if "duplicate type" not in str(error):
                    raise
                # Each record was written by a new encoder, which defines its types again.
                decoder = Decoder(values_max=VALUES_MAX)
                value = decoder.message(message)
            if value is not None:
                if not isinstance(value.value, dict):
                    raise SourceError("not a file of ticketd: a record is not a struct")
                found.append(value.value)
    except GobError as error:
        raise SourceError(f"not a file of ticketd: {error}") from None
    if not messages.is_between:
        raise SourceError("truncated: the last record is incomplete")
    return found


def _typed(one: object, name: str, kind: type, default: Any) -> Any:
    if not isinstance(one, dict):
        raise SourceError("not a file of ticketd: a record is not a struct")
    value = one.get(name, default)
    if not isinstance(value, kind):
        raise SourceError(f"not a file of ticketd: {name} is not of type {kind.__name__}")
    return value


def _text(one: object, name: str) -> str:
    text: str = _typed(one, name, str, "")
    return text


def _id_of(one: object, role: str) -> str | None:
    nested = _typed(one, role, dict, {})
    return _text(nested, "Id") or None
