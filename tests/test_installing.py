"""Install Coterie from a checkout with the oldest supported pip and dependencies."""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

import pytest

from coterie.host.floors import FLOORS

ROOT = Path(__file__).parents[1]
OLDEST_PIP = Path(sys.prefix) / "oldest-pip"

# A build backend for a project without dependencies: an editable install is a .pth file.
BACKEND = """
import zipfile

def build_editable(folder, settings=None, metadata=None):
    name = "toy-1.0-py3-none-any.whl"
    with zipfile.ZipFile(f"{folder}/{name}", "w") as wheel:
        wheel.writestr("toy-1.0.dist-info/METADATA", "Metadata-Version: 2.1\\nName: toy\\nVersion: 1.0\\n")
        wheel.writestr("toy-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("toy-1.0.dist-info/RECORD", "")
    return name
"""


def publish(index: Path, name: str, version: str, requires: str = "", extra: str = "") -> str:
    """Add an empty distribution to a folder that pip uses as an index, and return its lock line."""
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    if extra:
        metadata += f"Provides-Extra: {extra}\n"
    if requires:
        metadata += f"Requires-Dist: {requires}\n"
    path = index / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        info = f"{name}-{version}.dist-info"
        wheel.writestr(f"{info}/METADATA", metadata)
        wheel.writestr(
            f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
        )
        wheel.writestr(f"{info}/RECORD", "")
    return f"{name}=={version} --hash=sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}\n"


def test_new_releases_do_not_break_the_lock_files(tmp_path: Path) -> None:
    """The Makefile installs the locked versions, also with the oldest pip.

    pip before 23.3 resolves requirements with extras again. It then finds the newer release, which has no
    hash, and fails unless the Makefile passes --no-deps.
    """
    index, checkout = tmp_path / "index", tmp_path / "checkout"
    index.mkdir()
    checkout.mkdir()
    lock = publish(index, "plugin", "1.0", requires="tool[more]>=1.0")
    lock += publish(index, "tool", "1.0", requires='helper; extra == "more"', extra="more")
    lock += publish(index, "helper", "1.0")
    publish(index, "tool", "1.1", requires='helper; extra == "more"', extra="more")
    publish(index, "helper", "2.0")

    shutil.copy(ROOT / "Makefile", checkout)
    (checkout / "requirements").mkdir()
    for name in ("requirements/build.lock", "requirements/run.lock", "requirements/dev.lock"):
        (checkout / name).write_text(lock, encoding="utf-8")
    (checkout / "requirements" / "oldest-pip.lock").write_text(lock, encoding="utf-8")
    (checkout / "toy_backend.py").write_text(BACKEND, encoding="utf-8")
    (checkout / "pyproject.toml").write_text(
        '[build-system]\nrequires = []\nbuild-backend = "toy_backend"\nbackend-path = ["."]\n'
        '[project]\nname = "toy"\nversion = "1.0"\n',
        encoding="utf-8",
    )
    environment = checkout / ".venv"
    venv.create(environment, symlinks=True)
    packages = environment / "lib" / f"python3.{sys.version_info.minor}" / "site-packages"
    shutil.copytree(OLDEST_PIP, packages, dirs_exist_ok=True)

    # Without other indexes, and without uv on the PATH, which the Makefile prefers.
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PIP_")}
    done = subprocess.run(
        ["make", ".venv/.ready", f"PYTHON={sys.executable}"],
        cwd=checkout,
        env=kept | {"PATH": "/usr/bin:/bin", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(index)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    listed = subprocess.run(
        [environment / "bin" / "python", "-m", "pip", "list", "--format=freeze"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert {"plugin==1.0", "tool==1.0", "helper==1.0", "pip==22.3.1"} <= set(listed.stdout.split())


# They use each dependency, also in the processes of a real cluster.
AT_THE_BOUNDS = (
    "api",
    "cli/importing",
    "cli/primitives",
    "cli/run",
    "cli/support",
    "cli/test_examples.py",
    "cli/test_main.py",
    "cli/test_tls.py",
    "client/functions",
    "client/rpc",
    "client/test_both_clients.py",
    "config",
    "gateway/channel",
    "gateway/openapi",
    "gateway/operations",
    "gateway/routes",
    "gateway/test_object_metrics.py",
    "gateway/credentials/test_jwts.py",
    "integration/test_kills.py",
    "net/test_aiohttp_internals.py",
    "node/test_metrics.py",
    "node/test_schedules.py",
    "telemetry",
    "testing",
    "wire/test_cbor.py",
    "wire/test_commands.py",
    "wire/test_snapshot.py",
)
# They send hostile input through aiohttp or PyJWT, or they run `coterie serve`.
AT_THE_FLOORS = (
    "cli/admin",
    "fronts/test_gate.py",
    "fronts/test_gohttp.py",
    "gateway/channel",
    "gateway/credentials",
    "gateway/operations",
    "gateway/routes",
    "gateway/test_exchange.py",
    "gateway/test_fuzz.py",
    "gateway/test_server.py",
    "net",
)


@pytest.fixture
def python(tmp_path: Path) -> Path:
    """Return the interpreter of a new environment, with pip, in which each dependency is at its bound."""
    environment = tmp_path / "env"
    venv.create(environment, symlinks=True, with_pip=True)
    install = ["make", f"VENV={environment}", f"PYTHON={sys.executable}", environment / ".lowest"]
    subprocess.run(install, cwd=ROOT, check=True)
    return environment / "bin/python"


def run_short_tests(python: Path, *paths: str) -> None:
    command = [python, "-m", "pytest", "--quiet", "-m", "not long"]
    subprocess.run([*command, *(f"tests/{path}" for path in paths)], cwd=ROOT, check=True)


@pytest.mark.timeout(1_800)
def test_the_lowest_versions_of_the_dependencies_work(python: Path) -> None:
    run_short_tests(python, *AT_THE_BOUNDS)


@pytest.mark.timeout(1_800)
def test_a_node_refuses_the_lowest_versions_and_works_at_its_floors(
    python: Path, tmp_path: Path
) -> None:
    serve = [python, "-m", "coterie", "serve", "--node", "n1", "--data", tmp_path / "n1"]
    refused = subprocess.run(serve, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode == 2, refused.stderr
    # The printed command would install the newest fixes, but the oldest ones must be tested.
    constraints = tmp_path / "floors.txt"
    constraints.write_text("".join(f"{name}=={floor}\n" for name, floor in FLOORS.items()))
    upgrade = shlex.split(refused.stderr.partition("run: ")[2])
    subprocess.run([*upgrade, "--constraint", constraints], check=True)
    subprocess.run([*serve, "--print-config"], check=True)
    run_short_tests(python, *AT_THE_FLOORS)


@pytest.mark.parametrize("version", ["6.2.5", "7.3.1"])
def test_the_plugin_works_with_an_old_pytest(tmp_path: Path, version: str) -> None:
    """Pytest loads the plugin in each project that has Coterie, so an error would stop all its tests."""
    venv.create(tmp_path / "pip", with_pip=True)
    install = [tmp_path / "pip/bin/pip", "install", "--quiet", "--target", tmp_path / "old"]
    subprocess.run([*install, f"pytest=={version}", "pluggy==1.0.0"], check=True)
    (tmp_path / "test_shop.py").write_text(
        "def test_fast(coterie): assert coterie.client().tube('mail').put('hello')\n"
        "def test_with_the_log_of_the_nodes(coterie_cluster): assert False\n"
    )
    # The other plugins of this environment need a new pytest.
    environ = {"PYTHONPATH": str(tmp_path / "old"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "coterie.testing.plugin", "test_shop.py"],
        cwd=tmp_path,
        env=os.environ | environ,
        capture_output=True,
        text=True,
        check=False,
    )
    for text in (f"pytest-{version}", "- coterie nodes -", "1 failed, 1 passed"):
        assert text in ended.stdout, ended.stdout + ended.stderr
