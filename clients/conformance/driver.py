"""The process of a driver, which speaks the protocol of DRIVER.md."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import Callable, Sequence
from typing import Any, Self

from conformance.catalog import matches


class DriverError(Exception):
    """The driver has ended, or has broken the protocol."""


class Driver:
    """A running driver.

    Args:
        log: called with each line of the transcript.
    """

    def __init__(self, process: asyncio.subprocess.Process, log: Callable[[str], None]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        self._process = process
        self._input = process.stdin
        self._log = log
        self._last_id = 0
        # Replies and events that no step has taken.
        self._messages: list[dict[str, Any]] = []
        self._changed = asyncio.Event()
        self._error: str | None = None
        self._readers = asyncio.gather(self._read(process.stdout), self._read_log(process.stderr))

    @classmethod
    async def start(cls, command: Sequence[str], log: Callable[[str], None]) -> Self:
        """Start a driver in a process group of its own, so that signals also reach its children."""
        pipe = asyncio.subprocess.PIPE
        # Without the proxies and the certificates of the machine, which also take long to load.
        environ = os.environ | {"NO_PROXY": "*", "no_proxy": "*", "SSL_CERT_FILE": os.devnull}
        process = await asyncio.create_subprocess_exec(
            *command,
            env=environ,
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            process_group=0,
            limit=1 << 24,
        )
        return cls(process, log)

    def send(self, command: dict[str, Any]) -> int:
        """Send a command, and return its id."""
        self._last_id += 1
        line = json.dumps({"id": self._last_id, **command}, ensure_ascii=False)
        self._log(f"driver → {line}")
        self._input.write(f"{line}\n".encode())
        return self._last_id

    def find(self, pattern: dict[str, Any]) -> dict[str, Any] | None:
        """Return the first matching message that has arrived and was not taken."""
        return next((each for each in self._messages if matches(each, pattern)), None)

    async def take(self, pattern: dict[str, Any]) -> dict[str, Any]:
        """Wait for a matching message, and remove it."""
        while (message := self.find(pattern)) is None:
            if self._error is not None:
                raise DriverError(self._error)
            self._changed.clear()
            await self._changed.wait()
        self._messages.remove(message)
        return message

    async def reply(self, id: int) -> dict[str, Any]:
        """Wait for the reply to a command. A success gets the code `ok`."""
        reply = await self.take({"id": id, "event": None})
        return reply.get("error") or {"code": "ok", **(reply.get("ok") or {})}

    def signal(self, number: int) -> None:
        """Send a signal to the driver, unless it has ended."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    async def exit(self) -> int:
        """Close the input of the driver, and return its exit status."""
        self._input.close()
        await asyncio.shield(self._readers)
        return await self._process.wait()

    async def _read(self, output: asyncio.StreamReader) -> None:
        async for line in output:
            self._log(f"driver ← {line.decode(errors='replace').rstrip()}")
            try:
                self._messages.append(json.loads(line))
            except ValueError:
                self._error = "the driver has written a line that is not JSON"
            self._changed.set()
        self._error = "the driver has ended"
        self._changed.set()

    async def _read_log(self, errors: asyncio.StreamReader) -> None:
        async for line in errors:
            self._log(f"driver ! {line.decode(errors='replace').rstrip()}")
