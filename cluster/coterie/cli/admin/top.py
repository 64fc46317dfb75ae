"""`coterie top`: a live view of the cluster."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import termios
import textwrap
import tty
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.support import exits, node_metrics
from coterie.cli.support.options import (
    Duration,
    cluster_options,
    exit_with,
    output_option,
    setting,
    tls_context,
)
from coterie.cli.support.rendering import cell_of, heading_of, styled, table, terminal_width
from coterie.client.rpc import operations
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.environment import proxy_for

if TYPE_CHECKING:
    import aiohttp

EPILOG = """
\b
Examples:
  coterie top
  coterie top --interval 500ms
  coterie top --count 1                       # one update, for a log
  coterie top -o json --count 2 | tail -1     # rates need two updates

Exit codes: see coterie --help
"""

_CLEAR = "\x1b[H\x1b[2J"
_ROWS_MAX = 8
# Short headings, so that the table fits into 80 columns.
_HEADINGS = {
    "last_heard_ms": "HEARD",
    "commands_per_s": "CMDS/S",
    "requests_per_s": "REQS/S",
    "connections": "CONNS",
    "in_progress": "BUSY",
}
_RATES = {
    "commands_per_s": "coterie_node_commands_applied_total",
    "requests_per_s": "coterie_http_requests_total",
}
_GAUGES = {
    "connections": "coterie_http_connections",
    "in_progress": "coterie_requests_under_way",
    "waiting": "coterie_requests_parked",
}


@dataclass(frozen=True, slots=True)
class Sample:
    """The state of the cluster at one time.

    Attributes:
        at_s: time on a monotonic clock.
        cluster: the most reliable response to `/v1/cluster`; None if no node responds.
        metrics: metrics by the name of the node.
        tubes, locks: the first page of each list.
    """

    at_s: float
    cluster: dict[str, Any] | None
    metrics: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    tubes: list[dict[str, Any]] = field(default_factory=list)
    locks: list[dict[str, Any]] = field(default_factory=list)


@click.command("top", epilog=EPILOG)
@setting("--interval interval_ms", Duration(100, 3_600_000), "2s", "Time between two updates.")
@click.option("--count", type=click.IntRange(1), help="Exit after this number of updates.")
@output_option
@cluster_options
def command(interval_ms: int, count: int | None, output: str, endpoints: tuple[str, ...]) -> None:
    """Show live figures of the cluster until q or Ctrl-C: leader, throughput, and queues.

    In a terminal, the view is updated in place. In a pipe, the views are printed one after another.
    """
    updates = _run(endpoints, interval_ms / 1_000, count, output)
    exit_with(asyncio.run(_until_quit(updates) if count != 1 and _has_keyboard() else updates))


def _has_keyboard() -> bool:
    # A process in the background is stopped if it uses the keyboard. In a pipe, a pager may need it.
    with suppress(OSError):
        return sys.stdout.isatty() and os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    return False


async def _until_quit(updates: Awaitable[int]) -> int:
    """Run the updates until the user presses q, and return the exit code."""
    loop, keyboard = asyncio.get_running_loop(), sys.stdin.fileno()
    running = asyncio.ensure_future(updates)

    def on_key() -> None:
        if os.read(keyboard, 1) in {b"q", b"Q", b""}:
            running.cancel()

    settings = termios.tcgetattr(keyboard)
    try:
        # SIGTERM must also restore the terminal.
        loop.add_signal_handler(signal.SIGTERM, running.cancel)
        tty.setcbreak(keyboard)
        loop.add_reader(keyboard, on_key)
        await asyncio.wait({running})
        return exits.DONE if running.cancelled() else running.result()
    finally:
        loop.remove_reader(keyboard)
        termios.tcsetattr(keyboard, termios.TCSADRAIN, settings)


async def _run(
    endpoints: tuple[str, ...], interval_s: float, count: int | None, output: str
) -> int:
    import aiohttp

    rates: dict[str, node_metrics.CounterRates] = {}
    loop = asyncio.get_running_loop()
    timeout = aiohttp.ClientTimeout(total=max(1.0, interval_s))
    connector = aiohttp.TCPConnector(ssl=tls_context() or True)
    async with aiohttp.ClientSession(
        timeout=timeout, connector=connector, headers=authorization()
    ) as http:
        number = 0
        while True:
            sample = await _sample(http, endpoints, loop.time())
            number += 1
            for node, metrics in sample.metrics.items():
                rates.setdefault(node, node_metrics.CounterRates()).add(metrics, sample.at_s)
            shown = view(sample, rates)
            if output == "json":
                click.echo(json.dumps(shown, ensure_ascii=False))
            else:
                is_live = sys.stdout.isatty() and count != 1
                click.echo((_CLEAR if is_live else "") + render(shown) + "\n")
            if number == count:
                return exits.DONE if sample.cluster is not None else exits.UNAVAILABLE
            await asyncio.sleep(max(0.0, sample.at_s + interval_s - loop.time()))


async def _sample(http: aiohttp.ClientSession, endpoints: tuple[str, ...], at_s: float) -> Sample:
    bodies = await asyncio.gather(
        *(_get(http, url + operations.get_cluster.path) for url in endpoints)
    )
    states = {
        url: body for url, body in zip(endpoints, bodies, strict=True) if isinstance(body, dict)
    }
    if not states:
        return Sample(at_s, None)
    # See `status.best_of`.
    best = max(
        states.values(),
        key=lambda each: (each["leader"] is not None, each["term"], each["applied"]),
    )
    urls = {state["node"]: url for url, state in states.items()}
    for node in best["nodes"]:
        if node.get("http"):
            at = str(node["http"])
            urls.setdefault(node["id"], at if "://" in at else f"http://{at}")
    base = urls[best["node"]]
    pages, tubes, locks = await asyncio.gather(
        asyncio.gather(*(_get(http, url + operations.get_metrics.path) for url in urls.values())),
        _get(http, base + operations.list_tubes.target(consistency="stale", limit=1_000)),
        _get(http, base + operations.list_locks.target(consistency="stale", limit=1_000)),
    )
    metrics = {
        node: node_metrics.totals(page)
        for node, page in zip(urls, pages, strict=True)
        if isinstance(page, str)
    }
    return Sample(
        at_s,
        best,
        metrics,
        tubes["tubes"] if isinstance(tubes, dict) and "tubes" in tubes else [],
        locks["locks"] if isinstance(locks, dict) and "locks" in locks else [],
    )


async def _get(http: aiohttp.ClientSession, url: str) -> Any:
    """Return the JSON value or text of a response; None after an error."""
    import aiohttp

    try:
        async with http.get(url, proxy=proxy_for(url)) as response:
            if response.status != 200:
                return None
            text = await response.text()
            return json.loads(text) if response.content_type.endswith("json") else text
    except (aiohttp.ClientError, TimeoutError, OSError, ValueError):
        return None


def view(sample: Sample, rates: Mapping[str, node_metrics.CounterRates]) -> dict[str, Any]:
    """Return the part of a sample that is shown, with the rates of each node."""
    if sample.cluster is None:
        return {"cluster": None, "leader": None, "nodes": []}
    cluster = sample.cluster
    nodes = []
    for node in cluster["nodes"]:
        shown = {key: node.get(key) for key in ("id", "state", "applied", "lag", "last_heard_ms")}
        metrics = sample.metrics.get(node["id"], {})
        node_rates = rates.get(node["id"], node_metrics.CounterRates())
        for name, source in _RATES.items():
            rate = node_rates.of(source)
            shown[name] = None if rate is None else round(rate, 1)
        for name, source in _GAUGES.items():
            shown[name] = None if source not in metrics else int(metrics[source])
        nodes.append(shown)
    machine = "coterie_machine_"
    state = sample.metrics.get(cluster["node"], {})
    largest = sorted(sample.tubes, key=lambda tube: -_job_count(tube))[:_ROWS_MAX]
    queues = [lock for lock in sample.locks if lock["queue_length"]]
    queues.sort(key=lambda lock: -int(lock["queue_length"]))
    columns = ("tube", "ready", "delayed", "reserved", "buried", "waiting", "paused")
    return {
        "cluster": cluster["cluster"],
        "node": cluster["node"],
        "leader": cluster["leader"],
        "term": cluster["term"],
        "commit": cluster["commit"],
        "nodes": nodes,
        "state": {
            name.removeprefix(machine): int(value)
            for name, value in state.items()
            if name.startswith(machine) and value
        },
        "tubes": [{key: tube.get(key) for key in columns} for tube in largest],
        "locks": [
            {
                "name": lock["name"],
                "holders": len(lock["holders"]),
                "queue_length": lock["queue_length"],
                "held_for_ms": max((each["held_for_ms"] for each in lock["holders"]), default=None),
            }
            for lock in queues[:_ROWS_MAX]
        ],
    }


def _job_count(tube: Mapping[str, Any]) -> int:
    return sum(int(tube[state]) for state in ("ready", "delayed", "reserved", "buried", "waiting"))


def render(shown: Mapping[str, Any]) -> str:
    """Return the view as text."""
    if shown["cluster"] is None:
        return styled("no node responds", fg="red", bold=True)
    leader = styled(shown["leader"], fg="green") if shown["leader"] else styled("none", fg="red")
    head = f"cluster {shown['cluster']}: leader {leader}, term {shown['term']}"
    parts = [f"{head}, commit {shown['commit']} (source: {shown['node']})", _table(shown["nodes"])]
    if shown["state"]:
        counts = (f"{name.replace('_', ' ')} {count}" for name, count in shown["state"].items())
        parts.append(textwrap.fill(", ".join(counts), terminal_width()))
    parts.extend(_table(shown[name]) for name in ("tubes", "locks") if shown[name])
    return "\n\n".join(parts)


def _table(items: list[dict[str, Any]]) -> str:
    head = (_HEADINGS.get(name) or heading_of(name) for name in items[0])
    return table(head, [[cell_of(*field) for field in item.items()] for item in items])
