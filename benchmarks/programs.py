"""Build etcd and the programs in `go/`, in the versions of its `go.mod`."""

from __future__ import annotations

from pathlib import Path

from jepsen.tools.go_programs import build_package

_MODULE = Path(__file__).parent / "go"
_CLIENT = Path(__file__).parents[1] / "clients" / "go"


def build(folder: str) -> Path:
    """Return the program of a folder in `go/`."""
    return build_package(_MODULE, f"./{folder}", f"bench-{folder}", uses=(_CLIENT,))


def etcd() -> Path:
    """Return the server of etcd. The first build takes some minutes."""
    return build_package(_MODULE, "go.etcd.io/etcd/server/v3", "bench-etcd-server")
