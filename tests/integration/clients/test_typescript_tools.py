"""The packed TypeScript client works in other people's tools. `node_tools/` has a project for each."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import aiohttp
import pytest

from coterie.testing import VirtualCluster
from jepsen.tools import node_programs
from tests.integration.clients.test_typescript import output_of

PROJECTS = Path(__file__).parent / "node_tools"


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("archive")
    command = ["npm", "pack", "--silent", "--ignore-scripts", str(node_programs.client())]
    subprocess.run(command, cwd=folder, check=True)
    return next(folder.iterdir())


@pytest.fixture
def project(
    archive: Path, coterie: VirtualCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[[str], Path]:
    """Return a function that copies a project, and installs the tools and the archive in it."""

    def install(name: str) -> Path:
        folder = shutil.copytree(PROJECTS / name, tmp_path / name)
        shutil.copy(PROJECTS / "package.json", folder)
        modules = folder / "node_modules"
        shutil.copytree(node_programs.packages(PROJECTS), modules, symlinks=True)
        (target := modules / "@coterie/client").mkdir(parents=True)
        subprocess.run(["tar", "-xzf", archive, "--strip-components=1"], cwd=target, check=True)
        return folder

    monkeypatch.setenv("COTERIE_ENDPOINTS", coterie.url)
    monkeypatch.setenv("NEXT_TELEMETRY_DISABLED", "1")
    return install


@pytest.mark.parametrize("module", ["commonjs", "node16"])
async def test_commonjs(project: Callable[[str], Path], module: str) -> None:
    """The option of Node.js turns off what versions before 20.19 lack."""
    build = f"npx tsc --strict --target es2022 --types node --module {module} main.ts"
    run = "node --no-experimental-require-module main.js"
    assert await output_of(f"{build} && {run}", project("commonjs")) == "true true"


async def test_bundles_of_esbuild(project: Callable[[str], Path]) -> None:
    """They need no `node_modules`, contain one copy of the client, and leave no global `require`."""
    folder = project("esbuild")
    bundles = {
        "bundle.mjs": "--format=esm",
        "minified.mjs": "--format=esm --minify",
        "bundle.cjs": "--format=cjs",
    }
    build = "npx esbuild main.mjs --bundle --platform=node --target=node20"
    for name, options in bundles.items():
        await output_of(f"{build} {options} --outfile={name}", folder)
    shutil.rmtree(folder / "node_modules")
    for name in bundles:
        assert await output_of(f"node {name}", folder) == "true true false"


async def test_jest(project: Callable[[str], Path]) -> None:
    await output_of("npx jest --testTimeout 60000", project("jest"))


@pytest.mark.alone
async def test_a_production_build_of_next(
    project: Callable[[str], Path], unused_tcp_port: int
) -> None:
    folder, port = project("next"), unused_tcp_port
    await output_of("npx next build", folder)
    # A standalone build must contain all that it needs.
    shutil.rmtree(folder / "node_modules")
    server = await asyncio.create_subprocess_exec(
        "node",
        folder / ".next/standalone/server.js",
        env=os.environ | {"HOSTNAME": "127.0.0.1", "PORT": str(port)},
        stdout=subprocess.PIPE,
    )
    try:
        assert server.stdout is not None
        await server.stdout.readuntil(b"Ready")
        async with aiohttp.request("GET", f"http://127.0.0.1:{port}/order") as response:
            assert response.status == 200
            assert (await response.json())["state"] == "ready"
    finally:
        with contextlib.suppress(ProcessLookupError):
            server.kill()
        await server.wait()
