"""Build etcd and the programs in `go/`, in the versions of its `go.mod`."""

from __future__ import annotations

import functools
import shutil
from pathlib import Path

from jepsen.tools.go_programs import TOOLS, build_package

REPOSITORY = Path(__file__).resolve().parents[1]
_MODULE = REPOSITORY / "benchmarks" / "go"


def build(folder: str, checkout: Path = REPOSITORY) -> Path:
    """Return the program of a folder in `go/`. Each checkout has its own, which speaks its protocol."""
    name = f"bench-{folder}" if checkout == REPOSITORY else f"bench-{folder}-of-{checkout.name}"
    module, client = checkout / "benchmarks" / "go", checkout / "clients" / "go"
    return build_package(module, f"./{folder}", name, uses=(client,))


@functools.cache
def build_with_sdk(folder: str, checkout: Path) -> Path:
    """Return a program of this checkout, built with the Go SDK of a checkout that may lack the program."""
    if checkout == REPOSITORY:
        return build(folder)
    name, client = f"bench-{folder}-with-{checkout.name}", checkout / "clients" / "go"
    module = TOOLS / name
    shutil.rmtree(module, ignore_errors=True)
    shutil.copytree(_MODULE, module)
    text = (module / "go.mod").read_text()
    (module / "go.mod").write_text(text.replace("../../clients/go", f'"{client}"'))
    return build_package(module, f"./{folder}", name)


def etcd() -> Path:
    """Return the server of etcd. The first build takes some minutes."""
    return build_package(_MODULE, "go.etcd.io/etcd/server/v3", "bench-etcd-server")
