"""`coterie certs`: a private certificate authority, and certificates for nodes and clients.

It runs the program openssl, so the package needs no library for this.
"""

from __future__ import annotations

import ipaddress
import re
import secrets
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from coterie.cli.support import exits
from coterie.cli.support.options import F, echo_err, exit_with, setting, stacked
from coterie.cli.support.strict import StrictGroup

EPILOG = """
\b
Examples:
  coterie certs ca
  coterie certs node n1 --host 10.0.0.1 --host n1.example
  coterie certs client alice

Each certificate NAME.pem has its key in NAME.key. Keep ca.key away from the nodes: whoever has it can make
certificates. To renew a certificate, run the same command again, and copy the files to the node; it loads them
while it runs.

Exit codes: 0 success, 1 openssl failed, 2 invalid arguments.
"""

# A configuration file of OpenSSL.
SETTINGS = """
[req]
distinguished_name = subject
[subject]
[ca]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[client]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = clientAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
[node]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth, clientAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
subjectAltName = """


class Subject(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.5 on
    """The name of a node or client."""

    name = "name"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Check the name; it is also that of the files."""
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", value) or value == "ca":
            self.fail(f'"{value}" is not a valid name; use letters, digits, dots and dashes')
        return str(value)


class Host(click.ParamType):  # type: ignore[type-arg]
    """A host name or IP address; the value is a subject alternative name of OpenSSL."""

    name = "host"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Parse `10.0.0.1`, `n1.example` or `*.example`."""
        try:
            return f"IP:{ipaddress.ip_address(value)}"
        except ValueError:
            if not re.fullmatch(r"(\*\.)?[A-Za-z0-9][A-Za-z0-9.-]*", value):
                self.fail(
                    f'"{value}" is not a host; use a host name or an IP address, without port'
                )
            return f"DNS:{value}"


def _options(days: int) -> Callable[[F], F]:
    return stacked(
        setting("--dir folder", click.Path(path_type=Path), "certs", "Folder of the files."),
        setting("--days", click.IntRange(1, 36_500), days, "Validity."),
    )


@click.group("certs", cls=StrictGroup, epilog=EPILOG)
def command() -> None:
    """Make certificates for TLS, if you have no certificate authority."""


@command.command("ca")
@_options(3650)
def ca(folder: Path, days: int) -> None:
    """Make the certificate authority, or renew it with the same key."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    _make("ca", "ca", folder, days)


@command.command("node")
@click.argument("name", type=Subject())
@click.option(
    "--host",
    "hosts",
    type=Host(),
    multiple=True,
    help="Name or address at which clients reach the node; repeat it for each.",
)
@_options(365)
def node(name: str, hosts: tuple[str, ...], folder: Path, days: int) -> None:
    """Make the certificate of a node, for other nodes and for clients.

    It is also valid for localhost, 127.0.0.1 and ::1. A renewed certificate keeps its earlier hosts; to remove
    one, delete NAME.pem first.
    """
    names = (f"DNS:{name}", "DNS:localhost", "IP:127.0.0.1", "IP:::1", *hosts)
    earlier = [host for host in _hosts_of(folder / f"{name}.pem") if host not in names]
    _make("node", name, folder, days, ",".join(dict.fromkeys((*names, *earlier))))
    if earlier:
        echo_err(
            f"it keeps its earlier hosts: {', '.join(each.partition(':')[2] for each in earlier)}"
        )


@command.command("client")
@click.argument("name", type=Subject())
@_options(365)
def client(name: str, folder: Path, days: int) -> None:
    """Make the certificate of a client, for nodes that require one."""
    _make("client", name, folder, days)


def _hosts_of(cert: Path) -> list[str]:
    """Return the hosts of a certificate in the form of `Host`; none if the file does not exist."""
    text = _openssl("x509", "-in", cert, "-noout", "-text") if cert.exists() else ""
    return [
        f"DNS:{host}" if kind == "DNS" else f"IP:{ipaddress.ip_address(host)}"
        for kind, host in re.findall(r"\b(DNS|IP Address):([^,\s]+)", text)
    ]


def _make(kind: str, name: str, folder: Path, days: int, hosts: str = "") -> None:
    authority, authority_key = folder / "ca.pem", folder / "ca.key"
    if kind != "ca" and not authority_key.exists():
        exit_with(
            exits.USAGE, f'no authority in "{folder}"; run coterie certs ca first, or use --dir'
        )
    # The new files replace the old ones in one step each, because a node may be reading them.
    with tempfile.TemporaryDirectory(dir=folder) as made:
        settings, request, key, cert = (
            Path(made, file) for file in ("settings", "request", f"{name}.key", f"{name}.pem")
        )
        settings.write_text(SETTINGS + hosts, encoding="ascii")
        if kind == "ca" and authority_key.exists():
            key.write_bytes(authority_key.read_bytes())
        else:
            curve = ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")
            _openssl("genpkey", *curve, "-out", key)
        subject = ("-subj", f"/CN={'Coterie CA' if kind == 'ca' else name}", "-config", settings)
        if kind == "ca":
            validity = ("-x509", "-days", days, "-extensions", "ca")
            _openssl("req", "-new", "-key", key, *subject, *validity, "-out", cert)
        else:
            _openssl("req", "-new", "-key", key, *subject, "-out", request)
            signer = ("-CA", authority, "-CAkey", authority_key)
            serial = ("-set_serial", secrets.randbits(126) + 1)
            extensions = ("-extfile", settings, "-extensions", kind, "-days", days)
            _openssl("x509", "-req", "-in", request, *signer, *serial, *extensions, "-out", cert)
        for file, mode in ((key, 0o600), (cert, 0o644)):
            file.chmod(mode)
            file.replace(folder / file.name)
            click.echo(folder / file.name)


def _openssl(*words: object) -> str:
    try:
        return subprocess.run(  # noqa: S603 - the arguments are checked
            ["openssl", *map(str, words)],  # noqa: S607 - as installed
            check=True,
            capture_output=True,
            text=True,
        ).stdout
    except FileNotFoundError:
        exit_with(exits.REFUSED, "the program openssl is missing; install the package openssl")
    except subprocess.CalledProcessError as error:
        exit_with(exits.REFUSED, f"openssl {words[0]} failed: {error.stderr.strip()}")
