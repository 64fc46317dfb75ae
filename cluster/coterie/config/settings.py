"""The settings of one node, and the source of each value.

The fields of `Config` define all settings. The flags of `coterie serve`, the `COTERIE_*` variables,
the keys of the TOML file and the output of `--print-config` are derived from them.
"""

# ruff: noqa: RUF009 - `setting` returns a field of a dataclass

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from coterie.api import limits
from coterie.config.values import (
    ADDRESS,
    FILE,
    FOLDER,
    KEYS,
    NAME,
    SWITCH,
    TEXT,
    URL,
    Address,
    ValueType,
    count,
    duration_ms,
    one_of,
    parse_columns,
    parse_hosts,
    parse_issuers,
    parse_networks,
    parse_peers,
    parse_proxies,
    parse_text,
    size,
)

ENVIRONMENT_PREFIX = "COTERIE_"
FRONTS = {
    "ticketd": "front_ticketd",
    "sync": "front_sync",
    "session-queue": "front_session_queue",
    "goyaad": "front_goyaad",
    "beanstalkd": "front_beanstalkd",
    "postgres": "front_postgres",
    "gate": "front_gate",
}
"""The setting with the address of each front, by the front's name."""

FRONTS_WITHOUT_ROLE = frozenset({"postgres", "gate"})
"""They need no `front_role`: users of the first have tokens, and the gate serves only marked rooms."""
REQUIRED = dataclasses.MISSING


class ConfigError(Exception):
    """The settings are invalid. `problems` contains one sentence per error."""

    def __init__(self, problems: list[str]):
        self.problems = tuple(problems)
        number = len(self.problems)
        head = "1 setting is wrong" if number == 1 else f"{number} settings are wrong"
        super().__init__("\n".join((f"{head}:", *(f"  {problem}" for problem in self.problems))))


class SettingSource(NamedTuple):
    """The source of a value: `kind` is flag, environment, file, default or derived."""

    kind: str
    where: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.where}".rstrip()


class Row(NamedTuple):
    """One line of `--print-config`, without secrets."""

    key: str
    value: str
    origin: SettingSource


class Setting(NamedTuple):
    """The definition of one setting; see `setting`."""

    key: str
    parse: Callable[[object], Any]
    shape: str
    default: Any
    meaning: str
    is_secret: bool
    is_hidden: bool

    @property
    def flag(self) -> str | None:
        """The option of `coterie serve`. Secrets have none: all users can read a process's arguments."""
        return None if self.is_secret else "--" + self.key.replace("_", "-")

    @property
    def variable(self) -> str:
        """The environment variable."""
        return ENVIRONMENT_PREFIX + self.key.upper()


def setting(
    kind: ValueType,
    default: object,
    meaning: str,
    *,
    is_secret: bool = False,
    is_hidden: bool = False,
) -> Any:
    """Return a field of `Config` that is a setting.

    Args:
        default: REQUIRED if there is none.
        meaning: description for help texts.
        is_secret: the value is never shown, and has no flag.
        is_hidden: only tests need it. The help omits it, and so does `--print-config` unless it is set.
    """
    entry = Setting("", kind.parse, kind.shape, default, meaning, is_secret, is_hidden)
    return field(repr=not is_secret, metadata={"setting": entry})


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """All settings of one node. Use `load` to create it.

    Attributes:
        peers: the other nodes and their addresses. The node's own entry is removed, so that all
            nodes can use the same list.
        secret: shared by all nodes of a cluster and used to authenticate them: the first one is
            used, all are accepted. It is set for every source of the secret.
        advertise_http: base URL at which clients reach this node.
        warnings: messages to log at startup.
        origins: the source of each value, by key.
    """

    cluster: str = setting(NAME, "coterie", "name of the cluster; the same on all nodes")
    node: str = setting(NAME, REQUIRED, "unique name of this node")
    data: Path = setting(FOLDER, REQUIRED, "folder for the log and snapshots")
    http: Address = setting(ADDRESS, Address("127.0.0.1", 7101), "address of the HTTP API")
    advertise_http: str = setting(
        URL, "", "URL at which clients reach this node; default: from http"
    )
    access: bool = setting(SWITCH, False, "require access tokens, and check the rights of clients")
    audit_writes: bool = setting(
        SWITCH, False, "audit every write, not only administration, revocations and refused access"
    )
    insecure: bool = setting(
        SWITCH, False, "serve other machines although access is off: they may do everything"
    )
    front_role: str = setting(
        ValueType(parse_text, "ROLE"), "", "rights of the clients of all fronts, if access is on"
    )
    jwt_issuers: Mapping[str, str] = setting(
        ValueType(parse_issuers, "NAME=URL,…"),
        MappingProxyType({}),
        "accept JWTs of these issuers (iss) as access tokens",
    )
    jwt_audience: str = setting(TEXT, "coterie", "audience (aud) that these JWTs must have")
    jwt_keys: Path | None = setting(
        FOLDER, None, "folder with the public keys (JWKS) of each issuer, in NAME.json"
    )
    allowed_hosts: tuple[str, ...] = setting(
        ValueType(parse_hosts, "NAME,…"),
        (),
        "further host names under which browsers may use this node, such as that of a proxy",
    )
    trusted_proxies: tuple[IPv4Network | IPv6Network, ...] = setting(
        ValueType(parse_networks, "NETWORK,…"),
        (),
        "proxies whose X-Forwarded-For or Forwarded names the address of a client",
    )
    listen: Address = setting(
        ADDRESS, Address("127.0.0.1", 7201), "address for connections from peers"
    )
    peers: Mapping[str, Address] = setting(
        ValueType(parse_peers, "NODE=HOST:PORT,…"),
        MappingProxyType({}),
        "the other nodes, for the first contact; later, the addresses of the members count",
    )
    advertise_listen: Address | None = setting(
        ADDRESS,
        None,
        "address of this node in a cluster that it founds; default: its entry in peers, or listen",
    )
    connect_to: Mapping[str, Address] = setting(
        ValueType(parse_proxies, "HOST:PORT=HOST:PORT,…"),
        MappingProxyType({}),
        "reach the peer at the first address through a proxy at the second one",
    )
    replace_lost: bool = setting(
        SWITCH, False, "as leader, replace a member that comes back without its data"
    )
    secret: tuple[str, ...] = setting(
        KEYS, (), "secret of the cluster, and others that are also accepted", is_secret=True
    )
    secret_file: Path | None = setting(FILE, None, "file with these secrets, one on each line")
    metrics_objects_max: int = setting(
        count(0, 1_000),
        100,
        "tubes, pools, rooms, semaphores and resources that have their own metrics, for each kind",
    )
    tls_cert: Path | None = setting(FILE, None, "certificate of this node for peers (PEM)")
    tls_key: Path | None = setting(FILE, None, "key of that certificate (PEM)")
    tls_ca: Path | None = setting(FILE, None, "certificate authority of the peers (PEM)")
    http_tls_cert: Path | None = setting(
        FILE, None, "certificate for clients (PEM): the HTTP API and the fronts then use TLS"
    )
    http_tls_key: Path | None = setting(FILE, None, "key of that certificate (PEM)")
    http_tls_client_ca: Path | None = setting(
        FILE,
        None,
        "authority of the clients (PEM): without a certificate, only health checks are served",
    )
    front_tls: bool = setting(
        SWITCH, True, "whether the fronts use TLS too; off for clients that do not support it"
    )
    front_ticketd: Address | None = setting(ADDRESS, None, "address for clients of ticketd")
    front_ticketd_sweep_ms: int = setting(
        duration_ms(1, 3_600_000),
        500,
        "ticketd: interval for removing expired and empty objects (its -expire)",
    )
    front_sync: Address | None = setting(ADDRESS, None, "address for clients of katexochen/sync")
    front_sync_strict: bool = setting(
        SWITCH, False, "sync: parse durations as its code does: 0 is immediate, no days"
    )
    front_session_queue: Address | None = setting(
        ADDRESS, None, "address for clients of session-queue"
    )
    front_session_queue_size: int = setting(
        count(1, 10**9), 10, "session-queue: visitors admitted at a time"
    )
    front_session_queue_interval_ms: int = setting(
        duration_ms(0, 10**12), 30_000, "session-queue: minimum time between two admissions"
    )
    front_session_queue_active: int = setting(
        count(1, 10**9), 2, "session-queue: admitted groups that are active at the same time"
    )
    front_session_queue_secret: str = setting(
        TEXT,
        "",
        "session-queue: its JWT_SECRET; default: a random key of its room",
        is_secret=True,
    )
    front_goyaad: Address | None = setting(ADDRESS, None, "address for clients of goyaad (net/rpc)")
    front_beanstalkd: Address | None = setting(ADDRESS, None, "address for clients of beanstalkd")
    front_beanstalkd_job_bytes_max: int = setting(
        size(0, 2**20), 65_535, "beanstalkd: maximum size of a job body (its -z)"
    )
    front_postgres: Address | None = setting(
        ADDRESS, None, "address for the PostgreSQL drivers of go-session-lock"
    )
    front_postgres_columns: str = setting(
        ValueType(parse_columns, "NAME TYPE,…"),
        "id bigint, data text",
        "columns of the tasks returned by get_work (session_task)",
    )
    front_gate: Address | None = setting(
        ADDRESS,
        None,
        "address of the gate, for a proxy that puts a waiting room in front of a site",
    )
    room_page: Path | None = setting(FILE, None, "gate: template of the waiting page (HTML)")
    round_trip_ms: int = setting(
        duration_ms(0, 500),
        0,
        "longest round trip between nodes in different regions; the election timeout and others follow from it",
    )
    leader_priority: int = setting(
        count(0, 1_000), 0, "a leader hands over to a healthy voter with a higher priority"
    )
    snapshot_entries: int = setting(
        count(10, 10**9), 100_000, "number of log entries between snapshots", is_hidden=True
    )
    snapshot_bytes: int = setting(
        size(4_096, 2**40),
        64 * 2**20,
        "size of the log between snapshots; at most an eighth of memory_max",
        is_hidden=True,
    )
    segment_bytes: int = setting(
        size(4_096, 2**32), 4 * 2**20, "size of one log file", is_hidden=True
    )
    idempotency_key_min_age_ms: int = setting(
        duration_ms(1_000, limits.IDEMPOTENCY_KEY_MS),
        limits.KEY_MIN_AGE_MS,
        "keep each Idempotency-Key at least this long, and refuse new ones if there is no room",
    )
    request_timeout_ms: int = setting(
        duration_ms(100, 600_000),
        10_000,
        "time limit for a request, not counting its wait",
        is_hidden=True,
    )
    requests_max: int = setting(
        count(1, 10**6),
        4_096,
        "maximum number of requests in progress on this node; others get 503",
    )
    memory_max: int = setting(
        size(0, 2**50),
        0,
        "memory of the process, at least 128MiB; the smallest of all voters limits the state; 0: half of the memory of "
        "the container or machine, because writing a snapshot may need as much again",
    )
    drain_timeout_ms: int = setting(
        duration_ms(0, 600_000),
        5_000,
        "time limit for completing requests and transferring leadership at shutdown",
        is_hidden=True,
    )
    finish_upgrade_after_ms: int = setting(
        duration_ms(0, 30 * 86_400_000),
        0,
        "finish an upgrade when all nodes have had the new version for this time; 0: only by "
        "`coterie upgrade finish`",
    )
    log_format: str = setting(
        ValueType(one_of("auto", "console", "json"), "FORMAT"),
        "auto",
        "console, json, or auto: console in a terminal, otherwise json",
    )
    log_level: str = setting(
        ValueType(one_of("debug", "info", "warning", "error"), "LEVEL"),
        "info",
        "minimum level of log messages",
    )
    otel_endpoint: str = setting(
        URL, "", "send traces and metrics to this OpenTelemetry collector (OTLP/HTTP)"
    )
    warnings: tuple[str, ...]
    origins: Mapping[str, SettingSource]

    @property
    def fronts(self) -> dict[str, Address]:
        """Return the addresses of the enabled fronts by name."""
        found = {name: getattr(self, key) for name, key in FRONTS.items()}
        return {name: address for name, address in found.items() if address is not None}

    @property
    def election_min_ms(self) -> int:
        """Minimum time without a heartbeat before an election. It outlasts the retransmission of a packet."""
        return 400 + 4 * self.round_trip_ms

    @property
    def election_max_ms(self) -> int:
        """Maximum of that time. The range grows too: candidates split the votes within one round trip."""
        return 900 + 8 * self.round_trip_ms

    @property
    def has_tls(self) -> bool:
        """Whether peers authenticate with certificates, in addition to the secret."""
        return self.tls_cert is not None

    @property
    def has_https(self) -> bool:
        """Whether the HTTP API uses TLS."""
        return self.http_tls_cert is not None

    def rows(self) -> list[Row]:
        """Return all settings in their defined order."""
        return [
            Row(entry.key, self._shown(entry), self.origins[entry.key]) for entry in self._listed()
        ]

    def to_json(self) -> str:
        """Return all settings and their sources as a JSON object."""
        shown = {
            entry.key: {"value": self._plain(entry), "origin": str(self.origins[entry.key])}
            for entry in self._listed()
        }
        return json.dumps(shown, indent=2)

    def _listed(self) -> list[Setting]:
        return [
            entry
            for entry in SETTINGS
            if not entry.is_hidden or self.origins[entry.key].kind != "default"
        ]

    def _shown(self, entry: Setting) -> str:
        value = getattr(self, entry.key)
        if entry.is_secret:
            unit = "of them" if isinstance(value, tuple) else "characters"
            return f"(hidden, {len(value)} {unit})" if value else ""
        if isinstance(value, Mapping):
            return ",".join(f"{node}={address}" for node, address in value.items())
        if isinstance(value, bool):
            return "on" if value else "off"
        if isinstance(value, tuple) and not isinstance(value, Address):
            return ",".join(map(str, value))
        # A URL may contain a password.
        return "" if value is None else re.sub(r"(?<=://)[^/]*@", "(hidden)@", str(value))

    def _plain(self, entry: Setting) -> object:
        value = getattr(self, entry.key)
        if isinstance(value, Mapping):
            return {node: str(address) for node, address in value.items()}
        if isinstance(value, int):
            return value
        return self._shown(entry) or None


SETTINGS: tuple[Setting, ...] = tuple(
    entry.metadata["setting"]._replace(key=entry.name)
    for entry in dataclasses.fields(Config)
    if "setting" in entry.metadata
)
DEFAULTS = {entry.key: entry.default for entry in SETTINGS}
