"""The current time in the format of the Date header field."""

from __future__ import annotations

import math
import time
from email.utils import formatdate
from functools import lru_cache


def date() -> str:
    """Return the current time, as in `Sun, 06 Nov 1994 08:49:37 GMT`."""
    return _date(math.floor(time.time()))


@lru_cache(maxsize=1)
def _date(seconds: int) -> str:
    return formatdate(seconds, usegmt=True)
