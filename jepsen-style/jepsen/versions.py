"""Other versions of Coterie, made from a copy of the source, to run beside this one.

A folder with a copy is used as PYTHONPATH of a process. A folder with an installed release works the same
way: `pip install --target`.
"""

from __future__ import annotations

import ast
import shutil
from pathlib import Path
from typing import NamedTuple

import coterie
from coterie.api.schema.levels import LEVEL


class Members(NamedTuple):
    """Lines to add at the end of a class, after any fields that it has got meanwhile."""

    file: str
    name: str
    lines: tuple[str, ...]


Change = tuple[str, str, str] | Members
"""A file, a text in it, and its replacement; or new members of a class."""


def _after(file: str, text: str, *lines: str) -> Change:
    """Return the change that adds lines after the line that ends with a text."""
    return file, f"{text}\n", "\n".join([text, *lines, ""])


def _fields(file: str, name: str, *fields: str) -> Members:
    """Return the change that adds fields of the next level to a class, such as `link: str = ""`."""
    levels = {field.partition(":")[0]: LEVEL + 1 for field in fields}
    return Members(file, name, (*fields, f"newer = locals().get('newer', {{}}) | {levels}"))


_NEW_SETTING: tuple[Change, ...] = (
    _fields("api/semaphores.py", "SetSemaphore", "link: Name | None = None", "named: Named = 0"),
    Members("api/semaphores.py", "SetSemaphore", ('settings = Settings("link")',)),
    (
        "api/semaphores.py",
        "class DeleteSemaphore(",
        """class SetSemaphoreBody(Body, frozen=True):
    "Create a semaphore, or change it."
    limit: Limit
    only_new: bool = False
    link: Name | None = KEEP
class DeleteSemaphore(""",
    ),
    _after(
        "api/semaphores.py",
        "import msgspec",
        "from coterie.api.schema.operations import Body",
        "from coterie.api.schema.settings import KEEP, Named, Settings",
    ),
    _fields("api/semaphores.py", "SemaphoreView", "link: str | None = None"),
    (
        "api/semaphores.py",
        "SemaphoreSet, QueueFull)",
        "SemaphoreSet, QueueFull, body=SetSemaphoreBody)",
    ),
    _after(
        "gateway/routes/semaphores.py",
        "for each in view.waiters]",
        "from coterie.api.semaphores import SetSemaphore",
        "def set_semaphore(request) -> SetSemaphore:",
        "    body, named = SetSemaphore.settings.split(request.body)",
        '    return SetSemaphore(request.path["name"], body.limit, body.only_new, body.link, named)',
    ),
    _after(
        "gateway/routes/semaphores.py",
        "    },",
        '    makers={"PUT /v1/semaphores/{name}": set_semaphore},',
    ),
    Members("machine/primitives/semaphores.py", "Semaphore", ("link: str | None = None",)),
    _fields("machine/primitives/semaphores.py", "_SemaphoreRecord", "link: str | None = None"),
    _after(
        "machine/primitives/semaphores.py", "- len(holders),", "            link=semaphore.link,"
    ),
    _after(
        "machine/primitives/semaphores.py",
        "= semaphore.limit, command.limit",
        "            semaphore.link = command.settings.merge(command, command.named, semaphore).link",
    ),
)
"""An existing semaphore can get a `link`. It is the first setting of its command."""

_NEW_FIELD_OF_A_VALUE: tuple[Change, ...] = (
    _fields("api/jobs.py", "Retry", "jitter: bool | None = None"),
    _after("api/jobs.py", '"failed_blocks_group",', '        "retry.jitter",'),
    _after("api/schedules.py", '"delay_ms", "delay_max_ms")),', '        "job.retry.jitter",'),
    Members("api/jobs.py", "RetryRule", ("jitter: bool | None = None",)),
    Members("api/jobs.py", "RetrySettings", ("jitter: bool | None = KEEP",)),
    ("gateway/routes/jobs.py", '"delay_max")', '"delay_max"), rule.jitter'),
)
"""`Retry` has a field `jitter`. It is inside commands, outcomes and records, and is a further setting of tubes and schedules."""

LATER: tuple[Change, ...] = (
    *_NEW_SETTING,
    *_NEW_FIELD_OF_A_VALUE,
    ("api/schema/levels.py", f"\nLEVEL = {LEVEL}\n", f"\nLEVEL = {LEVEL + 1}\n"),
    # A new field of a command and of an outcome.
    _fields("api/locks.py", "ReleaseLock", "reason: Name | None = None"),
    _fields("api/locks.py", "LockReleased", "reason: str | None = None"),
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

OTHER_STEPS: tuple[Change, ...] = (
    (
        "machine/primitives/jobs/store.py",
        "= 4 + len(tube.starts)",
        "= 5 + len(tube.starts)",
    ),
    ("version.py", '__version__ = "', '__version__ = "1'),
)
"""A version that has changed a rule without a level: a reservation costs one more step."""


def copy_with(folder: Path, changes: tuple[Change, ...]) -> Path:
    """Copy the source to a folder, change it, and return the folder."""
    package = folder / "coterie"
    source = Path(coterie.__file__).parent
    shutil.copytree(source, package, ignore=shutil.ignore_patterns("__pycache__"))
    for change in changes:
        file = package / change[0]
        file.write_text(_changed(file.read_text(encoding="utf-8"), change), encoding="utf-8")
    return folder


def _changed(text: str, change: Change) -> str:
    if isinstance(change, Members):
        [kind] = (one for one in ast.parse(text).body if getattr(one, "name", "") == change.name)
        lines = text.splitlines(keepends=True)
        lines[kind.end_lineno : kind.end_lineno] = (f"    {line}\n" for line in change.lines)
        return "".join(lines)
    name, old, new = change
    assert text.count(old) == 1, (
        f"cannot build another version for this test: {old!r} occurs {text.count(old)} times in "
        f"cluster/coterie/{name}; expected once. If you have edited that file, your change is "
        "probably fine: adapt this text in jepsen-style/jepsen/versions.py, or in the test that passes it"
    )
    return text.replace(old, new)
