"""Refuse mistakes that click would accept: a missing subcommand, options that have no effect, and invalid text.

For example, click uses the last of repeated options, without an error.
"""

from __future__ import annotations

from collections.abc import Sequence

import click
from click.core import ParameterSource

from coterie.cli.support.exits import USAGE


class StrictGroup(click.Group):
    """A group that fails without a subcommand. Use it for each group that requires one."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Without arguments, print the help as an error. click 8.1 would exit with 0."""
        if not args and not ctx.resilient_parsing:
            click.echo(ctx.get_help(), err=True)
            ctx.exit(USAGE)
        return super().parse_args(ctx, args)


def check_options(command: click.Command, args: Sequence[str], before: Sequence[str] = ()) -> None:
    """Refuse a repeated option with a single value, and one of a group that its command does not have.

    Also refuse a text that is not UTF-8. All other mistakes are left to click.

    Args:
        before: the options that were given to the groups of this command.

    Raises:
        click.UsageError: an option would be ignored, or cannot be sent.
    """
    context = click.Context(command, resilient_parsing=True, help_option_names=[])
    values, rest, given = command.make_parser(context).parse_args(list(args))
    for parameter in filter(_is_text, command.params):
        value = values.get(str(parameter.name)) or parameter.resolve_envvar_value(context)
        for each in value if isinstance(value, list | tuple) else [value]:
            if isinstance(each, str):
                check_text(each, parameter.get_error_hint(context))
    flags = list(before)
    for option in given:
        if isinstance(option, click.Option) and not option.multiple:
            if (flag := option.opts[-1]) in flags:
                raise click.UsageError(f"{flag} is given more than once; remove one")
            flags.append(flag)
    if isinstance(command, click.Group):
        if rest and (found := command.resolve_command(context, rest))[1] is not None:
            check_options(found[1], found[2], flags)
        return
    known = {option.opts[-1] for option in command.params}
    for flag in before:
        # Every command that connects to a cluster sends the access token.
        if ("--endpoints" if flag == "--token-file" else flag) not in known:
            raise click.UsageError(f'{flag} has no effect on the command "{command.name}"')


def _is_text(parameter: click.Parameter) -> bool:
    """Return False for names of files, payloads and the words of a command, which may have any bytes."""
    is_file = isinstance(parameter.type, click.Path | click.File) or parameter.metavar in {
        "FILE",
        "DIR",
    }
    return not is_file and parameter.type is not click.UNPROCESSED


def check_text(text: str, parameter: str) -> None:
    """Raise click.BadParameter if an argument is not UTF-8."""
    try:
        # Python decodes invalid bytes in arguments to surrogates.
        text.encode()
    except UnicodeEncodeError:
        shown = text[:80].encode(errors="surrogateescape").decode(errors="backslashreplace")
        message = f'"{shown}" is not UTF-8 text; check the encoding of your terminal or script'
        raise click.BadParameter(message, param_hint=parameter) from None


def refuse_option(flag: str, why: str) -> None:
    """Raise click.UsageError if an option of the current command was given, even with its default."""
    context = click.get_current_context()
    (name,) = (str(option.name) for option in context.command.params if flag in option.opts)
    if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
        raise click.UsageError(f"{flag} {why}")
