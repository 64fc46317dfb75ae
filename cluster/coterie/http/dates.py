"""Times in the format of the Date header field."""

from __future__ import annotations

from email.utils import formatdate
from functools import lru_cache


@lru_cache(maxsize=1)
def date(seconds: int) -> str:
    """Return a time in seconds since 1970 as in `Sun, 06 Nov 1994 08:49:37 GMT`."""
    return formatdate(seconds, usegmt=True)
