"""Build the packages with `make dist`, install them into empty folders, and run the first examples."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
import tarfile
import venv
import zipfile
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import markdown
import pytest
from packaging.metadata import Metadata

from coterie.gateway.routes.dashboard import FOLDER
from jepsen.tools.node_programs import CLIENT
from tests.cli.running import coterie
from tests.docs.pages import ROOT, blocks_of, commands_of
from tests.integration.docs.examples import Place, run_readme, skip_small_ids
from tests.integration.docs.shell import Shell
from tests.integration.test_dev import dev_arguments, free_base, lines_until

# Without PYTHONPATH, no process can import Coterie from the checkout.
ENVIRON = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("PYTHONPATH", "COTERIE_"))
} | {"npm_config_audit": "false"}
ENDPOINTS = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    """Run a command, which must succeed, and return its output."""
    done = subprocess.run(
        command, cwd=folder, env=ENVIRON | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("dist")
    run(ROOT, "make", "dist", f"DIST={folder}")
    return folder


@pytest.fixture(scope="module")
def wheel(dist: Path) -> Path:
    [file] = dist.glob("python/*.whl")
    return file


@pytest.fixture(scope="module")
def npm_package(dist: Path) -> Path:
    [file] = dist.glob("npm/*")
    return file


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel into a new environment, and return its folder `bin`.

    pip installs only the dependencies that the wheel declares, and can find only their locked versions.
    """
    folder = tmp_path_factory.mktemp("installed")
    venv.create(folder / "env", symlinks=True, with_pip=True)
    pip = folder / "env/bin/pip"
    locked = ("--no-deps", "--require-hashes", "--requirement", ROOT / "requirements/run.lock")
    # pysyncobj has no wheel, and the environment of the tests has the locked tools to build one.
    build = ("--python", sys.executable, "wheel", "--no-build-isolation", "--wheel-dir", "wheels")
    run(folder, pip, *build, *locked)
    run(folder, pip, "install", "--no-index", "--find-links", "wheels", wheel)
    return pip.parent


@pytest.fixture
async def place(installed: Path, tmp_path: Path) -> AsyncIterator[Place]:
    """Run the installed `coterie dev`; yield its ports and folder."""
    base, data = free_base(), tmp_path / "data"
    arguments, program = dev_arguments(data, base), [str(installed / "coterie")]
    async with coterie(*arguments, program=program, environ=ENVIRON, cwd=tmp_path) as process:
        await lines_until(process, "Ctrl-C")
        ports = {str(7101 + number): str(base + number) for number in range(3)}
        yield Place({**ports, ".coterie/": f"{data}/"})


def assert_links_work_on_other_sites(readme: str) -> None:
    """Check that no link or image is relative, and that those into the repository name its files."""
    html = markdown.markdown(readme, extensions=["fenced_code", "tables"])
    targets = re.findall(r'(?:href|src)="([^"]*)"', html)
    assert [target for target in targets if not target.startswith(("https://", "#"))] == []
    paths = re.findall(r'="https://[^"]*/(?:HEAD|v\d+\.\d+\.\d+)/([^"#]*)', html)
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_the_wheel_has_the_package_and_nothing_else(wheel: Path) -> None:
    """With the files that are not modules, such as the dashboard and `py.typed`."""
    with zipfile.ZipFile(wheel) as archive:
        packed = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert packed == set(run(ROOT / "cluster", "git", "ls-files", "coterie").splitlines())


def test_the_metadata_of_the_wheel(wheel: Path) -> None:
    [info] = (path for path in zipfile.Path(wheel).iterdir() if path.name.endswith(".dist-info"))
    metadata = Metadata.from_email((info / "METADATA").read_bytes(), validate=True)
    assert_links_work_on_other_sites(metadata.description)
    assert (info / "licenses/LICENSE").read_bytes() == (ROOT / "LICENSE").read_bytes()
    assert "[pytest11]\ncoterie = " in (info / "entry_points.txt").read_text()


def test_the_metadata_of_the_npm_package(npm_package: Path, tmp_path: Path) -> None:
    run(tmp_path, "tar", "-xzf", npm_package)
    package = tmp_path / "package"
    manifest = json.loads((package / "package.json").read_bytes())
    assert "private" not in manifest
    assert manifest["publishConfig"] == {"access": "public"}
    address = manifest["repository"]["url"].removeprefix("git+").removesuffix(".git")
    assert f'Repository = "{address}"' in (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    assert_links_work_on_other_sites((package / "README.md").read_text(encoding="utf-8"))
    assert (package / "LICENSE").read_bytes() == (ROOT / "LICENSE").read_bytes()


def test_the_site_has_its_index(dist: Path) -> None:
    [file] = dist.glob("site/*")
    with tarfile.open(file) as archive:
        assert "./index.html" in archive.getnames()


async def test_the_readme_works_with_the_wheel(
    installed: Path, place: Place, tmp_path: Path
) -> None:
    await skip_small_ids(place.here(ENDPOINTS).split(","))
    variables = {
        "PATH": f"{installed}:{os.environ['PATH']}",
        "COTERIE_ENDPOINTS": place.here(ENDPOINTS),
    }
    async with Shell(tmp_path, tmp_path, variables) as shell:
        # These functions of the shell would run the code of the checkout.
        await shell.run("unset -f coterie python")
        found = await shell.run("command -v coterie python")
        assert found.printed.split() == [str(installed / "coterie"), str(installed / "python")]
        await run_readme(shell, place, tmp_path)


async def test_the_wheel_serves_the_dashboard(place: Place) -> None:
    async with (
        aiohttp.ClientSession(raise_for_status=True) as http,
        http.get(place.here("http://127.0.0.1:7101/"), headers={"Accept": "text/html"}) as response,
    ):
        assert await response.read() == (FOLDER / "index.html").read_bytes()


async def test_the_first_example_works_with_the_npm_package(
    npm_package: Path, place: Place, tmp_path: Path
) -> None:
    """Its commands also check the types, which the package must bring."""
    # An override pins a dependency, but does not install one that the package has not declared.
    ws = json.loads((CLIENT / "package-lock.json").read_bytes())["packages"]["node_modules/ws"]
    (tmp_path / "package.json").write_text(json.dumps({"overrides": {"ws": ws["version"]}}))
    await asyncio.to_thread(run, tmp_path, "npm", "install", npm_package)

    blocks = blocks_of("README.md", (CLIENT / "README.md").read_text(encoding="utf-8"))
    _install, example, console, *_ = blocks
    (tmp_path / example.title).write_text(example.text, encoding="utf-8")
    commands = commands_of(console)
    for command in commands:
        printed = await asyncio.to_thread(
            run, tmp_path, "sh", "-c", command.text, COTERIE_ENDPOINTS=place.here(ENDPOINTS)
        )
    assert printed == commands[-1].output != ""
