"""The driver: rounds in an event loop with real connections, from start to shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
import shutil
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from coterie import errors
from coterie.api.locks import AcquireLock
from coterie.api.sessions import KeepAlive, OpenSession, SessionOpened, SessionRenewed
from coterie.node.driver import Driver
from coterie.node.pending import Reply, RequestAnswered, RequestFailed, ignore_reply
from coterie.node.settings import NodeSettings
from coterie.peers.transport import BUFFER_BYTES_MAX
from coterie.replication.engine import Engine, EngineSettings
from coterie.storage.disk import Disk, DiskFailed, OsDisk
from coterie.storage.identity import Identity, IdentityMismatch
from coterie.storage.snapshots import InlineDumper
from coterie.wire.commands import COMMAND_BYTES_MAX
from jepsen.simulation.disk import SimDisk
from tests.host.systems import needs_linux
from tests.node.drivers import SECRET, Trio, trio
from tests.polling import until


@pytest.mark.both_loops
async def test_three_drivers_elect_a_leader_and_each_answers() -> None:
    """All states are equal at the end."""
    async with trio() as three:
        sessions = [await three.session(name, nonce=name) for name in "abc"]
        assert len(set(sessions)) == 3
        replies: list[Reply] = []
        for name in "abc":
            three[name].node.read(replies.append)
        await until(lambda: len(replies) == 3)
        assert all(isinstance(reply, RequestAnswered) for reply in replies)
        for name in "abc":
            assert [s.id for s in three[name].node.machine.sessions] == sessions
        assert len({three[name].node.machine.digest for name in "abc"}) == 1
        assert three.fatal == []


async def test_a_new_leader_answers_the_requests_in_progress() -> None:
    """The leader stops without notice; a request at a follower is answered once."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        asked = next(name for name in "abc" if name != leader)
        await three.stop(leader)
        replies: list[Reply] = []
        three[asked].node.submit(OpenSession("x", 600_000), replies.append, timeout_ms=60_000)
        # If the election takes long, the request may fail definitely: then repeat it.
        await until(lambda: replies)
        reply = replies[0]
        if isinstance(reply, RequestFailed):
            assert isinstance(reply.error, errors.NoLeader)
        else:
            assert isinstance(reply.outcome, SessionOpened)
        assert len(replies) == 1


async def test_a_node_that_was_away_catches_up_also_by_a_snapshot() -> None:
    """It starts again on its own disk, with the next boot number."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        away = next(name for name in "abc" if name != leader)
        session = await three.session(leader)
        await three.stop(away)
        for _ in range(120):
            assert isinstance(await three.ask(leader, KeepAlive(session)), SessionRenewed)
        driver = await three.start(away)
        assert driver.node.identity.boot == 2
        await until(three.is_level)
        assert driver.node.engine.snapshots_installed == 1
        assert driver.node.machine.sessions.get(session) is not None


async def test_a_node_that_comes_back_with_an_empty_disk_is_not_let_in() -> None:
    """It has lost its votes and acknowledged entries: peers detect it by the identity of its disk."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        lost = next(name for name in "abc" if name != leader)
        await three.stop(lost)
        driver = await three.start(lost, disk=SimDisk(random.Random("new")))
        await until(lambda: driver.transport.stats[leader].last_error is not None)
        assert driver.node.engine.leader is None
        assert lost not in three[leader].transport.connected
        await three.session(leader)


async def test_a_node_whose_data_folder_was_set_back_is_not_let_in(tmp_path: Path) -> None:
    """It lacks the entries that it has acknowledged since, and the other nodes rely on them."""
    disks: dict[str, Disk] = {name: SimDisk(random.Random(name)) for name in "ab"}
    first = OsDisk(tmp_path / "now")
    async with trio({**disks, "c": first}) as three:
        await three.stop("c")
        shutil.copytree(tmp_path / "now", tmp_path / "before")
        for _ in range(2):
            await three.start("c")
            await until(three.is_level)
            await three.stop("c")
        old = OsDisk(tmp_path / "before")
        await three.start("c", disk=old)
        await until(lambda: three.fatal)
        assert [(name, type(error)) for name, error in three.fatal] == [("c", IdentityMismatch)]
        assert "c" not in three["a"].transport.connected
        await three.session("b")
        await three.stop("c")
        with pytest.raises(IdentityMismatch, match="the data folder is an old copy"):
            await three.start("c")
        first.close()
        old.close()


async def test_of_two_copies_of_a_data_folder_one_is_refused(tmp_path: Path) -> None:
    """Both would vote and acknowledge with the same name, and count as one node."""
    disks: dict[str, Disk] = {name: SimDisk(random.Random(name)) for name in "ab"}
    first = OsDisk(tmp_path / "first")
    async with trio({**disks, "c": first}) as three:
        await three.stop("c")
        shutil.copytree(tmp_path / "first", tmp_path / "second")
        second = OsDisk(tmp_path / "second")
        one = await three.start("c")
        other = Driver(
            one.node.settings,
            identity=Identity.open(second, cluster="test", node="c", fresh_unique=""),
            disk=second,
            dumper=InlineDumper,
            listen=("127.0.0.1", 0),
            secrets=(SECRET,),
            on_fatal=lambda error: three.fatal.append(("c", error)),
            rng=random.Random("another"),
        )
        await other.start()
        await until(lambda: three.fatal)
        await three.session("a")
        await other.stop()
        await three.stop("c")
        first.close()
        second.close()
    assert {(name, type(error)) for name, error in three.fatal} == {("c", IdentityMismatch)}


async def test_a_fatal_error_stops_all_rounds_and_messages() -> None:
    """The memory of this node may contain data that is not on disk; the other nodes continue."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        driver, disk = three[leader], three.disks[leader]
        assert isinstance(disk, SimDisk)
        replies: list[Reply] = []
        driver.node.submit(OpenSession("x", 600_000), replies.append)
        disk.sync_fails = True
        await until(lambda: three.fatal)
        rounds, sent = driver.node.counters.rounds, driver.transport.stats
        frames = {peer: stats.frames_out for peer, stats in sent.items()}
        driver.wake()
        others = [name for name in "abc" if name != leader]
        await until(lambda: any(three[name].node.engine.is_settled_leader for name in others))
        driver.wake()
        assert [(name, type(error)) for name, error in three.fatal] == [(leader, DiskFailed)]
        assert driver.node.counters.rounds == rounds
        assert {peer: stats.frames_out for peer, stats in sent.items()} == frames
        # Stopping it ends the remaining requests with an indefinite error.
        assert replies == []
        await three.stop(leader)
        (reply,) = replies
        assert isinstance(reply, RequestFailed) and not reply.error.definite
        await three.session(others[0])


async def test_draining_a_leader_hands_over_first_and_answers_all_requests() -> None:
    """When `drain` returns, another node is leader, and the requests in progress are answered."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        driver = three[leader]
        term = driver.node.engine.term
        events: list[str] = []

        def on_reply(reply: Reply) -> None:
            assert isinstance(reply, RequestAnswered), reply
            events.append("answered")

        for number in range(50):
            driver.node.submit(OpenSession(f"x{number}", 600_000), on_reply, timeout_ms=60_000)
        await driver.drain(20.0)
        events.append("drained")
        assert events == ["answered"] * 50 + ["drained"]
        assert not driver.node.engine.is_leader
        assert driver.node.engine.term == term + 1
        with pytest.raises(errors.ShuttingDown):
            driver.node.submit(OpenSession("late", 600_000), on_reply)
        await three.stop(leader)
        await until(three.is_level)
        assert len(three[three.leader or "a"].node.machine.sessions) == 50


async def test_draining_waits_for_a_candidate(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, it can take a moment until a follower has responded recently."""
    transfer, refused = Engine.transfer, iter(["no_candidate"] * 2)

    def busy(
        self: Engine, to: str | None, on_done: Callable[[str | None], None], replaying: set[str]
    ) -> None:
        if error := next(refused, None):
            on_done(error)
        else:
            transfer(self, to, on_done, replaying)

    async with trio() as three:
        leader = three.leader
        assert leader is not None
        monkeypatch.setattr(Engine, "transfer", busy)
        await three[leader].drain(20.0)
        assert next(refused, None) is None
        assert not three[leader].node.engine.is_leader


async def test_draining_a_follower_or_an_idle_node_ends_at_once() -> None:
    """There is no leadership to transfer, and no request to wait for."""
    async with trio() as three:
        leader = three.leader
        follower = next(name for name in "abc" if name != leader)
        await three[follower].drain(20.0)
        assert three.leader == leader


async def test_draining_gives_up_on_unanswered_requests() -> None:
    """Without a majority, the time limit ends it."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        for name in [name for name in "abc" if name != leader]:
            await three.stop(name)
        replies: list[Reply] = []
        three[leader].node.submit(OpenSession("x", 600_000), replies.append, timeout_ms=60_000)
        await three[leader].drain(0.3)
        assert replies == []
        await three.stop(leader)
        assert len(replies) == 1 and isinstance(replies[0], RequestFailed)


async def test_draining_ends_waits_and_their_places() -> None:
    """A client that waits for a lock gets a reply before the node stops, and its place is removed."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        driver, other = three[leader], three[next(name for name in "abc" if name != leader)]
        first, second = await three.session(leader), await three.session(leader)
        held: list[Reply] = []
        driver.node.submit(AcquireLock(first, "orders"), held.append)
        await until(lambda: held)
        parked: list[Reply] = []
        driver.node.submit(AcquireLock(second, "orders", wait_ms=60_000), parked.append)
        await until(lambda: driver.node.parked == 1)
        await driver.drain(20.0)
        (reply,) = parked
        assert isinstance(reply, RequestFailed) and isinstance(reply.error, errors.ShuttingDown)
        assert reply.error.definite
        await until(lambda: other.node.machine.counts().waiters == 0)


@needs_linux
async def test_a_stopped_node_keeps_no_file_open(tmp_path: Path) -> None:
    """Its journal is closed, so the node can be started again in this process."""
    disk = OsDisk(tmp_path)
    kept_open = open_files(tmp_path)
    disks: dict[str, Disk] = {name: SimDisk(random.Random(name)) for name in "ab"}
    async with trio({**disks, "c": disk}) as three:
        assert len(open_files(tmp_path)) > len(kept_open)
        await three.stop("c")
        assert open_files(tmp_path) == kept_open
    disk.close()


def open_files(folder: Path) -> list[str]:
    """Return the open files of this process below a folder."""
    found = []
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            found.append(str(link.readlink()))
    return [name for name in found if name.startswith(f"{folder}/")]


async def test_stopping_twice_answers_once() -> None:
    """And no round follows, even if the driver is woken."""
    async with trio() as three:
        driver = three["a"]
        replies: list[Reply] = []
        driver.node.submit(OpenSession("x", 600_000), replies.append)
        await driver.stop()
        await driver.stop()
        rounds = driver.node.counters.rounds
        driver.wake()
        driver.on_frame("b", b"\x00")
        await until(lambda: three["b"].node.counters.rounds > 10)
        assert len(replies) == 1
        assert driver.node.counters.rounds == rounds


async def test_an_address_in_use_is_reported_at_startup() -> None:
    """No file or socket remains open."""
    three = Trio()
    with three.take("a") as taken:
        taken.listen()
        with pytest.raises(OSError):
            await three.start("a")
    await three.close()


async def test_many_wakes_are_one_round() -> None:
    """Requests and frames of one event loop iteration share a round."""
    three = Trio({"a": SimDisk(random.Random("a"))})
    driver = await three.start("a")
    await three.init()
    await until(three.is_level)
    # In one event loop iteration, so the driver does not run in between.
    rounds = driver.node.counters.rounds
    for _ in range(100):
        driver.wake()
    replies: list[Reply] = []
    for number in range(20):
        driver.node.submit(OpenSession(f"x{number}", 600_000), replies.append)
    await until(lambda: len(replies) == 20)
    assert driver.node.counters.rounds - rounds < 20
    await three.close()


def test_the_data_in_flight_fits_into_the_queues() -> None:
    """Otherwise, normal load would break a connection, and also the next one."""
    node, engine = NodeSettings(node="a", peers=()), EngineSettings()
    appends = engine.append_window_bytes + engine.append_bytes_max + engine.payload_bytes_max
    requests = node.forward_bytes_max + COMMAND_BYTES_MAX
    assert appends + requests + engine.snapshot_window_bytes < BUFFER_BYTES_MAX
    # Five nodes: a leader that waits for its disk while the four others send requests.
    assert 4 * requests < node.inbox_bytes_max
    assert appends + requests < node.inbox_bytes_max


async def test_a_slow_disk_is_waited_for_beside_the_loop() -> None:
    """Requests are accepted in the meantime; no round starts before the sync has ended."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        driver = three[leader]
        engine, counters = driver.node.engine, driver.node.counters
        began, may_end = threading.Event(), threading.Event()
        wait_for_disk = engine.wait_for_disk

        def slowly() -> None:
            began.set()
            assert may_end.wait(60.0)
            wait_for_disk()

        engine.wait_for_disk = slowly  # type: ignore[method-assign]
        driver._disk_s = 1.0
        replies: list[Reply] = []
        driver.node.submit(OpenSession("x", 600_000), replies.append, timeout_ms=60_000)
        await until(began.is_set)
        rounds = counters.rounds
        for number in range(10):
            driver.node.submit(OpenSession(f"y{number}", 600_000), replies.append)
            driver.wake()
            await asyncio.sleep(0)
        assert counters.rounds == rounds
        assert replies == []
        may_end.set()
        await until(lambda: len(replies) == 11)
        assert all(isinstance(reply, RequestAnswered) for reply in replies)
        assert three.fatal == []


async def test_a_response_does_not_wait_for_the_sync_of_the_next_entry() -> None:
    """The disk is too fast for a thread otherwise. The event loop sends responses, so it must go on."""
    async with trio() as three:
        assert three.leader is not None
        driver = three[three.leader]
        await three.session(three.leader)
        await until(three.is_level)
        node, loop = driver.node, asyncio.get_running_loop()
        end_round, wait_for_disk = node.end_round, node.engine.wait_for_disk
        responded, waited = threading.Event(), []

        def submit_the_second() -> float:
            node.submit(OpenSession("y", 600_000), ignore_reply)
            node.end_round, node.engine.wait_for_disk = end_round, second_sync  # type: ignore[method-assign]
            return end_round()

        def second_sync() -> None:
            waited.append(responded.wait(30.0))
            wait_for_disk()

        # The second entry follows in the round that commits the first.
        driver._disk_s, node.leadership.term.pace.sync_s, node._status_at = 0.002, 100.0, math.inf
        node.submit(OpenSession("x", 600_000), lambda _: loop.call_soon(responded.set))
        node.end_round = submit_the_second  # type: ignore[method-assign]
        await until(lambda: waited)
        assert waited[0]


async def test_a_sync_that_fails_in_the_thread_is_fatal_too() -> None:
    """The node sends nothing more; the others continue."""
    async with trio() as three:
        leader = three.leader
        assert leader is not None
        driver, disk = three[leader], three.disks[leader]
        assert isinstance(disk, SimDisk)
        driver._disk_s = 1.0
        driver.node.submit(OpenSession("x", 600_000), lambda _: None)
        disk.sync_fails = True
        await until(lambda: three.fatal)
        assert [(name, type(error)) for name, error in three.fatal] == [(leader, DiskFailed)]
        await three.stop(leader)
        other = next(name for name in "abc" if name != leader)
        await three.session(other)


async def test_a_round_that_is_due_at_once_after_a_slow_sync_comes_once() -> None:
    """Two rounds would use the journal during a sync, which is fatal."""
    three = Trio({"a": SimDisk(random.Random("a"))})
    driver = await three.start("a")
    await three.init()
    await until(three.is_level)
    node = driver.node
    begin_round, end_round = node.begin_round, node.end_round
    begun_while_syncing: list[bool] = []

    def begin() -> bool:
        begun_while_syncing.append(driver._syncing is not None)
        return begin_round()

    def at_once() -> float:
        end_round()
        return 0.0

    node.begin_round, node.end_round = begin, at_once  # type: ignore[method-assign]
    replies: list[Reply] = []

    def on_reply(reply: Reply) -> None:
        driver._disk_s = 1.0
        replies.append(reply)
        if len(replies) < 50:
            node.submit(OpenSession(f"x{len(replies)}", 600_000), on_reply)

    node.submit(OpenSession("x", 600_000), on_reply)
    await until(lambda: len(replies) == 50 or three.fatal)
    assert three.fatal == []
    assert not any(begun_while_syncing)
    await three.stop("a")


async def test_a_request_made_in_the_middle_of_a_round_waits_for_its_slow_sync() -> None:
    """A response is immediately followed by a request, in a round that writes others. The round for
    this request must not start while a thread waits for the disk, which would be fatal.
    """
    three = Trio({"a": SimDisk(random.Random("a"))})
    driver = await three.start("a")
    await three.init()
    await until(three.is_level)
    node = driver.node
    begin_round = node.begin_round
    begun_while_syncing: list[bool] = []

    def begin() -> bool:
        begun_while_syncing.append(driver._syncing is not None)
        # All disks are slow.
        driver._disk_s = 1.0
        return begin_round()

    node.begin_round = begin  # type: ignore[method-assign]
    replies: list[Reply] = []

    def on_reply(reply: Reply) -> None:
        replies.append(reply)
        if len(replies) < 50:
            node.submit(OpenSession(f"x{len(replies)}", 600_000), on_reply)

    # Two groups of clients: while one gets its responses, the requests of the other are written.
    node.submit(OpenSession("lane", 600_000), on_reply)
    await until(lambda: driver._syncing is not None or three.fatal)
    node.submit(OpenSession("other lane", 600_000), on_reply)
    await until(lambda: len(replies) >= 50 or three.fatal)
    assert three.fatal == []
    assert not any(begun_while_syncing)
    await three.stop("a")
