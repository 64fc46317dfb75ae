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


def _after(file: str, text: str, *lines: str) -> Change:
    """Return the change that adds lines after the line that ends with a text."""
    return file, f"{text}\n", "\n".join([text, *lines, ""])


def _newer(*fields: str) -> str:
    return f"    newer = {dict.fromkeys(fields, LEVEL + 1)}"


_NEW_SETTING: tuple[Change, ...] = (
    _after(
        "api/semaphores.py",
        'keep its limit")] = False',
        "    link: Name | None = None",
        "    named: Named = 0",
        '    settings = Settings("link")',
        _newer("link", "named"),
        "class SetSemaphoreBody(Body, frozen=True):",
        '    "Create a semaphore, or change it."',
        "    limit: Limit",
        "    only_new: bool = False",
        "    link: Name | None = KEEP",
    ),
    _after(
        "api/semaphores.py",
        "import msgspec",
        "from coterie.api.schema.operations import Body",
        "from coterie.api.schema.settings import KEEP, Named, Settings",
    ),
    _after("api/semaphores.py", "    more_holders: int = 0", "    link: str | None = None"),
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
    _after("machine/primitives/semaphores.py", "    held: int = 0", "    link: str | None = None"),
    _after(
        "machine/primitives/semaphores.py",
        '    principal: str = ""\n',
        "    link: str | None = None",
        _newer("link"),
    ),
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
    _after(
        "api/jobs.py",
        "    delay_max_ms: JobLengthMs | None = None",
        "    jitter: bool | None = None",
        _newer("jitter"),
    ),
    _after("api/jobs.py", '"failed_blocks_group",', '        "retry.jitter",'),
    _after("api/schedules.py", '"delay_ms", "delay_max_ms")),', '        "job.retry.jitter",'),
    _after("api/jobs.py", "RetryDelayMax | None = None", "    jitter: bool | None = None"),
    _after("api/jobs.py", "RetryDelayMax | None = KEEP", "    jitter: bool | None = KEEP"),
    ("gateway/routes/jobs.py", '"delay_max")', '"delay_max"), rule.jitter'),
)
"""`Retry` has a field `jitter`. It is inside commands, outcomes and records, and is a further setting of tubes and schedules."""

LATER: tuple[Change, ...] = (
    *_NEW_SETTING,
    *_NEW_FIELD_OF_A_VALUE,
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

OTHER_STEPS: tuple[Change, ...] = (
    (
        "machine/primitives/jobs/store.py",
        "spend(4 + len(tube.starts)",
        "spend(5 + len(tube.starts)",
    ),
    ("version.py", '__version__ = "', '__version__ = "1'),
)
"""A version that has changed a rule without a level: a reservation costs one more step."""


def copy_with(folder: Path, changes: tuple[Change, ...]) -> Path:
    """Copy the source to a folder, change it, and return the folder."""
    package = folder / "coterie"
    source = Path(coterie.__file__).parent
    shutil.copytree(source, package, ignore=shutil.ignore_patterns("__pycache__"))
    for name, old, new in changes:
        file = package / name
        text = file.read_text(encoding="utf-8")
        assert text.count(old) == 1, (
            f"cannot build another version for this test: {old!r} occurs {text.count(old)} times in "
            f"cluster/coterie/{name}; expected once. If you have edited that file, your change is "
            "probably fine: adapt this text in jepsen-style/jepsen/versions.py, or in the test that passes it"
        )
        file.write_text(text.replace(old, new), encoding="utf-8")
    return folder
