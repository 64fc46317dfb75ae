"""Run a toxiproxy server, and create links whose faults are verified.

Every change is read back from the server, because toxiproxy-python ignores some errors.

A `Link` connects `link.address` to `upstream`. It has two streams: `upstream` (towards the
upstream) and `downstream` (back). The calls block for a few milliseconds; the server's own process
transfers the data.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from coterie.launcher.processes import dies_with_parent

Address = tuple[str, int]
Stream = Literal["upstream", "downstream"]

HOST = "127.0.0.1"
START_DEADLINE_S = 60.0
START_TRIES = 5


class NotAsAskedError(Exception):
    """The server's state differs from the requested one."""


class CannotStartError(Exception):
    """The server did not start; the message contains the end of its output."""


@dataclass(frozen=True, slots=True)
class Link:
    """A proxied connection to an upstream.

    Attributes:
        name: name of the proxy on the server, unique in a session.
        address: the address for clients.
        upstream: the target address.
    """

    name: str
    address: Address
    upstream: Address

    def cut(self) -> None:
        """Close all connections and refuse new ones."""
        proxy = self._proxy()
        proxy.disable()
        self._expect(self._proxy().enabled is False, "cut")

    def heal(self) -> None:
        """Remove all toxics and accept connections again, at the same address."""
        for toxic in self.toxics():
            self.remove(toxic)
        proxy = self._proxy()
        if not proxy.enabled:
            proxy.enable()
        again = self._proxy()
        self._expect(again.enabled is True and _address(again.listen) == self.address, "healed")

    def slow(self, stream: Stream, *, latency_ms: int, jitter_ms: int = 0) -> str:
        """Delay all data of one stream; return the name of the toxic for `remove`."""
        return self.add("latency", stream, latency=latency_ms, jitter=jitter_ms)

    def silence(self, stream: Stream) -> str:
        """Drop the data of one stream while connections stay open.

        Return the name of the toxic. Removing it closes the affected connections.
        """
        return self.add("timeout", stream, timeout=0)

    def add(self, kind: str, stream: Stream, **attributes: int) -> str:
        """Add a toxic of any type with its attributes; return its name."""
        name = f"{kind}_{stream}"
        self._proxy().add_toxic(type=kind, stream=stream, name=name, attributes=attributes)
        found = self.toxics().get(name)
        as_asked = found is not None and attributes.items() <= found.items()
        self._expect(as_asked, f"with toxic {name} {attributes}: found {found}")
        return name

    def remove(self, toxic: str) -> None:
        """Remove one toxic by name."""
        self._proxy().destroy_toxic(toxic)
        self._expect(toxic not in self.toxics(), f"without toxic {toxic}")

    def toxics(self) -> dict[str, dict[str, int]]:
        """Return the attributes of every toxic on the link by name, as reported by the server."""
        return {name: toxic.attributes for name, toxic in self._proxy().toxics().items()}

    def is_cut(self) -> bool:
        """Return whether the server refuses connections on this link."""
        return not self._proxy().enabled

    def _proxy(self) -> Any:
        from toxiproxy import Toxiproxy  # noqa: PLC0415 - most tests need none

        proxy = Toxiproxy().get_proxy(self.name)
        self._expect(proxy is not None, "known to the server")
        return proxy

    def _expect(self, fact: bool, what: str) -> None:
        if not fact:
            raise NotAsAskedError(f'link "{self.name}" is not {what}')


@dataclass(frozen=True, slots=True)
class Server:
    """A running toxiproxy-server.

    Attributes:
        address: address of its control port.
        pid: its process id.
    """

    address: Address
    pid: int

    def link(self, name: str, upstream: Address, *, port: int = 0) -> Link:
        """Create a link to the upstream.

        Args:
            name: must not exist on this server.
            upstream: need not accept connections yet.
            port: port of the link; 0 for any free port.
        """
        from toxiproxy import Toxiproxy  # noqa: PLC0415 - most tests need none

        target = f"{upstream[0]}:{upstream[1]}"
        made = Toxiproxy().create(upstream=target, name=name, listen=f"{HOST}:{port}")
        link = Link(name=name, address=_address(made.listen), upstream=upstream)
        found = link._proxy()
        if found.upstream != target or not found.enabled or link.address[1] == 0:
            raise NotAsAskedError(f"requested {name} to {target}, found {vars(found)}")
        return link

    def clear(self) -> None:
        """Remove all links."""
        from toxiproxy import Toxiproxy  # noqa: PLC0415 - most tests need none

        Toxiproxy().destroy_all()
        left = list(Toxiproxy().proxies())
        if left:
            raise NotAsAskedError(f"requested no proxies, found {left}")


@contextlib.contextmanager
def serve(program: Path) -> Iterator[Server]:
    """Run the server on a free port until the end of the block; it also ends with this process.

    Only one at a time in a process, because toxiproxy-python stores the server's address in its
    class.

    Raises:
        CannotStartError: the message contains the end of the server's output.
    """
    process, port = _start(program)
    try:
        with _spoken_to(port):
            yield Server(address=(HOST, port), pid=process.pid)
    finally:
        process.kill()
        process.communicate()


@contextlib.contextmanager
def _spoken_to(port: int) -> Iterator[None]:
    """Let toxiproxy-python use this server, without an HTTP proxy."""
    from toxiproxy.api import APIConsumer  # noqa: PLC0415 - most tests need none

    # requests would use a proxy from the environment even for loopback connections.
    names = ("NO_PROXY", "no_proxy")
    before = {name: os.environ.get(name) for name in names}
    former = APIConsumer.host, APIConsumer.port
    os.environ.update(dict.fromkeys(names, HOST))
    APIConsumer.host, APIConsumer.port = HOST, port
    try:
        yield
    finally:
        APIConsumer.host, APIConsumer.port = former
        for name, value in before.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value


def _start(program: Path) -> tuple[subprocess.Popen[str], int]:
    # The server cannot select a free port itself. Another process may take the port in the
    # meantime, so try again.
    output = ""
    for _ in range(START_TRIES):
        port = _free_port()
        process = subprocess.Popen(
            [program, "-host", HOST, "-port", str(port)],
            stdin=subprocess.DEVNULL,
            # An unread pipe would fill up in a long session; errors alone are few.
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "LOG_LEVEL": "error"},
            # Ctrl-C must not stop the server before the fixtures have read it, so it has its own
            # session.
            start_new_session=True,
            preexec_fn=dies_with_parent(),  # noqa: PLW1509 - it only calls the kernel
        )
        if _answers(process, port):
            return process, port
        process.kill()
        output = process.communicate()[1]
    raise CannotStartError(f"{program} did not start in {START_TRIES} attempts: {output}")


def _answers(process: subprocess.Popen[str], port: int) -> bool:
    """Wait until the control port accepts connections; return False if the process ends or the time
    limit is reached.
    """
    deadline_s = time.monotonic() + START_DEADLINE_S
    while time.monotonic() < deadline_s and process.poll() is None:
        try:
            with socket.create_connection((HOST, port), timeout=1.0):
                return process.poll() is None
        except OSError:
            # The server does not signal that it is ready, so poll the port.
            time.sleep(0.01)
    return False


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return int(probe.getsockname()[1])


def _address(text: str) -> Address:
    host, _, port = text.rpartition(":")
    return host.strip("[]"), int(port)
