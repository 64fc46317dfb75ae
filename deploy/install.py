#!/usr/bin/env python3
"""Install or upgrade Coterie on this machine, and set up a node or its backups with systemd.

Run it as root. If the program is missing, each form first installs that of this checkout.

  deploy/install.py                install the program, or change it to the version of this checkout
  deploy/install.py node n1        a node for the programs of this machine
  deploy/install.py node n2 --certs ~/certs n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
                                   a node for other machines, with TLS and access control
  deploy/install.py backups        hourly backups of the node on this machine
  deploy/install.py backups --certs /etc/coterie-admin 10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101
                                   hourly backups of a cluster with TLS and access control

You can run it again at any time. It never replaces a key, the settings or a unit, never restarts a
node, and never touches the data. If it fails, the earlier version stays in use.
The manual is docs/pages/systemd.md.
"""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import importlib.util
import ipaddress
import os
import pwd
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[1]
DEPLOY = CHECKOUT / "deploy"

# Each version has its own folder, and PROGRAM is a link to one of them. A running node imports some
# modules late, so an upgrade must not change the folder from which that node was started.
VERSIONS = Path("/opt/coterie-versions")
PROGRAM = Path("/opt/coterie")
COMMAND = Path("/usr/local/bin/coterie")
SETTINGS = Path("/etc/coterie/coterie.toml")
UNITS = Path("/etc/systemd/system")
NODE_UNIT = "coterie.service"
BACKUP_UNITS = ("coterie-backup.service", "coterie-backup.timer")

USER, BACKUP_USER = "coterie", "coterie-backup"
LOOPBACK = "127.0.0.1"
HTTP_PORT, PEER_PORT = 7101, 7201
START_S_MAX = 60

LOCAL_SETTINGS = """\
# A node for the programs of this machine. Every local user can use it, without a token.
cluster = "{cluster}"
node = "{name}"
data = "/var/lib/coterie"
http = "127.0.0.1:7101"
listen = "127.0.0.1:7201"
"""

BACKUP_ACCESS = """\
# The cluster that coterie-backup.service saves. The token needs the right "admin backups".
[Service]
Environment=COTERIE_ENDPOINTS={endpoints}
LoadCredential=token:{certs}/backup-token
Environment=COTERIE_ACCESS_TOKEN_FILE=%d/token
LoadCredential=ca.pem:{certs}/ca.pem
Environment=COTERIE_CA=%d/ca.pem
"""


class Failed(Exception):
    """The script cannot continue. The message says why, and what to do."""


# --- the node ---------------------------------------------------------------------------------


class Node:
    """The node of this machine.

    Args:
        certs: the folder with its keys; None for a node on the loopback interface.
        peers: the name and the host of each node of the cluster, including this one.
    Raises:
        Failed: the arguments do not fit each other.
    """

    def __init__(
        self, name: str, cluster: str, certs: Path | None, peers: list[tuple[str, str]]
    ) -> None:
        self.name, self.cluster, self.certs, self.peers = name, cluster, certs, dict(peers)
        if peers and certs is None:
            raise Failed("--certs is missing; a node for other machines needs its keys")
        if certs is not None and name not in self.peers:
            raise Failed(f"the address of {name} is missing; add it, such as {name}=10.0.0.1")
        if len(set(self.peers.values())) < len(peers):
            raise Failed("a name or an address is repeated; each node needs its own")
        self.host = self.peers.get(name, LOOPBACK)

    def settings(self) -> str:
        """Return the text of the settings file."""
        if self.certs is None:
            return LOCAL_SETTINGS.format(cluster=self.cluster, name=self.name)
        own = {'"production"': f'"{self.cluster}"', '"n1': f'"{self.name}'}
        own |= {f'"10.0.0.1:{port}': f'"{at(self.host, port)}' for port in (HTTP_PORT, PEER_PORT)}
        example, heading, _ = (DEPLOY / "coterie.toml").read_text().partition("\n[peers]\n")
        text = re.sub("|".join(map(re.escape, own)), lambda found: own[found[0]], example)
        lines = (f'{name} = "{at(host, PEER_PORT)}"\n' for name, host in self.peers.items())
        return text + heading + "".join(lines)

    def keys(self) -> dict[str, bytes]:
        """Return the files that this node needs, by name. The folder may have others, such as `ca.key`."""
        if self.certs is None:
            return {}
        names = ("secret", "ca.pem", f"{self.name}.pem", f"{self.name}.key")
        return {name: read_from(self.certs, name) for name in names}

    def check_certificate(self) -> None:
        """Check that the other nodes and the clients will accept the certificate."""
        if self.certs is None:
            return
        cert, key = (self.certs / f"{self.name}.{suffix}" for suffix in ("pem", "key"))
        remedy = f"make both with: coterie certs node {self.name} --host {self.host}"
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, key, password="")
        except ssl.SSLError:
            raise Failed(f"{key} is not the key of {cert}; {remedy}") from None
        verify = ("openssl", "verify", "-CAfile", self.certs / "ca.pem", "-untrusted", cert)
        for subject in (self.name, self.host):
            option = "-verify_ip" if is_ip_address(subject) else "-verify_hostname"
            run(*verify, option, subject, cert, failure=f"{cert} is not valid for {subject}")

    def check(self) -> None:
        """Check the arguments against the files and the network of this machine."""
        for name, content in self.keys().items():
            if (kept := SETTINGS.parent / name).exists() and kept.read_bytes() != content:
                raise Failed(
                    f"{kept} differs from the file in {self.certs}; "
                    "if you want to replace it, copy it yourself"
                )
        self.check_certificate()
        if SETTINGS.exists():
            self._check_is_same_node()
        self._check_address()

    def _check_is_same_node(self) -> None:
        kept, wanted = (
            parse_settings(SETTINGS.read_text("utf-8-sig")),
            parse_settings(self.settings()),
        )
        for key in ("cluster", "node", "listen", "peers"):
            if kept.get(key) != wanted.get(key):
                raise Failed(
                    f"{SETTINGS} has {key} = {kept.get(key)}, but the arguments give {wanted.get(key)}; "
                    "to get new settings, move that file away; to upgrade, give no arguments"
                )

    def _check_address(self) -> None:
        try:
            family, *_, (ip, *_) = socket.getaddrinfo(self.host, None, type=socket.SOCK_STREAM)[0]
            # Debian gives the name of a machine the address 127.0.1.1.
            if self.certs is not None and ipaddress.ip_address(ip).is_loopback:
                raise OSError(f"other machines cannot reach {ip}")
            socket.create_server((ip, 0), family=family).close()
        except OSError as error:
            raise Failed(
                f"{self.name} cannot listen at {self.host}: {error.strerror or error}; "
                "give it an address of this machine"
            ) from None
        # If `make run` had the port, the application would put its jobs into that cluster.
        for port in (HTTP_PORT, PEER_PORT):
            if node_pid() is None and is_listening(self.host, port):
                raise Failed(f"{at(self.host, port)} is in use; stop the program that has it")

    def check_with(self, version: Path) -> None:
        """Let a version of the program check the new settings and keys, in a temporary folder."""
        with tempfile.TemporaryDirectory() as folder:
            for name, content in self._files().items():
                Path(folder, name).write_bytes(content)
            try:
                check_settings(version, Path(folder, SETTINGS.name), "root")
            except Failed as error:
                raise Failed(str(error).replace(folder, str(self.certs))) from None

    def set_up(self) -> str:
        """Create the missing files, start the node unless it runs, and return the next step."""
        create_user(USER)
        run("install", "--directory", "--mode=0750", f"--group={USER}", SETTINGS.parent)
        had_settings = SETTINGS.exists()
        for name, content in self._files().items():
            create(SETTINGS.parent / name, content, "root" if name == SETTINGS.name else USER)
        create_units(NODE_UNIT)
        run("systemctl", "enable", "coterie")
        if node_pid() is None:
            self._start()
        elif not had_settings:
            return "systemctl restart coterie"
        where = "" if self.certs is None else "on the admin machine, "
        if had_settings:
            return f"{where}coterie status"
        choices = {
            "coterie init": "found a new cluster, when all its nodes run",
            "coterie init --from-backup FILE": "restore a cluster that you have lost",
        }
        if len(self.peers) > 1:
            own = at(self.host, PEER_PORT)
            choices[f"coterie members add {self.name} {own}"] = "join a running cluster"
        lines = (f"\n  {command:<40} # {purpose}" for command, purpose in choices.items())
        return f"{where}one of these:{''.join(lines)}"

    def _files(self) -> dict[str, bytes]:
        # The settings come last: if the script is interrupted, they never name a missing key.
        return self.keys() | {SETTINGS.name: self.settings().encode()}

    def _start(self) -> None:
        run("systemctl", "start", "coterie")
        deadline = time.monotonic() + START_S_MAX
        while not is_listening(self.host, PEER_PORT):
            if node_pid() is None or time.monotonic() > deadline:
                raise Failed("the node does not start; see: journalctl --unit coterie --lines 20")
            time.sleep(0.2)
        print(f"started the node {self.name}")


def node_pid() -> int | None:
    """Return the process of the node's unit; None if it does not run."""
    return int(run("systemctl", "show", "--property=MainPID", "--value", "coterie")) or None


def parse_settings(text: str) -> dict[str, object]:
    """Parse the text of the settings file."""
    import tomllib  # noqa: PLC0415 - an earlier Python must reach the check of its version

    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise Failed(f"{SETTINGS} is not valid TOML: {error}; correct that line") from None


def check_settings(version: Path, file: Path, user: str) -> None:
    """Check that a version of the program accepts a settings file, if it runs as this user."""
    # The unit does not have the variables of this terminal.
    command = ("env", "-i", version / "bin/coterie", "serve", "--config", file, "--print-config")
    run("runuser", "--user", user, "--", *command, failure="this version refuses the settings")


# --- the backups ------------------------------------------------------------------------------


class Backups:
    """The hourly backups that this machine saves.

    Args:
        certs: the folder with `ca.pem` and `backup-token`; None for the node on the loopback interface.
        endpoints: the nodes, as in `COTERIE_ENDPOINTS`.
    Raises:
        Failed: the arguments do not fit each other.
    """

    ACCESS = UNITS / "coterie-backup.service.d/cluster.conf"

    def __init__(self, certs: Path | None, endpoints: str | None) -> None:
        self.certs, self.endpoints = certs, endpoints
        if (certs is None) != (endpoints is None):
            raise Failed("give both --certs and the endpoints of the cluster, or neither")

    def access(self) -> str:
        """Return the lines that the unit needs to reach the cluster."""
        return BACKUP_ACCESS.format(endpoints=self.endpoints, certs=self.certs)

    def check(self) -> None:
        """Check the arguments against the files of this machine."""
        if self.certs is None:
            if not SETTINGS.exists() or parse_settings(SETTINGS.read_text("utf-8-sig")).get(
                "access"
            ):
                raise Failed(
                    "this machine has no node without tokens; give --certs and the endpoints"
                )
            return
        for name in ("ca.pem", "backup-token"):
            read_from(self.certs, name)
        if self.ACCESS.exists() and self.ACCESS.read_text() != self.access():
            raise Failed(f"{self.ACCESS} has other endpoints or files; edit it, or move it away")

    def set_up(self) -> str:
        """Create the missing files, save the first backup, and return the next step."""
        create_user(BACKUP_USER)
        if self.certs is not None:
            self.ACCESS.parent.mkdir(exist_ok=True)
            create(self.ACCESS, self.access().encode())
        create_units(*BACKUP_UNITS)
        run("systemctl", "enable", "--now", "coterie-backup.timer")
        failure = "the first backup has failed; see: journalctl --unit coterie-backup --lines 20"
        run("systemctl", "start", "coterie-backup", failure=failure)
        print("saved a backup in /var/lib/coterie-backups; a new one follows every hour")
        return "if a node runs on this machine, copy that folder to another machine regularly"


# --- the program ------------------------------------------------------------------------------


def check_machine() -> None:
    """Check that the program can be installed here, and that a unit can run it."""
    if sys.version_info < (3, 11):  # noqa: UP036 - the user's `python3` can be older
        raise Failed("Coterie needs Python 3.11 or newer; run: python3.11 deploy/install.py …")
    if Path(sys.base_prefix).resolve().parts[1:2] in (("home",), ("root",)):
        raise Failed(
            f"a service cannot use the Python in {sys.base_prefix}, because that is in a home folder; "
            "run: /usr/bin/python3 deploy/install.py …"
        )
    if importlib.util.find_spec("ensurepip") is None:
        raise Failed("this Python cannot make environments; install the package python3-venv")
    if os.geteuid() != 0:
        raise Failed("this script needs root; run it with sudo")
    if not Path("/run/systemd/system").is_dir():
        raise Failed("systemd does not run on this machine; see docs/pages/containers.md")
    if PROGRAM.exists() and not PROGRAM.is_symlink():
        raise Failed(f"{PROGRAM} is not from this script; stop its programs, and move it away")


def folder_of_version() -> Path:
    """Return the folder for the program of this checkout.

    Two commits can have the same version, so the name also has a hash of all that is installed.
    """
    package = CHECKOUT / "cluster/coterie"
    files = [CHECKOUT / "pyproject.toml", CHECKOUT / "requirements/deploy.lock"]
    files += sorted(each for each in package.rglob("*") if each.is_file() and each.suffix != ".pyc")
    digest = hashlib.sha256(f"{sys.base_prefix} {sys.version_info[:2]}".encode())
    for file in files:
        digest.update(f"\0{file.relative_to(CHECKOUT)}\0".encode() + file.read_bytes())
    (version,) = re.findall('__version__ = "(.+)"', (package / "version.py").read_text())
    return VERSIONS / f"{version}-{digest.hexdigest()[:8]}"


def build(version: Path) -> None:
    """Install the program and the locked libraries into their folder, unless they are there."""
    is_complete = version / "complete"
    if is_complete.exists():
        return
    print(f"installing {version}; this takes about a minute")
    shutil.rmtree(version, ignore_errors=True)
    pip = (version / "bin/python", "-I", "-m", "pip", "install", "--no-deps", "--use-pep517")
    locked = ("--require-hashes", "--requirement")
    try:
        run(sys.executable, "-I", "-m", "venv", version)
        run(*pip, *locked, CHECKOUT / "requirements/build.lock")
        run(*pip, "--no-build-isolation", *locked, CHECKOUT / "requirements/deploy.lock")
        run(*pip, "--no-build-isolation", CHECKOUT)
        run(version / "bin/python", "-I", "-c", "import coterie.app")
    except BaseException:
        shutil.rmtree(version, ignore_errors=True)
        raise
    # After a power loss, the link must not lead to files that were never written.
    os.sync()
    is_complete.touch()


def switch_to(version: Path) -> None:
    """Let all programs that start from now on use this version."""
    earlier, link = PROGRAM.readlink() if PROGRAM.is_symlink() else version, VERSIONS / "next"
    link.unlink(missing_ok=True)
    link.symlink_to(version)
    link.replace(PROGRAM)
    change = "" if earlier == version else f", instead of {earlier.name}"
    print(f"{PROGRAM} is version {version.name}{change}")
    if not os.path.lexists(COMMAND):
        COMMAND.symlink_to(PROGRAM / "bin/coterie")
    elif COMMAND.resolve() != (version / "bin/coterie").resolve():
        print(f"note: {COMMAND} is another program, and stays; use {PROGRAM}/bin/coterie")


def runs_other_version(version: Path) -> bool:
    """Return whether the node was started from another folder."""
    pid = node_pid()
    return pid is not None and f"{version}/" not in Path(f"/proc/{pid}/cmdline").read_text()


# --- files, addresses and commands ------------------------------------------------------------


def read_from(certs: Path, name: str) -> bytes:
    """Return a file of the folder in `--certs`."""
    try:
        return (certs / name).read_bytes()
    except OSError as error:
        raise Failed(f"--certs: cannot read {certs / name}: {error.strerror}") from None


def create(file: Path, content: bytes, owner: str = "root") -> None:
    """Create a file in one step, unless it exists. Only root's files can be read by other users."""
    if os.path.lexists(file):
        return
    with tempfile.NamedTemporaryFile(dir=file.parent) as new:
        new.write(content)
        new.flush()
        shutil.chown(new.name, owner)
        os.fchmod(new.fileno(), 0o644 if owner == "root" else 0o600)
        os.fsync(new.fileno())
        os.link(new.name, file)
    print(f"created {file}")


def create_user(name: str) -> None:
    """Create a user and a group for a unit, unless they exist."""
    try:
        pwd.getpwnam(name)
    except KeyError:
        options = ("--system", "--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin")
        run("useradd", *options, "--user-group", name)


def create_units(*names: str) -> None:
    """Copy units of the checkout, unless they exist."""
    for name in names:
        create(UNITS / name, (DEPLOY / name).read_bytes())
    run("systemctl", "daemon-reload")


def report_changed_units() -> None:
    """Print the units that the user has edited, or that have changed in this version."""
    for name in (NODE_UNIT, *BACKUP_UNITS):
        kept, ours = UNITS / name, DEPLOY / name
        if kept.exists() and kept.read_bytes() != ours.read_bytes():
            print(f"note: your unit stays, but differs from ours; compare: diff {kept} {ours}")


def run(*words: str | Path, failure: str | None = None) -> str:
    """Run a command, and return its output. If it fails, raise Failed with that output."""
    command = list(map(str, words))
    try:
        ended = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
    except FileNotFoundError:
        raise Failed(f"the program {command[0]} is missing; install it") from None
    if ended.returncode != 0:
        output = (ended.stderr or ended.stdout).rstrip()
        raise Failed(f"{failure or f'{shlex.join(command)} has failed'}\n{output}")
    return ended.stdout


def is_listening(host: str, port: int) -> bool:
    """Return whether a program accepts connections at this address."""
    try:
        socket.create_connection((host, port), timeout=5).close()
    except OSError:
        return False
    return True


def is_ip_address(host: str) -> bool:
    """Return False for a host name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def at(host: str, port: int) -> str:
    """Return an address as the settings have it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


# --- the command line -------------------------------------------------------------------------


def parse_name(text: str) -> str:
    """Check the name of a node or a cluster. That of a node is also a DNS name in its certificate."""
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9-]{0,62}", text):
        raise argparse.ArgumentTypeError(
            f'invalid name "{text}"; expected a letter, and then letters, digits or dashes'
        )
    return text


def parse_host(text: str) -> str:
    """Check an IP address or a host name."""
    if not is_ip_address(text) and not re.fullmatch(r"([A-Za-z0-9-]+\.)*[A-Za-z][\w-]*", text):
        raise argparse.ArgumentTypeError(
            f'invalid address "{text}"; expected an IP address or a host name, without a port'
        )
    return text


def parse_peer(text: str) -> tuple[str, str]:
    """Parse `n1=10.0.0.1`."""
    name, separator, host = text.partition("=")
    if not separator:
        raise argparse.ArgumentTypeError(f'invalid node "{text}"; expected such as n1=10.0.0.1')
    return parse_name(name), parse_host(host)


def parse_endpoints(text: str) -> str:
    """Check `10.0.0.1:7101,10.0.0.2:7101`."""
    if not all(re.fullmatch(r"(https://)?[\w.:\[\]-]+:\d+", each) for each in text.split(",")):
        raise argparse.ArgumentTypeError(
            f'invalid endpoints "{text}"; expected such as 10.0.0.1:7101,10.0.0.2:7101'
        )
    return text


def parse(arguments: list[str]) -> Node | Backups | None:
    """Return what to set up beside the program. Exit with 2 if an argument is invalid."""
    form, *rest = arguments or [""]
    parser = argparse.ArgumentParser(
        usage="deploy/install.py [node NAME [--certs DIR NODE=HOST…] | backups [--certs DIR ENDPOINTS]]",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    if form not in ("node", "backups"):
        parser.parse_args(arguments)
        return None
    files = "secret, ca.pem, NAME.pem and NAME.key" if form == "node" else "ca.pem and backup-token"
    parser.add_argument("--certs", type=os.path.abspath, metavar="DIR", help=f"folder with {files}")
    if form == "node":
        parser.add_argument("name", type=parse_name, metavar="NAME", help="name of this node")
        parser.add_argument(
            "nodes", type=parse_peer, nargs="*", metavar="NODE=HOST", help="all nodes", default=[]
        )
        parser.add_argument(
            "--cluster", type=parse_name, default="production", help="default: production"
        )
    else:
        parser.add_argument(
            "endpoints", type=parse_endpoints, nargs="?", metavar="ENDPOINTS", help="HOST:PORT,…"
        )
    given = parser.parse_intermixed_args(rest)
    certs = None if given.certs is None else Path(given.certs)
    try:
        if form == "node":
            return Node(given.name, given.cluster, certs, given.nodes)
        return Backups(certs, given.endpoints)
    except Failed as error:
        parser.error(str(error))


def install(service: Node | Backups | None) -> str:
    """Check everything, then change the machine. Return the next step."""
    check_machine()
    if service is not None:
        service.check()
    os.umask(0o022)
    VERSIONS.mkdir(parents=True, exist_ok=True)
    # A second run would take the folder that the first one is building for a failed attempt.
    fcntl.flock(os.open(VERSIONS, os.O_RDONLY), fcntl.LOCK_EX)
    if service is None or not PROGRAM.exists():
        build(version := folder_of_version())
    else:
        # This checkout may be an old one, and the operator has not asked for another version.
        version = PROGRAM.readlink()
    if SETTINGS.exists():
        check_settings(version, SETTINGS, USER)
    elif isinstance(service, Node):
        service.check_with(version)

    switch_to(version)
    if service is not None:
        next_step = service.set_up()
    elif SETTINGS.exists() and node_pid() is None:
        next_step = "systemctl start coterie"
    else:
        next_step = "coterie --help"
    report_changed_units()
    if runs_other_version(version):
        return (
            "the node still runs another version. While the cluster is healthy, run this on "
            "one machine at a time:\n  systemctl restart coterie"
        )
    return next_step


def main() -> None:
    """Run the script; exit with 1 if it fails."""
    service = parse(sys.argv[1:])
    # `sudo` and `su` may leave out the folders of useradd and runuser.
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    sys.stdout.reconfigure(line_buffering=True)
    try:
        print("Next:", install(service))
    except (Failed, OSError) as error:
        sys.exit(f"install.py: {error}")
    except KeyboardInterrupt:
        sys.exit("install.py: interrupted; you can run it again")


if __name__ == "__main__":
    main()
