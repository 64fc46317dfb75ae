"""Other versions of Coterie, made from a copy of the source, to run beside this one.

A folder with a copy is used as PYTHONPATH of a process. A folder with an installed release works the same
way: `pip install --target`.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import coterie
from coterie.api.schema.levels import LEVEL

Change = tuple[str, str, str]
"""A file, a text in it, and its replacement."""

LATER: tuple[Change, ...] = (
    ("api/schema/levels.py", f"\nLEVEL = {LEVEL}\n", f"\nLEVEL = {LEVEL + 1}\n"),
    # A new field of a command and of an outcome.
    (
        "api/locks.py",
        "    after_ms: AfterMs = 0\n",
        f"""    after_ms: AfterMs = 0
    reason: Name | None = None
    newer = {{"reason": {LEVEL + 1}}}
""",
    ),
    (
        "api/locks.py",
        "\n\nclass GrantedLock(",
        f"""    reason: str | None = None
    newer = {{"reason": {LEVEL + 1}}}


class GrantedLock(""",
    ),
    (
        "machine/primitives/locks/locks.py",
        "return LockReleased(name)",
        "return LockReleased(name, reason=command.reason)",
    ),
    # A lower limit.
    (
        "api/limits.py",
        "WAITERS_PER_SEMAPHORE_MAX = 10_000",
        f"WAITERS_PER_SEMAPHORE_MAX = {{1: 10_000, {LEVEL + 1}: 100}}",
    ),
    (
        "machine/primitives/semaphores.py",
        """if len(semaphore.queue) >= limits.WAITERS_PER_SEMAPHORE_MAX:
            return QueueFull("waiters of a semaphore", limits.WAITERS_PER_SEMAPHORE_MAX)""",
        """if len(semaphore.queue) >= (most := core.at_level(limits.WAITERS_PER_SEMAPHORE_MAX)):
            return QueueFull("waiters of a semaphore", most)""",
    ),
)
"""A later version, with the next feature level."""

DAMAGED: tuple[Change, ...] = (
    (
        "machine/kernel/tokens.py",
        "        return self.last\n",
        "        self.last += 100 <= self.last < 120\n        return self.last\n",
    ),
)
"""A version that computes some fencing tokens wrongly, as after a flipped bit in memory."""


def copy_with(folder: Path, changes: tuple[Change, ...]) -> Path:
    """Copy the source to a folder, change it, and return the folder."""
    package = folder / "coterie"
    source = Path(coterie.__file__).parent
    shutil.copytree(source, package, ignore=shutil.ignore_patterns("__pycache__"))
    for name, old, new in changes:
        file = package / name
        text = file.read_text(encoding="utf-8")
        assert text.count(old) == 1, f"{name}: {old!r}"
        file.write_text(text.replace(old, new), encoding="utf-8")
    return folder
