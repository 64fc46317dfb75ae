"""The result ids of Django's tasks, which the command line also accepts. `dashboard/selector.js` has a copy.

An id is `TUBE:KEY`. It must fit into one segment of a URL, so each `/` of the tube is written as `~`. The jobs of a
schedule have no random key; their id is `JOB-SIGNATURE`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

KEY_LENGTH: Final = 32
RANDOM_KEY: Final = f"[0-9a-f]{{{KEY_LENGTH}}}"


@dataclass(frozen=True)
class KeyedJob:
    """A job by its tube and its random key. Its text is the result id."""

    tube: str
    key: str

    def __str__(self) -> str:
        return f"{self.tube.replace('/', '~')}:{self.key}"


def job_in(result_id: str) -> KeyedJob | int | None:
    """Return the key or the id of the job that a result id names; None if it is invalid."""
    if found := re.fullmatch(f"(.+):({RANDOM_KEY})", result_id):
        return KeyedJob(found[1].replace("~", "/"), found[2])
    found = re.fullmatch(f"([1-9][0-9]{{0,17}})-{RANDOM_KEY}", result_id)
    return int(found[1]) if found else None
