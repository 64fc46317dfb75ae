"""Mask the credentials of a worker in the output of its commands, which inherit them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

MASK = "***"
# In the container of a node, the secret gives the root token.
_VARIABLES = ("COTERIE_ACCESS_TOKEN", "COTERIE_SECRET")
# Without a file for its key, a certificate has the key in its own file.
_FILES = ("COTERIE_ACCESS_TOKEN_FILE", "COTERIE_SECRET_FILE", "COTERIE_CERT_KEY", "COTERIE_CERT")
# A shorter text, such as the last line of a key, would also mask ordinary words.
_LENGTH_MIN = 8
# A file can get several new tokens while one command runs. Those in between are known only by their form.
_TOKEN_OR_JWT = re.compile(
    r"\bct_[\w.-]{1,200}_[0-9a-f]{32,}|eyJ[\w-]++\.[\w-]++\.[\w-]+", re.ASCII
)


def credentials_in(environ: Mapping[str, str]) -> set[str]:
    """Return the tokens, the secrets and the lines of the key that these variables now give a command."""
    texts = [environ.get(name, "") for name in _VARIABLES]
    for name in _FILES:
        with suppress(OSError):
            # The read of a named pipe could wait forever.
            if (file := Path(environ.get(name, ""))).is_file():
                texts.append(file.read_text(errors="replace"))
    parts = (part.strip() for text in texts for part in re.split("[,\n]", text))
    return {part for part in parts if len(part) >= _LENGTH_MIN}


def masked(text: str, credentials: Iterable[str]) -> str:
    """Replace these credentials by `MASK`, and all that looks like an access token or a JWT."""
    # One can be a part of another.
    for each in sorted(credentials, key=len, reverse=True):
        text = text.replace(each, MASK)
    return _TOKEN_OR_JWT.sub(MASK, text)
