"""Read the settings from their sources, and check them together.

The sources are read once, at startup, in the order flag, environment, file, default. An invalid
value prevents the start. The message lists all invalid values with their sources and solutions.
"""

from __future__ import annotations

import difflib
import reprlib
import socket
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from coterie.config.settings import (
    DEFAULTS,
    ENVIRONMENT_PREFIX,
    FRONTS,
    FRONTS_WITHOUT_ROLE,
    REQUIRED,
    SETTINGS,
    Config,
    ConfigError,
    Setting,
    SettingSource,
)
from coterie.config.values import (
    Address,
    between,
    parse_count,
    parse_port,
    parse_seconds_ms,
    parse_text,
    read_secrets,
)
from coterie.text import read_text

# Variables with this prefix that are not settings of a node: those of the command line, and those
# that `coterie lock` sets for its command.
OTHER_VARIABLES = frozenset(
    {"CA", "CERT", "CERT_KEY", "CONFIG", "ENDPOINTS", "FENCING_TOKEN", "LOCK", "SESSION"}
    | {"ACCESS_TOKEN", "ACCESS_TOKEN_FILE"}
)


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


def load(
    flags: Mapping[str, object],
    environ: Mapping[str, str],
    *,
    file: Path | None = None,
) -> Config:
    """Load the settings of a node.

    Args:
        flags: the values of the command line, by key; None or an empty tuple if a flag was not given.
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
        f"{key} (file {file}) is an unknown setting{_hint_for(key)}"
        for key in sorted(table.keys() - DEFAULTS.keys())
    )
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
        problems.extend(
            f"{key}: every machine that can reach {values[key]} could do everything there; set access to on "
            "(tokens are then required: see coterie tokens root --help), or insecure to on if only trusted "
            "machines can reach it"
            for key in _unprotected(values)
        )
        return
    if origins["secret"].kind == "derived":
        problems.append(
            "access: needs a secret, from which the root token is derived; set secret_file (or COTERIE_SECRET)"
        )
    fronts = [name for name, key in FRONTS.items() if values[key] is not None]
    fronts = [name for name in fronts if name not in FRONTS_WITHOUT_ROLE]
    if fronts and not values["front_role"]:
        problems.append(
            f"front_role: not set, but the clients of {fronts[0]} have no tokens; set the role whose rights "
            "they have"
        )


def _unprotected(values: Mapping[str, Any]) -> list[str]:
    """Return the settings of the ports at which other machines need no certificate.

    The gate does not count, because it serves only the rooms that are marked for it.
    """
    if values["insecure"]:
        return []
    keys = ["http", *(key for name, key in FRONTS.items() if name != "gate")]
    if values["http_tls_client_ca"] is not None:
        keys = [] if values["front_tls"] else keys[1:]
    return [key for key in keys if values[key] is not None and not values[key].is_loopback]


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
        return tomllib.loads(read_text(file))
    except OSError as error:
        problems.append(f'config: "{file}" cannot be read: {error.strerror}; correct the path')
    except tomllib.TOMLDecodeError as error:
        problems.append(f'config: "{file}" is not valid TOML: {error}; correct that line')
    except ValueError as error:
        problems.append(f'config: "{file}" {error}')
    except RecursionError:
        problems.append(
            f'config: "{file}" is nested too deeply; check that it is a file of settings'
        )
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
        if hint := _hint_for(key, ENVIRONMENT_PREFIX):
            found.append(f"{variable} is an unknown setting and was ignored{hint}")
    return found


def _hint_for(key: str, prefix: str = "") -> str:
    """Return the end of the message about an unknown setting; empty if no setting is similar."""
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


def _quoted(raw: object) -> str:
    if isinstance(raw, tuple):
        raw = ",".join(map(str, raw))
    # `repr` would fail for a table with thousands of levels.
    text = str(raw) if isinstance(raw, (str, Path)) else reprlib.repr(raw)
    return f'"{text}"' if len(text) <= 80 else f'"{text[:77]}…"'
