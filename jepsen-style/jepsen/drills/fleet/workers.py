"""A worker process under a supervisor, as systemd would run it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from coterie.launcher import processes
from jepsen.drills.fleet.ledger import Ledger

_STOP_S_MAX: Final = 60
"""A worker has 25 s of grace, and then a few seconds to stop its jobs and to report them."""

_MARK: Final = "FLEET_MARK"
"""All processes of a worker inherit this variable, so they can be found even after their parent has died."""


class Worker:
    """Runs a command, and starts it again a second after each end.

    Attributes:
        ends: the number of ends by cause and return code, such as `SIGTERM: exit code 0`.
        complaints: stops that did not end.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[object],
        environ: Mapping[str, str],
        log: Path,
        ledger: Ledger,
    ) -> None:
        self.name = name
        self.mark = str(log)
        self.ends = Counter[str]()
        self.complaints: list[str] = []
        self._command = [*map(str, command)]
        self._environ = {**environ, "FLEET_WORKER": name, _MARK: self.mark}
        self._ledger = ledger
        self._log = log
        self._process: asyncio.subprocess.Process | None = None
        self._cause = ""
        self._restarts = True

    @property
    def pid(self) -> int | None:
        """The id of its main process; None between two runs."""
        return self._process.pid if self._process and self._process.returncode is None else None

    async def supervise(self) -> None:
        """Run the command until `stop`. A cancellation kills it."""
        while self._restarts:
            self._cause = "by itself"
            with self._log.open("a") as log:
                self._process = await asyncio.create_subprocess_exec(
                    *self._command,
                    env=self._environ,
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    preexec_fn=processes.dies_with_parent(),
                )
            try:
                code = await self._process.wait()
            finally:
                self._send(signal.SIGKILL)
            self.ends[f"{self._cause}: {processes.ending_of(code)}"] += 1
            with self._ledger.fault(self.name, "end"):
                await asyncio.sleep(1)

    async def restart(self, number: signal.Signals) -> None:
        """End the current process with a signal, and wait for that."""
        if not self.pid:
            return
        assert self._process is not None
        self._cause = number.name
        try:
            with self._ledger.fault(self.name, number.name):
                self._send(number)
                await asyncio.wait_for(self._process.wait(), _STOP_S_MAX)
        except TimeoutError:
            self.complaints.append(f"{self.name} still ran {_STOP_S_MAX} s after {number.name}")
            self._send(signal.SIGKILL)

    async def stop(self) -> None:
        """End it with SIGTERM, and do not start it again."""
        self._restarts = False
        await self.restart(signal.SIGTERM)

    async def freeze(self, seconds: float) -> None:
        """Stop its main process for some time. The child processes of a Python worker continue."""
        if pid := self.pid:
            with self._ledger.fault(self.name, "SIGSTOP"):
                self._send(signal.SIGSTOP)
                await asyncio.sleep(seconds)
            self._ledger.note("thawed", worker=self.name, pid=pid)
            self._send(signal.SIGCONT)

    def _send(self, number: int) -> None:
        if pid := self.pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


def marked_processes() -> dict[str, list[int]]:
    """Return the ids of all processes of the workers, by the `mark` of their worker."""
    found, prefix = defaultdict(list), f"{_MARK}=".encode()
    for file in Path("/proc").glob("[0-9]*/environ"):
        with contextlib.suppress(OSError):
            for variable in file.read_bytes().split(b"\0"):
                if variable.startswith(prefix):
                    found[variable.removeprefix(prefix).decode()].append(int(file.parent.name))
    return found
