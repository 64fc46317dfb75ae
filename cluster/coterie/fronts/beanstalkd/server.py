"""The beanstalkd front. As in the original, SIGUSR1 starts the drain mode, but only on this node."""

from __future__ import annotations

import asyncio
import signal
import ssl
from contextlib import suppress
from typing import Final

from coterie.config.settings import Config
from coterie.fronts.beanstalkd.connection import BeanstalkdConnection
from coterie.fronts.beanstalkd.stats import BeanstalkdStats
from coterie.fronts.beanstalkd.tubes import TubesInUse
from coterie.fronts.shared.front import Front, FrontContext
from coterie.fronts.shared.sessions import SessionKeeper
from coterie.fronts.shared.tcp import ClientReader, TcpServer

_NAME_BYTES: Final = 8


class BeanstalkdFront(Front):
    """Serves clients of beanstalkd.

    Args:
        job_bytes_max: maximum size of a job.
    """

    def __init__(self, context: FrontContext, *, job_bytes_max: int = 65_535) -> None:
        self._context = context
        self.sessions = SessionKeeper(context)
        self.tubes = TubesInUse(context.client, self.sessions)
        self.stats = BeanstalkdStats(
            version=context.version,
            job_bytes_max=job_bytes_max,
            name=context.random_bytes(_NAME_BYTES).hex(),
            started_s=context.clock(),
        )
        self._server = TcpServer("beanstalkd", self._serve)
        self._connections: dict[BeanstalkdConnection, None] = {}
        self._is_draining = False

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Listen on an address, and handle SIGUSR1."""
        await super().start(host, port, tls)
        with suppress(NotImplementedError, RuntimeError, ValueError):
            loop = asyncio.get_running_loop()
            loop.add_signal_handler(signal.SIGUSR1, self.refuse_puts)

    def refuse_puts(self) -> None:
        """Enter the drain mode: reply DRAINING to every put."""
        self.stats.is_draining = True

    def drain(self) -> None:
        """Accept no new connections, and close the others; their jobs are ready again."""
        self._is_draining = True
        super().drain()
        for connection in tuple(self._connections):
            connection.close()
        self.sessions.close_all()

    async def stop(self, grace_s: float) -> None:
        """Stop the server and the tasks of its connections."""
        with suppress(NotImplementedError, RuntimeError, ValueError):
            asyncio.get_running_loop().remove_signal_handler(signal.SIGUSR1)
        self.drain()
        await super().stop(grace_s)
        await self.tubes.stop()
        await self.sessions.stop()

    async def _serve(self, reader: ClientReader, writer: asyncio.StreamWriter) -> None:
        if self._is_draining:
            return
        connection = BeanstalkdConnection(
            self._context,
            reader,
            writer,
            sessions=self.sessions,
            tubes=self.tubes,
            node_stats=self.stats,
        )
        self._connections[connection] = None
        try:
            await connection.serve()
        finally:
            del self._connections[connection]


def make(config: Config, context: FrontContext) -> Front:
    """Create the front from the settings of a node."""
    return BeanstalkdFront(context, job_bytes_max=config.front_beanstalkd_job_bytes_max)
