"""Building Go programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from jepsen.tools import go_programs
from jepsen.tools.go_programs import CannotBuildError


def test_all_dependencies_are_pinned() -> None:
    assert "goyaad" in go_programs.names()
    for name in go_programs.names():
        module = (go_programs.SOURCES / name / "go.mod").read_text()
        assert (go_programs.SOURCES / name / "go.sum").exists() or "require" not in module


def test_an_unknown_program() -> None:
    """It is reported before Go is searched."""
    with pytest.raises(CannotBuildError, match="no sources"):
        go_programs.build("nobody's")


@pytest.mark.parametrize("is_ci", [False, True])
def test_a_test_without_its_program_is_skipped(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], is_ci: bool
) -> None:
    """But fails with CI=true."""
    monkeypatch.setenv("CI", "true" if is_ci else "")
    outcome = pytest.fail.Exception if is_ci else pytest.skip.Exception
    with pytest.raises(outcome, match="NO GO PROGRAM nobody's"):
        go_programs.program("nobody's")
    assert "!!!!" in capsys.readouterr().out


def test_a_failed_build_has_the_output_of_go(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """No program is written."""
    go_programs.program("goyaad")  # Skipped without Go.
    monkeypatch.setattr(go_programs, "SOURCES", tmp_path)
    monkeypatch.setattr(go_programs, "TOOLS", tmp_path / "tools")
    (tmp_path / "bad").mkdir()
    (tmp_path / "bad" / "go.mod").write_text("module bad\n\ngo 1.22\n")
    (tmp_path / "bad" / "main.go").write_text("package main\n\nfunc main() { nothing() }\n")
    with pytest.raises(CannotBuildError, match="undefined: nothing"):
        go_programs.build("bad")
    go_programs.main()
    assert "bad: NOT BUILT" in capsys.readouterr().out
    assert list((tmp_path / "tools").iterdir()) == [tmp_path / "tools" / "bin"]
