"""Add the names of sessions to responses, which have only their ids."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from coterie.cli.support.rendering import USER_FIELDS, cell
from coterie.client.rpc import operations
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

_FIELDS: Final = ("session", "holder", "claimant", "issuer", "blocked_by")
_IDS_PER_REQUEST: Final = 100


def add_session_names(client: BlockingClient, responses: object) -> None:
    """Add `session_name` to each object with a `session`, and so on, if the user may read sessions."""
    places = list(_places(responses))
    ids = list(dict.fromkeys(item[field] for item, field in places))
    names: dict[str, str | None] = {}
    with suppress(CoterieError):
        for at in range(0, len(ids), _IDS_PER_REQUEST):
            some = ids[at : at + _IDS_PER_REQUEST]
            request = operations.list_sessions(ids=",".join(some), entries=1, consistency="stale")
            names |= {one["session"]: one["name"] for one in client.call(request).body["sessions"]}
    for item, field in places:
        # The view of a session has its name already.
        if (name := names.get(item[field])) and item.get("name") != name:
            item.setdefault(f"{field}_name", name)


def _places(value: object) -> Iterator[tuple[dict[str, Any], str]]:
    if isinstance(value, list):
        for each in value:
            yield from _places(each)
    elif isinstance(value, dict):
        for field, each in value.items():
            if field in _FIELDS and isinstance(each, str):
                yield value, field
            elif field not in USER_FIELDS:
                yield from _places(each)


def name_or_id(item: dict[str, Any], field: str) -> str | None:
    """Return the name of the session in a field, or else its id."""
    return item.get(f"{field}_name") or item.get(field)


def id_with_name(client: BlockingClient, session: str) -> str:
    """Return the id of a session, and its name if the user may read it."""
    with suppress(CoterieError):
        view = client.call(operations.get_session(session, entries=1)).body
        if view["name"]:
            return f"{session} ({cell(view['name'], 200)})"
    return session
