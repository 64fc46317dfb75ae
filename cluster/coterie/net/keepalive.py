"""Configure TCP keepalive for the connections of clients and servers.

A firewall, a NAT or a load balancer may drop an idle connection without a reset, and a machine may
lose power. By default, the operating system needs two hours to detect this; with these options it
takes half a minute.
"""

from __future__ import annotations

import socket
from typing import Protocol

IDLE_S = 15
INTERVAL_S = 5
PROBES = 3
UNANSWERED_MS = 1_000 * (IDLE_S + INTERVAL_S * PROBES)


class Socket(Protocol):
    """A socket, or an event loop's replacement for one."""

    def setsockopt(self, level: int, option: int, value: int, /) -> None:
        """Set an option."""


def keep_alive(sock: Socket) -> None:
    """Let the operating system probe an idle connection, and close it if the other side does not
    respond.

    On Linux, accepted connections inherit the options of the listening socket.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", IDLE_S),
        # The same option on macOS.
        ("TCP_KEEPALIVE", IDLE_S),
        ("TCP_KEEPINTVL", INTERVAL_S),
        ("TCP_KEEPCNT", PROBES),
        # Also for sent data: otherwise, the operating system repeats it for a quarter of an hour.
        ("TCP_USER_TIMEOUT", UNANSWERED_MS),
    ):
        # Not all operating systems support all options.
        if (option := getattr(socket, name, None)) is not None:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
