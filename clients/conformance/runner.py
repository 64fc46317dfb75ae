"""Run the steps of one case. README.md describes them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import secrets
import signal
import ssl
import tempfile
import time
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Any, Literal, TypeAlias

import aiohttp
import trustme
from yarl import URL

from conformance.catalog import Case, Step, filled, matches
from conformance.clusters import START_S, Clusters
from conformance.driver import Driver, DriverError
from conformance.faults import Fault, Request
from conformance.proxy import HOST, Proxy
from coterie.launcher.cluster import LocalCluster

# Only a step that fails takes this long.
STEP_S = 40.0
POLL_S = 0.05
LINE_LENGTH_MAX = 400

Result: TypeAlias = dict[str, Any]
OK: Result = {"code": "ok"}


class CaseFailed(Exception):
    """A step has failed."""

    def __init__(self, step: Step, problem: str) -> None:
        self.step = json.dumps(step, ensure_ascii=False)
        self.problem = problem
        super().__init__(f"{self.step}: {problem}")


class Run:
    """One case with one driver. The method `_step_X` runs the step `X`, unless `_run_step` does.

    Args:
        command: starts the driver.
        starts: limits the drivers that start at the same time.
    """

    _cluster: LocalCluster
    _http: aiohttp.ClientSession
    _proxy: Proxy

    def __init__(
        self, case: Case, command: Sequence[str], clusters: Clusters, starts: asyncio.Semaphore
    ) -> None:
        self.transcript: list[str] = []
        self._case = case
        self._command = command
        self._clusters = clusters
        self._starts = starts
        self._began = time.monotonic()
        self._stack = contextlib.AsyncExitStack()
        self._variables = {"name": re.sub(r"\W", "-", case.name), **case.variables}
        self._connect: dict[str, Any] = {}
        self._started: Driver | None = None
        self._faults: dict[str, Fault] = {}
        self._background: dict[str, asyncio.Future[Result]] = {}

    async def run(self) -> None:
        """Run all steps.

        Raises:
            CaseFailed: a step has failed, or a fault was never triggered.
        """
        async with self._stack:
            await self._prepare()
            for step in self._case.steps:
                try:
                    step = filled(step, self._variables)
                except LookupError as error:
                    raise CaseFailed(step, f"an earlier result has no member {error}") from None
                await self._run_step(step)
            for fault in self._proxy.faults:
                if not fault.count:
                    step = {"fault": fault.action, "match": fault.match}
                    raise CaseFailed(step, "the fault was never triggered")

    async def _prepare(self) -> None:
        case, clusters = self._case, self._clusters
        if case.cluster == "own":
            self._cluster = await clusters.found(3)
            self._stack.push_async_callback(self._cluster.kill)
        else:
            self._cluster = clusters.access if case.cluster == "access" else clusters.shared
        self._variables["root_token"] = self._cluster.root_token
        self._http = await self._stack.enter_async_context(
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0), timeout=aiohttp.ClientTimeout()
            )
        )
        nodes = (self._cluster.endpoints * case.endpoints)[: case.endpoints]
        self._proxy = Proxy(case, nodes, clusters.other.endpoints[0], self._http, self._log)
        self._stack.push_async_callback(self._proxy.close)
        await self._proxy.start(self._tls() if case.tls else None)
        self._connect["endpoints"] = [endpoint.url for endpoint in self._proxy.endpoints]

    def _tls(self) -> ssl.SSLContext:
        """Return the context for the proxy, and choose the authority that the driver trusts."""
        authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        authority.issue_cert(HOST).configure_cert(context)
        trusted = authority if self._case.tls == "trusted" else trustme.CA()
        self._connect["ca"] = self._stack.enter_context(trusted.cert_pem.tempfile())
        return context

    def _log(self, line: str) -> None:
        self.transcript.append(f"{time.monotonic() - self._began:6.3f} {line[:LINE_LENGTH_MAX]}")

    async def _run_step(self, step: Step) -> None:
        (verb, subject), *_ = step.items()
        members = {key: step[key] for key in step.keys() - {verb, "as", "expect", "background"}}
        name, expected = step.get("as", ""), _pattern(step.get("expect", {}))
        result: Result = {}
        running: Awaitable[Result]
        match verb:
            case "do" if subject == "connect":
                await self._start_driver(members)
                return
            case "do":
                if self._started is None:
                    await self._start_driver({})
                # Later steps need the id of a command even before its reply.
                result["id"] = self._driver.send({"do": subject, **members})
                running = self._driver.reply(result["id"])
            case "reply":
                name, result = subject, self._variables[subject]
                running = self._background[subject]
            case "fault":
                self._faults[name or subject] = fault = Fault(subject, **members)
                self._proxy.faults.append(fault)
                return
            case "triggered":
                name, running = subject, _triggered(self._faults[subject])
            case "poll":
                running = self._poll(Request(subject), expected)
            case _:
                running = getattr(self, f"_step_{verb}")(subject, **members)
        if step.get("background"):
            self._background[name] = task = asyncio.ensure_future(running)
            self._stack.push_async_callback(_cancel, task)
        else:
            result |= await self._checked(step, running, expected)
        self._variables[name] = result

    async def _checked(self, step: Step, running: Awaitable[Result], expected: Result) -> Result:
        try:
            async with asyncio.timeout(STEP_S):
                result = await running
        except TimeoutError:
            raise CaseFailed(step, f"it did not happen within {STEP_S:.0f} s") from None
        except DriverError as error:
            raise CaseFailed(step, str(error)) from None
        if not matches(result, expected):
            raise CaseFailed(step, f"expected {json.dumps(expected)}, got {json.dumps(result)}")
        return result

    # The driver.

    @property
    def _driver(self) -> Driver:
        assert self._started is not None, "the first `do` starts the driver"
        return self._started

    async def _start_driver(self, members: dict[str, Any]) -> None:
        async with self._starts:
            self._started = driver = await Driver.start(self._command, self._log)
            self._stack.push_async_callback(driver.exit)
            self._stack.callback(driver.signal, signal.SIGKILL)
            connect = {"do": "connect", **self._connect, **members}
            await self._checked(connect, driver.reply(driver.send(connect)), OK)

    async def _step_event(self, event: str, *, already: bool = False, **members: Any) -> Result:
        pattern = {"event": event, **members}
        if already and self._driver.find(pattern) is None:
            return {"code": "not_yet"}
        return OK | await self._driver.take(pattern)

    async def _step_no_event(self, event: str, *, for_ms: int = 0, **members: Any) -> Result:
        await asyncio.sleep(for_ms / 1_000)
        found = self._driver.find({"event": event, **members})
        return OK if found is None else found | {"code": "unexpected"}

    async def _step_no_reply(self, name: str, *, for_ms: int) -> Result:
        await asyncio.sleep(for_ms / 1_000)
        return {"code": "unexpected"} if self._background[name].done() else OK

    async def _step_token_file(self, token: str) -> Result:
        if "token_file" not in self._connect:
            folder = self._stack.enter_context(tempfile.TemporaryDirectory())
            self._connect["token_file"] = f"{folder}/token"
        self._log("runner writes the token file")
        await asyncio.to_thread(Path(self._connect["token_file"]).write_text, token)
        return OK

    async def _step_signal(self, name: str) -> Result:
        self._log(f"driver {name}")
        self._driver.signal(signal.Signals[name])
        return OK

    async def _step_exit(self, status: int) -> Result:
        found = await self._driver.exit()
        return OK if found == status else {"code": "other_status", "status": found}

    # The proxy.

    async def _step_resume(self, name: str) -> Result:
        self._log(f"proxy  resumes after {name}")
        fault = self._faults[name]
        fault.resumed.set()
        for request in fault.delayed:
            await self._send(self._cluster, request)
        return OK

    async def _step_cut(self, _: str) -> Result:
        self._log("proxy  closes all connections")
        self._proxy.cut()
        return OK

    # The cluster.

    async def _step_set(self, variables: dict[str, Any]) -> Result:
        self._variables |= variables
        return OK

    async def _step_cluster(self, call: str, *, body: Any = None) -> Result:
        return await self._send(self._cluster, Request(call, body))

    async def _step_other_cluster(self, call: str) -> Result:
        return await self._send(self._clusters.other, Request(call))

    async def _step_restart(self, node: str) -> Result:
        self._log(f"runner restarts {node}")
        self._cluster.signal(node, signal.SIGTERM)
        await self._cluster.ended(node)
        await self._cluster.start(node)
        await self._cluster.until_ready(within_s=START_S)
        return OK

    async def _step_kill(self, nodes: Literal["leader", "all"]) -> Result:
        names = self._cluster.running
        if nodes == "leader":
            leader = (await self._cluster.until_ready(within_s=START_S)).leader
            names = tuple(name for name in names if name == leader)
        self._log(f"runner kills {', '.join(names)}")
        await self._cluster.kill(*names)
        return OK

    async def _step_start(self, _: str) -> Result:
        self._log("runner starts all nodes")
        await self._cluster.start()
        await self._cluster.until_ready(within_s=START_S)
        return OK

    async def _step_restore(self, _: str) -> Result:
        self._cluster = await self._clusters.restored(self._cluster)
        self._stack.push_async_callback(self._cluster.kill)
        self._log("proxy  connects all endpoints to a restored cluster")
        for endpoint in self._proxy.endpoints:
            endpoint.node = self._cluster.endpoints[0]
        self._proxy.cut()
        return OK

    async def _poll(self, request: Request, expected: Result) -> Result:
        result = await self._send(self._cluster, request)
        while not matches(result, expected):
            await asyncio.sleep(POLL_S)
            result = await self._request(self._cluster, request)
        return result

    async def _send(self, cluster: LocalCluster, request: Request) -> Result:
        result = await self._request(cluster, request)
        self._log(f"runner {request} {json.dumps(result)}")
        return result

    async def _request(self, cluster: LocalCluster, request: Request) -> Result:
        """Send a request to the first running node, not through the proxy; repeat it while there is no leader."""
        method, path = request.call.split()
        headers = {"Idempotency-Key": request.key or secrets.token_hex(16)}
        if cluster.root_token is not None:
            headers["Authorization"] = f"Bearer {cluster.root_token}"
        url = URL(cluster.members[cluster.running[0]].url + path, encoded=True)
        while True:
            async with self._http.request(method, url, json=request.body, headers=headers) as found:
                body = await found.json(content_type=None) or {}
            if found.status not in {503, 504}:
                break
            await asyncio.sleep(POLL_S)
        return OK | {"index": int(found.headers.get("Coterie-Index", 0)), **body}


def _pattern(expected: Any) -> Result:
    """Return the pattern for `expect`: a code, a list of codes, or a pattern whose code is `ok` by default."""
    if isinstance(expected, dict):
        return OK | expected
    return {"code": {"one_of": expected} if isinstance(expected, list) else expected}


async def _triggered(fault: Fault) -> Result:
    await fault.triggered.wait()
    return OK | {
        "count": fault.count,
        "slots": len(fault.slots),
        "endpoints": len(fault.endpoints),
        "response": fault.response,
    }


async def _cancel(task: asyncio.Future[Result]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
