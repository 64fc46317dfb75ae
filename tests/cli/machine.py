"""A cluster with one node for commands, and a small shell for the examples in help texts.

The node has the real gateway and state machine, but no replication, and cluster time stands
still. It runs in a thread, because commands have their own event loop.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from coterie.cli import main
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.host.clock import monotonic
from coterie.testing.local_node import LocalNode
from tests.cli.running import runner

STARTS_WITHIN_S = 60.0


@contextmanager
def serving(
    node: LocalNode | None = None, *, skips_waits: bool = False, **settings: Any
) -> Iterator[str]:
    """Run the node, and yield its address.

    Args:
        skips_waits: while a request waits, cluster time jumps to the next deadline.
        settings: those of the gateway.
    """
    node = node or LocalNode()
    started = threading.Event()
    places: list[str] = []
    loop = asyncio.new_event_loop()
    ending = asyncio.Event()

    async def serve() -> None:
        gateway = Gateway(node, GatewaySettings(linger_ms=20, **settings), clock=monotonic)
        await gateway.start("127.0.0.1", 0)
        host, port = gateway.addresses[0]
        places.append(f"{host}:{port}")
        started.set()
        try:
            while skips_waits and not ending.is_set():
                if node.machine.core.parked and (due_ms := node.next_due_ms()) is not None:
                    node.advance(due_ms - node.now_ms())
                await asyncio.sleep(0.01)
            await ending.wait()
        finally:
            await gateway.stop(grace_s=0.1)

    def run() -> None:
        try:
            loop.run_until_complete(serve())
        finally:
            loop.close()
            started.set()

    thread = threading.Thread(target=run, name="a machine")
    thread.start()
    try:
        assert started.wait(STARTS_WITHIN_S)
        yield places[0]
    finally:
        if not loop.is_closed():
            loop.call_soon_threadsafe(ending.set)
        thread.join()


@dataclass(slots=True)
class Ran:
    """The result of a command."""

    code: int
    out: str
    err: str


@dataclass(slots=True)
class Shell:
    """Runs commands with one endpoint in this process; supports variables, `$(…)`, `|` and `>`.

    Attributes:
        variables: the environment; after `set --`, also `1`, `2`, …
    """

    endpoint: str
    folder: Path
    variables: dict[str, str] = field(default_factory=dict)

    def run(self, *arguments: str, stdin: bytes = b"", terminal: bool = False) -> Ran:
        """Run `coterie` with these arguments."""
        exported = {name: value for name, value in self.variables.items() if name.isidentifier()}
        environ = {"COTERIE_ENDPOINTS": self.endpoint, **exported}
        before = Path.cwd()
        os.chdir(self.folder)
        try:
            done = runner().invoke(
                main, arguments, input=stdin, env=environ, prog_name="coterie", color=terminal
            )
        finally:
            os.chdir(before)
        if done.exception is not None and not isinstance(done.exception, SystemExit):
            raise done.exception
        return Ran(done.exit_code, done.stdout, done.stderr)

    def line(self, line: str) -> Ran:
        """Run one line of an example."""
        line = line.partition("  # ")[0].strip()
        taking = re.fullmatch(r"(?:export )?([A-Z_]+)=\$\((.*)\)", line)
        if taking:
            ran = self._pipe(taking[2])
            self.variables[taking[1]] = ran.out.strip()
            return ran
        setting = re.fullmatch(r"set -- \$\((.*)\)", line)
        if setting:
            ran = self._pipe(setting[1])
            self.variables |= {str(at): word for at, word in enumerate(ran.out.split(), 1)}
            return ran
        return self._pipe(line)

    def _pipe(self, line: str) -> Ran:
        before, bar, after = line.partition(" | ")
        if not before.startswith("coterie "):
            out = self._others(before)
            return self._coterie(after, out) if bar else Ran(0, out.decode(), "")
        ran = self._coterie(before, b"")
        return (
            Ran(ran.code, self._others(after, ran.out.encode()).decode(), ran.err) if bar else ran
        )

    def _coterie(self, line: str, stdin: bytes) -> Ran:
        # Leave unknown variables to a shell that the line starts.
        line = re.sub(r"\$(\w+)", lambda name: self.variables.get(name[1], name[0]), line)
        words = shlex.split(line)
        assert words[0] == "coterie", line
        return self.run(*words[1:], stdin=stdin)

    def _others(self, line: str, stdin: bytes = b"") -> bytes:
        done = subprocess.run(
            ["sh", "-c", line], input=stdin, stdout=subprocess.PIPE, cwd=self.folder, check=True
        )
        return done.stdout
