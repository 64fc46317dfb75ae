#!/usr/bin/env python3
"""Find or download programs that tests compare with or use, such as beanstalkd, Chromium and nginx.

They are taken from packages of Debian and Ubuntu, which needs no root. Without a program, its tests
are skipped; with CI=true, they fail. A few that Debian lacks, or that run only when installed, come from conda-forge, if micromamba is installed.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

TOOLS = Path(__file__).resolve().parents[3] / ".tools"
PACKAGES = {
    "beanstalkd": "beanstalkd",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "chromium": "chromium-headless-shell",
    "redis-server": "redis-server",
    "spin": "spin",
    "nginx": "nginx",
    "caddy": "caddy",
    "haproxy": "haproxy",
    "pg_ctl": "postgresql",
    "pgbouncer": "pgbouncer",
}
CONDA_PACKAGES = {
    "mysqld": "mysql-server",
    "python3.14": "python=3.14",
    "zsh": "zsh",
    "fish": "fish",
}

# Starts Chromium with the libraries and fonts that were unpacked beside it.
CHROMIUM = """#!/bin/sh
root=$(cd "$(dirname "$0")/../chromium" && pwd)
for folder in "$root"/lib/*-linux-* "$root"/usr/lib/*-linux-* "$root"/usr/lib/*-linux-*/pulseaudio; do
    export LD_LIBRARY_PATH="$folder${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
done
export XDG_DATA_HOME="$root/usr/share"
[ -e /etc/fonts/fonts.conf ] || export FONTCONFIG_PATH="$root/etc/fonts"
exec "$root/usr/lib/chromium/chromium-headless-shell" "$@"
"""
REDIS = """#!/bin/sh
root=$(cd "$(dirname "$0")/../redis-server" && pwd)
LD_LIBRARY_PATH=$(echo "$root"/usr/lib/*-linux-*) exec "$root/usr/bin/redis-server" "$@"
"""
SERVER = """#!/bin/sh
name=$(basename "$0")
root=$(cd "$(dirname "$0")/../$name" && pwd)
LD_LIBRARY_PATH=$(echo "$root"/usr/lib/*-linux-*):$root/usr/lib exec "$root/usr/sbin/$name" "$@"
"""
POSTGRES = """#!/bin/sh
root=$(cd "$(dirname "$0")/../pg_ctl" && pwd)
for program in "$root"/usr/lib/postgresql/*/bin/pg_ctl; do
    LD_LIBRARY_PATH=$(echo "$root"/usr/lib/*-linux-*) exec "$program" "$@"
done
"""
# Programs that need their dependencies: the script that starts each, and a further package.
SCRIPTS = {
    "chromium": (CHROMIUM, "fonts-liberation"),
    "redis-server": (REDIS, "redis-tools"),
    "nginx": (SERVER, "nginx-common"),
    "haproxy": (SERVER, "haproxy"),
    "pg_ctl": (POSTGRES, "^postgresql-[0-9]+$"),
    "pgbouncer": (SERVER, "pgbouncer"),
}


def find(program: str) -> Path | None:
    """Return the program on PATH, or the one that was downloaded earlier."""
    on_path = shutil.which(program)
    if on_path is not None:
        return Path(on_path)
    fetched = TOOLS / "bin" / program
    return fetched if fetched.exists() else None


def found(program: str) -> Path:
    """Return the program, or skip the test."""
    path = find(program)
    if path is None:
        reason = f"{program} is missing; run `make programs`"
        if os.environ.get("CI"):
            pytest.fail(reason)
        pytest.skip(reason)
    return path


def prepare(program: str) -> Path | None:
    """Find or download a program."""
    if (path := find(program)) is not None:
        return path
    if program in CONDA_PACKAGES:
        return _from_conda_forge(program)
    if shutil.which("apt-get") is None or shutil.which("dpkg") is None:
        return None
    package = PACKAGES[program]
    scratch = TOOLS / f"{package}-package"
    # Use separate package lists, because those of the machine can be missing or old.
    lists = scratch / "lists" / "partial"
    lists.mkdir(parents=True, exist_ok=True)
    apt = ["apt-get", "-q", "-o", f"Dir::State::lists={lists.parent}", "-o", "APT::Sandbox::User="]
    apt += ["-o", f"Dir::Cache={scratch}", "-o", f"Dir::Cache::archives={scratch}"]
    steps = [[*apt, "update"], [*apt, "download", package]]
    script, further = SCRIPTS.get(program, ("", ""))
    if script:
        # Also download the libraries that this machine lacks. Nothing is installed.
        install = ["install", "--download-only", "--yes", "--no-install-recommends", "--reinstall"]
        steps.append([*apt, "-o", "Debug::NoLocking=1", *install, package, further])
    try:
        for step in steps:
            done = subprocess.run(
                step, cwd=scratch, capture_output=True, text=True, timeout=300, check=False
            )
            if done.returncode != 0:
                print(f"{program}: {' '.join(step)} failed:\n{done.stderr.strip()}", flush=True)
                return None
        root, target = scratch / "root", TOOLS / "bin" / program
        for file in scratch.glob("*.deb"):
            subprocess.run(["dpkg", "--extract", file, root], timeout=300, check=True)
        target.parent.mkdir(exist_ok=True)
        if script:
            shutil.rmtree(TOOLS / program, ignore_errors=True)
            root.replace(TOOLS / program)
            target.write_text(script)
            target.chmod(0o755)
        else:
            (root / "usr" / "bin" / program).replace(target)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    return find(program)


def _from_conda_forge(program: str) -> Path | None:
    if shutil.which("micromamba") is None:
        return None
    root, target = TOOLS / program, TOOLS / "bin" / program
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(root)]
    create += ["--override-channels", "--channel", "conda-forge", CONDA_PACKAGES[program]]
    if subprocess.run(create, timeout=600, check=False).returncode == 0:
        target.parent.mkdir(exist_ok=True)
        target.unlink(missing_ok=True)
        target.symlink_to(Path("..", program, "bin", program))
    return find(program)


def main() -> None:
    """Prepare all programs, and print their paths."""
    for program in (*PACKAGES, *CONDA_PACKAGES):
        path = prepare(program)
        print(f"{program}: {path or 'NOT FOUND. Its tests are skipped: install it.'}")


if __name__ == "__main__":
    main()
