"""Check the commands in the advice of a warning."""

from __future__ import annotations

import contextlib
import shlex

import click

from coterie.cli import main

NAMES = ("mail", "--help", "a 'b\" $(reboot); c", "`reboot`")
"""An ordinary name, and hostile ones."""

_PLACEHOLDERS = {"N": "1", "TOKEN": "1"}


def parsed_values(advice: str) -> list[object]:
    """Parse each command without running it; return the values of all parameters."""
    values: list[object] = []
    for line in advice.split("`")[1::2]:
        program, *words = shlex.split(line)
        assert (program, shlex.join([program, *words])) == ("coterie", line)
        words = [_PLACEHOLDERS.get(word, word) for word in words]
        with contextlib.suppress(click.exceptions.Exit):
            values += _parse(main, words).params.values()
    return values


def _parse(command: click.Command, words: list[str]) -> click.Context:
    context = command.make_context(command.name, words)
    # A group can add its default command while it parses. click 8.2 has renamed this attribute.
    name = vars(context).get("_protected_args") or vars(context).get("protected_args", [])
    if isinstance(command, click.Group) and (rest := [*name, *context.args]):
        _, inner, rest = command.resolve_command(context, rest)
        assert inner is not None
        return _parse(inner, rest)
    return context
