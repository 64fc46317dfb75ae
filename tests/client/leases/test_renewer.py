"""Renewals of a lease, with a clock that the test controls."""

from __future__ import annotations

import asyncio
import gc
import threading
from collections.abc import Awaitable, Callable

import pytest

from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.renewer import CHECK_INTERVAL_MS, CancelScope, LeaseRenewer, Owner
from coterie.errors import LockHeld, LockLost, SessionExpired, Timeout


class RenewerSetup:
    """A renewer with its own clock, and the states that it has reported."""

    def __init__(
        self,
        renew: Callable[[RenewerSetup], Awaitable[Renewal]] | None = None,
        owner: Owner | None = None,
    ):
        self.now_ms = 1_000
        self.reported: list[str] = []
        lease = Lease(10_000, sent_ms=self.now_ms)
        self.renewer = LeaseRenewer(
            lease,
            kind="session",
            name="s1",
            token=7,
            owner=Owner(None) if owner is None else owner,
            clock=lambda: self.now_ms,
            renew=None if renew is None else lambda _: renew(self),
            lost_codes=frozenset({"session_expired"}),
            on_state=self.reported.append,
        )
        self.renewer.start()

    async def at(self, now_ms: int) -> None:
        """Set the clock, check, and let other tasks run."""
        self.now_ms = now_ms
        self.renewer.check()
        for _ in range(5):
            await asyncio.sleep(0)


async def renewed(kept: RenewerSetup) -> Renewal:
    """Renew successfully, at the time when the renewal was due."""
    return Renewal(10_000, kept.renewer.lease.renew_at_ms)


async def silent(_: RenewerSetup) -> Renewal:
    """Fail, because the cluster cannot be reached."""
    raise Timeout("no answer")


@pytest.mark.parametrize(("blocks_s", "is_blamed"), [((), False), ((1,), False), ((4, 4), True)])
async def test_a_loss_names_the_time_for_which_the_loop_was_blocked(
    monkeypatch: pytest.MonkeyPatch, blocks_s: tuple[int, ...], is_blamed: bool
) -> None:
    loop = asyncio.get_running_loop()
    loop_s = float(int(loop.time()))
    with monkeypatch.context() as patches:
        patches.setattr(loop, "time", lambda: loop_s)
        kept = RenewerSetup()
        for length_s in blocks_s:
            loop_s += CHECK_INTERVAL_MS / 1_000 + length_s + 0.0005
            await kept.at(kept.now_ms + 1_000 * length_s)
        await kept.at(20_000)
    text = str(kept.renewer.loss())
    assert ("blocked" in text, "blocked for 8s; unless" in text) == (is_blamed, is_blamed)


async def test_a_lease_is_renewed_when_it_is_due() -> None:
    """The state does not change."""
    kept = RenewerSetup(renewed)
    for now_ms in (2_999, 3_000, 5_000, 7_000):
        await kept.at(now_ms)
    assert kept.renewer.lease.ends_ms == 17_000
    assert kept.reported == []
    kept.renewer.stop()


async def test_only_a_running_renewer_joins_the_renewal_of_another_one() -> None:
    """A paused one releases its object, and a stopped one must let its lease end."""
    renewer = RenewerSetup(renewed).renewer
    assert (renewer.is_due_within(1_999), renewer.is_due_within(2_000)) == (False, True)
    with renewer.paused():
        assert not renewer.is_due_within(2_000)
    renewer.stop()
    assert not renewer.is_due_within(2_000)


async def test_failed_renewals_lead_to_grace_and_loss() -> None:
    """Before the end of the lease."""
    kept = RenewerSetup(silent)
    for now_ms in (3_000, 8_999, 9_000, 9_999):
        await kept.at(now_ms)
        kept.renewer.ensure_held()
    assert kept.reported == ["grace"]
    assert kept.renewer.left_ms == 1
    await kept.at(10_000)
    assert kept.reported == ["grace", "lost"]
    assert kept.renewer.lease.ends_ms == 11_000
    with pytest.raises(LockLost, match=r'session "s1" \(token 7\) is lost: .* 9s'):
        kept.renewer.ensure_held()
    kept.renewer.stop()


async def test_a_renewal_ends_the_grace_time() -> None:
    """This is reported as well."""
    answers = iter([silent, silent, renewed])

    async def renew(_: RenewerSetup) -> Renewal:
        return await next(answers)(kept)

    kept = RenewerSetup(renew)
    for now_ms in (3_000, 9_000, 9_300):
        await kept.at(now_ms)
    assert kept.reported == ["grace", "held"]
    kept.renewer.stop()


async def test_the_state_depends_on_the_clock_and_not_on_timers() -> None:
    """The loop may be busy, or the machine suspended."""
    kept = RenewerSetup(renewed)
    kept.now_ms = 60_000
    with pytest.raises(LockLost):
        kept.renewer.ensure_held()
    # A later renewal does not restore the lease.
    await kept.at(60_001)
    assert kept.reported == ["lost"]
    kept.renewer.stop()


async def test_the_cluster_can_end_the_lease() -> None:
    """Other refusals are retried."""
    refusals = iter([LockHeld("odd"), SessionExpired("it has ended", status=410)])

    async def renew(_: RenewerSetup) -> Renewal:
        raise next(refusals)

    kept = RenewerSetup(renew)
    await kept.at(3_000)
    assert kept.reported == []
    await kept.at(4_000)
    assert kept.reported == ["lost"]
    assert "it has ended" in str(kept.renewer.loss())
    kept.renewer.stop()


async def test_exceptions_of_renewals_and_listeners_are_reported() -> None:
    """To the event loop. The other listeners are called."""
    notified: list[str] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _loop, context: notified.append(context["message"]))

    async def renew(_: RenewerSetup) -> Renewal:
        raise KeyError("a bug")

    kept = RenewerSetup(renew)

    def listener(state: str) -> None:
        raise ValueError(state)

    kept.renewer.listen("first", listener)
    kept.renewer.listen("second", kept.reported.append)
    await kept.at(3_000)
    await kept.at(9_000)
    assert kept.reported == ["grace", "grace"]
    assert notified == ["renewing session s1", "on_state of s1: grace", "renewing session s1"]
    kept.renewer.stop()
    loop.set_exception_handler(None)


async def test_a_lease_is_lost_when_its_task_ends() -> None:
    """It is not renewed any more."""
    task = asyncio.create_task(asyncio.sleep(0))
    kept = RenewerSetup(renewed, Owner(task))
    kept.renewer.ensure_held()
    await task
    with pytest.raises(LockLost, match="the task that owned it has ended"):
        kept.renewer.ensure_held()
    await kept.at(3_000)
    assert kept.reported == ["lost"]
    assert kept.renewer.lease.ends_ms == 11_000
    kept.renewer.stop()


async def test_a_lease_is_lost_when_its_thread_ends() -> None:
    """Like that of a task."""
    over = threading.Event()
    thread = threading.Thread(target=over.wait)
    thread.start()
    kept = RenewerSetup(renewed, Owner(thread))
    kept.renewer.ensure_held()
    over.set()
    thread.join()
    await kept.at(3_000)
    assert kept.reported == ["lost"]
    assert "the thread that owned it has ended" in str(kept.renewer.loss())
    kept.renewer.stop()


async def test_a_lease_is_lost_when_its_object_is_collected() -> None:
    """It is not renewed any more."""

    class Handle:
        """The object by which a program uses the lease."""

    handle = Handle()
    kept = RenewerSetup(renewed, Owner(None, handle))
    await kept.at(3_000)
    assert kept.renewer.lease.ends_ms == 13_000
    del handle
    gc.collect()
    await kept.at(5_000)
    assert kept.reported == ["lost"]
    kept.renewer.stop()


async def test_a_stopped_renewer_reports_nothing() -> None:
    """The lease cannot be used any more."""
    kept = RenewerSetup(silent)
    kept.renewer.stop()
    await kept.at(60_000)
    assert kept.reported == []
    with pytest.raises(LockLost, match="released"):
        kept.renewer.ensure_held()


async def test_until_held_waits_for_a_renewal() -> None:
    """Or raises an error if the lease is lost."""
    answers = iter([silent, renewed])

    async def renew(_: RenewerSetup) -> Renewal:
        return await next(answers)(kept)

    kept = RenewerSetup(renew)
    await kept.at(3_000)
    kept.now_ms = 9_000
    waiting = asyncio.create_task(kept.renewer.until_held())
    await asyncio.sleep(0)
    assert not waiting.done()
    await kept.at(9_300)
    await waiting

    lost = RenewerSetup(silent)
    lost.now_ms = 9_000
    waiting = asyncio.create_task(lost.renewer.until_held())
    await lost.at(9_000)
    await lost.at(10_000)
    with pytest.raises(LockLost):
        await waiting
    kept.renewer.stop()
    lost.renewer.stop()


class TestCancelScope:
    """It cancels the task inside it, like a timeout."""

    async def test_the_body_is_cancelled_with_a_reason(self) -> None:
        """At its next `await`."""
        kept = RenewerSetup()
        entered = asyncio.Event()

        async def body() -> None:
            with CancelScope(kept.renewer):
                entered.set()
                await asyncio.sleep(60)

        task = asyncio.create_task(body())
        await entered.wait()
        await kept.at(10_000)
        with pytest.raises(LockLost) as caught:
            await task
        assert isinstance(caught.value.__cause__, asyncio.CancelledError)
        kept.renewer.stop()

    async def test_a_cancellation_by_other_code_continues(self) -> None:
        """Even if the lease is lost at the same time."""
        kept = RenewerSetup()
        entered = asyncio.Event()

        async def body() -> None:
            with CancelScope(kept.renewer):
                entered.set()
                await asyncio.sleep(60)

        task = asyncio.create_task(body())
        await entered.wait()
        task.cancel()
        kept.renewer.lose("gone")
        with pytest.raises(asyncio.CancelledError):
            await task
        kept.renewer.stop()

    async def test_two_scopes_of_one_task_cancel_it_once(self) -> None:
        """The error leaves the outer scope, and the task can continue."""
        kept = RenewerSetup()

        async def body() -> None:
            with CancelScope(kept.renewer), CancelScope(kept.renewer):
                await asyncio.sleep(60)

        async def work() -> str:
            with pytest.raises(LockLost):
                await body()
            await asyncio.sleep(0)
            return "went on"

        task = asyncio.create_task(work())
        await asyncio.sleep(0)
        await kept.at(10_000)
        assert await task == "went on"
        assert task.cancelling() == 0
        kept.renewer.stop()

    async def test_a_task_that_catches_the_inner_loss_is_cancelled_again(self) -> None:
        """The lease of the outer scope is lost as well."""
        kept = RenewerSetup()
        caught: list[str] = []

        async def body() -> None:
            with CancelScope(kept.renewer):
                try:
                    with CancelScope(kept.renewer):
                        await asyncio.sleep(60)
                except LockLost:
                    caught.append("inner")
                await asyncio.sleep(60)
                caught.append("never")

        async def work() -> None:
            try:
                await body()
            except LockLost:
                caught.append("outer")
            await asyncio.sleep(0)

        task = asyncio.create_task(work())
        await asyncio.sleep(0)
        await kept.at(10_000)
        await task
        assert caught == ["inner", "outer"]
        assert task.cancelling() == 0
        kept.renewer.stop()

    async def test_a_body_that_ends_after_the_loss_raises_it(self) -> None:
        """The event loop had no chance to cancel it."""
        kept = RenewerSetup()

        async def body() -> None:
            with CancelScope(kept.renewer):
                kept.now_ms = 10_000

        with pytest.raises(LockLost):
            await body()
        await asyncio.sleep(0)
        kept.renewer.stop()

    async def test_the_error_of_the_body_is_the_cause(self) -> None:
        """Of the loss that is raised."""
        kept = RenewerSetup()
        kept.renewer.ensure_held()

        def fail() -> None:
            with CancelScope(kept.renewer):
                kept.renewer.lose("gone")
                raise ValueError("because of it")

        with pytest.raises(LockLost) as caught:
            fail()
        assert isinstance(caught.value.__cause__, ValueError)
        kept.renewer.stop()

    async def test_a_disarmed_scope_does_not_cancel_the_task(self) -> None:
        """The lease is not used any more."""
        kept = RenewerSetup()
        with CancelScope(kept.renewer) as scope:
            scope.disarm()
            await kept.at(10_000)
            await asyncio.sleep(0)
        kept.renewer.stop()


async def test_until_held_returns_although_no_check_has_seen_the_grace_time() -> None:
    """A renewal succeeds before the next check."""
    may_answer = asyncio.Event()

    async def slow(_: RenewerSetup) -> Renewal:
        await may_answer.wait()
        return Renewal(10_000, 9_500)

    kept = RenewerSetup(slow)
    await kept.at(9_000 - 1)
    kept.renewer._cancel_timer()  # It follows the real clock.
    kept.now_ms = 9_500
    assert kept.renewer.state == "grace"
    waiting = asyncio.ensure_future(kept.renewer.until_held())
    await asyncio.sleep(0)
    may_answer.set()
    await asyncio.wait_for(waiting, 30)
    assert kept.reported == []
    kept.renewer.stop()


async def test_a_scope_cannot_be_entered_after_the_loss() -> None:
    """The loss is not reported again."""
    kept = RenewerSetup()
    await kept.at(30_000)
    assert kept.reported == ["lost"]
    with pytest.raises(LockLost), CancelScope(kept.renewer):
        pytest.fail("it was entered")


async def test_a_paused_renewer_ignores_refusals() -> None:
    """The object of the lease is being released."""

    async def refused(_: RenewerSetup) -> Renewal:
        await asyncio.sleep(0)
        raise SessionExpired("it is over")

    kept = RenewerSetup(refused)
    kept.now_ms = 5_000
    kept.renewer.check()
    with kept.renewer.paused():
        for _ in range(5):
            await asyncio.sleep(0)
        await kept.at(6_000)
    assert kept.renewer.state == "held"
    await kept.at(6_001)
    assert kept.reported == ["lost"]


async def test_eager_tasks_make_no_difference() -> None:
    """Since Python 3.12, a task factory can run tasks immediately."""
    eager = getattr(asyncio, "eager_task_factory", None)
    if eager is None:
        pytest.skip("this Python has no eager tasks")
    asyncio.get_running_loop().set_task_factory(eager)
    kept = RenewerSetup(renewed)
    for now_ms in (3_000, 5_000, 7_000):
        await kept.at(now_ms)
    assert kept.renewer.lease.ends_ms == 17_000
    kept.renewer.stop()
