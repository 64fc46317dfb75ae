"""Hold a lock, units or a ticket while a command runs; stop it before another client can get them.

A `LeaseRenewer` renews the session, and the guard process (`guard.py`) ends the command. This
module passes deadlines, signals and exit codes between them.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import click

from coterie.api.sessions import id_of
from coterie.cli.support import acquiring, exits
from coterie.cli.support.handles import Handle
from coterie.client.leases.holds import RELEASE_TIMEOUT_MS, Grant, Hold, lock_lost
from coterie.client.leases.lease import Lease, LeaseState, Renewal
from coterie.client.leases.renewer import LeaseRenewer, Owner
from coterie.client.leases.session import SESSION_ENDED
from coterie.client.rpc.channel import Push
from coterie.client.rpc.connection import Connection
from coterie.errors import CoterieError, HoldEnded, LockLost, Refused, Revoked
from coterie.launcher.processes import Deadlines, Guarded, Stopped, exit_code_of

FORWARDED = (
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)

_LOST = SESSION_ENDED | {Revoked.code, HoldEnded.code}


class HandleHold(Hold):
    """The hold of a handle, renewed by this process.

    Its renewals never name a revocation: the session has no other hold to save, and other users of the handle
    must notice it too.

    Attributes:
        failure: the error of the last renewal; empty after a success.
    """

    def __init__(self, connection: Connection, handle: Handle, lease: Lease) -> None:
        renewer = LeaseRenewer(
            lease,
            kind="session",
            name=id_of(handle.session),
            owner=Owner(None),
            clock=connection.clock,
            renew=self._renew,
            lost_codes=SESSION_ENDED,
        )
        super().__init__(handle.kind, handle.name, renewer)
        self._connection = connection
        self._handle = handle
        self.failure = ""
        connection.lose_with_cluster(renewer)
        connection.subscribe(renewer.name, self)

    def on_pushes(self, pushes: list[Push]) -> None:
        """Renew early after a push about the session, because the renewal reports any loss."""
        if any(name in {"expiring", "expired", "closed", "revoked"} for name, _ in pushes):
            self.renewer.renew_early()

    async def _renew(self, timeout_ms: int) -> Renewal:
        try:
            renewed = await acquiring.extend(self._connection, self._handle, timeout_ms)
        except Revoked as error:
            for grant in error.grants:
                if grant["kind"] == "session" or grant["hold"] == self._handle.number:
                    self.revoke(grant["reason"], force=grant["force"])
            raise
        except CoterieError as error:
            self.failure = error.detail
            raise
        self.failure = ""
        return Renewal(renewed.expires_in_ms, renewed.sent_ms)


@dataclass(slots=True, kw_only=True)
class HoldingRun:
    """One run of a command under a lock, units or a ticket.

    Attributes:
        handle: what to hold. If it has a session already, it is neither acquired nor released.
        at_least_ms: other clients get the lock no earlier than this after the start of the command.
        limit: the limit of a semaphore, which is created if it does not exist.
        environ: environment of the command.
        variables: returns more environment variables, given the name and the response with the grant.
        is_quiet: print nothing if another client holds it.
        log: prints a message.
    """

    connection: Connection
    endpoints: Sequence[str]
    guarded: Guarded
    handle: Handle
    command: Sequence[str]
    environ: Mapping[str, str]
    variables: Callable[[str, Any], Mapping[str, str]]
    wait_ms: int
    at_least_ms: int | None = None
    limit: int | None = None
    session_name: str
    is_quiet: bool
    log: Callable[[str], None]
    # The task that acquires; None while the command runs.
    _acquiring: asyncio.Task[int] | None = None
    _received_signal: int = 0

    async def run(self) -> int:
        """Acquire, run the command, release; return the exit code."""
        is_own = not self.handle.session
        self._acquiring = asyncio.current_task()
        with self._handling_signals():
            try:
                return await self._hold(is_own)
            except asyncio.CancelledError:
                if not self._received_signal:
                    raise
                return 128 + self._received_signal
            finally:
                self._acquiring = None
                if is_own:
                    await acquiring.close(self.connection, self.handle)

    async def _hold(self, is_own: bool) -> int:
        try:
            hold = await self._begin(is_own)
            try:
                await hold.renewer.until_held()
                self._acquiring, began_ms = None, self.connection.clock()
                code = await self._run_command(hold)
                token = hold.current().token
            finally:
                hold.end()
                hold.renewer.stop()
            await self._finish(is_own, token, began_ms)
        except CoterieError as error:
            return self._failed(error)
        return code

    async def _begin(self, is_own: bool) -> Hold:
        """Wait for the grant, or read that of the handle; start to renew it."""
        connection, handle = self.connection, self.handle
        request = handle.acquire_request(0)
        if is_own:
            if self.limit is not None:
                await self._ensure_semaphore(self.limit)
            # Without the arguments: they may be secrets, and every client can list sessions.
            meta = {
                "command": self.command[0][:200].encode(errors="replace").decode(),
                "host": os.uname().nodename,
                "pid": os.getpid(),
            }
            response, renewed = await acquiring.acquire(
                connection,
                handle,
                self.wait_ms,
                session_name=self.session_name,
                meta=meta,
                shown_from=() if self.is_quiet else self.endpoints,
            )
        else:
            response = await connection.call(request)
            renewed = await acquiring.extend(connection, handle)
        granted = request.decode(response)
        token = max(each.token for each in getattr(granted, "locks", [granted]))
        lease = Lease(handle.ttl_ms, sent_ms=renewed.sent_ms, expires_in_ms=renewed.expires_in_ms)
        hold = HandleHold(connection, handle, lease)
        hold.begin(Grant(token, granted), partial(self._on_state, hold))
        hold.renewer.start()
        return hold

    async def _ensure_semaphore(self, limit: int) -> None:
        from coterie.client.semaphores import ensure_semaphore

        connection, name = self.connection, self.handle.name
        found = await ensure_semaphore(connection, name, limit, connection.clock())
        if found != limit:
            raise click.UsageError(
                f'--limit is {limit}, but semaphore "{name}" has the limit {found}; omit the option, or '
                f"run: coterie semaphores set {shlex.quote(name)} --limit {limit}"
            )

    async def _finish(self, is_own: bool, token: int, began_ms: int) -> None:
        """Release the hold, or renew it for the next step. Raise an error if it was lost."""
        connection, handle = self.connection, self.handle
        after_ms = max(0, began_ms + (self.at_least_ms or 0) - connection.clock())
        try:
            if not is_own:
                await acquiring.extend(connection, handle, RELEASE_TIMEOUT_MS)
                return
            released = await connection.call(
                handle.release_request(after_ms or None),
                timeout_ms=None if after_ms else RELEASE_TIMEOUT_MS,
            )
        except CoterieError as error:
            if error.code in _LOST:
                raise lock_lost(handle.kind, handle.name, token, error.detail) from error
            # The command has ended within the lease, so its exit code counts.
            if after_ms:
                self.log(f"cannot keep the lock after the command: {error.detail}")
            elif isinstance(error, Refused):
                self.log(f"the {handle.kind} stays held until its TTL is over: {error.detail}")
            return
        if released.body.get("revoked"):
            raise lock_lost(handle.kind, handle.name, token, "it was revoked")

    def _failed(self, error: CoterieError) -> int:
        """Print an error, and return its exit code."""
        subject = f'{self.handle.kind} "{self.handle.name}"'
        code, message = exits.not_acquired(error, self.handle.wanted.get("count") or 1)
        if isinstance(error, LockLost):
            code, message = exits.LOST, error.detail
        elif error.code in _LOST:
            why = "it was released" if isinstance(error, HoldEnded) else error.detail
            code, message = exits.LOST, f"{subject} is lost: {why}"
        elif not self.handle.session and self.limit is None:
            message = f"cannot open a session: {message}"
        elif not isinstance(error, Refused):
            message = f"cannot acquire {subject}: {error.detail}"
        if not (self.is_quiet and code == exits.HELD_BY_OTHERS):
            self.log(message)
        return code

    def _on_state(self, hold: HandleHold, state: LeaseState) -> None:
        if state == "grace":
            cause = f" ({hold.failure})" if hold.failure else ""
            self.log(f"cannot renew the session{cause}; stopping the command")
        elif state == "held":
            self.log("the session was renewed again")
        self.guarded.update_deadlines()

    async def _run_command(self, hold: Hold) -> int:
        command, grant = self.command, hold.current()
        environ = {
            **self.environ,
            **self.variables(hold.name, grant.details),
            "COTERIE_SESSION_ID": id_of(self.handle.session),
            "COTERIE_FENCING_TOKEN": str(grant.token),
        }

        def deadlines() -> Deadlines:
            lease = hold.lease
            term_at_ms = 0 if hold.state == "lost" else lease.grace_at_ms
            # After a revocation, the command has the rest of the lease to end.
            return term_at_ms, lease.lost_at_ms if hold.is_exclusive else 0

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
