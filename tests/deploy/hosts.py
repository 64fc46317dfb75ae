"""Machines with Debian and systemd, as containers of systemd-nspawn. This needs root."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import time
import zlib
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest

from jepsen.tools.debian_programs import TOOLS
from tests.deploy.files import ROOT
from tests.deploy.manual import Shell
from tests.integration.releases.stored import EARLIER, check_out

PACKAGES = (
    "systemd,systemd-sysv,dbus,python3,python3-venv,openssl,rsync,"
    "openssh-client,openssh-server,dnsmasq-base,iproute2,procps"
)
# The machines have no route to a package index.
ENVIRON = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME": "/root",
    "PIP_NO_INDEX": "1",
    "PIP_FIND_LINKS": "/wheels",
}


@contextlib.contextmanager
def booted(count: int, scratch: Path) -> Iterator[list[Shell]]:
    """Boot machines at 10.0.0.1 and the following addresses, and return a shell on each."""
    needed = ("debootstrap", "systemd-nspawn", "ip")
    if os.geteuid() != 0 or not all(map(shutil.which, needed)):
        pytest.fail(
            "this test needs root, and the packages debootstrap, systemd-container and iproute2"
        )
    private = ["unshare", "--mount", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]
    arguments = [str(count), _debian(), _wheels(scratch), scratch]
    with _cgroups(f"coterie-{os.getpid()}-{scratch.name}") as groups:
        words = [*private, Path(__file__).with_suffix(".sh"), *arguments, *groups]
        with subprocess.Popen(words, stdin=subprocess.PIPE) as script:
            machines = [_shell(groups[0] / f"h{n + 1}", script) for n in range(count)]
            _allow_ssh(machines)
            yield machines


def _allow_ssh(machines: list[Shell]) -> None:
    """Let root of each machine log in on all of them."""
    keys = "".join(
        machine.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/*.pub")
        for machine in machines
    )
    for machine in machines:
        machine.run(
            "cat > ~/.ssh/authorized_keys; echo StrictHostKeyChecking accept-new > ~/.ssh/config",
            keys.encode(),
        )


def _shell(group: Path, script: subprocess.Popen[bytes]) -> Shell:
    """Wait until the machine in a control group has booted."""
    deadline = time.monotonic() + 120
    while (
        not (found := [p.read_text() for p in group.glob("**/init.scope/cgroup.procs")])
        or not found[0]
    ):
        assert script.poll() is None and time.monotonic() < deadline, f"{group.name} does not boot"
        time.sleep(0.1)
    shell = Shell(
        ["nsenter", "--all", "--target", found[0].split()[0]],
        "/root/coterie",
        ENVIRON,
        is_new_for_blocks=True,
    )
    shell.until("systemctl is-active multi-user.target")
    return shell


def _debian() -> Path:
    """Return the files of a minimal Debian 12, which are kept for the next run."""
    root, partial = TOOLS / f"debian-{zlib.crc32(PACKAGES.encode()):x}", TOOLS / "debian.partial"
    if not root.exists():
        shutil.rmtree(partial, ignore_errors=True)
        options = ["--variant=minbase", f"--include={PACKAGES}"]
        # In its own namespace, because it mounts /proc and /sys in that folder.
        subprocess.run(
            ["unshare", "--mount", "debootstrap", *options, "bookworm", partial], check=True
        )
        (partial / "etc/machine-id").write_text("")
        partial.rename(root)
    return root


def _wheels(scratch: Path) -> Path:
    """Download the packages of the lock files, and those of the earlier releases."""
    assert sys.version_info[:2] == (3, 11), "the wheels must suit Debian 12: use PYTHON=python3.11"
    # An environment of uv has no pip.
    subprocess.run([sys.executable, "-m", "venv", scratch / "pip"], check=True)
    download = [scratch / "pip/bin/pip", "download", "--quiet", "--no-deps"]
    trees = [ROOT, *(check_out(release, scratch) for release in EARLIER)]
    for tree, name in product(trees, ("build", "deploy")):
        lock = tree / "requirements" / f"{name}.lock"
        subprocess.run([*download, "--dest", scratch / "wheels", "--requirement", lock], check=True)
    return scratch / "wheels"


@contextlib.contextmanager
def _cgroups(name: str) -> Iterator[list[Path]]:
    """Make a child of this process's control group in each hierarchy that systemd uses."""
    mounts, groups = Path("/sys/fs/cgroup"), []
    folders = {"name=systemd": "systemd", "": "unified" if (mounts / "unified").exists() else ""}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers in folders:
            groups.append(mounts / folders[controllers] / path.lstrip("/") / name)
            groups[-1].mkdir()
    try:
        yield groups
    finally:
        for group in groups:
            for folder, _, _ in os.walk(group, topdown=False):
                Path(folder).rmdir()
