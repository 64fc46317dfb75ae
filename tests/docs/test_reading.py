"""Parsing of pages, and comparison of output."""

from __future__ import annotations

import pytest

from tests.docs.comparing import is_shown
from tests.docs.pages import blocks_of, commands_of

PAGE = """
1. In a list:

    ```console
    $ echo one \\
        two
    one two
    $ true
    $ false || echo three
    three
    ```

**`one.py`**

```python {.no-run}
print(1)
```

```text {.output}
1
```
"""


def test_blocks_have_lines_and_classes() -> None:
    """Also indented ones."""
    console, python, output = blocks_of("page.md", PAGE)
    assert (console.language, console.line, console.is_run) == ("console", 5, True)
    assert (python.language, python.classes, python.is_run) == ("python", ("no-run",), False)
    assert (python.title, output.title) == ("one.py", "")
    assert (output.text, output.is_output, output.is_run) == ("1", True, False)


def test_parse_commands_and_output() -> None:
    """Commands can have several lines, or no output."""
    commands = commands_of(blocks_of("page.md", PAGE)[0])
    assert [(command.text, command.output) for command in commands] == [
        ("echo one \\\n    two", "one two"),
        ("true", ""),
        ("false || echo three", "three"),
    ]


def test_a_block_without_an_end_is_an_error() -> None:
    with pytest.raises(ValueError, match="does not end"):
        blocks_of("page.md", "```console\n$ true\n")


def test_output_without_a_command_is_an_error() -> None:
    """Usually, the dollar sign is missing."""
    with pytest.raises(ValueError, match="no command"):
        commands_of(blocks_of("page.md", "```console\ntrue\n```\n")[0])


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("granted", "granted\n"),
        ("token 4", "token 417"),
        ("held for 31 ms", "held for 7 ms"),
        ("held for 31ms", "held for 1m59s"),
        ("session 3-5d8a008c73243c1b", "session a1f-00000000ffffffff"),
        ('{"token":"eyJ…"}', '{"token":"eyJa.b-c.d_e"}'),
        ("first\n…\nlast", "first\nsecond\nthird\nlast"),
        ("NAME    TOKEN\norders  4", "NAME       TOKEN\norders     4"),
    ],
)
def test_variable_values_are_equal(shown: str, printed: str) -> None:
    """Ids, tokens, times, column widths, and omitted parts."""
    assert is_shown(shown, printed)


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("granted", "refused"),
        ("position 1", "position 2"),
        ("", "Traceback"),
        ("granted", "granted\nand more"),
        ("session 3-5d8a008c73243c1b", "session none"),
        ("first\n…\nlast", "first\nsecond"),
    ],
)
def test_other_differences_are_detected(shown: str, printed: str) -> None:
    """Including small numbers, and additional output."""
    assert not is_shown(shown, printed)
