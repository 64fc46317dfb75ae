"""ticketd's JSON documents: sessions, tickets and resources, with the original order of fields."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import msgspec

from coterie.api.tickets import TicketClaimed, TicketView
from coterie.fronts.gohttp.gojson import go_map
from coterie.machine.kernel.sessions import Session
from coterie.machine.machine import Machine
from coterie.machine.primitives.tickets.resources import CLAIMED, ISSUED, KIND, Resource

Document = dict[str, Any]

NO_TICKET: Final[Document] = {
    "Name": "",
    "ResourceName": "",
    "Data": None,
    "Issuer": None,
    "Claimant": None,
}


class ClientData(msgspec.Struct, frozen=True):
    """What a client has sent when it opened a session.

    Attributes:
        src: the client's address and port.
        ttl: the remaining time in ms; may be zero or negative.
    """

    src: str
    ttl: int
    name: str

    def encode(self) -> bytes:
        """Return the JSON object for the session's `meta`."""
        return msgspec.json.encode({"ticketd": self})


class _Meta(msgspec.Struct, frozen=True):
    ticketd: ClientData


def session(machine: Machine, found: Session) -> Document:
    """Return a session with its tickets."""
    issued: list[Document] = []
    claimed: list[Document] = []
    for kind, name, part in found.owned:
        if kind != KIND:
            continue
        prefix, tickets = (ISSUED, issued) if part.startswith(ISSUED) else (CLAIMED, claimed)
        view = machine.tickets.ticket(name, part.removeprefix(prefix), machine.now_ms)
        if view is not None:
            tickets.append(ticket(machine, name, view))
    return {**_without_tickets(found), "Tickets": claimed, "Issuances": issued}


def claim(machine: Machine, outcome: TicketClaimed) -> Document:
    """Return the ticket of a successful claim, in its state at that time."""
    return {
        "Name": outcome.ticket,
        "ResourceName": outcome.name,
        "Data": outcome.data,
        "Issuer": _nested_session(machine, outcome.issuer),
        "Claimant": _nested_session(machine, outcome.session),
    }


def ticket(machine: Machine, resource: str, view: TicketView) -> Document:
    """Return a ticket with its issuer and its claimant."""
    return {
        "Name": view.ticket,
        "ResourceName": resource,
        "Data": view.data,
        "Issuer": _nested_session(machine, view.issuer),
        "Claimant": None if view.claimant is None else _nested_session(machine, view.claimant),
    }


def resource(machine: Machine, name: str, found: Resource) -> Document:
    """Return a resource with its tickets."""
    tickets: dict[str, Document] = {}
    for one in found.tickets:
        view = machine.tickets.ticket(name, one, machine.now_ms)
        if view is not None:
            tickets[one] = ticket(machine, name, view)
    return {"Name": name, "IsLock": found.is_lock, "Tickets": go_map(tickets)}


def is_in_dump(found: Session) -> bool:
    """Return whether a dump contains the session: it was opened here, or has tickets."""
    return found.sweep_ms > 0 or any(owned_key[0] == KIND for owned_key in found.owned)


def _nested_session(machine: Machine, session_id: str) -> Document | None:
    """Return a session as it is shown in a ticket; None if it has ended."""
    found = machine.sessions.owner(session_id)
    return None if found is None else {**_without_tickets(found), "Tickets": [], "Issuances": []}


def _without_tickets(found: Session) -> Document:
    data = ClientData("", found.ttl_ms, found.name or "")
    if found.sweep_ms and found.meta is not None:
        with suppress(msgspec.MsgspecError):
            data = msgspec.json.decode(found.meta, type=_Meta).ticketd
    return {"Name": data.name, "Id": found.id, "Src": data.src, "Ttl": data.ttl}
