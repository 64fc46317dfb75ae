"""Hold a lock, units or a ticket while a command runs; stop it before another client can get them.

The client library renews the session, and the guard process (`guard.py`) ends the command. This
module passes deadlines, signals and exit codes between them.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass

from coterie.cli.support import exits
from coterie.cli.support.waiting import showing_wait
from coterie.client.aio import AsyncClient
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.lease import LeaseState
from coterie.client.leases.renewer import OnState
from coterie.client.session import AsyncSession
from coterie.errors import CoterieError, LockLost, Occupied, Refused
from coterie.launcher.processes import Deadlines, Guarded, Stopped, exit_code_of

FORWARDED = (
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)


@dataclass(slots=True, kw_only=True)
class HoldingRun:
    """One run of a command under a lock, units or a ticket.

    Attributes:
        create: returns the lock, units or claim of a session, which is then acquired.
        environ: environment of the command.
        variables: returns more environment variables.
        is_quiet: print nothing if another client holds it.
        log: prints a message.
    """

    client: AsyncClient
    endpoints: Sequence[str]
    guarded: Guarded
    create: Callable[[AsyncSession, OnState], HeldBySession]
    command: Sequence[str]
    environ: Mapping[str, str]
    variables: Callable[[HeldBySession], Mapping[str, str]]
    wait_ms: int
    ttl_ms: int
    session_name: str
    is_quiet: bool
    log: Callable[[str], None]
    # The task that acquires; None while the command runs.
    _acquiring: asyncio.Task[int] | None = None
    _received_signal: int = 0

    async def run(self) -> int:
        """Acquire, run the command, release; return the exit code."""
        # Without the arguments: they may be secrets, and every client can list sessions.
        meta = {
            "command": self.command[0][:200],
            "host": os.uname().nodename,
            "pid": os.getpid(),
        }
        session = self.client.session(ttl=f"{self.ttl_ms}ms", name=self.session_name, meta=meta)
        self._acquiring = asyncio.current_task()
        with self._handling_signals():
            try:
                return await self._hold(session)
            except asyncio.CancelledError:
                if not self._received_signal:
                    raise
                return 128 + self._received_signal
            finally:
                self._acquiring = None
                await session.close()

    async def _hold(self, session: AsyncSession) -> int:
        try:
            await session.open()
        except CoterieError as error:
            code, message = exits.not_acquired(error)
            self.log(f"cannot open a session: {message}")
            return code
        holding = self.create(session, self._on_state)
        try:
            is_shown = self.wait_ms and not self.is_quiet
            with (
                showing_wait(self.endpoints, {"session": session.id}) if is_shown else nullcontext()
            ):
                await holding.acquire(f"{self.wait_ms}ms")
            self._acquiring = None
            code = await self._run_command(session, holding)
            await holding.release()
        except LockLost as loss:
            self.log(loss.detail)
            return exits.LOST
        except Refused as error:
            if not (self.is_quiet and isinstance(error, Occupied)):
                self.log(exits.message_of(error))
            return exits.NOT_ACQUIRED
        except CoterieError as error:
            self.log(f'cannot acquire {holding.kind} "{holding.name}": {error.detail}')
            return exits.not_acquired(error)[0]
        return code

    def _on_state(self, state: LeaseState) -> None:
        if state == "grace":
            self.log("cannot renew the session; stopping the command")
        elif state == "held":
            self.log("the session was renewed again")
        self.guarded.update_deadlines()

    async def _run_command(self, session: AsyncSession, holding: HeldBySession) -> int:
        command = self.command
        environ = {
            **self.environ,
            **self.variables(holding),
            "COTERIE_SESSION": session.secret,
            "COTERIE_FENCING_TOKEN": str(holding.token),
        }

        def deadlines() -> Deadlines:
            lease = holding.lease
            term_at_ms = 0 if holding.state == "lost" else lease.grace_at_ms
            # After a revocation, the command has the rest of the lease to end.
            return term_at_ms, lease.lost_at_ms if holding.is_exclusive else 0

        try:
            return exit_code_of(
                await self.guarded.run(command, environ, deadlines=deadlines, log=self.log)
            )
        except Stopped:
            return exits.LOST
        except OSError as error:
            code, message = exits.not_started(command[0], error)
            self.log(message)
            return code

    @contextmanager
    def _handling_signals(self) -> Iterator[None]:
        """Forward signals to the command while it runs; before that, stop acquiring."""
        loop = asyncio.get_running_loop()
        # Ignored signals stay ignored, as `nohup` expects.
        handled = [each for each in FORWARDED if signal.getsignal(each) is not signal.SIG_IGN]
        for number in handled:
            loop.add_signal_handler(number, self._on_signal, number)
        try:
            yield
        finally:
            for number in handled:
                loop.remove_signal_handler(number)

    def _on_signal(self, number: int) -> None:
        if self._acquiring is None:
            self.guarded.signal(number)
        elif not self._received_signal:
            self._received_signal = number
            self._acquiring.cancel()
