"""An option works or is refused."""

from __future__ import annotations

import os
from unittest.mock import patch

import click
import pytest

from coterie.cli import main
from tests.cli.machine import Shell
from tests.cli.running import runner
from tests.cli.test_main import commands_in


def test_no_command_accepts_a_single_value_twice() -> None:
    context = click.Context(main)
    for words in filter(None, commands_in(main, context)):
        command: click.Command | None = main
        for word in words:
            assert isinstance(command, click.Group)
            command = command.get_command(context, word)
        assert command is not None
        for option in command.params:
            if isinstance(option, click.Option) and not (option.multiple or option.is_flag):
                line = [*words, option.opts[0], "1", f"{option.opts[-1]}=2"]
                ran = runner().invoke(main, line)
                assert (ran.exit_code, "more than once" in ran.stderr) == (2, True), line


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("claim gpus --ticket a --ticket b -- true", "--ticket is given more than once"),
        ("lock acquire a --mode shared --mode exclusive", "--mode is given more than once"),
        ("tasks work a --session a --session b", "--session is given more than once"),
        ("backup --keep 1 --keep 2 ./a", "--keep is given more than once"),
        ("--endpoints a:1 status --endpoints b:1", "--endpoints is given more than once"),
        ("--ca a --ca b status", "--ca is given more than once"),
        ("--endpoints a:1 certs ca", "--endpoints has no effect"),
        ("members -o json remove n1", "--output has no effect"),
        ("members --timeout 1s remove n1", '--timeout must follow "remove"'),
        ("status --cert-key a", "--cert-key needs --cert"),
        ("serve -o json", "--output needs --print-config"),
        ("dev --no-fronts --front-base 1", "--front-base cannot"),
        ("jobs delete 1 --json", "--json needs --result"),
        ("tasks put a --file b --data c", "--data cannot"),
        ("sessions open --meta a=1 --meta a=2", '"a" is given more than once'),
        ("backup - --keep 2", "--keep needs a folder"),
        ("backup - --keep 1", "--keep needs a folder"),
        ("backup list", "No such command 'list'"),
        ("backup --timeout 1s list", "No such command 'list'"),
    ],
)
def test_a_mistake_is_refused(shell: Shell, line: str, why: str) -> None:
    # Options before the command are passed on in the environment.
    with patch.dict(os.environ):
        ran = shell.run(*line.split())
    assert (ran.code, why in ran.err) == (2, True), ran.err


@pytest.mark.parametrize("command", ["claim", "provide"])
def test_a_verb_is_not_taken_for_a_resource(shell: Shell, command: str) -> None:
    shell.line("coterie resources issue gpus a --permanent")
    assert shell.line(f"coterie {command} show gpus -o name").out == "gpus\n"


def test_provide_explains_that_a_name_was_taken_for_a_verb(shell: Shell) -> None:
    ran = shell.run("provide", "list", "t2")
    assert (ran.code, ran.err.count('a resource named "list", add "--"')) == (2, 1), ran.err
