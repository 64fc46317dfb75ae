"""Child processes that end with this one, free ports, and CPU times. Requires Linux."""

from __future__ import annotations

import ctypes
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None)
_returned_ports: set[int] = set()


def dies_with_us() -> Callable[[], None]:
    """Return a `preexec_fn` that ends the child when this process ends.

    Only start children from the main thread: the kernel sends the signal when the *thread* that
    forked them ends.
    """
    parent = os.getpid()

    def prepare() -> None:
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(128 + signal.SIGKILL)

    return prepare


def start(
    command: Sequence[str], *, log: Path, environment: Mapping[str, str], folder: Path
) -> subprocess.Popen[bytes]:
    """Start a child that writes to `log`, in its own process group, without Ctrl-C."""
    with log.open("ab") as output:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=dict(environment),
            cwd=folder,
            preexec_fn=dies_with_us(),  # noqa: PLW1509 - we have one thread
            process_group=0,
        )


def end(process: subprocess.Popen[bytes], timeout_s: float = 10.0) -> None:
    """Terminate a child; kill it if it does not end in time."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def tree(pid: int) -> list[int]:
    """Return the ids of a process and all its descendants."""
    children: dict[int, list[int]] = {}
    for name in sorted(filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208 - only the names
        with suppress(FileNotFoundError, ProcessLookupError):
            parent = Path(f"/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()[1]
            children.setdefault(int(parent), []).append(int(name))
    found = [pid]
    for each in found:
        found += children.get(each, ())
    return found


def end_tree(process: subprocess.Popen[bytes]) -> None:
    """End a child as `end` does, and then kill any descendants that it has left running."""
    descendants = tree(process.pid)[1:]
    end(process)
    for pid in descendants:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def free_ports(count: int, rng: random.Random) -> list[int]:
    """Return free ports of the loopback interface, outside of the range for clients.

    A restarted node needs its old port. In the range for clients, another connection could use it
    meanwhile. No port is returned twice, because its node may not have started yet.
    """
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    found: list[int] = []
    while len(found) < count:
        port = rng.randrange(min(20_000, first // 2), first)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in _returned_ports:
            _returned_ports.add(port)
            found.append(port)
    return found


def go_before_others() -> None:
    """Increase the priority of this process and its children; needs root.

    Nodes sleep and wake up thousands of times per second. On a busy machine, they would have to
    wait for time slices of other processes.
    """
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process since its start."""
    clock = ctypes.c_int()
    if error := _libc.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def children_cpu_s(pid: int) -> float:
    """Return the CPU time of the children of a process that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / TICKS_PER_S


def resident_mb(pid: int) -> float:
    """Return the memory that a process uses."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


def machine_busy_s() -> float:
    """Return the CPU time of all processes and the kernel since boot."""
    user, nice, system, _, _, irq, softirq, *_ = map(
        int, Path("/proc/stat").read_text().partition("\n")[0].split()[1:]
    )
    return (user + nice + system + irq + softirq) / TICKS_PER_S
