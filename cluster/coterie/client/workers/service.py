"""The common part of `AsyncWorker`, `AsyncRunner` and `AsyncElection`: `run`, `stop`, and the close of the client.

Each `run` has a `Supervisor`, which has the rule for stopping.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

from coterie.api.schema.durations import Length, ms_of
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.rpc.retry import is_refusal
from coterie.client.workers.signals import is_repeated, on_signals, on_signals_then_exit
from coterie.client.workers.stopping import GRACE, default_grace
from coterie.client.workers.supervisor import Phase, Supervisor
from coterie.client.workers.threads import Spawn
from coterie.errors import CoterieError

# The services that have not ended. Their `run` may have returned.
_ACTIVE: dict[Supervisor, Service] = {}


class Service:
    """Calls handlers until it is stopped.

    Args:
        connection: the connection of the client that stops it when it is closed.
        name: name in logs, and of the threads.
    """

    def __init__(self, connection: Connection, name: str):
        self._connection = connection
        self._name = name
        self._outage = ""
        self._is_stopped = False
        self._spawn: Spawn | None = None
        self._last_supervisor: Supervisor | None = None

    def stop(self, *, grace: Length | None = None) -> None:
        """Start nothing new; `run` returns when the functions in progress have ended.

        From now on, an error in a job or task is logged, but not counted as a failure. Call this in the event loop.

        Args:
            grace: after this time, interrupt the functions in progress. Each one keeps its work until it
                has ended, but `run` waits only 2 s more for a thread, and a minute for a coroutine.

        Examples:
            >>> async def lead(leadership):
            ...     election.stop(grace="10s")
            >>> election = client.election("scheduler")
            >>> await election.run(lead)
        """
        grace_s = None if grace is None else ms_of(grace, "grace") / 1_000
        was_stopped, self._is_stopped = self._is_stopped, True
        if self._last_supervisor is not None:
            self._last_supervisor.drain(grace_s)
            if not was_stopped and self._last_supervisor.phase is Phase.DRAINING:
                self._on_first_stop()

    @property
    def _supervisor(self) -> Supervisor:
        assert self._last_supervisor is not None, "used before run"
        return self._last_supervisor

    @property
    def _takes_work(self) -> bool:
        return self._supervisor.phase is Phase.RUNNING

    async def _run(
        self,
        intake: Callable[[], Coroutine[Any, Any, None]],
        signals: bool | None,
        grace: Length | None,
    ) -> None:
        """Start the service, and wait for it."""
        loop = asyncio.get_running_loop()
        on_signal = partial(loop.call_soon_threadsafe, stop_on_signal, self, grace)
        async with AsyncExitStack() as stack:
            if signals is None:
                await stack.enter_async_context(on_signals_then_exit(on_signal))
            elif signals:
                stack.enter_context(on_signals(on_signal))
            supervisor = self._new_supervisor(GRACE if grace is None else grace)
            supervisor.start_intake(intake())
            if self._is_stopped:
                supervisor.drain()
            try:
                await supervisor.join()
            finally:
                self._log_unfinished()
            if supervisor.failure is not None:
                raise supervisor.failure

    def _new_supervisor(self, grace: Length) -> Supervisor:
        if (last := self._last_supervisor) is not None:
            # `run` would return at once, so a loop around it would spin.
            if self._is_stopped:
                raise RuntimeError(f"the {self._name} was stopped; create a new one")
            if last.phase is not Phase.ENDED and last.loop is asyncio.get_running_loop():
                raise RuntimeError(f"the {self._name} or its function still runs; create a new one")
        supervisor = Supervisor(self._name, ms_of(grace, "grace") / 1_000, self._spawn)
        self._last_supervisor, _ACTIVE[supervisor] = supervisor, self
        supervisor.on_end = partial(_ACTIVE.pop, supervisor)
        return supervisor

    def _on_first_stop(self) -> None:
        """Note that `run` now waits for the work in progress."""

    def _log_unfinished(self) -> None:
        """Log the work that `run` has stopped waiting for."""

    def _log_outage(self, error: CoterieError) -> None:
        """Log that the cluster cannot be reached or refuses requests, once per outage."""
        outage = (
            "the cluster refused a request" if is_refusal(error) else "cannot reach the cluster"
        )
        if outage != self._outage:
            LOG.warning("%s: %s, retrying: %s", self._name, outage, error)
        self._outage = outage

    def _log_recovery(self) -> None:
        if self._outage:
            LOG.warning("%s: the cluster accepts requests again", self._name)
        self._outage = ""


def supervisors_of(connection: Connection) -> list[Supervisor]:
    """Return the supervisors of a client's services that have not ended. Any thread may call this."""
    return [each for each, service in _ACTIVE.copy().items() if service._connection is connection]


async def close_services(connection: Connection, within_s: float | None = None) -> None:
    """Stop the services of a client, and wait until they have ended or handed over their work.

    A cancellation ends the grace time, and is raised afterwards.

    Args:
        within_s: time for the functions, instead of the grace time.
    """
    # After a fork, those of the parent process have another loop.
    loop = asyncio.get_running_loop()
    supervisors = [each for each in supervisors_of(connection) if each.loop is loop]
    for each in supervisors:
        _ACTIVE[each].stop()
        each.close(within_s)
    try:
        for each in supervisors:
            await each.reach(Phase.ENDED)
    except asyncio.CancelledError:
        for each in supervisors:
            each.drain(0)
        for each in supervisors:
            while each.phase is not Phase.ENDED:
                with suppress(asyncio.CancelledError):
                    await each.reach(Phase.ENDED)
        raise


def drain(service: Service) -> None:
    """Let a running service take no new work. Unlike after `stop`, errors still count as failures."""
    service._supervisor.drain()


def has_functions(service: Service) -> bool:
    """Return whether functions of a service run, which is possible after the end of `run`."""
    return service._last_supervisor is not None and bool(service._last_supervisor.calls)


async def close_if_functions_run(service: Service) -> bool:
    """Hand over the work of the functions that have outlasted `run`; return whether there were any."""
    if not has_functions(service):
        return False
    await close_services(service._connection)
    return True


async def wait_for_functions(service: Service) -> None:
    """Wait without a limit for the functions that have outlasted `run`."""
    if (supervisor := service._last_supervisor) is not None:
        await supervisor.until(lambda: not supervisor.calls)


# Also for the sync client.


def stop_on_signal(service: Service, grace: Length | None) -> None:
    """Stop with this grace time, or with the default for jobs. After a second signal, interrupt at once."""
    running = len(service._last_supervisor.calls) if service._last_supervisor else 0
    event = "interrupting after a second signal" if is_repeated() else "stopping after a signal"
    LOG.info("%s: %s, %d in progress", service._name, event, running)
    grace = default_grace() if grace is None else grace
    service.stop(grace=0 if is_repeated() else grace)


def use_greenlets(service: Service, spawn: Spawn) -> None:
    """Let `spawn` start the plain functions of the next `run`."""
    service._spawn = spawn


def is_stopped(service: Service) -> bool:
    """Return whether `stop`, a signal or the close of its client has stopped a service."""
    return service._is_stopped


async def end_cancelled_run(service: Service) -> None:
    """Wait for the functions of a cancelled `run`, without a grace time."""
    supervisor = service._last_supervisor
    if supervisor is not None and supervisor.phase is Phase.INTERRUPTING:
        supervisor.drain(0)
        await supervisor.reach(Phase.OVERDUE)
