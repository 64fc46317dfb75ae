"""Run the examples of a page, with the ports and folders of a test."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from coterie.client.aio import AsyncClient
from tests.docs.comparing import is_shown
from tests.docs.pages import ROOT, Block, blocks_of, commands_of
from tests.integration.docs.shell import Shell


class Place:
    """Replace ports and folders of the pages with those of a test, and the other way round.

    Args:
        names: text on the page, and what replaces it.
    """

    def __init__(self, names: Mapping[str, str]):
        self._here = dict(names)
        self._there = {here: shown for shown, here in names.items()}

    def here(self, text: str) -> str:
        """Return a text of a page for this test."""
        return _replaced(text, self._here)

    def there(self, text: str) -> str:
        """Return output of this test as the page shows it."""
        return _replaced(text, self._there)


def _replaced(text: str, names: Mapping[str, str]) -> str:
    names_re = "|".join(rf"\b{name}\b" if name.isdigit() else re.escape(name) for name in names)
    return re.sub(names_re, lambda found: names[found[0]], text)


async def skip_small_ids(endpoints: Sequence[str]) -> None:
    """Use up the job ids and fencing tokens with one digit in a new cluster.

    They depend on earlier examples, and only numbers with several digits may differ from a page.
    """
    async with AsyncClient(endpoints) as client:
        for number in range(10):
            await client.tube("first-ids").put(number)
        await client.tube("first-ids").purge()


async def run_console(block: Block, shell: Shell, place: Place) -> None:
    """Run the commands of a block. If one fails, its output must show that."""
    for command in commands_of(block):
        ran = await shell.run(place.here(command.text))
        printed = place.there(ran.printed)
        where = f"{block.page}:{command.line}: {command.text}"
        assert ran.code == 0 or command.output, f"{where}\nexit code {ran.code}\n{printed}"
        if command.output or printed.strip():
            assert is_shown(command.output, printed), (
                f"{where}\n--- shown\n{command.output}\n--- printed\n{printed}"
            )


async def run_page(page: str, text: str, shell: Shell, place: Place, folder: Path) -> None:
    """Run the examples of a page in order, and compare their output with the page.

    Args:
        folder: the working directory of the shell.
    """
    before: str | None = None
    blocks = blocks_of(page, text)
    for previous, block in zip([None, *blocks], blocks, strict=False):
        if previous is not None and previous.language == "typescript" and block.is_output:
            continue  # tests/integration/clients/test_typescript.py compares it.
        if block.is_output:
            assert before is not None, f"{page}:{block.line}: of what is this the output?"
            assert is_shown(block.text, before), _describe(block, block.text, before)
        elif block.is_run and block.language == "console":
            await run_console(block, shell, place)
        elif block.is_run and block.title:
            (folder / block.title).write_text(place.here(block.text), encoding="utf-8")
        elif block.is_run:
            program = folder / f"line-{block.line}.py"
            program.write_text(place.here(block.text), encoding="utf-8")
            ran = await shell.run(f"python {program.name}")
            before = place.there(ran.printed)
            assert ran.code == 0, _describe(block, "exit code 0", f"{ran.code}\n{before}")


async def run_readme(shell: Shell, place: Place, folder: Path) -> None:
    """Run all examples of README.md, except for the commands that need a checkout."""
    text = (ROOT / "README.md").read_text(encoding="utf-8")
    text = re.sub(r"(?m)^\$ (make |\. \.venv/).*", "$ true", text)
    assert all(block.is_run or block.is_output for block in blocks_of("README.md", text))
    await run_page("README.md", text, shell, place, folder)


def _describe(block: Block, shown: str, printed: str) -> str:
    return f"{block.page}:{block.line}\n--- shown\n{shown}\n--- printed\n{printed}"
