"""A process that forks to run the examples of the documentation.

It has already imported Python and the libraries; otherwise, a hundred examples would take a minute.

`shell.py` starts it, and requests an example through the FIFO `door`: it writes the name of a file
with zero-terminated fields (process id of the shell, folder, number of arguments, arguments,
environment). The example uses the standard streams of the shell. Its exit code is written to the
FIFO next to the file.
"""

from __future__ import annotations

import contextlib
import ctypes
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
    # Collect ended children. Their exit codes were already reported.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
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


def _answer(request: Path) -> None:
    """Fork again, and report the exit code of the child."""
    shell, folder, count, *rest = request.read_bytes().decode().split("\0")
    arguments, variables = rest[: int(count)], rest[int(count) :]
    pid = os.fork()
    if pid == 0:
        _dies_with_parent()
        environment = dict(line.split("=", 1) for line in variables if "=" in line)
        os._exit(_become(shell, folder, arguments, environment))
    _, status = os.waitpid(pid, 0)
    code = os.waitstatus_to_exitcode(status)
    with Path(f"{request}.end").open("w") as end:
        end.write(f"{code if code >= 0 else 128 - code}\n")
    os._exit(0)


def _become(shell: str, folder: str, arguments: list[str], environment: dict[str, str]) -> int:
    """Run the requested program, and return its exit code."""
    for number, flags in ((0, os.O_RDONLY), (1, os.O_WRONLY), (2, os.O_WRONLY)):
        opened = os.open(f"/proc/{shell}/fd/{number}", flags | os.O_APPEND)
        os.dup2(opened, number)
        os.close(opened)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = arguments
    if str(Path("/proc/self/fd/1").readlink()).startswith(environment["DESK"]):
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
