"""`deploy/release.py` prepares a release in a copy of the checkout, and refuses an incomplete one."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.api.schema.levels import LEVEL
from tests.deploy.files import ROOT

CHANGES = "- See [locks](docs/pages/locks.md#waiting), ![a chart](chart.svg), [Raft](https://raft.github.io) and `jobs[0](x)`."
CHECK = ("check", "v1.8.7", "--github", "acme/quorum")


def run(folder: Path, *command: str) -> str:
    return subprocess.check_output(command, cwd=folder, text=True)


def release(checkout: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the script without installed packages, as the workflow does."""
    command = [sys.executable, "-S", checkout / "deploy/release.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def edit(file: Path, pattern: str, replacement: str) -> None:
    text, count = re.subn(pattern, replacement, file.read_text(encoding="utf-8"), count=1)
    assert count == 1, f"{file} lacks {pattern}"
    file.write_text(text, encoding="utf-8")


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a copy of the checkout after the steps of CONTRIBUTING.md for a first release."""
    folder = tmp_path_factory.mktemp("checkout")
    for path in run(ROOT, "git", "ls-files").splitlines():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, folder / path)
    run(folder, "git", "init", "--quiet")
    run(folder, "git", "add", "--force", ".")

    names = ("set-names", "acme/quorum", "--pypi", "acme-quorum", "--npm", "@acme/quorum")
    for arguments in (names, ("set-version", "1.8.7")):
        done = release(folder, *arguments)
        assert done.returncode == 0, done.stderr
    edit(folder / "CHANGELOG.md", "\n## ", f"\n## 1.8.7 - 2030-01-31\n\n{CHANGES}\n\n## ")
    edit(folder / "tests/wire/record_levels.py", r"\nRELEASED = \d+", f"\nRELEASED = {LEVEL}")
    for path, words in re.findall(r'(\S+):\d+ still says "(.*)"', release(folder, *CHECK).stderr):
        edit(folder / path, words, "")
    run(folder, "git", "add", "--update")
    return folder


@pytest.fixture
def checkout(prepared: Path) -> Iterator[Path]:
    """Yield the prepared copy, and undo the changes of the test."""
    yield prepared
    run(prepared, "git", "restore", ".")


def test_a_prepared_release_passes_the_check(checkout: Path) -> None:
    done = release(checkout, *CHECK)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("path", "old", "new", "reason"),
    [
        ("cluster/coterie/version.py", '1.8.7"', '1.8.7.dev0"', "not that of a release"),
        ("cluster/coterie/version.py", '1.8.7"', '1.8.8"', "the tag differs"),
        ("clients/typescript/package.json", "1.8.7", "1.8.6", "npm package has another version"),
        ("CHANGELOG.md", "## 1.8.7 .*", "## Unreleased", "no section for this version"),
        ("tests/wire/record_levels.py", r"\nRELEASED = \d+", "\nRELEASED = 0", "is not final"),
        ("pyproject.toml", "acme/quorum", "OWNER/REPOSITORY", "is a placeholder"),
        ("pyproject.toml", "acme/quorum", "acme/other", "names another repository"),
        ("clients/go/go.mod", "module .*", "module coterie", "path of the Go module"),
        ("docs/pages/sdk.md", "^", "Coterie is not on PyPI.", "docs/pages/sdk.md:1 still says"),
    ],
)
def test_the_check_refuses(checkout: Path, path: str, old: str, new: str, reason: str) -> None:
    edit(checkout / path, old, new)
    done = release(checkout, *CHECK)
    assert done.returncode == 1
    assert reason in done.stderr


def test_the_notes_are_one_section_with_absolute_links(checkout: Path) -> None:
    assert release(checkout, "notes").stdout == (
        "- See [locks](https://github.com/acme/quorum/blob/v1.8.7/docs/pages/locks.md#waiting), "
        "![a chart](https://raw.githubusercontent.com/acme/quorum/v1.8.7/chart.svg), "
        "[Raft](https://raft.github.io) and `jobs[0](x)`.\n"
    )


def test_the_version_is_set_everywhere(checkout: Path) -> None:
    assert release(checkout, "set-version", "1.9.0.dev0").returncode == 0
    tags = run(checkout, "git", "grep", "-IhoE", r"coterie:[0-9]+\.[0-9a-z.]+", "deploy", "docs")
    assert set(tags.split()) == {"coterie:1.9.0.dev0"}
    for name in ("package.json", "package-lock.json"):
        assert '"version": "1.9.0-dev.0"' in (checkout / "clients/typescript" / name).read_text()


@pytest.mark.parametrize(
    "arguments",
    [
        ("set-names", "https://github.com/acme/other"),
        ("set-names", "acme/other", "--npm", "other"),
        ("set-version", "v1.9.0"),
    ],
)
def test_an_invalid_argument_changes_nothing(checkout: Path, arguments: tuple[str, ...]) -> None:
    assert release(checkout, *arguments).stderr.startswith("invalid ")
    assert run(checkout, "git", "diff", "--name-only") == ""


def test_the_packages_have_their_new_names(checkout: Path) -> None:
    project = tomllib.loads((checkout / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["name"] == "acme-quorum"
    old = run(ROOT / "clients/typescript", "node", "--print", "require('./package.json').name")
    users = run(ROOT, "git", "grep", "-lF", old.strip()).split()
    assert [path for path in users if old.strip() in (checkout / path).read_text()] == []


@pytest.mark.parametrize(
    ("module", "packages"),
    [("clients/go", "./..."), ("docs/recipes/gocron", "./..."), ("benchmarks/go", "./sdk")],
)
def test_go_programs_build_with_the_new_path(checkout: Path, module: str, packages: str) -> None:
    run(checkout / module, "go", "vet", packages)
    assert run(checkout / module, "gofmt", "-l", ".") == ""
