"""`coterie doctor`: find problems of a node and its cluster.

It runs the checks of `checks.py` and `peer_probe.py`, and changes nothing.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coterie.api.access import BUILT_IN_ROLES
from coterie.cli.admin.serve import add_settings, config_option
from coterie.cli.support import exits
from coterie.cli.support.options import (
    EndpointList,
    blocking_client,
    exit_with,
    format_option,
    timeout_option,
    tls_context,
    tls_options,
    use_certificate_of,
)
from coterie.cli.support.rendering import dump, format_of, styled
from coterie.client.rpc import operations
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import DEFAULT_ENDPOINTS, parse_endpoints
from coterie.config import settings
from coterie.config.loading import load
from coterie.config.values import Address
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.cli.admin.checks import Finding

EPILOG = """
The command accepts the settings of "coterie serve", as options, environment variables or a file, and
checks this machine and its peers. Without settings, it only checks the cluster at --endpoints.

\b
Examples:
  coterie doctor --config /etc/coterie/n1.toml
  coterie doctor --node n1 --data /var/lib/coterie -o json
  coterie doctor --endpoints 10.0.0.1:7101,10.0.0.2:7101

Exit codes: 0 no problems (warnings are possible), 1 problems found, 2 invalid settings.
"""

_MARKS = {"ok": ("ok", "green"), "warning": ("warning", "yellow"), "wrong": ("WRONG", "red")}


@click.command("doctor", epilog=EPILOG)
@config_option
@click.option(
    "--endpoints",
    type=EndpointList(),
    envvar="COTERIE_ENDPOINTS",
    help="Nodes of the cluster.  [COTERIE_ENDPOINTS, or this node, or the nodes of this machine]",
)
@timeout_option("Time limit for each node.", "3s")
@tls_options
@format_option
def command(
    file: Path | None,
    endpoints: tuple[str, ...] | None,
    timeout_ms: int,
    output: str | None,
    **flags: Any,
) -> None:
    """Check this node and its cluster, and suggest a fix for each problem."""
    from coterie.cli.admin.checks import Finding, worst

    output = format_of(output)
    config = None
    findings = []
    if _has_settings(flags, file):
        try:
            config = load(flags, os.environ, file=file)
        except settings.ConfigError as error:
            findings = [
                Finding("settings", "wrong", problem, "see coterie serve --help")
                for problem in error.problems
            ]
            _show(findings, output)
            exit_with(exits.USAGE)
        if config.access and "COTERIE_ACCESS_TOKEN_FILE" not in os.environ:
            from coterie.gateway.credentials.principals import root_token

            os.environ.setdefault("COTERIE_ACCESS_TOKEN", root_token(config.secret[0].encode()))
        findings += [Finding("settings", "warning", warning) for warning in config.warnings]
        if not config.warnings:
            summary = f"node {config.node} of cluster {config.cluster}"
            findings.append(Finding("settings", "ok", summary))
    if config is not None and config.has_https:
        use_certificate_of(config)
    findings += asyncio.run(examine(config, endpoints, timeout_ms))
    _show(findings, output)
    exit_with(exits.REFUSED if worst(findings) == "wrong" else exits.DONE)


add_settings(command)


def _has_settings(flags: dict[str, Any], file: Path | None) -> bool:
    """Return whether options, a file or the environment contain settings of a node."""
    given = any(value not in (None, ()) for value in flags.values())
    return (
        given
        or file is not None
        or any(
            os.environ.get(settings.ENVIRONMENT_PREFIX + name)
            for name in ("CONFIG", "NODE", "DATA")
        )
    )


async def examine(
    config: settings.Config | None, endpoints: Sequence[str] | None, timeout_ms: int
) -> list[Finding]:
    """Run all checks that are possible.

    Args:
        config: settings of the node; None: only check the cluster.
        endpoints: nodes of the cluster; None: use the node itself, or the nodes of this machine.
    """
    from coterie.cli.admin import checks
    from coterie.cli.admin.peer_probe import probe
    from coterie.cli.admin.status import (
        failures_of_members,
        request_states,
        request_warnings,
        resolve_endpoints,
    )
    from coterie.host.clock import wall_ms

    own: tuple[str, ...] = () if config is None else (_own_url(config),)
    first = (
        endpoints or own or parse_endpoints(DEFAULT_ENDPOINTS, is_secure=tls_context() is not None)
    )
    others = [url for url in first if url not in own]
    # The URL of this node stays one endpoint, because the checks below find its state by that URL.
    states, failures = request_states(resolve_endpoints([*others, *own], unsplit=own), timeout_ms)
    if not endpoints and not own:
        failures = failures_of_members(states, failures)
    if not endpoints:
        # Other nodes may have a different view.
        urls = [url for url in _node_urls(states.values()) if url not in states | failures]
        nodes = resolve_endpoints(urls, unsplit=urls)
        more_states, more_failures = request_states(nodes, timeout_ms)
        states |= more_states
        failures |= more_failures
    findings: list[Finding] = []
    if config is not None:
        own_state = states.get(own[0])
        is_running = own_state is not None and own_state.node == config.node
        if own[0] in failures and not endpoints:
            # Not a failure of the cluster: the node may not have been started yet.
            found = f"this node does not respond at {own[0]}: {failures.pop(own[0])}"
            findings.append(checks.Finding("node", "warning", found, "start it: coterie serve"))
        findings += checks.data_folder(config)
        is_folder_usable = findings[-1].state == "ok"
        findings += checks.disk_space(config)
        if is_folder_usable:
            findings += checks.sync_speed(config)
        findings += checks.certificate(config, wall_ms() / 1_000)
        findings += checks.libraries()
        findings += checks.open_files()
        findings += checks.addresses(config, is_running=is_running)
        peers = list(config.peers.items())
        findings += await asyncio.gather(*(probe(config, peer, address) for peer, address in peers))
    if states or failures:
        findings += checks.cluster_health(states, failures, config)
    if states and config is not None and _needs_front_role(config):
        findings += _front_role(config, states, timeout_ms)
    findings += checks.warnings(*request_warnings(states, failures, timeout_ms))
    findings += await _clocks({each.node: url for url, each in states.items()}, timeout_ms)
    return findings


def _needs_front_role(config: settings.Config) -> bool:
    """Return whether a front of the node gives its clients the rights of `front_role`."""
    return config.access and not set(config.fronts) <= settings.FRONTS_WITHOUT_ROLE


def _front_role(config: settings.Config, urls: Iterable[str], timeout_ms: int) -> list[Finding]:
    """Read `front_role` from the cluster, and check its rights."""
    from coterie.cli.admin import checks

    role = config.front_role
    try:
        page = blocking_client(list(urls), timeout_ms).call(
            operations.list_roles(prefix=role, limit=1)
        )
    except CoterieError as error:
        return [checks.Finding("front role", "warning", f"cannot read the role: {error.detail}")]
    roles = BUILT_IN_ROLES | {each["role"]: each["rights"] for each in page.body["roles"]}
    return checks.front_rights(config, roles.get(role))


def _own_url(config: settings.Config) -> str:
    """Return the base URL of the node for a client on this machine."""
    host = "127.0.0.1" if config.http.is_wildcard else config.http.host
    scheme = "https" if config.has_https else "http"
    return f"{scheme}://{Address(host, config.http.port)}"


def _node_urls(states: Iterable[ClusterView]) -> list[str]:
    addresses = (node.http for state in states for node in state.nodes if node.http)
    return list(dict.fromkeys(at if "://" in at else f"http://{at}" for at in addresses))


async def _clocks(urls: dict[str, str], timeout_ms: int) -> list[Finding]:
    """Compare the clocks of the nodes with this one, by the Date header of their responses."""
    from email.utils import parsedate_to_datetime

    import aiohttp

    from coterie.cli.admin import checks
    from coterie.client.rpc.http_pool import route
    from coterie.host.clock import wall_ms

    ahead_ms: dict[str, int] = {}
    timeout = aiohttp.ClientTimeout(total=timeout_ms / 1_000)
    connector = aiohttp.TCPConnector(ssl=tls_context() or True)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as http:
        for node, url in urls.items():
            try:
                async with http.get(**route(url, operations.get_liveness.path, {})) as response:
                    date = parsedate_to_datetime(response.headers["Date"])
            except (aiohttp.ClientError, TimeoutError, OSError, KeyError, ValueError):
                continue
            # Read our clock now, not after the loop: the next node may be slow.
            ahead_ms[node] = round(date.timestamp() * 1_000) - wall_ms()
    return checks.clock_skew(ahead_ms)


def _show(findings: Sequence[Finding], output: str) -> None:
    if output in {"json", "yaml"}:
        click.echo(dump({"findings": [each._asdict() for each in findings]}, output))
        return
    if output == "name":
        for each in findings:
            if each.state != "ok":
                click.echo(each.check)
        return
    if output == "lines":
        for each in findings:
            click.echo("\t".join(each))
        return
    width = max((len(each.check) for each in findings), default=0)
    for each in findings:
        word, colour = _MARKS[each.state]
        click.echo(f"{styled(f'{word:<7}', fg=colour)}  {each.check:<{width}}  {each.found}")
        if each.hint and each.state != "ok":
            click.echo(f"{'':7}  {'':{width}}  → {each.hint}")
