"""Make a Linux process look like macOS or Windows, and mark the tests that need Linux.

Only the names and limits of those systems are simulated, not their kernels.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import importlib
import os
import resource
import sys

import pytest

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

NOT_ON_MACOS = {
    "os": "fdatasync posix_fallocate posix_fadvise pipe2 eventfd pidfd_open sched_getaffinity waitid",
    "signal": "sigtimedwait sigwaitinfo",
    "socket": "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO TCP_QUICKACK TCP_CORK",
    "time": "CLOCK_BOOTTIME",
}
ALSO_NOT_ON_WINDOWS = {
    "os": "fork register_at_fork getuid geteuid killpg setsid sysconf uname O_CLOEXEC O_DIRECTORY",
    "signal": "pthread_sigmask pthread_kill alarm setitimer SIGALRM SIGHUP SIGKILL SIGQUIT SIGUSR1",
    "time": "clock_gettime clock_gettime_ns CLOCK_MONOTONIC",
}
# These load native code for the system that they find, so they must find the real one.
LIBRARIES = ("aiohttp", "click", "concurrent.futures.thread", "ctypes", "uuid", "zoneinfo")
F_FULLFSYNC = 51
OPEN_MAX = 10_240


def simulate_macos() -> None:
    """Remove the names that macOS lacks, and `os.fsync`, which is not durable there."""
    _simulate("darwin", NOT_ON_MACOS)
    real_fcntl, real_fsync, real_setrlimit = fcntl.fcntl, os.fsync, resource.setrlimit

    def control(descriptor: int, command: int, argument: int = 0) -> int | None:
        if command == F_FULLFSYNC:
            return real_fsync(descriptor)
        return real_fcntl(descriptor, command, argument)

    def setrlimit(kind: int, limits: tuple[int, int]) -> None:
        if kind == resource.RLIMIT_NOFILE and limits[0] > OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")
        real_setrlimit(kind, limits)

    del os.fsync
    fcntl.F_FULLFSYNC, fcntl.fcntl, resource.setrlimit = F_FULLFSYNC, control, setrlimit
    setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def simulate_windows() -> None:
    """Remove the names and modules that Windows lacks."""
    _simulate("win32", NOT_ON_MACOS, ALSO_NOT_ON_WINDOWS)
    sys.modules.update(dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios", "uvloop")))


def _simulate(platform: str, *missing: dict[str, str]) -> None:
    for library in LIBRARIES:
        importlib.import_module(library)
    # asyncio chooses the kind of event loop at its first use.
    asyncio.new_event_loop().close()
    for table in missing:
        for module, names in table.items():
            for name in names.split():
                vars(importlib.import_module(module)).pop(name, None)
    sys.platform = platform
    sys.addaudithook(_hide_proc)


def _hide_proc(event: str, arguments: tuple[object, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir"} and str(arguments[0]).startswith("/proc"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
