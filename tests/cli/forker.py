"""A process that forks to run `coterie` and the examples of the documentation. It needs Linux.

It has already imported Python and the libraries; otherwise, a hundred examples would take a minute.

`running.Forker` starts it. To request a program, write the name of a file to the FIFO `door`. The file
has zero-terminated fields: folder with the standard streams `0`, `1` and `2`, working directory, number of
arguments, arguments, environment. The FIFO next to the file gets two lines: the id of a process
with which the program dies, and then the exit code.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import importlib
import os
import runpy
import signal
import sys
import traceback
from pathlib import Path

import coterie.client.aio
import coterie.client.sync
import coterie.fencing  # noqa: F401 - loaded for those that are forked off
from coterie.cli import COMMANDS, PRIMITIVES, main

PR_SET_PDEATHSIG = 1


def serve(pipes: Path) -> None:
    """Process requests until the process is killed."""
    for name in (*COMMANDS, *PRIMITIVES):
        main.get_command(None, name)  # type: ignore[arg-type]
    for name in ("support.rendering", "run.work_jobs"):
        importlib.import_module(f"coterie.cli.{name}")
    # A garbage collection in a child would copy all pages of the parent.
    gc.freeze()
    signal.signal(signal.SIGCHLD, _collect_children)
    # Also open it for writing, so that reading never reaches the end.
    door = os.fdopen(os.open(pipes / "door", os.O_RDWR), encoding="utf-8")
    print("open", flush=True)
    while True:
        request = Path(door.readline().rstrip("\n"))
        if os.fork() == 0:
            _dies_with_parent()
            door.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            _answer(request)


def _collect_children(*_: object) -> None:
    """Wait for ended children. If SIGCHLD were ignored, `time` would not count their CPU time."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _answer(request: Path) -> None:
    """Fork again, and report the exit code of the child."""
    streams, folder, count, *rest = request.read_bytes().decode().split("\0")
    arguments, variables = rest[: int(count)], rest[int(count) :]
    end = os.open(f"{request}.end", os.O_WRONLY)
    os.write(end, b"%d\n" % os.getpid())
    pid = os.fork()
    if pid == 0:
        _dies_with_parent()
        environment = dict(line.split("=", 1) for line in variables if "=" in line)
        code = _become(streams, folder, arguments, environment)
        # Like a new process, the command line waits for its threads and runs its exit handlers.
        (sys.exit if arguments[0] == "coterie" else os._exit)(code)
    _, status = os.waitpid(pid, 0)
    code = os.waitstatus_to_exitcode(status)
    os.write(end, b"%d\n" % (code if code >= 0 else 128 - code))
    os._exit(0)


def _become(streams: str, folder: str, arguments: list[str], environment: dict[str, str]) -> int:
    """Run the requested program, and return its exit code."""
    for number, flags in ((0, os.O_RDONLY), (1, os.O_WRONLY), (2, os.O_WRONLY)):
        opened = os.open(f"{streams}/{number}", flags | os.O_APPEND)
        os.dup2(opened, number)
        os.close(opened)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = arguments
    # A node that restarts must not execute the forker.
    sys.orig_argv = [
        sys.executable,
        *(["-m", *arguments] if arguments[0] == "coterie" else arguments[1:]),
    ]
    desk = environment.get("DESK")
    if desk and Path("/proc/self/fd/1").readlink().is_relative_to(desk):
        # Flush each line, as on a terminal.
        sys.stdout.isatty = lambda: True  # type: ignore[method-assign]
    try:
        if arguments[0] == "coterie":
            main(prog_name="coterie")
        else:
            sys.argv = arguments[1:]
            sys.path.insert(0, folder)
            runpy.run_path(arguments[1], run_name="__main__")
    except SystemExit as error:
        if error.code is None or isinstance(error.code, int):
            return error.code or 0
        print(error.code, file=sys.stderr)
        return 1
    except BaseException:  # noqa: BLE001 - as the interpreter does
        traceback.print_exc()
        return 1
    else:
        return 0
    finally:
        with contextlib.suppress(OSError):
            sys.stdout.flush()
            sys.stderr.flush()


def _dies_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


if __name__ == "__main__":
    serve(Path(sys.argv[1]))
