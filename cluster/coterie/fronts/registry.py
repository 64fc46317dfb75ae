"""All fronts by name. A front's module is imported only if the front is enabled."""

from __future__ import annotations

import importlib
from dataclasses import replace

from coterie.config.settings import Config
from coterie.fronts.shared.front import Front, FrontContext

MODULES = {
    "ticketd": "ticketd.server",
    "sync": "sync",
    "session-queue": "sessionqueue",
    "goyaad": "goyaad.front",
    "beanstalkd": "beanstalkd.server",
    "postgres": "postgres.front",
    "gate": "gate.front",
}
"""Modules with a function `make`, by the names in `Config.fronts`."""

KINDS = {
    "ticketd": "tickets",
    "sync": "fifos",
    "session-queue": "rooms",
    "goyaad": "jobs",
    "beanstalkd": "jobs",
    "postgres": "tasks",
    "gate": "rooms",
}
"""The kind of objects that clients of a front read."""

RIGHTS = {
    "ticketd": "use tickets",
    "sync": "admin fifos",
    "session-queue": "admin rooms/session-queue",
    "goyaad": "use jobs/default",
    "beanstalkd": "admin jobs",
}
"""The right of `front_role` that allows all requests of a front. Users of `postgres` have their own."""


def create_fronts(config: Config, context: FrontContext) -> dict[str, Front]:
    """Create the fronts that are enabled in the settings; they do not listen yet."""
    return {
        name: importlib.import_module(f"coterie.fronts.{MODULES[name]}").make(
            config, replace(context, client=context.client.of(KINDS[name]))
        )
        for name in config.fronts
    }
