"""`python -m jepsen.stock.serve --config FILE`: a node of unmodified PySyncObj with an HTTP
interface.

It passes requests to the library and returns its results. According to the library's documentation,
all failures except UNKNOWN_OUTCOME are definite.

Each pair of nodes has one connection, opened by the node with the larger address, as in the
library; it uses the link of this direction.
"""

from __future__ import annotations

import asyncio
import hashlib
import signal
import sys
import time
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from aiohttp import web
from pysyncobj import SyncObj, SyncObjConf, replicated
from pysyncobj.batteries import _ReplLockManagerImpl
from pysyncobj.config import FAIL_REASON
from pysyncobj.node import TCPNode

ANSWER_S: Final = 3.0
"""Time limit for a response."""

HOLD_S: Final = 3.0
"""The lock manager releases a lock if its holder is silent for this time."""

_SUCCESS: Final = FAIL_REASON.SUCCESS
_ROLES: Final = ("follower", "candidate", "leader")


class Member(TCPNode):  # type: ignore[misc]
    """A node whose connections use another address: a link of the testbed."""

    def __init__(self, address: str, dial: str) -> None:
        super().__init__(address)
        host, _, port = dial.rpartition(":")
        self.dial = host, int(port)

    @property
    def ip(self) -> str:
        return self.dial[0]

    @property
    def port(self) -> int:
        # The library uses this port for connections to other nodes, and for listening on its own.
        return self.dial[1]


class Store(SyncObj):  # type: ignore[misc]
    """Registers, counters and locks, created as in the library's examples."""

    def __init__(self, own: Member, others: list[Member], folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        conf = SyncObjConf(
            journalFile=str(folder / "journal"),
            fullDumpFile=str(folder / "dump"),
            # Frequent snapshots, as for the nodes of Coterie in these tests.
            logCompactionMinEntries=300,
            logCompactionMinTime=5,
            connectionRetryTime=0.5,
            commandsWaitLeader=False,
            dynamicMembershipChange=False,
        )
        self.locks = _ReplLockManagerImpl(HOLD_S)
        super().__init__(own, others, conf, consumers=[self.locks])
        self.registers: dict[str, Any] = {}
        self.counters: dict[str, int] = {}

    @replicated  # type: ignore[untyped-decorator]
    def write(self, key: str, value: Any) -> bool:
        """Set a register."""
        self.registers[key] = value
        return True

    @replicated  # type: ignore[untyped-decorator]
    def read(self, key: str) -> Any:
        """Read a register through the log, unlike the library's own containers."""
        return self.registers.get(key)

    @replicated  # type: ignore[untyped-decorator]
    def add(self, key: str, number: int) -> bool:
        """Add to a counter."""
        self.counters[key] = self.counters.get(key, 0) + number
        return True

    @replicated  # type: ignore[untyped-decorator]
    def total(self, key: str) -> int:
        """Read a counter through the log."""
        return self.counters.get(key, 0)

    def digest(self) -> str:
        """Return a digest of the current contents."""
        held = (
            sorted(self.registers.items()),
            sorted(self.counters.items()),
            sorted(self.locks._ReplLockManagerImpl__locks.items()),
        )
        return hashlib.sha256(repr(held).encode()).hexdigest()[:16]


class Handler:
    """The HTTP interface of a store."""

    def __init__(self, store: Store, name: str, names: dict[str, str]) -> None:
        self._store = store
        self._name = name
        self._names = names
        self._loop = asyncio.get_running_loop()
        self._seen: dict[str, Any] = {}
        self._update_status()
        # The library changes role and term separately, but both are consistent between two ticks.
        store.addOnTickCallback(self._update_status)

    def routes(self) -> list[web.RouteDef]:
        """Return all routes."""
        return [
            web.get("/v1/cluster", self.cluster),
            web.get("/metrics", self.metrics),
            web.post("/v1/cluster/transfer", self.transfer),
            web.post("/stock/{f}/{key}", self.do),
        ]

    async def cluster(self, _: web.Request) -> web.Response:
        """Return the status in the format of Coterie, as far as the testbed needs it."""
        return web.json_response(self._seen)

    async def metrics(self, _: web.Request) -> web.Response:
        """Return an empty page."""
        return web.Response(text="")

    async def transfer(self, _: web.Request) -> web.Response:
        """Request a transfer of leadership."""
        await asyncio.to_thread(self._store.transferLeadership)
        return web.json_response({})

    async def do(self, request: web.Request) -> web.Response:
        """Execute a command (write, read, add, total, acquire, prolong, release) or read the local
        state.
        """
        f, key = request.match_info["f"], request.match_info["key"]
        body = await request.json() if request.can_read_body else {}
        store, locks = self._store, self._store.locks
        if f == "local":
            # As in ReplDict.get and all examples of the library.
            return web.json_response({"value": store.registers.get(key)})
        commands: dict[str, Callable[[Any], Any]] = {
            "write": lambda done: store.write(key, body["value"], callback=done),
            "read": lambda done: store.read(key, callback=done),
            "add": lambda done: store.add(key, body["number"], callback=done),
            "total": lambda done: store.total(key, callback=done),
            "acquire": lambda done: locks.acquire(key, body["client"], time.time(), callback=done),
            "prolong": lambda done: locks.prolongate(key, time.time(), callback=done),
            "release": lambda done: locks.release(key, body["client"], callback=done),
        }
        if f not in commands:
            raise web.HTTPNotFound
        return await self._answer(commands[f])

    def _update_status(self) -> None:
        store = self._store
        leader = store._getLeader()
        self._seen = {
            "node": self._name,
            "leader": None if leader is None else self._names.get(leader.id),
            "role": _ROLES[store.getStatus()["state"]],
            "term": store.raftCurrentTerm,
            "commit": store.raftCommitIndex,
            "applied": store.raftLastApplied,
            "digest": store.digest(),
            "ready": leader is not None and store.isReady(),
        }

    async def _answer(self, command: Callable[[Any], Any]) -> web.Response:
        loop, answered = self._loop, self._loop.create_future()

        def settle(result: Any, reason: int) -> None:
            if not answered.done():
                answered.set_result((result, reason))

        def done(result: Any, reason: int) -> None:
            # Called in the library's thread.
            loop.call_soon_threadsafe(settle, result, reason)

        await asyncio.to_thread(command, done)
        try:
            async with asyncio.timeout(ANSWER_S):
                result, reason = await answered
        except TimeoutError:
            return web.json_response({"code": "late", "definite": False}, status=504)
        if reason == _SUCCESS:
            return web.json_response({"value": result})
        definite = reason != FAIL_REASON.UNKNOWN_OUTCOME
        return web.json_response({"code": f"reason_{reason}", "definite": definite}, status=503)


async def serve(settings: dict[str, Any], folder: Path) -> None:
    """Run a node until SIGTERM.

    Args:
        folder: for the journal and the dump file.
    """
    name, listen, own = settings["node"], settings["listen"], settings["peers"]
    others = [Member(address, link) for address, link in settings["connect_to"].items()]
    store = Store(Member(listen, listen), others, folder)
    app = web.Application()
    app.add_routes(Handler(store, name, {address: peer for peer, address in own.items()}).routes())
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    host, _, port = settings["http"].rpartition(":")
    await web.TCPSite(runner, host, int(port), shutdown_timeout=1.0).start()
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    await stopped.wait()
    await runner.cleanup()
    store.destroy()


if __name__ == "__main__":
    config = Path(sys.argv[sys.argv.index("--config") + 1])
    known = tomllib.loads(config.read_text(encoding="utf-8"))
    asyncio.run(serve(known, config.parent / known["data"]))
