"""The access token of a client."""

from __future__ import annotations

import os
from pathlib import Path


def authorization(token: str | Path | None = None) -> dict[str, str]:
    """Return the header field with the access token; empty if there is none.

    Args:
        token: the token, or a file that contains it. The file is read for each request, so the token can be
            replaced. By default, the token in COTERIE_ACCESS_TOKEN, or the file in COTERIE_ACCESS_TOKEN_FILE.

    Raises:
        OSError: the file cannot be read.
    """
    if token is None:
        token = os.environ.get("COTERIE_ACCESS_TOKEN")
        if not token and (file := os.environ.get("COTERIE_ACCESS_TOKEN_FILE")):
            token = Path(file)
    if isinstance(token, Path):
        token = token.read_text()
    return {"Authorization": f"Bearer {token.strip()}"} if token else {}
