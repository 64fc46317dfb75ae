"""A client in Go, generated from the OpenAPI document of a node."""

from __future__ import annotations

import re
import shutil
import subprocess
import urllib.request
from pathlib import Path

from coterie.testing import VirtualCluster
from jepsen.tools.go_programs import find_go
from tests.integration.recipes.programs import RECIPES


def test_a_generated_client_compiles_and_works(coterie: VirtualCluster, tmp_path: Path) -> None:
    """The version of the generator is pinned in go.mod."""
    folder = shutil.copytree(RECIPES / "go", tmp_path / "go")
    go, environment = find_go(tmp_path)
    # An older Go downloads the version that the generator needs.
    environment["GOTOOLCHAIN"] = "auto"

    def run(*arguments: str) -> str:
        return subprocess.check_output(arguments, cwd=folder, env=environment, text=True)

    urllib.request.urlretrieve(f"{coterie.url}/openapi.json", folder / "openapi.json")
    # With -trimpath, as for the other Go programs, the standard library is compiled only once.
    generator = ("-trimpath", "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen")
    options = ("-generate", "types,client", "-package", "main", "-o", "client.go")
    run(go, "run", *generator, *options, "openapi.json")
    run(go, "build", "-trimpath", "-gcflags=-N -l", "-o", "example")
    assert re.fullmatch(r"held with token \d+\n", run("./example", coterie.url))
    with coterie.client().session() as session, session.lock("orders", wait=0):
        assert '"code":"lock_held"' in run("./example", coterie.url)
