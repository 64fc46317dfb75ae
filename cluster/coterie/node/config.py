"""The settings of one node, and the source of each value.

The sources are read once, at startup, in the order flag, environment, file, default. An invalid
value prevents the start. The message lists all invalid values with their sources and solutions.

The fields of `Config` define all settings. The flags of `coterie serve`, the `COTERIE_*` variables,
the keys of the TOML file and the output of `--print-config` are derived from them.
"""

# ruff: noqa: RUF009 - `setting` returns a field of a dataclass

from __future__ import annotations

import dataclasses
import difflib
import ipaddress
import json
import os
import re
import socket
import tomllib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from coterie.durations import ms_of

ENVIRONMENT_PREFIX = "COTERIE_"
SECRET_LENGTH_MIN = 16
FRONTS = {
    "ticketd": "front_ticketd",
    "sync": "front_sync",
    "session-queue": "front_session_queue",
    "goyaad": "front_goyaad",
    "beanstalkd": "front_beanstalkd",
    "session-lock": "front_session_lock",
    "postgres": "front_postgres",
}
"""The setting with the address of each front, by the front's name."""
ROOM_KEYS_MAX = 16
REQUIRED = dataclasses.MISSING
COLUMN_TYPES = ("bigint", "integer", "text", "boolean", "json", "jsonb")

# Variables with this prefix that are not settings of a node: those of the command line, and those
# that `coterie lock` sets for its command.
OTHER_VARIABLES = frozenset(
    {"CA", "CERT", "CERT_KEY", "CONFIG", "ENDPOINTS", "TOKEN", "LOCK", "SESSION"}
    | {"ACCESS_TOKEN", "ACCESS_TOKEN_FILE"}
)


class ConfigError(Exception):
    """The settings are invalid. `problems` contains one sentence per error."""

    def __init__(self, problems: Iterable[str]):
        self.problems = tuple(problems)
        number = len(self.problems)
        head = "1 setting is wrong" if number == 1 else f"{number} settings are wrong"
        super().__init__("\n".join((f"{head}:", *(f"  {problem}" for problem in self.problems))))


class Address(NamedTuple):
    """A host and a port, written as `127.0.0.1:7101` or `[::1]:7101`."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach the address."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    @property
    def is_wildcard(self) -> bool:
        """Whether the address stands for all interfaces. Such an address can be used for listening,
        but not for connecting.
        """
        return self.host in ("0.0.0.0", "::")  # noqa: S104 - compared, not bound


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


class ValueType(NamedTuple):
    """The type of a setting: its parser, and its placeholder in help texts."""

    parse: Callable[[object], Any]
    shape: str


class Setting(NamedTuple):
    """The definition of one setting; see `setting`."""

    key: str
    parse: Callable[[object], Any]
    shape: str
    default: Any
    meaning: str
    is_secret: bool

    @property
    def flag(self) -> str | None:
        """The option of `coterie serve`. Secrets have none: all users can read a process's arguments."""
        return None if self.is_secret else "--" + self.key.replace("_", "-")

    @property
    def variable(self) -> str:
        """The environment variable."""
        return ENVIRONMENT_PREFIX + self.key.upper()


# Parsers: each accepts a string (flag, environment) or a TOML value, and raises ValueError with a
# message that ends with the solution.


def parse_name(raw: object) -> str:
    """Parse the name of a cluster or node: a letter or digit, then up to 62 letters, digits or
    `._-`.
    """
    if isinstance(raw, str) and re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", raw):
        return raw
    raise ValueError(
        "is not a valid name; use 1 to 63 letters, digits, dots, dashes or underscores"
    )


def parse_address(raw: object) -> Address:
    """Parse `host:port`, with brackets around an IPv6 host."""
    cure = "use host:port, e.g. 127.0.0.1:7101 or [::1]:7101"
    if not isinstance(raw, str):
        raise ValueError(f"is not a valid address; {cure}")
    host, colon, port = raw.strip().rpartition(":")
    if not colon:
        raise ValueError(f"has no port; {cure}")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"is an IPv6 address without brackets; {cure}")
    if not host or re.search(r"[\s/@\[\]]|^\.|\.\.|[^.]{64}", host):
        raise ValueError(f"has no valid host; {cure}")
    if not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65_535:
        raise ValueError(f"has no valid port (0 to 65535); {cure}")
    return Address(host, int(port))


def parse_hosts(raw: object) -> tuple[str, ...]:
    """Parse host names without ports, separated by commas, or a list of them."""
    parts = raw.split(",") if isinstance(raw, str) else raw
    if isinstance(parts, (list, tuple)) and all(isinstance(part, str) for part in parts):
        names = tuple(part.strip() for part in parts)
        if all(re.fullmatch(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*", name) for name in names):
            return names
    raise ValueError("is not a list of host names; use e.g. coterie.example.com, without a port")


def _pairs(raw: object, what: str, cure: str) -> list[tuple[str, object]]:
    """Parse `name=value,name=value`, a list of such items, or a TOML table."""
    pairs: list[tuple[str, object]] = []
    if isinstance(raw, Mapping):
        pairs.extend((str(name), value) for name, value in raw.items())
    else:
        texts = raw if isinstance(raw, (list, tuple)) else [raw]
        for text in texts:
            if not isinstance(text, str):
                raise ValueError(f"is not a list of {what}; {cure}")
            for part in filter(None, (part.strip() for part in text.split(","))):
                name, equals, value = part.partition("=")
                if not equals:
                    raise ValueError(f'has a part "{part}" without "="; {cure}')
                pairs.append((name.strip(), value.strip()))
    return pairs


def parse_issuers(raw: object) -> Mapping[str, str]:
    """Parse names and URLs of issuers of JWTs."""
    cure = "use name=URL, separated by commas, with any short name"
    issuers: dict[str, str] = {}
    for name, url in _pairs(raw, "issuers", cure):
        try:
            if parse_name(name) in issuers or url in issuers.values():
                raise ValueError("is named twice; name each issuer once")
            if not url or not isinstance(url, str):
                raise ValueError(f"has no URL; {cure}")
        except ValueError as error:
            raise ValueError(f'has an issuer "{name}" that {error}') from None
        issuers[name] = url
    return MappingProxyType(issuers)


def parse_peers(raw: object) -> Mapping[str, Address]:
    """Parse names and addresses of nodes."""
    pairs = _pairs(raw, "peers", "use node=host:port, separated by commas")
    peers: dict[str, Address] = {}
    for node, address in pairs:
        try:
            if parse_name(node) in peers:
                raise ValueError("is named twice; name each node once")
        except ValueError as error:
            raise ValueError(f'has a node "{node}" that {error}') from None
        try:
            peers[node] = parse_address(address)
            if peers[node].is_wildcard or peers[node].port == 0:
                raise ValueError(
                    "cannot be used for connecting; use the address at which other nodes reach it"
                )
        except ValueError as error:
            raise ValueError(f'has for {node} an address "{address}" that {error}') from None
    return MappingProxyType(peers)


def parse_proxies(raw: object) -> Mapping[str, Address]:
    """Parse addresses of peers, each with the address to connect to instead."""
    proxies: dict[str, Address] = {}
    for pair in _pairs(raw, "addresses", "use host:port=host:port, separated by commas"):
        try:
            address, proxy = map(parse_address, pair)
        except ValueError as error:
            raise ValueError(f'has in "{pair[0]}={pair[1]}" an address that {error}') from None
        proxies[str(address)] = proxy
    return MappingProxyType(proxies)


def parse_duration_ms(raw: object) -> int:
    """Parse a duration in milliseconds: an integer, or text with a unit such as `30s`."""
    text = raw.strip() if isinstance(raw, str) else str(raw)
    if isinstance(raw, str | int) and not isinstance(raw, bool):
        try:
            return ms_of(f"{text}ms" if text.isdecimal() else text)
        except ValueError:
            pass
    raise ValueError('is not a duration; use e.g. "30s", "250ms" or an integer of milliseconds')


def parse_bytes(raw: object) -> int:
    """Parse a size: an integer in bytes, or a number with `KiB`, `MiB`, `GiB`, `kB`, `MB` or `GB`."""
    cure = 'use e.g. "64MiB" or an integer of bytes'
    if isinstance(raw, int) and not isinstance(raw, bool):
        if raw < 0:
            raise ValueError(f"is negative; {cure}")
        return raw
    units = {"": 1, "b": 1, "kb": 10**3, "mb": 10**6, "gb": 10**9}
    units |= {"kib": 2**10, "mib": 2**20, "gib": 2**30}
    found = (
        re.fullmatch(r"([0-9_]{1,18})\s*([A-Za-z]*)", raw.strip()) if isinstance(raw, str) else None
    )
    if found is None or found[2].lower() not in units or not found[1].strip("_"):
        raise ValueError(f"is not a valid size; {cure}")
    return int(found[1].replace("_", "")) * units[found[2].lower()]


def parse_count(raw: object) -> int:
    """Parse an integer that is not negative."""
    if isinstance(raw, int) and not isinstance(raw, bool):
        value = raw
    elif isinstance(raw, str) and re.fullmatch(r"[0-9][0-9_]{0,17}", raw.strip()):
        value = int(raw.replace("_", ""))
    else:
        raise ValueError("is not a whole number; use digits, e.g. 4096")
    if value < 0:
        raise ValueError("is negative; use 0 or more")
    return value


def parse_columns(raw: object) -> str:
    """Parse columns as in `CREATE TYPE … AS (id bigint, data text)`; one of them must be `id`."""
    cure = f'use e.g. "id bigint, data text"; types are {", ".join(COLUMN_TYPES)}'
    if not isinstance(raw, str):
        raise ValueError(f"is not a list of columns; {cure}")
    columns = [" ".join(part.lower().split()).partition(" ") for part in raw.split(",")]
    for name, _, kind in columns:
        if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", name) or kind not in COLUMN_TYPES:
            raise ValueError(f'has an invalid column "{name} {kind}"; {cure}')
    names = [name for name, _, _ in columns]
    if "id" not in names or len(set(names)) < len(names):
        raise ValueError(f"must have a column id, and no name twice; {cure}")
    return ", ".join(f"{name} {kind}" for name, _, kind in columns)


def parse_switch(raw: object) -> bool:
    """Parse `on`, `off`, or a TOML boolean."""
    if isinstance(raw, bool):
        return raw
    if isinstance(raw, str) and raw.strip().lower() in {"on", "off"}:
        return raw.strip().lower() == "on"
    raise ValueError("is not a valid switch; use on or off")


def parse_path(raw: object) -> Path:
    """Parse a path; `~` is the home folder."""
    if not isinstance(raw, str) or not raw.strip() or "\0" in raw:
        raise ValueError("is not a valid path; give the name of a file or folder")
    try:
        return Path(raw).expanduser()
    except RuntimeError:
        raise ValueError("is in the home folder of an unknown user; use the full path") from None


def parse_keys(raw: object) -> tuple[str, ...]:
    """Parse keys separated by commas, or a list of keys. The first key signs."""
    cure = f"use texts of {SECRET_LENGTH_MIN} characters or more, from a random source"
    parts = raw.split(",") if isinstance(raw, str) else raw
    if not isinstance(parts, (list, tuple)) or not all(isinstance(part, str) for part in parts):
        raise ValueError(f"is not a list of keys; {cure}")
    keys = tuple(filter(None, (str(part).strip() for part in parts)))
    if not 0 < len(keys) <= ROOM_KEYS_MAX:
        raise ValueError(f"has {len(keys)} keys; use 1 to {ROOM_KEYS_MAX}")
    if len(set(keys)) < len(keys):
        raise ValueError("contains a key twice; remove one")
    for place, key in enumerate(keys, 1):
        if len(key) < SECRET_LENGTH_MIN:
            raise ValueError(f"has a key (number {place}) of {len(key)} characters; {cure}")
    return keys


def read_secrets(path: Path) -> tuple[str, ...]:
    """Read the secrets of a cluster from a file with one on each line.

    Raises:
        ValueError: the file cannot be used; the message ends with the solution.
    """
    try:
        lines = path.read_text(encoding="utf-8").splitlines()
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "not UTF-8 text"
        raise ValueError(
            f"cannot be read: {reason}; create one with: "
            f"(umask 077; head -c 32 /dev/urandom | base64 > {path})"
        ) from error
    return parse_keys(lines)


def parse_text(raw: object) -> str:
    """Parse any text that is not empty."""
    if not isinstance(raw, str) or not raw.strip():
        raise ValueError("is empty or not a text; use a text")
    return raw


def parse_port(raw: object) -> Address:
    """Parse a port and return its address on all interfaces, the default of many servers."""
    if isinstance(raw, str) and re.fullmatch(r"[0-9]{1,5}", raw.strip()) and int(raw) <= 65_535:
        return Address("0.0.0.0", int(raw))  # noqa: S104 - as the original does
    raise ValueError("is not a valid port; use a number up to 65535, e.g. 3000")


def parse_seconds_ms(raw: object) -> int:
    """Parse a whole number of seconds, and return milliseconds."""
    if isinstance(raw, str) and re.fullmatch(r"[0-9]{1,9}", raw.strip()):
        return int(raw) * 1000
    raise ValueError("is not a whole number of seconds; use digits, e.g. 30")


def parse_url(raw: object) -> str:
    """Parse a base URL; `host:port` means http."""
    cure = "use e.g. http://node1.example:7101"
    if not isinstance(raw, str):
        raise ValueError(f"is not a valid URL; {cure}")
    text = raw.strip().rstrip("/")
    scheme, separator, rest = text.partition("://")
    if not separator:
        scheme, rest = "http", text
    if scheme not in ("http", "https") or not rest or re.search(r"[\s/?#]", rest):
        raise ValueError(f"is not a URL of a host and port; {cure}")
    return f"{scheme}://{rest}"


def one_of(*words: str) -> Callable[[object], str]:
    """Return a parser that accepts only the given words."""

    def parse(raw: object) -> str:
        if isinstance(raw, str) and raw.lower() in words:
            return raw.lower()
        raise ValueError(f"is not known; use one of {', '.join(words)}")

    return parse


def between(
    parse: Callable[[object], int], least: int, most: int, unit: str = ""
) -> Callable[[object], int]:
    """Return a parser for a number from `least` to `most`."""

    def parse_limited(raw: object) -> int:
        value = parse(raw)
        if not least <= value <= most:
            raise ValueError(f"is out of range; use {least} to {most}{unit}")
        return value

    return parse_limited


def count(least: int, most: int) -> ValueType:
    """Return the type of a number within limits."""
    return ValueType(between(parse_count, least, most), "COUNT")


def duration_ms(least: int, most: int) -> ValueType:
    """Return the type of a duration within limits."""
    return ValueType(between(parse_duration_ms, least, most, " ms"), "TIME")


def size(least: int, most: int) -> ValueType:
    """Return the type of a number of bytes within limits."""
    return ValueType(between(parse_bytes, least, most, " bytes"), "SIZE")


ADDRESS = ValueType(parse_address, "HOST:PORT")
FILE = ValueType(parse_path, "FILE")
FOLDER = ValueType(parse_path, "DIR")
KEYS = ValueType(parse_keys, "KEY,…")
NAME = ValueType(parse_name, "NAME")
SWITCH = ValueType(parse_switch, "on|off")
TEXT = ValueType(parse_text, "TEXT")
URL = ValueType(parse_url, "URL")


def setting(kind: ValueType, default: object, meaning: str, *, is_secret: bool = False) -> Any:
    """Return a field of `Config` that is a setting.

    Args:
        default: REQUIRED if there is none.
        meaning: description for help texts.
        is_secret: the value is never shown, and has no flag.
    """
    entry = Setting("", kind.parse, kind.shape, default, meaning, is_secret)
    return field(repr=not is_secret, metadata={"setting": entry})


class FallbackSetting(NamedTuple):
    """A variable of another system that is used if a setting is not given."""

    variable: str
    parse: Callable[[object], Any]


SESSION_QUEUE: Mapping[str, FallbackSetting] = {
    "front_session_queue": FallbackSetting("PORT", parse_port),
    "front_session_queue_size": FallbackSetting("WINDOW_SIZE", between(parse_count, 1, 10**9)),
    "front_session_queue_interval_ms": FallbackSetting("WINDOW_INTERVAL", parse_seconds_ms),
    "front_session_queue_active": FallbackSetting(
        "ACTIVE_WINDOW_COUNT", between(parse_count, 1, 10**9)
    ),
    "front_session_queue_secret": FallbackSetting("JWT_SECRET", parse_text),
}
"""The variables of session-queue. They apply if its front is enabled. Its own port also enables it,
together with the three numbers without which session-queue does not start."""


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
    # By default, all nodes derive the same key from the secret.
    room_keys: tuple[str, ...] = setting(
        KEYS,
        (),
        "keys for waiting-room passes: the first one signs, all are accepted",
        is_secret=True,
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
        "session-queue: its JWT_SECRET; default: derived from the cluster's secret",
        is_secret=True,
    )
    front_goyaad: Address | None = setting(ADDRESS, None, "address for clients of goyaad (net/rpc)")
    front_beanstalkd: Address | None = setting(ADDRESS, None, "address for clients of beanstalkd")
    front_beanstalkd_job_bytes_max: int = setting(
        size(0, 2**20), 65_535, "beanstalkd: maximum size of a job body (its -z)"
    )
    front_session_lock: Address | None = setting(
        ADDRESS, None, "address for go-session-lock's functions over HTTP"
    )
    front_postgres: Address | None = setting(
        ADDRESS, None, "address for the same functions for PostgreSQL drivers"
    )
    front_postgres_columns: str = setting(
        ValueType(parse_columns, "NAME TYPE,…"),
        "id bigint, data text",
        "columns of the tasks returned by get_work (session_task)",
    )
    heartbeat_ms: int = setting(
        duration_ms(10, 10_000), 100, "interval between the leader's heartbeats"
    )
    election_min_ms: int = setting(
        duration_ms(50, 60_000),
        400,
        "minimum time without a heartbeat before a node starts an election",
    )
    election_max_ms: int = setting(
        duration_ms(50, 60_000),
        900,
        "maximum of that time; a leader without a majority steps down after it",
    )
    snapshot_entries: int = setting(
        count(10, 10**9), 100_000, "number of log entries between snapshots"
    )
    snapshot_bytes: int = setting(
        size(4_096, 2**40), 64 * 2**20, "size of the log between snapshots"
    )
    segment_bytes: int = setting(size(4_096, 2**32), 64 * 2**20, "size of one log file")
    request_timeout_ms: int = setting(
        duration_ms(100, 600_000), 10_000, "time limit for a request, not counting its wait"
    )
    requests_max: int = setting(
        count(1, 10**6),
        4_096,
        "maximum number of requests in progress on this node; others get 503",
    )
    memory_max: int = setting(
        size(0, 2**50),
        0,
        "memory of the process; above 80 % on any voter, new data is refused; 0: half of the memory of "
        "the container or machine, because writing a snapshot may need as much again",
    )
    drain_timeout_ms: int = setting(
        duration_ms(0, 600_000),
        5_000,
        "time limit for completing requests and transferring leadership at shutdown",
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
    def has_tls(self) -> bool:
        """Whether peers authenticate with certificates, in addition to the secret."""
        return self.tls_cert is not None

    @property
    def has_https(self) -> bool:
        """Whether the HTTP API uses TLS."""
        return self.http_tls_cert is not None

    def rows(self) -> list[Row]:
        """Return all settings in their defined order."""
        return [Row(entry.key, self._shown(entry), self.origins[entry.key]) for entry in SETTINGS]

    def to_json(self) -> str:
        """Return all settings and their sources as a JSON object."""
        shown = {
            entry.key: {"value": self._plain(entry), "origin": str(self.origins[entry.key])}
            for entry in SETTINGS
        }
        return json.dumps(shown, indent=2)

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
            return ",".join(value)
        return "" if value is None else str(value)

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


def load(
    flags: Mapping[str, object],
    environ: Mapping[str, str],
    *,
    file: Path | None = None,
) -> Config:
    """Load the settings of a node.

    Args:
        flags: by key; None or an empty tuple if a flag was not given.
        environ: environment of the process; an empty variable counts as not set.
        file: TOML file from a flag; otherwise `COTERIE_CONFIG` may name one.

    Raises:
        ConfigError: lists all errors.
    """
    problems: list[str] = []
    warnings: list[str] = []
    if file is None and environ.get(ENVIRONMENT_PREFIX + "CONFIG"):
        file = Path(environ[ENVIRONMENT_PREFIX + "CONFIG"])
    table = {} if file is None else _read_table(file, problems)
    problems.extend(
        f"{key} (file {file}) is an unknown setting{_did_you_mean(key)}"
        for key in sorted(table.keys() - DEFAULTS.keys() - {"bootstrap"})
    )
    if "bootstrap" in table or flags.get("bootstrap") or environ.get("COTERIE_BOOTSTRAP"):
        warnings.append("bootstrap: ignored; remove it, and found a new cluster with coterie init")
    warnings.extend(_misspelt(environ))
    warnings.extend(_exposed(table, file))

    values = dict(DEFAULTS)
    origins = dict.fromkeys(DEFAULTS, SettingSource("default"))
    given = {entry.key: _given(entry, flags, environ, table, file) for entry in SETTINGS}
    fallbacks = _fallbacks(environ, is_on=given["front_session_queue"] is not None)
    for entry in SETTINGS:
        key, parse = entry.key, entry.parse
        if (found := given[key]) is not None:
            raw, origin = found
        elif key in fallbacks:
            variable, parse = fallbacks[key]
            raw, origin = environ[variable], SettingSource("environment", variable)
        else:
            if entry.default is REQUIRED:
                problems.append(_missing(entry))
            continue
        origins[key] = origin
        try:
            values[key] = parse(raw)
        except ValueError as error:
            shown = "its value" if entry.is_secret else _quoted(raw)
            problems.append(f"{key}: {shown} ({origin}) {error}")
        # A relative path in a file is relative to the folder of that file.
        if isinstance(values[key], Path) and origin.kind == "file" and file is not None:
            values[key] = file.parent / values[key]

    if not problems:
        _settle(values, origins, problems, warnings)
    if problems:
        raise ConfigError(problems)
    return Config(**values, warnings=tuple(warnings), origins=MappingProxyType(origins))


def _settle(
    values: dict[str, Any],
    origins: dict[str, SettingSource],
    problems: list[str],
    warnings: list[str],
) -> None:
    """Check settings that depend on each other, and derive missing ones."""
    peers = {node: at for node, at in values["peers"].items() if node != values["node"]}
    if values["advertise_listen"] is None:
        listen: Address = values["listen"]
        host = socket.gethostname() if listen.is_wildcard else listen.host
        here = values["peers"].get(values["node"], Address(host, listen.port))
        values["advertise_listen"] = here
        origins["advertise_listen"] = SettingSource("derived", "from peers or listen")
    values["peers"] = MappingProxyType(peers)
    _settle_secret(values, origins, problems, warnings)
    _check_access(values, origins, problems)
    has_https = _settle_tls(values, origins, problems)

    if values["front_session_queue"] is not None and values["front_session_queue_active"] == 1:
        warnings.append(
            "front_session_queue_active: with 1, visitors that join late in a batch can lose "
            "their access at the next step; use 2 or more"
        )

    heartbeat_ms = values["heartbeat_ms"]
    least_ms, most_ms = values["election_min_ms"], values["election_max_ms"]
    if least_ms < 3 * heartbeat_ms:
        problems.append(
            f"election_min_ms: {least_ms} ({origins['election_min_ms']}) is less than three "
            f"heartbeats of {heartbeat_ms} ms, so one late heartbeat would cause an "
            "election; raise it or lower heartbeat_ms"
        )
    if most_ms < least_ms * 3 // 2:
        problems.append(
            f"election_max_ms: {most_ms} ({origins['election_max_ms']}) is too close to "
            f"election_min_ms {least_ms}, so elections would often fail; use at least "
            f"{least_ms * 3 // 2}"
        )

    if not values["advertise_http"]:
        http: Address = values["http"]
        host = socket.gethostname() if http.is_wildcard else http.host
        scheme = "https" if has_https else "http"
        values["advertise_http"] = f"{scheme}://{Address(host, http.port)}"
        origins["advertise_http"] = SettingSource("derived", "from http")
        if http.is_wildcard:
            warnings.append(
                f"advertise_http: http listens on all interfaces, so clients are told to use "
                f"{values['advertise_http']}; set advertise_http if they cannot "
                "reach this address"
            )
    elif has_https:
        values["advertise_http"] = values["advertise_http"].replace("http://", "https://")


def _settle_tls(
    values: Mapping[str, Any], origins: Mapping[str, SettingSource], problems: list[str]
) -> bool:
    """Check the files for TLS; return whether the HTTP API uses it."""
    given = {key for key, value in values.items() if "tls_" in key and value is not None}
    if (peers := given & {"tls_cert", "tls_key", "tls_ca"}) and len(peers) < 3:
        problems.append(
            f"{', '.join(sorted(peers))}: TLS between peers needs tls_cert, tls_key and tls_ca; "
            "give all three or none"
        )
    if (api := given - peers) and not api >= {"http_tls_cert", "http_tls_key"}:
        problems.append(
            f"{', '.join(sorted(api))}: TLS for clients needs http_tls_cert and http_tls_key; "
            "give both"
        )
    problems.extend(
        f"{key}: {_quoted(values[key])} ({origins[key]}) is not a file; correct the path"
        for key in sorted(given)
        if not values[key].is_file()
    )
    return bool(api)


def _check_access(
    values: Mapping[str, Any], origins: Mapping[str, SettingSource], problems: list[str]
) -> None:
    """Check that other machines cannot do everything, unless this is intended."""
    if bool(values["jwt_issuers"]) != (values["jwt_keys"] is not None):
        problems.append("jwt_issuers: needs jwt_keys, and the reverse; give both or none")
    if not values["access"]:
        is_protected = values["insecure"] or values["http_tls_client_ca"] is not None
        if not values["http"].is_loopback and not is_protected:
            problems.append(
                f"http: every machine that can reach {values['http']} could do everything; set access to on "
                "(tokens are then required: see coterie tokens root --help), or insecure to on if only trusted "
                "machines can reach it"
            )
        return
    if origins["secret"].kind == "derived":
        problems.append(
            "access: needs a secret, from which the root token is derived; set secret_file (or COTERIE_SECRET)"
        )
    fronts = [name for name, key in FRONTS.items() if values[key] is not None]
    if set(fronts) - {"postgres"} and not values["front_role"]:
        problems.append(
            f"front_role: not set, but the clients of {fronts[0]} have no tokens; set the role whose rights "
            "they have"
        )


def _settle_secret(
    values: dict[str, Any],
    origins: dict[str, SettingSource],
    problems: list[str],
    warnings: list[str],
) -> None:
    """Set the secret in `values` from the secret itself or from its file, whichever source has
    priority.
    """
    ranks = ("flag", "environment", "file")
    keys: tuple[str, ...] = values["secret"]
    path: Path | None = values["secret_file"]
    if keys and path is not None:
        here, there = origins["secret"], origins["secret_file"]
        if here.kind == there.kind:
            problems.append(f"secret ({here}) and secret_file ({there}): use only one of them")
            return
        if ranks.index(here.kind) < ranks.index(there.kind):
            path = None
    if path is not None:
        origin = origins["secret_file"]
        try:
            keys = read_secrets(path)
            if path.stat().st_mode & 0o044:
                warnings.append(
                    f'secret_file: other users can read "{path}"; run chmod 600 if this is '
                    "not intended"
                )
        except ValueError as error:
            problems.append(f"secret_file: {_quoted(path)} ({origin}) {error}")
            return
        origins["secret"] = SettingSource("file", str(path))
    if not keys:
        peers = values["peers"]
        if remote := [at for at in (values["listen"], *peers.values()) if not at.is_loopback]:
            problems.append(
                f"secret: not set, but other machines can reach {remote[0]}; "
                "set secret_file (or COTERIE_SECRET) to the same secret on all nodes"
            )
            return
        # This is not a secret, so it is only used on the loopback interface. It keeps the nodes of
        # two clusters on one machine apart.
        keys = (f"loopback-only of {values['cluster']}",)
        origins["secret"] = SettingSource("derived", "loopback only")
        if peers:
            warnings.append(
                "secret: not set; any user of this machine can join as a peer. Set "
                "secret_file to prevent this"
            )
    values["secret"] = keys


def _given(
    entry: Setting,
    flags: Mapping[str, object],
    environ: Mapping[str, str],
    table: Mapping[str, object],
    file: Path | None,
) -> tuple[object, SettingSource] | None:
    """Return the raw value and its source from the source with the highest priority."""
    flag = flags.get(entry.key)
    if entry.flag is not None and flag is not None and flag != ():
        return flag, SettingSource("flag", entry.flag)
    if environ.get(entry.variable):
        return environ[entry.variable], SettingSource("environment", entry.variable)
    if entry.key in table:
        return table[entry.key], SettingSource("file", str(file))
    return None


def _fallbacks(environ: Mapping[str, str], *, is_on: bool) -> dict[str, FallbackSetting]:
    """Return the variables of session-queue that apply, by setting."""
    found = {key: each for key, each in SESSION_QUEUE.items() if environ.get(each.variable)}
    # PORT alone is not sufficient, because many platforms set it.
    needed = (key for key in SESSION_QUEUE if key != "front_session_queue_secret")
    return found if is_on or all(key in found for key in needed) else {}


def _read_table(file: Path, problems: list[str]) -> dict[str, object]:
    """Return the TOML file as a table; if it cannot be read, note a problem and return an empty
    table.
    """
    try:
        return tomllib.loads(file.read_text(encoding="utf-8"))
    except OSError as error:
        problems.append(f'config: "{file}" cannot be read: {error.strerror}; correct the path')
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        problems.append(f'config: "{file}" is not valid TOML: {error}; correct that line')
    return {}


def _exposed(table: Mapping[str, object], file: Path | None) -> list[str]:
    """Return warnings about secrets in a file that other users can read."""
    hidden = sorted(entry.key for entry in SETTINGS if entry.is_secret and entry.key in table)
    if not hidden or file is None or not file.stat().st_mode & 0o044:
        return []
    keys = ", ".join(hidden)
    return [f'{keys}: other users can read "{file}"; run chmod 600 if this is not intended']


def _misspelt(environ: Mapping[str, str]) -> list[str]:
    """Return warnings about unknown variables that resemble settings.

    Only similar names are reported, because Kubernetes sets variables such as COTERIE_SERVICE_HOST
    in every pod.
    """
    found = []
    for variable in sorted(environ):
        key = variable.removeprefix(ENVIRONMENT_PREFIX).lower()
        if key == variable.lower() or key in DEFAULTS or key.upper() in OTHER_VARIABLES:
            continue
        if cure := _did_you_mean(key, ENVIRONMENT_PREFIX):
            found.append(f"{variable} is an unknown setting and was ignored{cure}")
    return found


def _did_you_mean(key: str, prefix: str = "") -> str:
    near = difflib.get_close_matches(key, DEFAULTS, n=1, cutoff=0.7)
    if not near:
        return ""
    word = prefix + (near[0].upper() if prefix else near[0])
    return f"; did you mean {word}?"


def _missing(entry: Setting) -> str:
    flag = f"{entry.flag} {entry.shape}, " if entry.flag else ""
    return (
        f'{entry.key}: missing ({entry.meaning}); set {flag}{entry.variable} or {entry.key} = "…"'
    )


def reason_of(error: OSError) -> str:
    """Return the system's message for an error, without the details that libraries add to it."""
    # Errors of name resolution have negative numbers.
    if error.errno and error.errno > 0:
        return os.strerror(error.errno).lower()
    return error.strerror or str(error)


def _quoted(raw: object) -> str:
    if isinstance(raw, tuple):
        raw = ",".join(map(str, raw))
    text = str(raw) if isinstance(raw, (str, Path)) else repr(raw)
    return f'"{text}"' if len(text) <= 80 else f'"{text[:77]}…"'
