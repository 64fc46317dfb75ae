"""Load changed files in a thread, because a file system can hang, for example on a network."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable
from typing import Final

from coterie.config.settings import ConfigError

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 2.0
HUNG_S: Final = 10.0


class FileWatcher:
    """Keeps the files of one setting loaded, and knows whether a restart could load them.

    Args:
        setting: its name, for messages.
        renew: loads the files if their contents have changed, and returns whether they have. It raises
            ConfigError if they cannot be used.
        clock: monotonic seconds.
    """

    def __init__(self, setting: str, renew: Callable[[], bool], clock: Callable[[], float]) -> None:
        self._setting = setting
        self._renew = renew
        self._clock = clock
        self._error: str | None = None
        self._reading_since = math.inf
        self._stopped = threading.Event()

    @property
    def problem(self) -> str | None:
        """Why the present files are not in use; None if they are."""
        if self._clock() - self._reading_since > HUNG_S:
            return f"{self._setting}: reading the files does not end; check their file system"
        return self._error

    def start(self) -> None:
        """Check the files regularly."""
        threading.Thread(target=self._run, name=self._setting, daemon=True).start()

    def stop(self) -> None:
        """Start no further check."""
        self._stopped.set()

    def check(self) -> None:
        """Check the files once. Those that could not be used are tried again, even if they look the same."""
        self._reading_since = self._clock()
        try:
            if self._renew():
                logger.info("files loaded", extra={"setting": self._setting})
            self._error = None
        except Exception as error:  # noqa: BLE001 - a file must not end this thread
            why = "; ".join(error.problems) if isinstance(error, ConfigError) else repr(error)
            self._error = f"it still uses earlier files, and a restart would fail: {why}"
        finally:
            self._reading_since = math.inf

    def _run(self) -> None:
        while not self._stopped.wait(INTERVAL_S):
            self.check()
