"""Run all examples of all help texts against a cluster."""

from __future__ import annotations

import importlib
import re
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from coterie.cli import PRIMITIVES, main
from coterie.cli.support.verbs import PrimitiveCommand
from tests.cli.machine import Shell, serving


def group_of(name: str) -> PrimitiveCommand:
    """Return the verbs of a primitive."""
    found = importlib.import_module(f"coterie.cli.primitives.{name}").GROUP
    assert isinstance(found, PrimitiveCommand)
    return found


@pytest.mark.parametrize("name", PRIMITIVES)
def test_the_examples_of_a_primitive_work(name: str, tmp_path: Path) -> None:
    """In the order of its verbs, with a new cluster; all return 0."""
    with serving(skips_waits=True) as endpoint:
        shell = Shell(endpoint, tmp_path)
        for line in group_of(name).examples:
            ran = shell.line(line)
            assert ran.code == 0, f"{line}\n{ran.out}{ran.err}"


@pytest.mark.parametrize("name", ["explain", "batch"])
def test_the_examples_of_explain_and_batch_work(name: str, shell: Shell) -> None:
    """With a session, and a lock that another session holds."""
    verb = importlib.import_module(f"coterie.cli.primitives.{name}").VERB
    shell.line("OTHER=$(coterie sessions open -o name)")
    shell.line("coterie locks acquire orders --session $OTHER")
    shell.line("export COTERIE_SESSION=$(coterie sessions open -o name)")
    for line in verb.examples:
        ran = shell.line(line)
        assert ran.code == 0, f"{line}\n{ran.out}{ran.err}"
    shown = CliRunner().invoke(main, [name, "--help"], terminal_width=100)
    assert all(line in shown.output for line in verb.examples)


# Options that make an example end soon.
ENDING = {"watch": "--after 1 --count 1", "bench": "--duration 200ms"}


@pytest.mark.parametrize(
    "name", ["status", "transfer", "watch", "bench", "doctor", "usage", "whoami"]
)
def test_the_examples_of_reading_commands_work(name: str, shell: Shell) -> None:
    """With some events, a limit, and the address of this cluster."""
    epilog = main.get_command(click.Context(main), name).epilog
    lines = [line.strip() for line in epilog.splitlines() if line.startswith("  coterie ")]
    assert lines
    shell.line("SESSION=$(coterie sessions open -o name)")
    shell.line("TOKEN=$(coterie locks acquire orders --session $SESSION -o name)")
    shell.line("coterie locks release orders --session $SESSION --token $TOKEN")
    for line in lines:
        if "/etc/" in line or "/var/" in line:
            continue
        said = line.partition("  # ")[0].partition(" && ")[0].partition(" | jq")[0]
        said = re.sub(r"10\.0\.0\.[0-9:.,]+", shell.endpoint, said).replace("--to n2", "--to n1")
        before, bar, after = said.partition(" | ")
        for flag in ENDING.get(name, "").split()[::2]:
            before = re.sub(rf" {flag} \S+", "", before)
        ran = shell.line(f"{before} {ENDING.get(name, '')}{bar}{after}")
        assert ran.code == 0, f"{said}\n{ran.out}{ran.err}"


@pytest.mark.parametrize("name", ["lock", "semaphore", "claim"])
def test_the_examples_of_wrapper_commands_work(name: str, shell: Shell, tmp_path: Path) -> None:
    """With the programs in them, and tickets to claim."""
    for program in ("backup.sh", "report", "download.sh", "train", "migrate"):
        (tmp_path / program).write_text('#!/bin/sh\nexec test "$COTERIE_FENCING_TOKEN" -gt 0\n')
        (tmp_path / program).chmod(0o755)
    (tmp_path / "Makefile").write_text("deploy test:\n\ttest $(COTERIE_FENCING_TOKEN) -gt 0\n")
    lines = main.get_command(click.Context(main), name).epilog.splitlines()
    shell.line("SESSION=$(coterie sessions open -o name)")
    for gpu in "01":
        shell.line(
            f"coterie resources issue gpus {gpu} --label host=$(hostname) --session $SESSION"
        )
    for phone in ("pixel-7", "pixel-8"):
        shell.line(f"coterie resources issue phones {phone} --permanent --label os=android")
    for line in (line for line in lines if line.startswith("  coterie ")):
        ran = shell.line(line)
        assert ran.code == 0, f"{line}\n{ran.out}{ran.err}"


@pytest.mark.parametrize("name", PRIMITIVES)
def test_the_help_of_each_verb_has_examples(name: str) -> None:
    """And fits the width of the terminal."""
    group = group_of(name)
    for verb in group.verbs:
        assert any(f"coterie {name} {verb.name}" in line for line in verb.examples), verb.name
        shown = CliRunner().invoke(main, [name, verb.name, "--help"], terminal_width=100)
        assert shown.exit_code == 0
        assert all(line in shown.output for line in verb.examples)
        assert max(map(len, shown.output.splitlines())) <= 100, verb.name
        assert verb.examples[0] in shown.output


def test_primitives_have_aliases() -> None:
    """Such as the singular."""
    for others in PRIMITIVES.values():
        for other in others:
            assert isinstance(main.get_command(click.Context(main), other), click.Group)
