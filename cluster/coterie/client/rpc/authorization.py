"""The access token of a client."""

from __future__ import annotations

import os
from pathlib import Path

from coterie.text import read_text


def authorization(token: str | Path | None = None) -> dict[str, str]:
    """Return the header field with the access token; empty if there is none.

    Args:
        token: the token, or a file that contains it. The file is read for each request, so the token can be
            replaced. By default, the token in COTERIE_ACCESS_TOKEN, or the file in COTERIE_ACCESS_TOKEN_FILE.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is too large, or not UTF-8.
    """
    if token is None:
        token = os.environ.get("COTERIE_ACCESS_TOKEN")
        if not token and (file := os.environ.get("COTERIE_ACCESS_TOKEN_FILE")):
            token = Path(file)
    if isinstance(token, Path):
        try:
            token = read_text(token)
        except ValueError as error:
            raise ValueError(f'the file of the access token, "{token}", {error}') from None
    return {"Authorization": f"Bearer {token.strip()}"} if token else {}


def new_token_may_help(code: str, token: str | Path | None = None) -> bool:
    """Return whether an error code is the refusal of a token that can be replaced in its file."""
    # The token is missing while its file is being rewritten.
    is_refused = code in {"access_token_invalid", "access_token_missing"}
    if token is None and not os.environ.get("COTERIE_ACCESS_TOKEN"):
        return is_refused and bool(os.environ.get("COTERIE_ACCESS_TOKEN_FILE"))
    return is_refused and isinstance(token, Path)
