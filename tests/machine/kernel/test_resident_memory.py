"""Counted bytes cover the resident memory of a process, within a tenth. `pytest -s` prints both."""

from __future__ import annotations

import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.access import SetToken
from coterie.api.failures import Failure
from coterie.api.jobs import DeleteJob, PutJob, ReleaseJob, Reserved, ReserveJobs
from coterie.api.locks import AcquireLock
from coterie.api.schema.base import Command, Outcome, Refusal
from coterie.api.tasks import PutTasks, ReleaseTasks, Work
from coterie.host.memory import release_freed, resident_bytes
from coterie.machine.machine import Machine
from coterie.machine.primitives.locks import history
from coterie.wire import snapshot
from tests.machine.drive import Drive
from tests.machine.kernel.test_accounts import FLOODS, HOUR, Client, new_tasks, prepare_floods

STATE_BYTES = 20 << 20
WALL_MS = 1_800_000_000_000
ERROR = Failure("requests.exceptions.ConnectionError")


class RemoteClient(Client):
    """Its commands share no values with each other, as after decoding."""

    def send(self, command: Command, key: str | None = None) -> Outcome:
        self.drive.wall_ms += 1
        self.name, command = pickle.loads(pickle.dumps((self.name, command)))
        return super().send(command, key)


def full_job(number: int) -> PutJob:
    return PutJob(
        "mail", b"%64d" % number, key=f"order-{number}", name="shop.send_mail", keep_ms=HOUR
    )


def failed(client: Client, put: PutJob, traceback: str | None = None) -> Command:
    client.send(put)
    taken = client.send(ReserveJobs((put.tube,)))
    assert isinstance(taken, Reserved)
    return ReleaseJob(taken.jobs[0].job, taken.jobs[0].token, error=ERROR, traceback=traceback)


def done(client: Client, number: int) -> Command:
    release = failed(client, full_job(number))
    assert isinstance(release, ReleaseJob)
    return DeleteJob(release.job, release.token)


def failed_tasks(client: Client, number: int) -> Command:
    name = f"pool-{number // 50}"
    client.send(PutTasks(name, new_tasks(number)))
    client.send(Work(client.session, name))
    held = client.drive.machine.tasks.pools[name].workers[client.session].held.values()
    return ReleaseTasks(
        client.session, name, tuple((task.id, task.token) for task in held), error=ERROR
    )


KINDS: dict[str, Callable[[Client, int], Command]] = FLOODS | {
    "jobs with a date": lambda c, n: replace(full_job(n), at_ms=WALL_MS + HOUR + n),
    "large jobs": lambda c, n: PutJob("t", b"%50000d" % n),
    "failed jobs": lambda c, n: failed(c, PutJob("t", b"%20d" % n)),
    "failed jobs with keys": lambda c, n: failed(c, full_job(n)),
    "failed jobs in groups": lambda c, n: failed(c, PutJob("t", b"", group=f"user-{n}")),
    "tracebacks": lambda c, n: failed(c, full_job(n), f"{n:4000}"),
    "finished jobs": done,
    "failed tasks": failed_tasks,
    "holds": lambda c, n: AcquireLock(c.open(), f"lock-{n}", hold=1),
    "access tokens": lambda c, n: SetToken(f"{n:016x}", f"{n:064x}", f"user-{n}", ("admin",), HOUR),
}


def measure(kind: str) -> tuple[int, int, int, int]:
    """Return the number of commands, the counted bytes, and the resident bytes of a state and of its loaded copy."""
    patch = pytest.MonkeyPatch()  # The process ends after this.
    patch.setattr(limits, "EVENTS_KEPT_MAX", 0)
    patch.setattr(history, "GRANTS_KEPT_MAX", 1)
    drive, number = Drive(), 0
    drive.wall_ms = WALL_MS
    drive.at(HOUR)
    prepare_floods(drive, pools=1_000 if kind == "workers" else 0)
    client, machine = RemoteClient(drive, "billing"), drive.machine
    list(snapshot.save(Machine.load(snapshot.decode(snapshot.save(machine)))))
    before = _resident()
    while machine.bytes_max < STATE_BYTES and not isinstance(
        client.send(KINDS[kind](client, number)), Refusal
    ):
        number += 1
    built, chunks = _resident() - before, list(snapshot.save(machine))
    before = _resident()
    copy = Machine.load(snapshot.decode(chunks))
    return number, copy.bytes_max, built, _resident() - before


def _resident() -> int:
    release_freed()
    return resident_bytes()


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_counted_bytes_cover_the_resident_memory(kind: str) -> None:
    code = f"from {__name__} import measure; print(*measure({kind!r}))"
    output = subprocess.check_output([sys.executable, "-c", code], cwd=Path(__file__).parents[3])
    number, counted, built, loaded = map(int, output.split())
    print(
        f"{kind}: {counted // number} bytes counted, {built // number} resident, {loaded // number} after a restart"
    )
    # The allocator takes a MiB at a time, and keeps some of the buffers of the loader.
    assert 0.3 * counted < max(built, loaded) < counted + (2 << 20)
