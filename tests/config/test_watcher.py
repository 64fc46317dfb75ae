"""The problems that the watcher of a setting's files reports."""

from __future__ import annotations

from coterie.config.settings import ConfigError
from coterie.config.watcher import HUNG_S, FileWatcher


def test_a_problem_lasts_until_the_files_can_be_used() -> None:
    errors: list[Exception] = [ConfigError(["tls_key: no"]), RecursionError()]

    def renew() -> bool:
        if errors:
            raise errors.pop(0)
        return True

    watcher, problems = FileWatcher("tls_cert", renew, lambda: 0.0), []
    for _ in range(3):
        watcher.check()
        problems.append(watcher.problem and watcher.problem.partition("fail: ")[2])
    assert problems == ["tls_key: no", "RecursionError()", None]


def test_a_file_system_that_hangs_is_a_problem() -> None:
    now, problems = [0.0], []

    def renew() -> bool:
        for _ in range(2):
            now[0] += HUNG_S
            problems.append(watcher.problem)
        return False

    watcher = FileWatcher("secret_file", renew, lambda: now[0])
    watcher.check()
    assert problems[0] is watcher.problem is None
    assert problems[1].startswith("secret_file: reading the files does not end")
