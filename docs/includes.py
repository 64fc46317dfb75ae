"""Copy example files into the pages that show them, so that the pages can be read without a build.

A page names the file in a comment directly before a code block, whose content is then replaced:

    <!-- include: docs/recipes/gate/nginx.conf -->
    <!-- include: clients/go/example_test.go:locks -->

With a name after the colon, only the lines between `[start:NAME]` and `[end:NAME]` are used. A test fails if
a page differs from its files.

    python docs/includes.py
"""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGES = ROOT / "docs" / "pages"

COPIES = {"go.md": "clients/go/README.md", "typescript.md": "clients/typescript/README.md"}
"""Pages that are whole files from elsewhere."""

INCLUDED = re.compile(r"(?ms)^(<!-- include: (\S+) -->\n```[^\n]*\n).*?^```$")


def content(name: str) -> str:
    """Return a file or a part of it, with a newline at the end."""
    path, _, part = name.partition(":")
    text = (ROOT / path).read_text(encoding="utf-8")
    if part:
        text = text.split(f"[start:{part}]\n")[1].split(f"[end:{part}]")[0].rpartition("\n")[0]
    return text.strip("\n") + "\n"


def pages() -> dict[Path, str]:
    """Return the text that each page should have."""
    texts = {
        page: INCLUDED.sub(
            lambda found: f"{found[1]}{content(found[2])}```", page.read_text(encoding="utf-8")
        )
        for page in PAGES.rglob("*.md")
    }
    for page, source in COPIES.items():
        text = content(source).replace("](../../docs/pages/", "](")
        texts[PAGES / page] = f"{text}\n<!-- A copy of {source}. Do not edit. -->\n"
    return texts


if __name__ == "__main__":
    for page, text in pages().items():
        page.write_text(text, encoding="utf-8")
