"""`coterie init`: found a cluster from running empty nodes, or restore one."""

from __future__ import annotations

import base64
import os
import secrets
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import IO, TYPE_CHECKING, Any, Final, TypeVar

import click

from coterie.cli.admin.status import request_views, resolve_endpoints, several_clusters
from coterie.cli.support import exits
from coterie.cli.support.options import (
    Duration,
    blocking_client,
    cluster_options,
    cluster_state,
    echo_err,
    exit_with,
    setting,
    stacked,
)
from coterie.client.rpc import operations
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import Policy
from coterie.errors import CoterieError, Refused

if TYPE_CHECKING:
    from coterie.storage.backups import BackupInfo

T = TypeVar("T")

EPILOG = """
Start all nodes first, with empty data folders and the same nodes in `peers`. Run this command once for
the cluster, not on each machine. It is refused if a node has data, or if a member of an existing cluster
is in contact with one of them.

\b
Examples:
  coterie init --endpoints 10.0.0.1:7101
  coterie init --endpoints 10.0.0.1:7101 --from-backup orders.backup
  coterie init --from-backup orders.backup --above 5376783974401 --keep-tokens none

Restore only when the old nodes have been stopped for the longest TTL of a session or handle: until then, clients
rely on their locks. A restore loses everything that was written after the backup, and closes all sessions.
Fencing tokens and ids continue above a number that follows the clocks. Use --above if a clock is or was wrong, or
if the backup is older than a restore with --above.

Exit codes: see coterie --help
"""

PIECE_BYTES: Final = 512 << 10
POLL_S: Final = 0.1
_HOUR_MS: Final = 3_600_000

restore_options = stacked(
    click.option(
        "--above",
        type=click.IntRange(0, 2**52),
        metavar="TOKEN",
        help="Continue above this fencing token: the highest that any resource has seen.",
    ),
    click.option(
        "--keep-tokens",
        metavar="all|none|ID,…",
        help="The access tokens that work again; required if there are any.",
    ),
    setting(
        "--wait wait_ms",
        Duration(1_000),
        "1m",
        "Time limit for the nodes to start, and then for the cluster to become ready.",
    ),
    cluster_options,
)


@click.command("init", epilog=EPILOG)
@click.option(
    "--from-backup",
    "backup",
    type=click.File("rb"),
    metavar="FILE",
    help="Begin with the state in this backup; - is standard input.",
)
@click.option(
    "--accept-broken-rules",
    is_flag=True,
    help="Restore a backup although coterie backup verify reports broken rules.",
)
@click.option("--if-needed", is_flag=True, help="Succeed if the cluster exists; for scripts.")
@restore_options
def command(backup: IO[bytes] | None, if_needed: bool, **options: Any) -> None:
    """Found a cluster from running empty nodes, or restore one from a backup."""
    if backup is None and (options["above"] is not None or options["keep_tokens"] is not None):
        raise click.UsageError("--above and --keep-tokens need --from-backup")
    if backup is None and options["accept_broken_rules"]:
        raise click.UsageError("--accept-broken-rules needs --from-backup")
    found_cluster("coterie init", backup, if_needed=if_needed, **options)


def found_cluster(
    verb: str,
    backup: IO[bytes] | None,
    *,
    above: int | None,
    keep_tokens: str | None,
    accept_broken_rules: bool,
    wait_ms: int,
    endpoints: tuple[str, ...],
    if_needed: bool = False,
) -> None:
    """Found a cluster, wait until it is ready, and report it; exit if this fails."""
    nodes = _Nodes(verb, endpoints, wait_ms)
    with exits.on_error(verb):
        try:
            nodes.choose_founder()
            body: dict[str, object] = {}
            if backup is not None:
                name = secrets.token_hex(8)
                info, notes = nodes.upload(name, backup)
                body = {
                    "backup": name,
                    "above": above or 0,
                    "keep_tokens": _token_ids(keep_tokens),
                    "accept_broken_rules": accept_broken_rules,
                }
            first = nodes.init(body)
        except Refused as error:
            if not (if_needed and error.code == "already_initialized"):
                raise
            click.echo("the cluster exists; nothing was changed")
            return
    if backup is not None:
        _report_restore(info, first, above)
        for note in notes:
            echo_err(note)
    state = nodes.until_ready()
    names = [node.id for node in state.nodes]
    click.echo(f"cluster {state.cluster} ({state.cluster_id}) is ready: {', '.join(names)}")
    if state.why_full:
        echo_err(f"It refuses new data: {state.why_full}.")
    if len(names) == 1:
        echo_err("It has one node, and tolerates no failure. To add nodes: coterie members add")
    elif len(names) % 2 == 0:
        echo_err(f"{len(names)} nodes tolerate no more failures than {len(names) - 1}.")


def _token_ids(keep_tokens: str | None) -> list[str] | None:
    """Convert the value of --keep-tokens to the field of the request."""
    if keep_tokens is None:
        return None
    return {"all": ["*"], "none": []}.get(keep_tokens, keep_tokens.split(","))


def _report_restore(info: BackupInfo, state: ClusterView, above: int | None) -> None:
    at = datetime.fromtimestamp(info.wall_ms / 1_000, UTC)
    click.echo(
        f"restored {info.cluster} as of {at:%Y-%m-%d %H:%M:%SZ}, position {info.index}; all later "
        f"writes are lost, and all sessions are closed\nfencing tokens continue above {state.applied}"
    )
    if above is None:
        echo_err(
            "warning: this number follows the clocks of the nodes. "
            "If a resource has seen this token or a higher one, for example after an earlier restore, "
            "restore again with --above TOKEN."
        )
    echo_err(
        "Clients of the old cluster may consider a lock theirs until the TTL of their session has passed."
    )


class _Nodes:
    """The nodes of the new cluster. All writes go to one of them, the founder."""

    def __init__(self, verb: str, endpoints: tuple[str, ...], wait_ms: int) -> None:
        self._verb = verb
        self._endpoints = endpoints
        self._wait_s = wait_ms / 1_000
        self._url = endpoints[0]

    def choose_founder(self) -> None:
        """Choose the first endpoint that responds; exit if the others are not among its peers."""
        states = self._repeat(self._states)
        if conflict := several_clusters(states):
            exit_with(exits.REFUSED, f"{self._verb}: {conflict}; see coterie status")
        self._url, founder = next(iter(states.items()))
        names = {node.id for node in founder.nodes}
        for url, state in states.items():
            if state.cluster_id is not None:
                detail = (
                    f"{state.node} at {url} already belongs to the cluster {state.cluster} "
                    f"({state.cluster_id}); to found a new one, all nodes must be empty"
                )
                raise Refused(detail, code="already_initialized", status=409, reason={})
        for url, state in states.items():
            if state.node not in names:
                exit_with(
                    exits.REFUSED,
                    f"{self._verb}: {state.node} at {url} is not in the peers of {founder.node}; name "
                    "all nodes in the setting peers of each",
                )

    def upload(self, name: str, backup: IO[bytes]) -> tuple[BackupInfo, list[str]]:
        """Send a backup to the founder, with a progress bar; exit if it is damaged.

        Returns:
            Its description, and the notes on its conversion if an earlier version has written it.
        """
        from coterie.node.recovery import conversion_notes
        from coterie.storage.backups import BackupInvalid, BackupReader

        reader, client = BackupReader(str(backup.name)), blocking_client([self._url], 60_000)
        file = os.fstat(backup.fileno())
        count = -(-file.st_size // PIECE_BYTES) if stat.S_ISREG(file.st_mode) else None
        pieces = iter(lambda: backup.read(PIECE_BYTES), b"")

        def send(pieces: Iterable[bytes]) -> Iterator[bytes]:
            for piece in pieces:
                data = {"base64": base64.b64encode(piece).decode()}
                request = operations.upload_backup(backup=name, offset=reader.size, data=data)
                yield from reader.feed(piece)
                client.call(request.without_key())

        try:
            with click.progressbar(pieces, count, "sending the backup", file=sys.stderr) as bar:
                notes = conversion_notes(reader, send(bar))
            return reader.finish(), notes
        except (BackupInvalid, OSError, ValueError) as error:
            exit_with(exits.REFUSED, f"{self._verb}: {error}")

    def init(self, body: dict[str, object]) -> ClusterView:
        """Ask the founder to found the cluster, and return its state. Repeat that while its peers are starting."""
        # Loading a large backup takes minutes.
        client = blocking_client([self._url], _HOUR_MS, Policy(attempt_ms=_HOUR_MS, attempts_max=1))
        try:
            return self._repeat(lambda: client.send(operations.init_cluster(**body)))
        except CoterieError as error:
            if error.definite:
                raise
            exit_with(
                exits.UNKNOWN,
                f"{self._verb}: {error.detail}; the cluster may have been founded: start this node "
                "again with its data folder, and see coterie status",
            )

    def until_ready(self) -> ClusterView:
        """Wait until all nodes have the log; return the first state of the ready cluster."""
        client = blocking_client([self._url], 10_000)
        deadline_s = time.monotonic() + self._wait_s
        first_ready: ClusterView | None = None
        while True:
            try:
                state = cluster_state(client)
            except CoterieError:
                # Do not raise it: its exit code would mean that nothing has happened, but the cluster exists.
                late = [self._url]
            else:
                if first_ready is None and state.ready:
                    first_ready = state
                # Wait for a fixed position, not the latest: while clients write, some node always lags.
                wanted = max(2, (first_ready or state).commit)
                late = [
                    n.id
                    for n in state.nodes
                    if not n.connected or n.why_not_ready or (n.applied or 0) < wanted
                ]
                if first_ready and state.ready and not late:
                    return first_ready
            if time.monotonic() >= deadline_s:
                exit_with(
                    exits.REFUSED,
                    f"{self._verb}: the cluster is founded, but {', '.join(late) or self._url} is not "
                    "ready yet; do not repeat this command, and see coterie status",
                )
            time.sleep(POLL_S)

    def _states(self) -> Mapping[str, ClusterView]:
        """Return the states of the endpoints that respond; raise if none does."""
        results = request_views(resolve_endpoints(self._endpoints), 2_000)
        states = {url: one for url, one in results.items() if isinstance(one, ClusterView)}
        if not states and isinstance(error := next(iter(results.values())), CoterieError):
            raise error
        return states

    def _repeat(self, attempt: Callable[[], T]) -> T:
        """Repeat an attempt that had no effect, and show why, until the time is over."""
        deadline_s, shown = time.monotonic() + self._wait_s, ""
        while True:
            try:
                return attempt()
            except CoterieError as error:
                if not (error.retryable and error.definite) or time.monotonic() >= deadline_s:
                    raise
                if error.detail != shown:
                    shown = error.detail
                    echo_err(f"waiting: {shown}")
            time.sleep(POLL_S)
