"""The Go client: its own tests and examples, its README, and the conformance suite."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from coterie.testing import VirtualCluster
from jepsen.tools import go_programs
from jepsen.tools.go_programs import CLIENT, ROOT
from tests.docs.pages import blocks_of, commands_of
from tests.integration.clients.suite import assert_conforms
from tests.integration.cluster import started
from tests.integration.docs.examples import Place, output_in_guide, run_command
from tests.integration.docs.shell import Shell


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Return an environment with Go on its PATH, and the flags of our other builds, to share their cache."""
    go, found = go_programs.find_go(tmp_path_factory.mktemp("go"))
    return found | {
        "PATH": f"{Path(go).resolve().parent}{os.pathsep}{found['PATH']}",
        "GOFLAGS": f"{found['GOFLAGS']} -trimpath",
    }


def run(command: str, environment: Mapping[str, str], folder: Path = CLIENT) -> str:
    """Return the output of a shell command that succeeds."""
    done = subprocess.run(
        ["sh", "-c", command],
        cwd=folder,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}"
    return done.stdout


def test_go_mod_is_tidy(environment: dict[str, str]) -> None:
    run("go mod tidy -diff", environment)


async def test_the_tests_and_examples_pass(environment: dict[str, str], tmp_path: Path) -> None:
    async with started(tmp_path) as cluster:
        variables = environment | {"COTERIE_ENDPOINTS": ",".join(cluster.endpoints)}
        await asyncio.to_thread(
            run, "go test -count=1 -vet=off ./...", go_programs.with_race_detector(variables)
        )


@pytest.mark.parametrize("name", sorted(folder.name for folder in CLIENT.glob("examples/*")))
async def test_example(
    environment: dict[str, str], coterie: VirtualCluster, name: str, tmp_path: Path
) -> None:
    """It prints the output that its page shows."""
    shown = output_in_guide(name, CLIENT / "examples" / name / "main.go")
    run(f"go build -o '{tmp_path}/example' ./examples/{name}", environment)
    async with Shell(tmp_path, tmp_path, {"COTERIE_ENDPOINTS": coterie.url}) as shell:
        await run_command("./example", shown, shell, Place({}), name)


def test_the_readme_works(
    environment: dict[str, str], coterie: VirtualCluster, tmp_path: Path
) -> None:
    """Its commands install the client in an empty module, where its example runs."""
    install, example, *_ = blocks_of(
        "README.md", (CLIENT / "README.md").read_text(encoding="utf-8")
    )
    (tmp_path / "main.go").write_text(example.text, encoding="utf-8")
    variables = environment | {"CHECKOUT": str(ROOT), "COTERIE_ENDPOINTS": coterie.url}
    for command in ("go mod init example", *(each.text for each in commands_of(install))):
        run(command, variables, tmp_path)
    printed = run("go run .", variables, tmp_path)
    assert re.fullmatch(r"writing invoices with fencing token \d+\n", printed)


@pytest.mark.alone
def test_the_client_conforms() -> None:
    assert_conforms(go_programs.client_driver())
