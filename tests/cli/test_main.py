"""The command line: help, names and shared options."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from coterie import __version__
from coterie.api.schema.durations import spell
from coterie.cli import COMMANDS, main
from coterie.cli.support.options import Duration, EndpointList
from coterie.cli.support.rendering import cell_of, detail, heading_of, rows, table
from tests.cli.machine import serving
from tests.cli.running import clean_environ, runner


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_help(name: str) -> None:
    """With examples, and within the width of the terminal."""
    shown = CliRunner().invoke(main, [name, "--help"], terminal_width=100)
    assert shown.exit_code == 0
    assert f"coterie {name}" in shown.output or name == "demo"
    assert max(map(len, shown.output.splitlines())) <= 100


def commands_in(
    group: click.Group, context: click.Context, path: tuple[str, ...] = ()
) -> Iterator[tuple[str, ...]]:
    """Yield the names of all commands, including those in groups."""
    yield path
    for name in group.list_commands(context):
        found = group.get_command(context, name)
        if isinstance(found, click.Group):
            yield from commands_in(found, context, (*path, name))
        else:
            yield (*path, name)


def test_help_fits_a_terminal_of_80_columns() -> None:
    """Only examples may be longer, because they are meant to be copied."""
    for words in commands_in(main, click.Context(main)):
        shown = CliRunner().invoke(main, [*words, "--help"], terminal_width=80)
        for line in shown.output.splitlines():
            is_example = line.startswith("    ") and "coterie " in line
            assert len(line) <= 80 or is_example, (words, line)
            assert not re.search(r"\w\.\.\.$", line) or "Usage:" in line, (words, line)


def test_help_lists_the_commands() -> None:
    """In the order of the sections."""
    shown = CliRunner().invoke(main, ["--help"]).output
    places = [shown.index(f"\n  {name} ") for name in COMMANDS]
    assert places == sorted(places)


def test_version() -> None:
    """It is that of the package."""
    assert __version__ in CliRunner().invoke(main, ["--version"]).output


def test_an_unknown_command_is_reported() -> None:
    """With exit code 2 and a suggestion."""
    shown = CliRunner().invoke(main, ["stauts"])
    assert shown.exit_code == 2
    assert "No such command 'stauts'. Did you mean \"status\"?" in shown.output
    assert "Did you mean" not in CliRunner().invoke(main, ["xyzzy"]).output
    assert "No such option" in CliRunner().invoke(main, ["-x"]).output


def test_a_missing_subcommand_is_an_error() -> None:
    """In every group except `members`, which lists the members. click 8.1 alone would exit with 0."""
    commands = list(commands_in(main, click.Context(main)))
    for words in {words[:-1] for words in commands} - {("members",)}:
        shown = runner().invoke(main, words)
        assert (shown.exit_code, shown.stdout) == (2, ""), words
        assert shown.stderr == runner().invoke(main, [*words, "--help"]).stdout


def test_an_interrupt_has_its_exit_code(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Even while a command is being imported."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("coterie.cli.importlib.import_module", interrupted)
    shown = CliRunner().invoke(main, ["demo"])
    assert (shown.exit_code, shown.output) == (130, "")


def test_columns_are_aligned() -> None:
    """None is a dash, and lines have no trailing spaces."""
    assert table(("A", "LONG"), [("xyz", None), (1, "b")]) == "A    LONG\nxyz  -\n1    b"


@pytest.mark.parametrize(
    ("value_ms", "text"),
    [(0, "0ms"), (250, "250ms"), (1_500, "1500ms"), (30_000, "30s"), (86_400_000, "1d")],
)
def test_durations_are_spelled_in_their_largest_unit(value_ms: int, text: str) -> None:
    """As a user would write them."""
    assert spell(value_ms) == text


@pytest.mark.parametrize(
    ("value_ms", "text"),
    [
        *[(0, "0s"), (250, "250ms"), (1_500, "1.5s"), (9_874, "9.9s"), (59_874, "59s")],
        *[(119_512, "1m59s"), (1_784_512, "29m"), (750_000, "12m30s"), (3_605_123, "1h")],
        *[(5_400_000, "1h30m"), (273_600_001, "3d4h"), (86_400_000, "1d")],
    ],
)
def test_tables_have_durations_for_people(value_ms: int, text: str) -> None:
    """Whole seconds are exact, because they are usually settings."""
    assert cell_of("held_for_ms", value_ms) == text
    assert heading_of("hold_times.mean_ms") == "HOLD TIMES MEAN"


def test_payload_fields_are_not_converted() -> None:
    """Whatever their names are."""
    job = {"age_ms": 2_000, "body": {"at_ms": 10**18, "age_ms": 5}}
    assert detail(job, "table").split() == [
        *("age:", "2s", "body.at_ms:", "1000000000000000000", "body.age_ms:", "5"),
    ]


def test_tables_have_dates_for_people() -> None:
    """Other formats have milliseconds since 1970."""
    task = {"id": "a", "next_due_at_ms": 1_772_352_000_000, "due_at_ms": None}
    assert rows([task], ("id", "next_due_at_ms", "due_at_ms"), "table") == (
        "ID  NEXT DUE AT           DUE AT\na   2026-03-01 08:00:00Z  -"
    )
    assert rows([task], ("id", "next_due_at_ms", "due_at_ms"), "lines") == "a\t1772352000000\t-"


def test_invalid_options_have_a_hint() -> None:
    """A duration out of range, and an invalid endpoint."""
    with pytest.raises(click.BadParameter, match="use 1s to 1m"):
        Duration(1_000, 60_000).convert("2m", None, None)
    with pytest.raises(click.BadParameter, match="expected host:port"):
        EndpointList().convert("nowhere", None, None)


@pytest.mark.parametrize(
    "words", ["status", "locks list", "jobs put mail one", "lock --help", "serve --help"]
)
def test_large_libraries_are_not_imported_for_one_request(words: str) -> None:
    """They take most of the start-up time."""
    with serving() as endpoint:
        done = subprocess.run(
            [sys.executable, "-X", "importtime", "-m", "coterie", *words.split()],
            env=clean_environ(COTERIE_ENDPOINTS=endpoint),
            capture_output=True,
            text=True,
            check=True,
        )
    loaded = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "coterie.cli" in loaded
    assert not loaded & {"asyncio", "aiohttp", "structlog", "coterie.app"}
