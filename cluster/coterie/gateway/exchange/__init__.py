"""Requests in progress: the one path from a decoded request to its response.

`web.py` and `channel/` find the route of a request, decode it, and encode the response. Everything between is here:
`base.py` identifies the client, checks its rights and limits, and counts the request. `writes.py` submits a command, and
`reads.py` responds from this node.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from coterie.gateway.exchange.base import Exchange
from coterie.gateway.exchange.reads import LocalExchange, ReadExchange, WatchExchange
from coterie.gateway.exchange.writes import WriteExchange
from coterie.gateway.operations.route import Local, Read, Route, Stream, Write

EXCHANGES: Final[Mapping[type[Route], type[Exchange]]] = {
    Write: WriteExchange,
    Read: ReadExchange,
    Stream: WatchExchange,
    Local: LocalExchange,
}
"""By the type of the route. HTTP adds those of gates and backups."""
