"""The driver for the Python clients: for `Client`, or with `--sync` for `Client`."""

from __future__ import annotations

import asyncio
import ctypes
import inspect
import json
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import cycle, islice, pairwise, zip_longest
from pathlib import Path
from typing import Any

import coterie
from coterie.errors import CoterieError, LockLost, PutIncomplete

Command = dict[str, Any]
UNAVAILABLE = {"timeout", "connection_lost", "unreachable", "deadline"}


def emit(id: int, **members: Any) -> None:
    """Write a reply or an event, from any thread."""
    os.write(1, json.dumps({"id": id, **members}).encode() + b"\n")


def error_of(error: BaseException) -> dict[str, Any]:
    """Return the description of an error in the protocol."""
    match error:
        case asyncio.CancelledError():
            code = "cancelled"
        case LockLost():
            code = "lost"
        case CoterieError():
            code = "unavailable" if error.code in UNAVAILABLE else error.code
        case ValueError() | TypeError():
            code = "invalid"
        case _:
            code = "closed"
    return {"code": code, "definite": getattr(error, "definite", False), "detail": repr(error)}


def bodies_of(command: Command) -> list[str]:
    """Return the bodies of `burst` or `put_many`."""
    return list(islice(cycle("x" * size for size in command["sizes"]), command["count"]))


def order_of(puts: list[Any]) -> dict[str, Any]:
    """Return the reply to these commands."""
    return {"in_order": all(first.job < second.job for first, second in pairwise(puts))}


def seconds(command: Command, name: str, default: int | None = None) -> float | None:
    """Return a member that has milliseconds."""
    ms = command.get(name, default)
    return None if ms is None else ms / 1_000


def emit_lost(id: int, token: int, held: Any) -> None:
    """Report that the library has interrupted a function."""
    # After a read of `held.cancel_requested`, a function that returns would not succeed.
    members = {"cancel_requested": held.lease.cancel_requested} if hasattr(held, "tube") else {}
    emit(id, event="lost", token=token, **members)


def end(held: Any, finish: Command, interruption: BaseException | None) -> Any:
    """End a function as the command `finish` asks. Return the result of the library's call, if any."""
    if interruption is not None and finish.get("interrupted"):
        raise interruption
    if "delay_ms" in finish:
        return held.release(delay=seconds(finish, "delay_ms"))
    if "error" not in finish:
        return None
    error = RuntimeError(finish["error"])
    if not finish.get("permanent"):
        raise error
    return (
        held.fail(error=error) if hasattr(held, "fail") else held.release(error=error, final=True)
    )


class Reporter(logging.Handler):
    """Sends the event `reported` for the warnings and errors of the library."""

    def __init__(self, id: int) -> None:
        super().__init__(logging.WARNING)
        self.id = id

    def emit(self, record: logging.LogRecord) -> None:
        is_error = record.levelno >= logging.ERROR
        emit(self.id, event="reported", error=is_error, detail=record.getMessage())


class Driver:
    """Runs commands with the asyncio client. The method `do_X` runs the command `X`."""

    client: Any

    def __init__(self) -> None:
        self.commands: dict[int, asyncio.Task[None]] = {}
        # By the id of their command.
        self.objects: dict[int, Any] = {}
        self.services: dict[int, asyncio.Task[None]] = {}
        # By token.
        self.held: dict[int, Any] = {}
        self.finished: dict[int, Future[Command]] = {}

    # What the sync client does differently.

    def new_client(self, endpoints: list[str], **options: Any) -> Any:
        return coterie.AsyncClient(endpoints, **options)

    async def call(self, function: Callable[..., Any], *args: Any, **options: Any) -> Any:
        return await function(*args, **options)

    async def each(self, items: Any, report: Callable[[Any], None]) -> None:
        async for item in items:
            report(item)

    def function(
        self, id: int, describe: Callable[[Any], dict[str, Any]], only: str | None = None
    ) -> Callable[[Any], Any]:
        """Return the function for a worker, a runner or an election."""

        async def function(held: Any) -> Any:
            if only is not None and held.body != only:
                return None
            token, finished = self.start(id, held, describe)
            waiting, interruption = asyncio.wrap_future(finished), None
            while not waiting.done():
                try:
                    await asyncio.wait({waiting})
                except asyncio.CancelledError as error:
                    interruption = error
                    emit_lost(id, token, held)
            if ending := end(held, finished.result(), interruption):
                await ending
            return finished.result().get("result")

        return function

    async def close_in(self, id: int, lock: Any) -> None:
        async with lock:
            await self.client.close()
            emit(id, event="closed")
            await asyncio.Event().wait()

    # The protocol.

    async def serve(self) -> None:
        """Run the commands of standard input."""
        lines = asyncio.StreamReader(limit=1 << 24)
        protocol = partial(asyncio.StreamReaderProtocol, lines)
        await asyncio.get_running_loop().connect_read_pipe(protocol, sys.stdin)
        async for line in lines:
            command = json.loads(line)
            self.commands[command["id"]] = asyncio.create_task(self.reply(command))
        await self.do_close(0, {})

    async def reply(self, command: Command) -> None:
        id = command["id"]
        try:
            emit(id, ok=await getattr(self, f"do_{command['do']}")(id, command) or {})
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - reported
            emit(id, error=error_of(error))

    def on_state(self, id: int) -> Callable[[str], None]:
        return lambda state: emit(id, event="lost") if state == "lost" else None

    def start(
        self, id: int, held: Any, describe: Callable[[Any], dict[str, Any]]
    ) -> tuple[int, Future[Command]]:
        token = held.token
        self.held[token], self.finished[token] = held, Future()
        emit(id, event="started", token=token, **describe(held))
        return token, self.finished[token]

    def in_background(self, id: int, running: Coroutine[Any, Any, None]) -> None:
        async def report() -> None:
            try:
                await running
            except Exception as error:  # noqa: BLE001 - reported
                emit(id, event="failed", **error_of(error))

        self.services[id] = asyncio.create_task(report())

    async def acquire(self, id: int, command: Command, **options: Any) -> dict[str, Any]:
        owner = self.objects[command["session"]] if "session" in command else self.client
        wanted = getattr(owner, command["do"])(
            command["name"], wait=seconds(command, "wait_ms"), on_state=self.on_state(id), **options
        )
        self.objects[id] = held = await self.call(wanted.acquire)
        return {"token": held.token}

    def run_service(self, id: int, service: Any, *args: Any) -> None:
        self.objects[id] = service
        self.in_background(id, self.call(service.run, *args, signals=False, grace=0))

    # Commands.

    async def do_connect(self, id: int, command: Command) -> None:
        logging.getLogger("coterie").addHandler(Reporter(id))
        self.client = self.new_client(
            command["endpoints"],
            token=Path(file) if (file := command.get("token_file")) else command.get("token"),
            tls=command.get("ca"),
            timeout_ms=command.get("timeout_ms", 10_000),
        )

    async def do_session(self, id: int, command: Command) -> dict[str, Any]:
        self.objects[id] = session = self.client.session(
            ttl=seconds(command, "ttl_ms"), owner="process", on_state=self.on_state(id)
        )
        await self.call(session.open)
        return {"session": session.id}

    async def do_call(self, _: int, command: Command) -> dict[str, Any]:
        method, path = command["call"].split()
        key = None if method == "GET" else "~"
        request = coterie.Request(method, path, command.get("body"), key)
        return {"body": (await self.call(self.client.call, request)).body}

    async def do_cancel(self, _: int, command: Command) -> None:
        self.commands[command["of"]].cancel()

    async def do_close(self, _: int, __: Command) -> None:
        await self.call(self.client.close)

    async def do_close_in_block(self, id: int, command: Command) -> None:
        await self.close_in(id, self.objects[command["session"]].lock(command["name"]))

    async def do_lock(self, id: int, command: Command) -> dict[str, Any]:
        return await self.acquire(id, command, shared=command.get("shared", False))

    async def do_semaphore(self, id: int, command: Command) -> dict[str, Any]:
        return await self.acquire(id, command, units=command.get("units", 1))

    async def do_claim(self, id: int, command: Command) -> dict[str, Any]:
        options = {"labels": command.get("labels"), "count": command.get("count", 1)}
        granted = await self.acquire(id, command, **options)
        return granted | {"ticket": self.objects[id].ticket, "data": self.objects[id].data}

    async def do_issue(self, id: int, command: Command) -> None:
        issue = self.objects[command["session"]].issue
        names = command["name"], command["ticket"]
        self.objects[id] = await self.call(issue, *names, command.get("data"))

    async def do_check(self, _: int, command: Command) -> dict[str, Any]:
        held = self.objects[command["of"]] if "of" in command else self.held[command["token"]]
        return {"token": held.token}

    async def do_release(self, _: int, command: Command) -> None:
        held = self.objects[command["of"]]
        await self.call(
            next(
                getattr(held, name)
                for name in ("release", "remove", "close")
                if hasattr(held, name)
            )
        )

    async def do_put(self, _: int, command: Command) -> dict[str, Any]:
        put = await self.call(
            self.client.tube(command["tube"]).put,
            command["body"],
            ttr=seconds(command, "ttr_ms"),
            delay=seconds(command, "delay_ms", 0),
            key=command.get("key"),
            name=command.get("name"),
            max_failures=command.get("max_failures"),
            retry_delay=seconds(command, "retry_ms"),
        )
        return {"job": put.job}

    async def do_burst(self, id: int, command: Command) -> dict[str, Any]:
        put, jobs = (
            self.client.tube(command["tube"]).put,
            zip_longest(bodies_of(command), command.get("keys", ())),
        )
        tasks = [asyncio.create_task(self.call(put, body, key=key)) for body, key in jobs]
        try:
            await asyncio.wait(tasks)
        except asyncio.CancelledError:
            await asyncio.wait(
                [task for task in tasks[: command.get("cancellable")] if task.cancel()] or tasks
            )
            emit(id, event="cancelled")
        puts = await asyncio.gather(*tasks, return_exceptions=True)
        failed = [at for at, each in enumerate(puts) if isinstance(each, BaseException)]
        if failed and not command.keys() & {"keys", "cancellable"}:
            await tasks[failed[0]]
        if failed:
            return {"failed": failed}
        return order_of(puts) if inspect.iscoroutinefunction(put) else {}

    async def do_put_many(self, _: int, command: Command) -> dict[str, Any]:
        put_many = self.client.tube(command["tube"]).put_many
        try:
            options = {"keys": command.get("keys"), "ttr": seconds(command, "ttr_ms")}
            return order_of(await self.call(put_many, bodies_of(command), **options))
        except PutIncomplete as error:
            return {
                "failed": [
                    at for at, each in enumerate(error.results) if isinstance(each, Exception)
                ]
            }

    async def do_put_parts(self, _: int, command: Command) -> None:
        options = {name: command[name] for name in ("token", "step", "always") if name in command}
        put_parts, job = self.client.tube(command["tube"]).put_parts, self.held[command["token"]]
        await self.call(put_parts, bodies_of(command), job=job.id, **options)

    async def do_results(self, _: int, command: Command) -> dict[str, Any]:
        found = await self.call(self.client.tube(command["tube"]).results, command["job"])
        return {"results": [one.result for one in found]}

    async def do_put_task(self, _: int, command: Command) -> None:
        task = {"id": command["task"], **{key: command.get(key) for key in ("data", "permanent")}}
        await self.call(self.client.pool(command["pool"]).put, [task])

    async def do_work(self, id: int, command: Command) -> None:
        def describe(job: Any) -> dict[str, Any]:
            return {
                "job": job.id,
                "body": job.body,
                "name": job.name,
                "max_failures": job.max_failures,
                "created_at_ms": round(job.created_at.timestamp() * 1_000),
                "due_at_ms": round(job.due_at.timestamp() * 1_000),
            }

        worker = self.client.worker(
            command["tube"],
            handle=self.function(id, describe, command.get("only")),
            concurrency=command["concurrency"],
            max_run_time=seconds(command, "max_run_ms"),
        )
        self.run_service(id, worker)

    async def do_run(self, id: int, command: Command) -> None:
        runner = self.client.runner(
            command["pool"],
            concurrency=command["concurrency"],
            ttl=seconds(command, "ttl_ms"),
            retry=command.get("retry_ms", 100) / 1_000,
            max_failures=command.get("max_failures", 25),
            max_run_time=seconds(command, "max_run_ms"),
        )
        runner.task(
            self.function(
                id, lambda task: {"task": task.id, "data": task.data, "permanent": task.permanent}
            )
        )
        self.run_service(id, runner)

    async def do_elect(self, id: int, command: Command) -> None:
        election = self.client.election(
            command["group"], ttl=seconds(command, "ttl_ms"), value=command.get("value")
        )
        self.run_service(id, election, self.function(id, lambda _: {}))

    async def do_finish(self, _: int, command: Command) -> None:
        self.finished[command["token"]].set_result(command)

    async def do_stop(self, _: int, command: Command) -> None:
        running = self.services[command["of"]]
        if service := self.objects.get(command["of"]):
            service.stop(grace=seconds(command, "grace_ms", 0))
        else:
            running.cancel()
        await asyncio.wait({running})

    async def do_watch(self, id: int, command: Command) -> None:
        def report(item: Any) -> None:
            if isinstance(item, coterie.types.Resync):
                emit(id, event="resync")
            else:
                emit(
                    id,
                    event="change",
                    what=item.what,
                    path=item.path,
                    index=item.index,
                    seq=item.seq,
                )

        items = self.client.watch(command["path"], after=command["after"])
        self.in_background(id, self.each(items, report))

    async def do_observe(self, id: int, command: Command) -> None:
        def report(leader: Any) -> None:
            emit(id, event="leader", token=leader and leader.token, value=leader and leader.value)

        self.in_background(id, self.each(self.client.election(command["group"]).observe(), report))


class SyncDriver(Driver):
    """Runs each command in a thread of its own, with the sync client."""

    def new_client(self, endpoints: list[str], **options: Any) -> Any:
        return coterie.Client(endpoints, **options)

    async def call(self, function: Callable[..., Any], *args: Any, **options: Any) -> Any:
        outcome: Future[Any] = Future()

        def run() -> None:
            try:
                outcome.set_result(function(*args, **options))
            except BaseException as error:  # noqa: BLE001 - raised below
                outcome.set_exception(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        waiting = asyncio.wrap_future(outcome)
        try:
            await asyncio.wait({waiting})
        except asyncio.CancelledError:
            # Raise an exception in the thread, as the time limits of task queues do.
            interrupt = ctypes.pythonapi.PyThreadState_SetAsyncExc
            interrupt(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(asyncio.CancelledError))
        return await waiting

    async def each(self, items: Any, report: Callable[[Any], None]) -> None:
        await self.call(list, map(report, items))

    def function(
        self, id: int, describe: Callable[[Any], dict[str, Any]], only: str | None = None
    ) -> Callable[[Any], Any]:
        def function(held: Any) -> Any:
            if only is not None and held.body != only:
                return None
            token, finished = self.start(id, held, describe)
            interruption = None
            # A thread cannot be cancelled, so it checks regularly.
            try:
                while not finished.done():
                    held.ensure_held()
                    with suppress(TimeoutError):
                        finished.result(timeout=0.02)
            except LockLost as error:
                interruption = error
                emit_lost(id, token, held)
            end(held, finished.result(), interruption)
            return finished.result().get("result")

        return function

    async def close_in(self, id: int, lock: Any) -> None:
        def block() -> None:
            with lock:
                self.client.close()
                emit(id, event="closed")
                threading.Event().wait()

        await self.call(block)


if __name__ == "__main__":
    asyncio.run((SyncDriver() if "--sync" in sys.argv else Driver()).serve())
