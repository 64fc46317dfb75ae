"""End the process of a worker command although one of its functions still runs."""

from __future__ import annotations

import os
import sys
import threading

# How long the process may take to exit by itself.
EXIT_S = 0.5


def exit_soon(code: int) -> None:
    """End this process and its process pools, unless it exits by itself very soon.

    At its exit, Python would wait for the threads of executors, beyond the delay of a handover. Close the
    client first, because this skips the exit handlers.
    """

    def exit_now() -> None:
        # A program that has process pools has imported this module.
        if multiprocessing := sys.modules.get("multiprocessing"):
            for child in multiprocessing.active_children():
                child.kill()
        os._exit(code)

    deadline = threading.Timer(EXIT_S, exit_now)
    deadline.daemon = True
    deadline.start()
