"""The security floors of a node. tests/test_installing.py also tests them with real old libraries."""

from __future__ import annotations

import importlib
import json
import shlex
import sys
from importlib.machinery import ModuleSpec
from pathlib import Path

import pytest

from coterie.host import floors
from tests.cli.running import clean_environ, finish


def add_metadata(folder: Path, name: str, version: str) -> None:
    """Make a library seem to have this version, if the folder is first in the path."""
    info = folder / f"{name}-0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n", encoding="utf-8")


@pytest.mark.parametrize(
    ("version", "floor", "meets"),
    [
        *[(each, "3.14.4", True) for each in ("3.14.4", "3.14.10", "3.15", "3.14.5rc1", "10.0")],
        *[(each, "3.14.4", False) for each in ("3.14.3", "3.14", "3.9.5", "3.14.3.post9", "")],
        *[(f"3.14.4{each}", "3.14.4", False) for each in ("a1", "b0", "rc1", ".dev0", "rc1+deb1")],
        *[(each, "2.14", True) for each in ("2.14", "2.14.0", "2.14.0+deb1", "2.14.0.post1")],
        *[(each, "2.14", False) for each in ("2.14.0rc1", "2.14rc1", "2.13.0+deb99", "unknown")],
        ("2.14", "2.14.0", True),
    ],
)
def test_versions_are_compared(version: str, floor: str, meets: bool) -> None:
    assert floors.meets(version, floor) is meets


def test_libraries_without_metadata_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    importlib.import_module("jwt")
    monkeypatch.setattr(sys, "path", [])
    problem = floors.problem()
    assert problem is not None
    assert "aiohttp of unknown version (needs 3.14.4), pyjwt of unknown version" in problem.found


def test_a_node_needs_no_pyjwt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "jwt", None)
    monkeypatch.setattr(sys, "path", [])
    problem = floors.problem()
    assert problem is not None and "pyjwt" not in str(problem)


@pytest.mark.parametrize("has_pip", [True, False])
def test_the_command_upgrades_only_the_old_library_of_this_interpreter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_pip: bool
) -> None:
    add_metadata(tmp_path, "pyjwt", "2.10.1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "executable", "/my app/bin/python")
    monkeypatch.setattr(
        floors,
        "find_spec",
        lambda name: ModuleSpec(name, None) if has_pip or name != "pip" else None,
    )
    problem = floors.problem()
    assert problem is not None
    pip = [sys.executable, "-m", "pip", "install"]
    uv = ["uv", "pip", "install", "--python", sys.executable]
    assert shlex.split(problem.fix.partition("run: ")[2]) == [
        *(pip if has_pip else uv),
        "pyjwt~=2.14",
    ]


@pytest.mark.parametrize("more", [(), ("--print-config",), ("--print-config", "-o", "json")])
async def test_serve_refuses_an_old_library_even_on_loopback(
    tmp_path: Path, more: tuple[str, ...]
) -> None:
    add_metadata(tmp_path, "aiohttp", "3.14.3")
    node = ("--node", "n1", "--data", str(tmp_path / "n1"), "--http", "127.0.0.1:0")
    code, out, err = await finish("serve", *node, *more, environ=with_path(tmp_path))
    assert (code, out, (tmp_path / "n1").exists()) == (2, "", False)
    assert "aiohttp 3.14.3 (needs 3.14.4)" in err and err.endswith(" 'aiohttp~=3.14.4'\n")


async def test_the_doctor_finds_an_old_library(tmp_path: Path) -> None:
    add_metadata(tmp_path, "aiohttp", "3.14.3")
    node = ("--node", "n1", "--data", str(tmp_path / "n1"), "--http", "127.0.0.1:0")
    code, out, _ = await finish("doctor", *node, "-o", "json", environ=with_path(tmp_path))
    (finding,) = (each for each in json.loads(out)["findings"] if each["check"] == "libraries")
    assert (code, finding["state"]) == (1, "wrong")
    assert finding["hint"].endswith(" 'aiohttp~=3.14.4'")


def with_path(folder: Path) -> dict[str, str]:
    """Return an environment in which this folder is first in the path."""
    environ = clean_environ()
    return environ | {"PYTHONPATH": f"{folder}:{environ['PYTHONPATH']}"}
