"""The linters and formatters for Go, TypeScript and JavaScript. `make lint` runs these tests."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest

from jepsen.tools import go_programs, node_programs
from jepsen.tools.go_programs import ROOT
from tests.clients import lint_exemptions as exemptions
from tests.clients.test_units import require
from tests.dashboard import tools

# In a new clone, the tests first download the linters and the locked dependencies, and compile.
pytestmark = pytest.mark.timeout(1_200)

if shutil.which("git") is None or not (ROOT / ".git").exists():
    pytest.skip("the linters need Git and a clone, to list the files", allow_module_level=True)


def files(*patterns: str) -> list[Path]:
    """Return the matching files of the repository, including those that are not committed yet."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *patterns]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return sorted({ROOT / name for name in names if (ROOT / name).is_file()})


def name_of(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def assert_only_exempt(checked: Iterable[Path], findings: list[tuple[Path, int, str, str]]) -> None:
    """Compare the findings (file, line, rule, message) with the exemptions of the checked files."""
    exempt = {(file, rule) for file in checked for rule in exemptions.RULES.get(name_of(file), ())}
    problems = [
        f"{name_of(file)}:{line}: {message} ({rule})"
        for file, line, rule, message in findings
        if (file, rule) not in exempt
    ]
    problems += [
        f"{name_of(file)} now passes {rule}; delete its entry in lint_exemptions.py"
        for file, rule in exempt - {(file, rule) for file, _, rule, _ in findings}
    ]
    if problems:
        pytest.fail("\n".join(sorted(problems)), pytrace=False)


def test_exempt_files_exist() -> None:
    names = [*exemptions.GO_MODULES, *exemptions.RULES]
    assert [name for name in names if not (ROOT / name).exists()] == []


# --- Go ---

each_go_module = pytest.mark.parametrize(
    "module",
    [
        file.parent
        for file in files("go.mod", "*/go.mod")
        # A module without sources only pins a tool.
        if any(file.parent.rglob("*.go")) and name_of(file.parent) not in exemptions.GO_MODULES
    ],
    ids=name_of,
)


@pytest.fixture(scope="module")
def go(go_lock: None) -> dict[str, str]:
    """Return the environment for the linters."""
    require(["go", "version"], (1, 26))
    environment = go_programs.build_environment()
    # The standard library has the flags of our other builds, to share their cache. All other packages
    # compile faster without optimization.
    flags = "-mod=readonly -trimpath '-gcflags=all=-N -l -dwarf=false' -gcflags=std="
    return environment | {
        "GOFLAGS": f"{environment['GOFLAGS']} {flags}",
        # Some benchmarks compile only for Linux.
        "GOOS": "linux",
        # Fewer garbage collections save CPU time.
        "GOGC": "400",
        # With a shared cache, staticcheck would report the paths of another checkout with the same code.
        "STATICCHECK_CACHE": f"{go_programs.TOOLS}/staticcheck{ROOT}",
    }


@pytest.fixture(scope="module")
def staticcheck(go: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build it for this system. Unlike a copy in `.tools`, it always matches the version of Go."""
    program = tmp_path_factory.mktemp("go") / "staticcheck"
    command = ["go", "build", "-ldflags=-s", "-o", program, "honnef.co/go/tools/cmd/staticcheck"]
    subprocess.check_call(command, cwd=go_programs.CLIENT / "internal/tools", env=go | {"GOOS": ""})
    return program


def test_gofmt(go: dict[str, str]) -> None:
    # Some installations put only `go` on PATH.
    root = subprocess.check_output(["go", "env", "GOROOT"], env=go, text=True).strip()
    names = subprocess.check_output([f"{root}/bin/gofmt", "-l", *files("*.go")], text=True).split()
    assert not names, f"run `gofmt -w {' '.join(names)}`"


@each_go_module
def test_go_vet(go: dict[str, str], module: Path) -> None:
    assert subprocess.call(["go", "vet", "./..."], cwd=module, env=go) == 0


@each_go_module
def test_go_staticcheck(go: dict[str, str], staticcheck: Path, module: Path) -> None:
    command = [staticcheck, "-f=json", "./..."]
    done = subprocess.run(command, cwd=module, env=go, stdout=subprocess.PIPE, check=False)
    findings = [
        (module / each["location"]["file"], each["location"]["line"], each["code"], each["message"])
        for each in map(json.loads, done.stdout.splitlines())
    ]
    assert done.returncode == (1 if findings else 0)
    assert_only_exempt(module.rglob("*.go"), findings)


# --- TypeScript and JavaScript ---


@pytest.fixture(scope="module")
def programs() -> Path:
    """Install the tools, and return the folder of their programs."""
    require(["node", "--version"], (20, 19))
    require(["npm", "--version"], (9, 0))
    return tools.packages() / ".bin"


def scripts() -> list[Path]:
    return files("*.[jt]s", "*.[cm][jt]s", "*.[jt]sx", ":!*/vendor/*")


def assert_oxlint_passes(programs: Path, checked: list[Path], source: Path, copy: Path) -> None:
    """Check files of the folder `source` in `copy`, which has the same files."""
    names = [file.relative_to(source) for file in checked]
    options = [f"--config={ROOT / '.oxlintrc.json'}", "--format=json"]
    # Oxlint runs this program for the rules that need types.
    environment = os.environ | {"OXLINT_TSGOLINT_PATH": str(programs / "tsgolint")}
    command = [programs / "oxlint", *options, *names]
    done = subprocess.run(command, cwd=copy, env=environment, stdout=subprocess.PIPE, check=False)
    assert done.stdout.startswith(b"{"), done.stdout.decode()
    report = json.loads(done.stdout)
    findings = [
        (
            source / each["filename"],
            each["labels"][0]["span"]["line"] if each["labels"] else 0,
            each.get("code", "error").removesuffix(")").rpartition("(")[2],
            each["message"],
        )
        for each in report["diagnostics"]
    ]
    assert (done.returncode, report["number_of_files"]) == (1 if findings else 0, len(names))
    assert_only_exempt(checked, findings)


def test_oxlint_in_the_typescript_client(programs: Path) -> None:
    """The folder of the build also has the types of the dependencies."""
    checked = [file for file in scripts() if file.is_relative_to(node_programs.CLIENT)]
    assert_oxlint_passes(programs, checked, node_programs.CLIENT, node_programs.client())


def test_oxlint_in_the_dashboard_and_other_scripts(programs: Path) -> None:
    checked = [file for file in scripts() if not file.is_relative_to(node_programs.CLIENT)]
    assert_oxlint_passes(programs, checked, ROOT, ROOT)


@pytest.mark.usefixtures("programs")
def test_the_format_of_the_typescript_client() -> None:
    client = node_programs.CLIENT
    prettier = [node_programs.packages(client) / ".bin/prettier", "--check", "."]
    assert subprocess.call(prettier, cwd=client) == 0, f"run `npm run format` in {client}"


@pytest.mark.usefixtures("programs")
def test_the_types_and_the_format_of_the_dashboard() -> None:
    assert tools.check_types() == 0
    assert tools.prettier("--check") == 0, "run `make dashboard`"
