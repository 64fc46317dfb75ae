"""The types of settings, and their parsers."""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from coterie.api.access import CERTIFICATES, FRONTS
from coterie.api.schema.durations import ms_of
from coterie.text import read_text

SECRET_LENGTH_MIN = 16
KEYS_MAX = 16
COLUMN_TYPES = ("bigint", "integer", "text", "boolean", "json", "jsonb")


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


class ValueType(NamedTuple):
    """The type of a setting: its parser, and its placeholder in help texts."""

    parse: Callable[[object], Any]
    shape: str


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
    hint = "use host:port, e.g. 127.0.0.1:7101 or [::1]:7101"
    if not isinstance(raw, str):
        raise ValueError(f"is not a valid address; {hint}")
    host, colon, port = raw.strip().rpartition(":")
    if not colon:
        raise ValueError(f"has no port; {hint}")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"is an IPv6 address without brackets; {hint}")
    if not host or re.search(r"[\s/@\[\]]|^\.|\.\.|[^.]{64}", host):
        raise ValueError(f"has no valid host; {hint}")
    if not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65_535:
        raise ValueError(f"has no valid port (0 to 65535); {hint}")
    return Address(host, int(port))


def parse_hosts(raw: object) -> tuple[str, ...]:
    """Parse host names without ports, separated by commas, or a list of them."""
    parts = raw.split(",") if isinstance(raw, str) else raw
    if isinstance(parts, (list, tuple)) and all(isinstance(part, str) for part in parts):
        names = tuple(part.strip() for part in parts)
        if all(re.fullmatch(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*", name) for name in names):
            return names
    raise ValueError("is not a list of host names; use e.g. coterie.example.com, without a port")


def parse_networks(raw: object) -> tuple[ipaddress.IPv4Network | ipaddress.IPv6Network, ...]:
    """Parse IP addresses and networks, separated by commas, or a list of them."""
    parts = raw.split(",") if isinstance(raw, str) else raw
    if isinstance(parts, (list, tuple)):
        with contextlib.suppress(ValueError):
            return tuple(ipaddress.ip_network(str(part).strip()) for part in parts)
    raise ValueError("is not a list of IP addresses or networks; use e.g. 10.0.0.7,10.1.0.0/16")


def _pairs(raw: object, what: str, hint: str) -> list[tuple[str, object]]:
    """Parse `name=value,name=value`, a list of such items, or a TOML table."""
    pairs: list[tuple[str, object]] = []
    if isinstance(raw, Mapping):
        pairs.extend((str(name), value) for name, value in raw.items())
    else:
        texts = raw if isinstance(raw, (list, tuple)) else [raw]
        for text in texts:
            if not isinstance(text, str):
                raise ValueError(f"is not a list of {what}; {hint}")
            for part in filter(None, (part.strip() for part in text.split(","))):
                name, equals, value = part.partition("=")
                if not equals:
                    raise ValueError(f'has a part "{part}" without "="; {hint}')
                pairs.append((name.strip(), value.strip()))
    return pairs


def parse_issuers(raw: object) -> Mapping[str, str]:
    """Parse names and URLs of issuers of JWTs."""
    hint = "use name=URL, separated by commas, with any short name"
    issuers: dict[str, str] = {}
    for name, url in _pairs(raw, "issuers", hint):
        try:
            if parse_name(name) in issuers or url in issuers.values():
                raise ValueError("is named twice; name each issuer once")
            if name in {CERTIFICATES, FRONTS}:
                raise ValueError("has the name for client certificates or fronts; use another name")
            if not url or not isinstance(url, str):
                raise ValueError(f"has no URL; {hint}")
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
            problem = f'has for {node} an address "{address}" that {error}'
            if isinstance(raw, Mapping) and ":" not in str(address):
                problem += f"; if {node} is a setting, move it above [peers]"
            raise ValueError(problem) from None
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
    hint = 'use e.g. "64MiB" or an integer of bytes'
    if isinstance(raw, int) and not isinstance(raw, bool):
        if raw < 0:
            raise ValueError(f"is negative; {hint}")
        return raw
    units = {"": 1, "b": 1, "kb": 10**3, "mb": 10**6, "gb": 10**9}
    units |= {"kib": 2**10, "mib": 2**20, "gib": 2**30}
    found = (
        re.fullmatch(r"([0-9_]{1,18})\s*([A-Za-z]*)", raw.strip()) if isinstance(raw, str) else None
    )
    if found is None or found[2].lower() not in units or not found[1].strip("_"):
        raise ValueError(f"is not a valid size; {hint}")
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
    hint = f'use e.g. "id bigint, data text"; types are {", ".join(COLUMN_TYPES)}'
    if not isinstance(raw, str):
        raise ValueError(f"is not a list of columns; {hint}")
    columns = [" ".join(part.lower().split()).partition(" ") for part in raw.split(",")]
    for name, _, kind in columns:
        if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", name) or kind not in COLUMN_TYPES:
            raise ValueError(f'has an invalid column "{name} {kind}"; {hint}')
    names = [name for name, _, _ in columns]
    if "id" not in names or len(set(names)) < len(names):
        raise ValueError(f"must have a column id, and no name twice; {hint}")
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
    hint = f"use texts of {SECRET_LENGTH_MIN} characters or more, from a random source"
    parts = raw.split(",") if isinstance(raw, str) else raw
    if not isinstance(parts, (list, tuple)) or not all(isinstance(part, str) for part in parts):
        raise ValueError(f"is not a list of keys; {hint}")
    keys = tuple(filter(None, (str(part).strip() for part in parts)))
    if not 0 < len(keys) <= KEYS_MAX:
        raise ValueError(f"has {len(keys)} keys; use 1 to {KEYS_MAX}")
    if len(set(keys)) < len(keys):
        raise ValueError("contains a key twice; remove one")
    for number, key in enumerate(keys, 1):
        if len(key) < SECRET_LENGTH_MIN:
            raise ValueError(f"has a key (number {number}) of {len(key)} characters; {hint}")
        # Python decodes invalid bytes in the environment to surrogates.
        if re.search("[\\ud800-\\udfff]", key):
            raise ValueError(f"has a key (number {number}) that is not UTF-8 text; {hint}")
    return keys


def read_secrets(path: Path) -> tuple[str, ...]:
    """Read the secrets of a cluster from a file with one on each line.

    Raises:
        ValueError: the file cannot be used; the message ends with the solution.
    """
    try:
        lines = read_text(path).splitlines()
    except OSError as error:
        raise ValueError(
            f"cannot be read: {error.strerror}; create one with: "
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
    hint = "use e.g. http://node1.example:7101"
    if not isinstance(raw, str):
        raise ValueError(f"is not a valid URL; {hint}")
    text = raw.strip().rstrip("/")
    scheme, separator, rest = text.partition("://")
    if not separator:
        scheme, rest = "http", text
    if scheme not in ("http", "https") or not rest or re.search(r"[\s/?#]", rest):
        raise ValueError(f"is not a URL of a host and port; {hint}")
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


def reason_of(error: OSError) -> str:
    """Return the system's message for an error, without the details that libraries add to it."""
    # Errors of name resolution have negative numbers.
    if error.errno and error.errno > 0:
        return os.strerror(error.errno).lower()
    return error.strerror or str(error)
