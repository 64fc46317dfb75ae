"""The calls that solve a problem, for each way to use Coterie.

The `detail` of a problem says what to do in words that suit all clients. A node adds the HTTP request as the
member `hint`; the Python SDK and the command line show their own call instead.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from functools import partial
from string import Template
from typing import Final, Literal, NamedTuple
from urllib.parse import quote

Interface = Literal["http", "python", "cli"]

UPGRADE_HINT: Final = "if the client is newer than the node, upgrade the nodes"


class Hint(NamedTuple):
    """One call in each interface. `$name` stands for a member of the problem document."""

    http: str
    python: str
    cli: str


HINTS: Final = {
    "access_token_missing": Hint(
        "Authorization: Bearer ct_…", 'Client(token="ct_…")', "export COTERIE_ACCESS_TOKEN=ct_…"
    ),
    # The SDK has no methods for access control.
    "access_token_not_found": Hint("GET /v1/tokens", "", "coterie tokens list"),
    "role_not_found": Hint("GET /v1/roles", "", "coterie roles list"),
    "fifo_in_use": Hint(
        "DELETE /v1/fifos/$name?force=true",
        "client.fifo($name).delete(force=True)",
        "coterie fifos delete $name --force",
    ),
    "fifo_not_found": Hint(
        "POST /v1/fifos", "client.fifo($name).create()", "coterie fifos new --name $name"
    ),
    # The SDK and the command line always send one.
    "pass_missing": Hint("Authorization: Bearer PASS", "", ""),
    "pool_not_found": Hint(
        "PUT /v1/pools/$pool/tasks",
        "client.pool($pool).put(['my-task'])",
        "coterie tasks put $pool my-task",
    ),
    "room_not_found": Hint(
        "PUT /v1/rooms/$name",
        "client.room($name).set(rate=100, per='1m')",
        "coterie rooms set $name --rate 100/1m",
    ),
    "schedule_not_found": Hint(
        "PUT /v1/schedules/$name",
        "client.schedule($name).set(cron='0 3 * * *', tube='cron')",
        "coterie schedules set $name --cron '0 3 * * *' --tube cron",
    ),
    "semaphore_not_found": Hint(
        "PUT /v1/semaphores/$name",
        "client.semaphore($name).set_limit(3)",
        "coterie semaphores set $name --limit 3",
    ),
    "session_not_found": Hint(
        "POST /v1/sessions", "client.session().open()", "coterie sessions open --ttl 10m"
    ),
}

_QUOTE: Final[Mapping[Interface, Callable[[str], str]]] = {
    "http": partial(quote, safe=""),
    "python": repr,
    "cli": shlex.quote,
}


def hint_of(interface: Interface, code: str, members: Mapping[str, object]) -> str:
    """Return the call that solves the problem with this code and these members; empty without one."""
    if code == "batch_refused" and isinstance(inner := members.get("refusal"), dict):
        return hint_of(interface, str(inner.get("code")), inner)
    if code not in HINTS:
        return ""
    quoted = {name: _QUOTE[interface](str(value)) for name, value in members.items()}
    return Template(getattr(HINTS[code], interface)).safe_substitute(quoted)
