"""Run one node: create its objects, connect them, and handle signals."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import os
import random
import resource
import secrets
import signal
import socket
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NoReturn
from urllib.parse import urlsplit

import structlog

from coterie.api.schema.levels import LevelNotSupported
from coterie.config.certificates import EXPIRES_SOON_S, Certificates, load_all, validity_text
from coterie.config.secrets import Secrets
from coterie.config.settings import FRONTS, Config, ConfigError
from coterie.config.values import Address, reason_of
from coterie.config.watcher import FileWatcher
from coterie.fronts import registry
from coterie.fronts.shared.front import Front, FrontContext
from coterie.fronts.shared.node_client import NodeClient
from coterie.gateway.auth.fronts import FrontAccess
from coterie.gateway.credentials.principals import Principals
from coterie.gateway.loading import LoadingProgress
from coterie.gateway.routes import metrics
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.gateway.trends import SAMPLE_MS
from coterie.host import cpu, floors
from coterie.host.clock import SKEW_MS_MAX, monotonic, wall_ms
from coterie.host.memory import ResidentMemory, available_bytes
from coterie.net.aiohttp_internals import UnsupportedAiohttp, check_aiohttp
from coterie.node.capacity import LOG_DIVISOR, MEMORY_MIN, measure_storage
from coterie.node.driver import Driver
from coterie.node.garbage import Collector
from coterie.node.measures import RecentTotals, Totals
from coterie.node.peers import NodeStatus, round_trip_problems
from coterie.node.replay import ReplayDiffers
from coterie.node.settings import NodeSettings
from coterie.replication.engine import EngineSettings, RestartNeeded, check_library, use_clock
from coterie.replication.guard import EngineFault, LogsDiverged
from coterie.storage.disk import DiskFailed, DiskLocked, OsDisk
from coterie.storage.identity import Identity, IdentityMismatch, OtherFormat, check_format
from coterie.storage.journal import JournalCorrupt
from coterie.storage.snapshots import ForkDumper, SnapshotCorrupt
from coterie.telemetry import logs
from coterie.telemetry.log_queue import LogQueue
from coterie.version import __version__

if TYPE_CHECKING:
    from coterie.gateway.credentials.jwts import JwtIssuers
    from coterie.telemetry.otel import Exporter

# Exit codes, the last three as in sysexits.h: invalid settings; unusable data folder; internal
# error or failed disk; address not available.
EXIT_SETTINGS = 2
EXIT_DATA = 65
EXIT_FATAL = 70
EXIT_ADDRESS = 71

_FILES = 65_536
_FILES_ON_MACOS = 10_240

SWAP_BYTES_MAX = 4 << 20
"""The counted memory of a state that loads in about 50 ms. For a larger one, a follower restarts to load a snapshot."""

_STOP_SIGNALS = signal.SIGTERM, signal.SIGINT

CLOCKS_S = 5.0
"""Interval between two comparisons of the nodes' wall clocks, and of their round trips."""

log = structlog.get_logger("coterie")


def serve(config: Config) -> int:
    """Run one node until it receives SIGTERM or SIGINT.

    The node owns the process, and may execute its command line again. To embed a node, use `App`.

    Returns:
        the exit code of the process; 0 after SIGTERM or SIGINT.
    """
    # `__main__` does this earlier, unless options precede the command.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    _allow_many_files()
    use_clock(monotonic)  # The clock of the library runs Python code at each of its many calls.
    logs.queue_stderr()
    logs.configure(log_format=config.log_format, level=config.log_level)
    for warning in config.warnings:
        log.warning(warning)
    try:
        check_library()
        check_aiohttp()
        check_format(config.data)
        disk = OsDisk(config.data)
    except (EngineFault, UnsupportedAiohttp, OtherFormat, DiskLocked, OSError) as error:
        # The steps for an earlier format have several lines, but an entry of the log has one.
        log.error("cannot start", reason=str(error).replace("\n ", " |"))
        return EXIT_DATA
    except DiskFailed as error:
        why = reason_of(error.__cause__) if isinstance(error.__cause__, OSError) else str(error)
        reason = f'data: "{config.data}" cannot be used: {why}; use a writable folder'
        log.error("cannot start", reason=reason)
        return EXIT_DATA
    try:
        return _run(_serve(config, disk))
    except ConfigError as error:
        log.error("cannot start", reason="; ".join(error.problems))
        return EXIT_SETTINGS
    except (
        EngineFault,
        IdentityMismatch,
        JournalCorrupt,
        LevelNotSupported,
        SnapshotCorrupt,
    ) as error:
        log.error("cannot start", reason=str(error), data=str(config.data))
        return EXIT_DATA
    except DiskFailed as error:
        log.error("cannot start: the disk failed", reason=str(error), data=str(config.data))
        return EXIT_FATAL
    except OSError as error:
        log.error("cannot start", reason=str(error))
        return EXIT_ADDRESS
    finally:
        disk.close()


def _run(main: Coroutine[Any, Any, int]) -> int:
    """Run on uvloop if it is installed, otherwise on the default event loop."""
    factory: Callable[[], asyncio.AbstractEventLoop] | None = None
    with contextlib.suppress(ImportError):
        from uvloop import new_event_loop as factory
    with asyncio.Runner(loop_factory=factory) as runner:
        return runner.run(main)


async def _serve(config: Config, disk: OsDisk) -> int:
    stopping, is_signalled = asyncio.Event(), False

    def on_signal() -> None:
        nonlocal is_signalled
        is_signalled = True
        stopping.set()

    for number in _STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, on_signal)
    if config.has_tls:
        asyncio.get_running_loop().set_exception_handler(_on_loop_error)
    app = App(config, disk, on_restart=stopping.set)
    try:
        await app.start()
        await app.run(stopping)
        log.info("stopping", node=config.node)
        await app.drain()
    finally:
        await app.stop()
    if not is_signalled:
        # The next program would not know of a signal that a handler has taken. So later signals end the
        # process, and the loop reports earlier ones while this waits for the log.
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        await asyncio.to_thread(_finish_log)
        if not is_signalled:
            _restart()
    log.info("stopped", node=config.node)
    return 0


def _on_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error, unless it is that of a connection attempt which was cancelled while the peer closed it.

    uvloop then leaves the future of the TLS handshake behind. This happens when two nodes restart together.
    """
    is_future = type(context.get("future")) is asyncio.Future
    if not (is_future and isinstance(context.get("exception"), ConnectionResetError)):
        loop.default_exception_handler(context)


def _restart() -> NoReturn:
    """Run the command line again in this process, whose supervisor notices nothing.

    This closes all descriptors that the node has opened, also the lock of the data folder.
    """
    # A node of the launcher keeps its value.
    os.environ.setdefault(floors.STARTED_BY, floors.ITSELF)
    try:
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - our own command line
    except OSError as error:
        _die(error)


class App:
    """The node, the gateway and the fronts of one process. Create it in the running event loop.

    Args:
        on_restart: called when the node has stopped its rounds, because only a new start can load a large snapshot.
            Without it, the node never restarts, and needs memory for two states.
    """

    def __init__(
        self, config: Config, disk: OsDisk, on_restart: Callable[[], None] | None = None
    ) -> None:
        self._on_restart = on_restart
        self._config = config
        memory_max = memory_max_of(config)
        identity = Identity.open(
            disk, cluster=config.cluster, node=config.node, fresh_unique=secrets.token_hex(16)
        )
        self._certificates = load_all(config)
        self._secrets = Secrets(config)
        self._old_libraries = floors.problem()
        self._recent = RecentTotals()
        self._refused_connections: Counter[str] = Counter()
        self._collector = Collector()
        self._collector.take_over()
        resident = ResidentMemory(memory_max // 8)
        peer_tls = self._certificates.get("tls_cert")
        http_tls = self._certificates.get("http_tls_cert")
        loading = LoadingProgress(
            config.http.host, config.http.port, http_tls.server if http_tls else None, monotonic
        )
        self._driver = Driver(
            node_settings(config, memory_max, SWAP_BYTES_MAX if on_restart else math.inf),
            identity=identity,
            disk=disk,
            dumper=ForkDumper,
            listen=(config.listen.host, config.listen.port),
            connect_to={address: str(proxy) for address, proxy in config.connect_to.items()},
            secrets=self._secrets.keys,
            on_loading=loading.report,
            on_fatal=self._on_fatal,
            rng=random.Random(secrets.randbits(64)),
            memory=lambda: resident.measure(self._counted_bytes()) / memory_max,
            storage=lambda engine: measure_storage(engine, disk),
            ssl_server=None if peer_tls is None else peer_tls.server,
            ssl_client=None if peer_tls is None else peer_tls.client,
        )
        loading.close()
        self._node = node = self._driver.node
        issuers = _jwt_issuers(config)
        renewable = {"secret_file": self._secrets, "jwt_keys": issuers, **self._certificates}
        self._watchers = [
            FileWatcher(setting, files.renew, monotonic)
            for setting, files in renewable.items()
            if files is not None and getattr(config, setting) is not None
        ]
        # By certificate, its expiry and the day of the last warning.
        self._warned: dict[Certificates, tuple[float, float]] = {}
        principals = Principals(self._secrets.keys, is_on=config.access, issuers=issuers)
        self._otel = _otel_exporter(config)
        self._exporting: asyncio.Task[None] | None = None
        self._gateway = Gateway(
            node,
            GatewaySettings(
                requests_max=config.requests_max,
                memory_max=memory_max,
                request_timeout_ms=config.request_timeout_ms,
                hosts=_hosts(config),
                trusted_proxies=config.trusted_proxies,
                metrics_objects_max=config.metrics_objects_max,
                principals=principals,
                audit_writes=config.audit_writes,
                otel=self._otel,
            ),
        )
        self._gateway.metrics.watch(lambda: metrics.storage_metrics(node.engine, disk))
        if isinstance(queue := sys.stderr, LogQueue):
            self._gateway.metrics.watch(lambda: metrics.log_metrics(queue))
        if self._certificates:
            self._gateway.metrics.watch(lambda: metrics.certificate_metrics(self._certificates))
        self._front_access = FrontAccess(node, principals, audit_writes=config.audit_writes)
        self._fronts = registry.create_fronts(config, _front_context(config, self._front_access))
        for front in self._fronts.values():
            self._gateway.metrics.watch(front.metrics)

    async def start(self) -> None:
        """Listen for clients, and then for peers.

        Raises:
            OSError: an address cannot be used; the message names its setting.
        """
        config, certificates = self._config, self._certificates.get("http_tls_cert")
        tls = None if certificates is None else certificates.server
        if self._otel is not None:
            self._exporting = asyncio.create_task(self._otel.run(self._gateway.metrics))
        with _listening("http", config.http):
            await self._gateway.start(config.http.host, config.http.port, tls)
        for name, address in config.fronts.items():
            with _listening(FRONTS[name], address):
                await self._fronts[name].start(
                    address.host, address.port, tls if config.front_tls else None
                )
        with _listening("listen", config.listen):
            await self._driver.start()
        log.info(
            "serving",
            node=config.node,
            cluster=config.cluster,
            version=__version__,
            http=config.advertise_http,
            fronts={name: str(address) for name, address in config.fronts.items()},
            boot=self._node.identity.boot,
            pid=os.getpid(),
        )

    async def run(self, stopping: asyncio.Event) -> None:
        """Do the periodic work of the process until `stopping` is set."""
        for watcher in self._watchers:
            watcher.start()
        skewed: set[str] = set()
        misfits: set[str] = set()
        await asyncio.gather(
            _repeat(1.0, self._check_host, stopping),
            _repeat(1.0, self._measure, stopping),
            _repeat(
                CLOCKS_S, lambda: log_skews(self._node.wall_clock.skews_ms(), skewed), stopping
            ),
            _repeat(
                CLOCKS_S, lambda: log_round_trips(self._node.status().nodes, misfits), stopping
            ),
            _repeat(1.0, self._collect_often, stopping),
            _repeat(
                SAMPLE_MS / 1_000, lambda: self._gateway.sample(self._node.wall_ms()), stopping
            ),
            _repeat(15.0, self._collect_old, stopping),
        )
        for watcher in self._watchers:
            watcher.stop()

    async def drain(self) -> None:
        """Accept no new requests, hand over leadership, and wait for the requests in progress."""
        self._gateway.drain()
        for front in self._fronts.values():
            front.drain()
        await self._driver.drain(self._config.drain_timeout_ms / 1000)

    async def stop(self) -> None:
        """Close all connections; also after `start` has failed."""
        # Stop the node first: it responds to all waiting requests. Then send these responses.
        await self._driver.stop()
        fronts = [front.stop(grace_s=1.0) for front in self._fronts.values()]
        await asyncio.gather(self._gateway.stop(grace_s=1.0), *fronts)
        # The child of a backup would outlive a restart.
        self._node.end_backup()
        self._front_access.audit.summarize()
        if self._exporting is not None:
            self._exporting.cancel()
            await asyncio.wait([self._exporting])

    def _on_fatal(self, error: BaseException) -> None:
        if not isinstance(error, RestartNeeded) or self._on_restart is None:
            _die(error)
        log.info(
            "restarting to load a snapshot",
            reason="this node is far behind its leader, and a restart frees the memory of its old state",
            index=error.snapshot.index,
            bytes=error.snapshot.size,
        )
        self._on_restart()

    def _counted_bytes(self) -> int:
        return self._node.machine.bytes_max + self._node.engine.journal.memory_bytes

    def _collect_often(self) -> None:
        self._collector.collect_young()
        self._collector.collect_large(self._node.settings.memory_max)

    def _collect_old(self) -> None:
        self._collector.collect_old(self._node.machine.objects)

    def _measure(self) -> None:
        counters = self._node.counters
        totals = Totals(
            at=monotonic(),
            overloaded=self._gateway.overloaded,
            syncs=counters.syncs,
            sync_seconds=counters.sync_seconds,
            leader_changes=counters.leader_changes,
            log_lines_dropped=sys.stderr.dropped if isinstance(sys.stderr, LogQueue) else 0,
            cpu_seconds=cpu.used_seconds(),
            cpu_wait_seconds=cpu.waited_seconds(),
        )
        self._count_refused_connections()
        values = self._recent.measure(totals)
        expires_s = min((each.expires_s for each in self._certificates.values()), default=0)
        if (left_ms := int(1_000 * expires_s) - wall_ms()) > 0:
            values["certificate_expires"] = -left_ms
        self._node.health.set_measures(values)

    def _count_refused_connections(self) -> None:
        """These clients have sent no request yet, so only their servers know of them."""
        servers: dict[str, Gateway | Front] = {"HTTP": self._gateway, **self._fronts}
        for name, server in servers.items():
            if count := server.refused_connections - self._refused_connections[name]:
                self._refused_connections[name] += count
                self._node.refusals.add_at_node(f"{name} connections", None, count)

    def _check_host(self) -> None:
        """Report problems with files, libraries and connections, and log once a day if a certificate expires soon."""
        health, now_s = self._node.health, wall_ms() / 1_000
        of_files = filter(None, (watcher.problem for watcher in self._watchers))
        of_libraries = [str(self._old_libraries)] if self._old_libraries else []
        health.set_problems((*of_files, *of_libraries, *self._driver.transport.problems))
        certificates = self._certificates.values()
        health.expired_certificates = tuple(
            each.expiring for each in certificates if each.expires_s <= now_s
        )
        for each in certificates:
            day = each.expires_s, now_s // 86_400
            if each.expires_s - now_s < EXPIRES_SOON_S and self._warned.get(each) != day:
                self._warned[each] = day
                log.warning(
                    "renew the certificate on every node; new files are loaded without a restart",
                    setting=each.expiring,
                    certificate=validity_text(each.expires_s, now_s),
                )


def _front_context(config: Config, access: FrontAccess) -> FrontContext:
    node = access.node

    def sign_in(token: str) -> NodeClient:
        """Return the client of a PostgreSQL user, whose password is an access token."""
        return NodeClient(node, guard=access.with_token(token), kind=registry.KINDS["postgres"])

    guard = access.with_role(config.front_role) if config.access else None
    return FrontContext(
        node=node,
        client=NodeClient(node, guard=guard),
        sign_in=sign_in if config.access else None,
        clock=monotonic,
        wall_ms=node.wall_ms,
        random_bytes=secrets.token_bytes,
        version=__version__,
        trusted_proxies=config.trusted_proxies,
        hosts=_hosts(config),
    )


@contextmanager
def _listening(setting: str, address: Address) -> Iterator[None]:
    """Raise an error that names the setting and the solution if the address cannot be used."""
    try:
        yield
    except OSError as error:
        hint = {
            errno.EADDRINUSE: "stop the other process, or choose another port",
            errno.EADDRNOTAVAIL: "it is not an address of this machine; correct it",
            errno.EACCES: "ports below 1024 require privileges; choose a higher one",
        }.get(error.errno or 0, "correct it")
        why = f"{setting}: cannot listen on {address}: {reason_of(error)}; {hint}"
        raise OSError(why) from error


def _allow_many_files() -> None:
    """Raise the limit of open files to the allowed maximum, because every client needs one."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _FILES if hard == resource.RLIM_INFINITY else min(_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except ValueError:
            # macOS reports no hard limit, but may refuse more than its OPEN_MAX.
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, _FILES_ON_MACOS), hard))


def memory_max_of(config: Config) -> int:
    """Return the setting `memory_max` in bytes, or its default.

    Raises:
        ConfigError: a node cannot work with so little.
    """
    available = available_bytes()
    memory_max = config.memory_max or available // 2
    if memory_max < MEMORY_MIN:
        problem = f"memory_max: {memory_max >> 20}MiB is too small; "
        if config.memory_max:
            raise ConfigError([f"{problem}use at least {MEMORY_MIN >> 20}MiB"])
        raise ConfigError(
            [f"{problem}give the container or machine at least {2 * MEMORY_MIN >> 20}MiB"]
        )
    if 2 * memory_max > available:
        log.warning(
            "memory_max is more than half of the memory: a snapshot of a full node can exceed the limit",
            memory_max=memory_max,
            available=available,
        )
    return memory_max


def node_settings(
    config: Config, memory_max: int, swap_bytes_max: float = math.inf
) -> NodeSettings:
    """Return the settings of the node and its engine."""
    # Members need a second to dial, and five round trips to connect.
    listen_first = 1.0 + 5 * config.round_trip_ms / 1000
    # Data on its way to a peer is in the buffers of both nodes.
    unconfirmed_bytes = min(EngineSettings().append_window_bytes, memory_max // 32)
    return NodeSettings(
        node=config.node,
        peers={name: str(address) for name, address in config.peers.items()},
        address=str(config.advertise_listen),
        listen_first=listen_first,
        round_trip=config.round_trip_ms / 1000,
        leader_priority=config.leader_priority,
        replace_lost=config.replace_lost,
        http=config.advertise_http,
        version=__version__,
        fronts=_advertised(config),
        access=config.access,
        key_min_age_ms=config.idempotency_key_min_age_ms,
        memory_max=memory_max,
        forward_bytes_max=unconfirmed_bytes,
        segment_bytes=config.segment_bytes,
        finish_upgrade_after=config.finish_upgrade_after_ms / 1000 or None,
        engine=EngineSettings(
            election_min=config.election_min_ms / 1000,
            election_max=config.election_max_ms / 1000,
            check_quorum=config.election_max_ms / 1000,
            listen_first=listen_first,
            append_window_bytes=unconfirmed_bytes,
            snapshot_entries=config.snapshot_entries,
            snapshot_bytes=min(config.snapshot_bytes, memory_max // LOG_DIVISOR),
            transfer_log_bytes=memory_max // LOG_DIVISOR,
            swap_bytes_max=swap_bytes_max,
        ),
    )


def _advertised(config: Config) -> dict[str, str]:
    """Return the addresses of the fronts for clients; a wildcard is replaced by the host of the
    HTTP API.
    """
    host = urlsplit(config.advertise_http).hostname or config.http.host
    return {
        name: str(Address(host, address.port) if address.is_wildcard else address)
        for name, address in config.fronts.items()
    }


def _hosts(config: Config) -> frozenset[str]:
    """Return the names under which browsers may use this node."""
    own = urlsplit(config.advertise_http).hostname or ""
    return frozenset(name.lower() for name in (own, socket.gethostname(), *config.allowed_hosts))


def _jwt_issuers(config: Config) -> JwtIssuers | None:
    if config.jwt_keys is None:
        return None
    try:
        from coterie.gateway.credentials.jwts import JwtIssuers
    except ImportError as error:
        hint = "in the checkout, run: pip install '.[jwt]'"
        raise ConfigError([f"jwt_issuers: needs PyJWT and cryptography; {hint}"]) from error
    return JwtIssuers(config.jwt_issuers, config.jwt_audience, config.jwt_keys)


def _otel_exporter(config: Config) -> Exporter | None:
    if not config.otel_endpoint:
        return None
    try:
        from coterie.telemetry.otel import Exporter
    except ImportError as error:
        hint = "in the checkout, run: pip install '.[otel]'"
        raise ConfigError([f"otel_endpoint: needs the OpenTelemetry SDK; {hint}"]) from error
    service = {
        "service.name": "coterie",
        "service.namespace": config.cluster,
        "service.instance.id": config.node,
        "service.version": __version__,
    }
    return Exporter(config.otel_endpoint, service)


async def _repeat(seconds: float, step: Callable[[], None], stopping: asyncio.Event) -> None:
    while not stopping.is_set():
        step()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await stopping.wait()


def log_skews(skews_ms: Mapping[str, int], skewed: set[str]) -> None:
    """Log when the wall clock of a peer starts to differ from this node's, and when they agree
    again.

    Args:
        skews_ms: the differences of clocks: by peer, how far its clock is ahead of this node's.
        skewed: peers whose clocks differed at the last call; it is updated.
    """
    for peer, skew_ms in skews_ms.items():
        if abs(skew_ms) > SKEW_MS_MAX and peer not in skewed:
            skewed.add(peer)
            log.warning(
                "wall clocks differ: configure NTP, or schedules run at the wrong time",
                peer=peer,
                peer_ahead_s=skew_ms / 1_000,
            )
        elif abs(skew_ms) <= SKEW_MS_MAX and peer in skewed:
            skewed.remove(peer)
            log.info("wall clocks agree again", peer=peer)


def log_round_trips(nodes: Sequence[NodeStatus], logged: set[str]) -> None:
    """Log each problem with the setting `round_trip_ms` when it appears.

    Args:
        logged: the keys of the problems at the last call; it is updated.
    """
    problems = round_trip_problems(nodes)
    for key in sorted(problems.keys() - logged):
        log.warning("round_trip_ms does not fit", reason=problems[key])
    logged.clear()
    logged.update(problems)


def _die(error: BaseException) -> NoReturn:
    """End the process immediately: its memory may contain data that is not on disk."""
    code = EXIT_DATA
    if isinstance(error, LevelNotSupported):
        log.critical("this node stops until it is upgraded", reason=str(error))
    elif isinstance(error, ReplayDiffers):
        log.critical("this node stops, because it would change past results", reason=str(error))
    elif isinstance(error, IdentityMismatch | LogsDiverged):
        log.critical(
            "this node stops, and will not start with this data folder again", reason=str(error)
        )
    else:
        log.critical("fatal error: this node stops", exc_info=error)
        code = EXIT_FATAL
    _finish_log()
    os._exit(code)


def _finish_log() -> None:
    if isinstance(sys.stderr, LogQueue):
        sys.stderr.finish(logs.DRAIN_S)
