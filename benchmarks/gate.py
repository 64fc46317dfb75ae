"""The requests that a gate answers per CPU second of its node: `python -m benchmarks.gate`.

Three real nodes run, and 64 connections ask the leader's gate, as a proxy would. The CPU time of the client
is not counted. It prints the median of three rounds, in which the kinds of visitors take turns.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import statistics
import tempfile
from pathlib import Path

from benchmarks import processes
from coterie import AsyncClient
from coterie.config.values import Address
from coterie.launcher.cluster import LocalCluster, members_on_free_ports

CONNECTIONS, SECONDS, ROUNDS = 64, 3, 3
KINDS = {
    "admitted": ("HEAD /open", 2),
    "waiting": ("GET /full", 2),
    "without a cookie": ("GET /full", 0),
    "joining (two requests and a write)": ("GET /full", None),
}
"""The request of each kind of visitor, and how many earlier ones have given it its cookie."""

_FIELDS = (
    "Host: gate\r\nAccept: text/html,application/xhtml+xml,*/*;q=0.8\r\nSec-Fetch-Dest: document\r\n"
    f"User-Agent: {'a' * 110}\r\nAccept-Language: en\r\nX-Forwarded-For: 192.0.2.1\r\n"
    "X-Forwarded-Proto: https\r\nX-Forwarded-Method: GET\r\nX-Forwarded-Uri: /tickets\r\n"
)


async def ask(gate: Address, call: str, visits: int | None, done: list[None]) -> None:
    """Repeat the request of one visitor; without `visits`, join again and again."""
    reader, writer = await asyncio.open_connection(*gate)

    async def visit(call: str, cookie: str) -> str:
        writer.write(f"{call} HTTP/1.1\r\n{_FIELDS}Cookie: a=b; {cookie}\r\n\r\n".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        assert head[9:12] in {"200", "307", "401"}, head
        if call.startswith("GET") and (length := re.search(r"Content-Length: (\d+)", head)):
            await reader.readexactly(int(length[1]))
        return found[1] if (found := re.search("Set-Cookie: ([^;]+)", head)) else cookie

    with contextlib.closing(writer):
        cookie = ""
        for _ in range(visits or 0):
            cookie = await visit(call.replace("HEAD", "GET"), cookie)
        while True:
            await visit(call, await visit(call, "") if visits is None else cookie)
            done.append(None)


async def per_cpu_second(gate: Address, pid: int, call: str, visits: int | None) -> float:
    """Return the visits that the process answers in a CPU second."""
    done: list[None] = []
    before_s = processes.cpu_s(pid)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SECONDS):
            await asyncio.gather(*(ask(gate, call, visits, done) for _ in range(CONNECTIONS)))
    return len(done) / (processes.cpu_s(pid) - before_s)


async def main(folder: Path) -> None:
    """Measure, and print a table."""
    cluster = LocalCluster(folder, members_on_free_ports(3, fronts=["gate"]))
    cluster.prepare()
    try:
        await cluster.start()
        await cluster.init(within_s=60)
        leader = (await cluster.until_ready(within_s=60)).leader
        assert leader is not None
        async with AsyncClient(",".join(cluster.endpoints)) as client:
            await client.room("open").set(gate=True, rate=10_000)
            await client.room("full").set(gate=True, rate=1, per="1h")
            await client.room("full").join()
        node = cluster.members[leader].fronts["gate"], cluster.pid_of(leader)
        rates: dict[str, list[float]] = {kind: [] for kind in KINDS}
        for _ in range(ROUNDS):
            for kind, (call, visits) in KINDS.items():
                rates[kind].append(await per_cpu_second(*node, call, visits))
    finally:
        await cluster.kill()
    for kind, found in rates.items():
        low, middle, high = min(found), statistics.median(found), max(found)
        print(f"{kind:36} {middle:7,.0f} per CPU second ({low:,.0f} to {high:,.0f})")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(Path(temporary)))
