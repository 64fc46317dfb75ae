"""The base of objects that a client uses by name: resources, tubes, pools and so on."""

from __future__ import annotations

from datetime import datetime
from typing import TypeAlias

from coterie.client.rpc.connection import Connection

Moment: TypeAlias = datetime | str | float
"""A point in time: a datetime or ISO 8601 text with a time zone, or seconds since 1970."""


class BaseObject:
    """An object of the cluster.

    Attributes:
        name: its name.
    """

    def __init__(self, connection: Connection, name: str):
        self._connection = connection
        self.name = name
