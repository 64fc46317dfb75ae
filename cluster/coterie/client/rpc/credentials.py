"""Mask credentials in the errors that a worker stores, because every reader of a job or a task can see them."""

from __future__ import annotations

import os
import re
import weakref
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

# Each pattern starts with fixed text, so that `re` searches a long message quickly.
# A file can get several new tokens while one job runs. Those in between are known only by their form.
_TOKEN = re.compile(r"ct_(?<!\wct_)[\w.-]{1,200}_[0-9a-f]{32,}", re.ASCII)
# A word that only starts like a JWT matches too. Otherwise, each "eyJ" in it would start another search to its end.
_JWT = re.compile(r"eyJ[\w-]++(\.[\w-]++\.[\w-]+)?", re.ASCII)
# A password can contain "@", so it ends at the last one before the path.
_URL_PASSWORD = re.compile(r'(://[^\s:/"]*+:)[^\s/"]+(?=@)', re.ASCII)
_QUERY_PASSWORD = re.compile(r"""password=(?<=[?&]password=)[^\s&"']+""", re.ASCII)

# The argument `token` of each client that exists, by the id of its connection.
_client_tokens: dict[int, str | Path] = {}


def register_token(connection: object, token: str | Path) -> None:
    """Add a token, or the file that has it, to `own_credentials` for as long as a connection exists."""
    _client_tokens[id(connection)] = token
    weakref.finalize(connection, _client_tokens.pop, id(connection))


def own_credentials() -> set[str]:
    """Return the credentials in the environment of this process, and the tokens of its clients."""
    # Another thread may create a client.
    return credentials_in(os.environ) | _read(set(_client_tokens.copy().values()))


def credentials_in(environ: Mapping[str, str]) -> set[str]:
    """Return the tokens, the secrets and the lines of the key that these variables now give a process."""
    files = [Path(file) for name in _FILES if (file := environ.get(name))]
    return _read([*(environ.get(name, "") for name in _VARIABLES), *files])


def masked(text: str, credentials: Iterable[str]) -> str:
    """Replace these credentials by `MASK`, and all that looks like an access token, a JWT or the password of a URL."""
    # One can be a part of another.
    for each in sorted(credentials, key=len, reverse=True):
        text = text.replace(each, MASK)
    text = _TOKEN.sub(MASK, text)
    text = _JWT.sub(lambda found: MASK if found[1] else found[0], text)
    text = _URL_PASSWORD.sub(lambda found: found[1] + MASK, text)
    return _QUERY_PASSWORD.sub(f"password={MASK}", text)


def _read(sources: Iterable[str | Path]) -> set[str]:
    """Return the credentials in texts and files: one for each line, or between commas."""
    texts = []
    for source in sources:
        with suppress(OSError):
            if not isinstance(source, Path):
                texts.append(source)
            # The read of a named pipe could wait forever.
            elif source.is_file():
                texts.append(source.read_text("utf-8-sig", errors="replace"))
    parts = (part.strip() for text in texts for part in re.split("[,\n]", text))
    return {part for part in parts if len(part) >= _LENGTH_MIN}
