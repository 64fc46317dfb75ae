"""`--reload` of the worker commands, for development: start the command again whenever a Python file changes.

The worker is a child process, so that an error at its import ends only the child, and the next change starts it again.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from pathlib import Path

from coterie.client.workers.signals import on_signals

_CHILD_VARIABLE = "COTERIE_RELOADED"
_CHECK_MS = 200
# How long the jobs in progress may delay a restart.
_GRACE_S = 2.0


def is_reloaded() -> bool:
    """Return whether this process is the child of `reload_on_changes`, and has to run the worker."""
    return os.environ.get(_CHILD_VARIABLE) == str(os.getppid())


def own_command() -> list[str]:
    """Return the command line of this process."""
    words = [sys.executable, *sys.orig_argv[1:]]
    # The settings of a project may change the working directory, in which `manage.py` was a relative path.
    script = getattr(sys.modules["__main__"], "__file__", "")
    if sys.argv[0] in words and Path(sys.argv[0]).name == Path(script).name:
        words[words.index(sys.argv[0])] = script
    return words


def reload_on_changes() -> None:
    """Run the command line of this process in a child, and replace that after each change in the current folder.

    Return after SIGTERM or Ctrl-C, when the child has ended.

    Raises:
        ValueError: the library is not installed.
    """
    try:
        from watchfiles import PythonFilter, watch  # noqa: PLC0415 - an extra
    except ImportError:
        raise ValueError(
            "--reload needs the package watchfiles; run: pip install watchfiles"
        ) from None
    command = own_command()
    environ = os.environ | {_CHILD_VARIABLE: str(os.getpid())}
    stopped, child = threading.Event(), None

    def stop() -> None:
        stopped.set()
        if child is not None:
            child.terminate()

    # It yields nothing at first, so no change after the start of the first child is missed.
    watching = watch(
        Path.cwd(),
        watch_filter=PythonFilter(),
        stop_event=stopped,
        rust_timeout=_CHECK_MS,
        yield_on_timeout=True,
        ignore_permission_denied=True,
    )
    with on_signals(stop):
        try:
            for changes in watching:
                if changes and child is not None:
                    _say(
                        f"{os.path.relpath(min(path for _, path in changes))} has changed; restarting the worker"
                    )
                    _end(child)
                    child = None
                if stopped.is_set():
                    break
                if child is None:
                    child = subprocess.Popen(command, env=environ)  # noqa: S603 - our own command line
                elif child.returncode is None and child.poll() is not None:
                    _say(
                        f"the worker has ended with the code {child.returncode}; waiting for a change"
                    )
        finally:
            if child is not None:
                if not stopped.is_set():
                    child.terminate()
                child.wait()


def _end(child: subprocess.Popen[bytes]) -> None:
    child.terminate()
    try:
        child.wait(_GRACE_S)
    except subprocess.TimeoutExpired:
        # A second signal interrupts the jobs.
        child.terminate()
        child.wait()


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)  # noqa: T201 - the logging of the program may hide it
