"""Run a node in the event loop: pass it the received frames and the time, and run its rounds.

Only this module waits. One timer triggers the rounds. A thread is used only to wait for a slow
disk. An exception in a round is fatal, because the memory may then contain data that is not on
disk.
"""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from coterie.api.schema import converting
from coterie.host import clock
from coterie.machine import snapshot
from coterie.node.node import Node
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission, PeerHello
from coterie.peers.transport import PeerTransport
from coterie.replication.engine import Engine
from coterie.storage.background import in_thread
from coterie.storage.backups import BackupInfo
from coterie.storage.disk import Disk, DiskFailed
from coterie.storage.identity import Identity
from coterie.storage.snapshots import Dumper, SnapshotStore
from coterie.wire.frames import Storage
from coterie.wire.members import Members

if TYPE_CHECKING:
    import socket

    from coterie.node.pending import RequestAnswered, RequestFailed

# A leadership transfer takes milliseconds, but on a busy machine no follower may have responded
# recently.
_HANDOVER_S_MAX = 1.0
_RETRY_S = 0.02

# If syncs take longer than this on average, they run in a thread. Switching threads takes about 0.3 ms,
# so a node with few requests, which has nothing else to do meanwhile, has a higher limit.
_SLOW_DISK_S = 0.005
_SLOW_DISK_IF_BUSY_S = 0.000_5
_BUSY_REQUESTS = 8

# Timers of uvloop count whole milliseconds, and may fire this much too early.
_TIMER_ERROR_S = 0.001


class Driver:
    """Runs one node in the running event loop.

    Args:
        listen: (host, port) or a bound socket for connections from peers.
        connect_to: see `PeerTransport`.
        secrets: see `Admission`.
        on_loading, memory, storage: see `Node`.
        on_fatal: called once with the exception that ended a round. It must stop the process, or at
            least this node. After `RestartNeeded`, it must start it again.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        identity: Identity,
        disk: Disk,
        dumper: Callable[[SnapshotStore], Dumper],
        listen: tuple[str, int] | socket.socket,
        secrets: Sequence[bytes],
        on_fatal: Callable[[BaseException], None],
        rng: random.Random,
        connect_to: Mapping[str, str] | None = None,
        on_loading: Callable[[float], None] = lambda share: None,
        ssl_server: ssl.SSLContext | None = None,
        ssl_client: ssl.SSLContext | None = None,
        memory: Callable[[], float] = lambda: 0.0,
        storage: Callable[[Engine], Storage | None] = lambda engine: None,
    ) -> None:
        self._on_fatal = on_fatal
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = self._round_at = 0.0
        self._round_is_due = False
        self._disk_s = 0.0
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="disk")
        self._syncing: asyncio.Future[float] | None = None
        self._is_stopped = True
        self._is_closed = False
        # Also for the children that write snapshots: each of them would spend most of its time on this.
        snapshot.prepare_threads()
        admission = Admission(identity, secrets)
        self.transport = PeerTransport(
            admission=admission,
            listen=listen,
            connect_to=connect_to,
            receiver=self,
            clock=clock.monotonic,
            rng=rng,
            ssl_server=ssl_server,
            ssl_client=ssl_client,
            pace=settings.transport,
        )
        self.node = Node(
            settings,
            admission=admission,
            disk=disk,
            clock=clock.monotonic,
            wall_ms=clock.wall_ms,
            rng=rng,
            send=self.transport.send,
            dumper=dumper,
            background=_in_thread,
            on_loading=on_loading,
            push=self.transport.flush,
            wake=self.wake,
            follow=self.transport.follow,
            memory=memory,
            storage=storage,
        )

    async def start(self) -> None:
        """Listen for peers, connect to them, and run the first round.

        Raises:
            OSError: the address cannot be used.
        """
        self._is_stopped = False
        await self.transport.start()
        self.wake()

    async def drain(self, timeout_s: float) -> None:
        """Accept no new requests, transfer leadership, and wait for the requests in progress.

        Args:
            timeout_s: time limit, including the transfer.
        """
        node, deadline = self.node, self._loop.time() + timeout_s
        node.drain()
        end = min(deadline, self._loop.time() + node.settings.after(_HANDOVER_S_MAX, round_trips=4))
        while self._can_hand_over() and self._loop.time() < end:
            done = self._loop.create_future()

            def on_reply(
                reply: RequestAnswered | RequestFailed, done: asyncio.Future[object] = done
            ) -> None:
                if not done.done():
                    done.set_result(reply)

            node.transfer(None, on_reply)
            self.wake()
            await asyncio.wait([done], timeout=end - self._loop.time())
            if node.engine.is_leader:
                await asyncio.sleep(_RETRY_S)
        # Polling costs nothing while the process runs normally.
        while node.in_progress and not self._is_stopped and self._loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.005)

    def _can_hand_over(self) -> bool:
        engine = self.node.engine
        return engine.is_leader and engine.members is not None and len(engine.members.voters) > 1

    async def stop(self) -> None:
        """Stop the rounds and close the connections. Requests in progress get an indefinite error."""
        if self._is_closed:
            return
        # This is also called after a fatal error, which has only stopped the rounds.
        was_running = not self._is_stopped
        self._is_closed = self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
        if self._syncing is not None:
            await asyncio.wait([self._syncing])
        self._thread.shutdown()
        if was_running:
            try:
                self.node.engine.store_progress()
            except DiskFailed as error:
                self._fail(error)
        self.node.close()
        await self.transport.close()

    # ---- callbacks of the transport ---------------------------------------------------------

    def on_frame(self, sender: PeerHello, data: bytes) -> None:
        """Pass a frame from an authenticated peer to the next round."""
        self.node.receive(sender, data)
        self.wake()

    def on_receiving(self, peer: str) -> None:
        """A part of a frame has arrived."""
        self.node.receiving(peer)

    def on_connected(self, peer: str) -> None:
        """The connection to `peer` is established."""
        self.node.connected(peer)
        self.wake()

    def on_disconnected(self, peer: str) -> None:
        """The connection to `peer` is closed."""
        self.node.disconnected(peer)

    # ---- rounds -----------------------------------------------------------------------------

    def wake(self) -> None:
        """Run a round after the callbacks that are ready now, so that several frames and requests
        share it.
        """
        if not self._round_is_due and not self._is_stopped:
            self._round_is_due = True
            if self._syncing is None:
                self._loop.call_soon(self._round)

    def _on_timer(self) -> None:
        self._timer = None
        if self._round_at > self._timer_at + _TIMER_ERROR_S:
            self._set_timer()
        else:
            self.wake()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = self._round_at
        self._timer = self._loop.call_at(self._round_at + _TIMER_ERROR_S, self._on_timer)

    def _round(self) -> None:
        if self._syncing is not None:
            # Called during the sync of the current round (a response was followed by a request, or
            # a waiting request was abandoned): the next round starts when this one has ended.
            return
        self._round_is_due = False
        if self._is_stopped:
            return
        self.transport.flushes_itself = False
        try:
            applied = self.node.counters.commands_applied
            if self.node.begin_round():
                self._sync(has_responses=self.node.counters.commands_applied > applied)
            else:
                self._end_round()
        except BaseException as error:  # noqa: BLE001  (whatever it is, this node is done)
            self._fail(error)
        self.transport.flushes_itself = True

    def _sync(self, *, has_responses: bool) -> None:
        # These frames, such as forwarded requests, do not depend on the disk: the engine keeps the others.
        self.transport.flush()
        # The event loop sends the responses, so they would wait for the sync of the next entry.
        is_busy = has_responses or self.node.in_progress >= _BUSY_REQUESTS
        if self._disk_s > (_SLOW_DISK_IF_BUSY_S if is_busy else _SLOW_DISK_S):
            # Meanwhile, the event loop accepts requests for the next entry.
            self._syncing = self._loop.run_in_executor(self._thread, self.node.wait_for_disk)
            self._syncing.add_done_callback(self._on_synced)
        else:
            self._learn_disk(self.node.wait_for_disk())
            self._end_round()

    def _learn_disk(self, seconds: float) -> None:
        """Update the average; a single slow sync among fast ones has little effect."""
        self._disk_s += (min(seconds, 20 * _SLOW_DISK_S) - self._disk_s) / 10

    def _on_synced(self, done: asyncio.Future[float]) -> None:
        self._syncing = None
        if self._is_stopped:
            return
        # Read before `_end_round`, which may schedule the next round itself.
        is_due = self._round_is_due
        try:
            self._learn_disk(done.result())
            self._end_round()
        except BaseException as error:  # noqa: BLE001  (whatever it is, this node is done)
            self._fail(error)
            return
        if is_due:
            self._loop.call_soon(self._round)

    def _end_round(self) -> None:
        delay = self.node.end_round()
        # Send now, and not in the next loop iteration, because the peers are waiting for it.
        self.transport.flush()
        if delay <= 0:
            self.wake()
            return
        self._round_at = self._loop.time() + delay
        # A timer that fires too early is set again, which costs less than a new timer for each round.
        if self._timer is None or self._round_at < self._timer_at - _TIMER_ERROR_S:
            self._set_timer()

    def _fail(self, error: BaseException) -> None:
        self._is_stopped = True
        self._on_fatal(error)


def _in_thread(work: Callable[[], Any]) -> Future[Any]:
    """Load a backup in a thread."""
    converting.prepare(BackupInfo, Members)
    return in_thread(work)
