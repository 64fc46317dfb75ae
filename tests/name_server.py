"""A name service whose responses a test controls."""

from __future__ import annotations

import contextlib
import socket
import threading
import uuid
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch


class NameServer:
    """Resolves one name.

    Attributes:
        name: unique, because a process remembers addresses.
        addresses: those of the name; without any, lookups fail.
        responds: lookups wait until it is set.
        lookups: number of those that have begun.
    """

    def __init__(self) -> None:
        self.name = f"{uuid.uuid4().hex}.example"
        self.addresses = ["127.0.0.1"]
        self.responds = threading.Event()
        self.lookups = 0
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host: str, *more: Any, **options: Any) -> list[Any]:
        """Replace the function of `socket`."""
        if host != self.name:
            return self._real(host, *more, **options)
        self.lookups += 1
        self.responds.wait()
        if not self.addresses:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [found for ip in self.addresses for found in self._real(ip, *more, **options)]


@contextlib.contextmanager
def name_server() -> Iterator[NameServer]:
    """Use a name server that does not respond yet."""
    server = NameServer()
    with patch.object(socket, "getaddrinfo", server.getaddrinfo):
        try:
            yield server
        finally:
            server.responds.set()
