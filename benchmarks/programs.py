"""Build etcd and the load generator in `go/`, in the versions of its `go.mod`."""

from __future__ import annotations

from pathlib import Path

from jepsen.tools.go_programs import build_package

_MODULE = Path(__file__).parent / "go"


def load_generator() -> Path:
    """Return the load generator for clients in Go."""
    return build_package(_MODULE, ".", "bench-load")


def etcd() -> Path:
    """Return the server of etcd. The first build takes some minutes."""
    return build_package(_MODULE, "go.etcd.io/etcd/server/v3", "bench-etcd")
