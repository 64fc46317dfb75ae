"""The base of objects that a client uses by name: resources, tubes, pools and so on."""

from __future__ import annotations

from coterie.client.rpc.connection import Connection


class BaseObject:
    """An object of the cluster.

    Attributes:
        name: its name.
    """

    def __init__(self, connection: Connection, name: str):
        self._connection = connection
        self.name = name
