"""A program that holds locks with the SDK and reports its observations.

It is a separate process, so that tests can pause it and break its connections.

    python -m tests.integration.sdk_witness SHELL ENDPOINTS TTL LOCKS WORKS

It prints a JSON object per line: `held` for each lock, and the result when the lock ends. When its
standard input is closed, it releases everything and exits. Times are in milliseconds of the
monotonic clock, which all processes share.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
from typing import Any

from coterie import AsyncClient, Client, CoterieError, LockLost
from coterie.client.rpc.clock import now_ms

# Timeout of calls, as in a typical program.
TIMEOUT_MS = 5_000
PAUSE_S = 0.005


class Seen:
    """The observations of a lock.

    Attributes:
        states: all changes of state with their times.
        used_ms: before the last accepted use of the token.
        given_ms: after it.
        stepped_ms: last step of the body, with or without the token.
        calls: duration and exception of each call of the work.
    """

    def __init__(self, at: int) -> None:
        self.at = at
        self.token = 0
        self.states: list[tuple[str, int]] = []
        self.used_ms = self.given_ms = self.stepped_ms = 0
        self.ended_ms = 0
        self.ended = ""
        self.output = ""
        self.calls: list[tuple[int, int, str, str]] = []

    def on_state(self, standing: str) -> None:
        """Record a change of state; a callback of the session."""
        self.states.append((standing, now_ms()))

    def held(self, token: int) -> None:
        """Record the grant."""
        self.token = token
        send({"held": self.at, "token": token})

    def use(self, lock: Any) -> None:
        """Use the token, and record the time."""
        using_ms = now_ms()
        if lock.token == self.token:
            self.used_ms, self.given_ms = using_ms, now_ms()

    def left(self) -> None:
        """Record the end of the scope."""
        self.ended_ms = now_ms()

    def end(self, error: BaseException | None) -> None:
        """Print the observations."""
        self.ended = "given back" if error is None else type(error).__name__
        self.output = "" if error is None else str(error)
        send(vars(self) | {"seen": self.at})

    def called(self, began_ms: int, error: CoterieError | None) -> None:
        """Record a call of the work."""
        family = "ok"
        if error is not None:
            family = "definite" if error.definite else "indefinite"
        name = "" if error is None else f"{type(error).__name__} ({error.code})"
        self.calls.append((began_ms, now_ms() - began_ms, family, name))


_print_lock = threading.Lock()


def send(what: dict[str, Any]) -> None:
    """Print a line."""
    with _print_lock:
        print(json.dumps(what), flush=True)


# With asyncio.


async def hold(seen: Seen, endpoints: str, ttl: str, stop: asyncio.Event, *, works: bool) -> None:
    """Hold a lock with a separate client until it is lost, or the program must end."""
    error: BaseException | None = None
    async with AsyncClient(endpoints, timeout_ms=TIMEOUT_MS) as client:
        working = asyncio.create_task(work(seen, client, stop)) if works else None
        session = await client.session(ttl=ttl, on_state=seen.on_state).open()
        try:
            async with session.lock(f"witness/{seen.at}") as lock:
                seen.held(lock.token)
                while not stop.is_set():
                    seen.use(lock)
                    await asyncio.sleep(PAUSE_S)
                    seen.stepped_ms = now_ms()
        except LockLost as loss:
            error = loss
        seen.left()
        if working is not None:
            # Calls in progress end at their own deadlines.
            stop.set()
            await working
        seen.end(error)
        # Do not close the session, because that would release the lock before the end of its TTL.
        await stop.wait()


async def work(seen: Seen, client: AsyncClient, stop: asyncio.Event) -> None:
    """Read a semaphore and a lock repeatedly."""
    at = 0
    while not stop.is_set():
        at += 1
        began_ms = now_ms()
        failed = None
        try:
            if at % 2:
                await client.semaphore(f"work/{seen.at}").set_limit(at)
            else:
                await client.lock(f"witness/{seen.at}").show()
        except CoterieError as error:
            failed = error
        seen.called(began_ms, failed)
        await asyncio.sleep(PAUSE_S)


async def all_by_asyncio(endpoints: str, ttl: str, locks: int, *, works: bool) -> None:
    """Hold several locks in one event loop."""
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    threading.Thread(target=_on_end, args=(loop, stop), daemon=True).start()
    await asyncio.gather(
        *(hold(Seen(at), endpoints, ttl, stop, works=works) for at in range(locks))
    )


def _on_end(loop: asyncio.AbstractEventLoop, stop: asyncio.Event) -> None:
    sys.stdin.read()
    loop.call_soon_threadsafe(stop.set)


# With the blocking client.


def hold_in_thread(
    seen: Seen, endpoints: str, ttl: str, stop: threading.Event, *, works: bool
) -> None:
    """Like `hold`."""
    error: BaseException | None = None
    with Client(endpoints, timeout_ms=TIMEOUT_MS) as client:
        working = threading.Thread(target=work_in_thread, args=(seen, client, stop))
        if works:
            working.start()
        session = client.session(ttl=ttl, on_state=seen.on_state).open()
        try:
            with session.lock(f"witness/{seen.at}") as lock:
                seen.held(lock.token)
                while not stop.wait(PAUSE_S):
                    seen.use(lock)
                    # Threads cannot be cancelled, so steps without the token are not limited.
                    seen.stepped_ms = seen.given_ms
        except LockLost as loss:
            error = loss
        seen.left()
        if works:
            stop.set()
            working.join()
        seen.end(error)
        stop.wait()


def work_in_thread(seen: Seen, client: Client, stop: threading.Event) -> None:
    """Like `work`."""
    at = 0
    while not stop.wait(PAUSE_S):
        at += 1
        began_ms = now_ms()
        failed = None
        try:
            if at % 2:
                client.semaphore(f"work/{seen.at}").set_limit(at)
            else:
                client.lock(f"witness/{seen.at}").show()
        except CoterieError as error:
            failed = error
        seen.called(began_ms, failed)


def all_in_threads(endpoints: str, ttl: str, locks: int, *, works: bool) -> None:
    """Hold several locks, each in a thread."""
    stop = threading.Event()
    threads = [
        threading.Thread(
            target=hold_in_thread, args=(Seen(at), endpoints, ttl, stop), kwargs={"works": works}
        )
        for at in range(locks)
    ]

    def until_end() -> None:
        sys.stdin.read()
        stop.set()

    threading.Thread(target=until_end, daemon=True).start()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def main() -> None:
    """Run with the arguments of the command line."""
    shell, endpoints, ttl, locks, works = sys.argv[1:]
    if shell == "asyncio":
        asyncio.run(all_by_asyncio(endpoints, ttl, int(locks), works=works == "works"))
    else:
        all_in_threads(endpoints, ttl, int(locks), works=works == "works")


if __name__ == "__main__":
    main()
