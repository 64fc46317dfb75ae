"""Counted bytes cover the resident memory of a process, within a tenth. `pytest -s` prints both."""

from __future__ import annotations

import pickle
import random
import subprocess
import sys
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.access import SetToken
from coterie.api.failures import Failure
from coterie.api.jobs import (
    DeleteJob,
    FailJob,
    OneReserved,
    PutJob,
    ReleaseJob,
    Reserved,
    ReserveJob,
    ReserveJobs,
)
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
STEPS = "new", "each job replaced twice", "all jobs failed"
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
    "failed jobs with their own names": lambda c, n: failed(c, PutJob("t", b"", name=f"name-{n}")),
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


def measure_backlog(body_bytes: int) -> list[int]:
    """Return the number of jobs, and then counted and resident bytes: when new, replaced, and failed."""
    patch = pytest.MonkeyPatch()
    patch.setattr(limits, "EVENTS_KEPT_MAX", 0)
    patch.setattr(limits, "UNPACKED_JOBS_MAX", 0)
    drive, rng = Drive(), random.Random(0)
    machine, drive.wall_ms, drive.principal = drive.machine, WALL_MS, "billing"
    # The errors of most jobs find no room, as in a full cluster.
    drive.memory_quota = 3 * STATE_BYTES
    # As in a cluster that has run for a year.
    drive.at(10_000 * HOUR)
    machine.jobs.skip_ids(2**50)
    total, before = STATE_BYTES // (body_bytes + 200), _resident()
    figures = [total]

    def send(commands: Iterator[Command]) -> None:
        while some := tuple(islice(commands, 50)):
            drive.wall_ms += 7
            ack = drive.seqs.get(("n1", 1), 0)
            outcomes = drive.ask(*some, ack=ack, now_ms=machine.now_ms + 7)
            assert not any(isinstance(one, Refusal) for one in outcomes), outcomes

    def reminder(number: int) -> PutJob:
        at_ms = WALL_MS + HOUR + rng.randrange(1_000 * HOUR)
        body, key = bytes(body_bytes), f"reminder-{number:07}"
        return PutJob("mail", body, key=key, name="shop.remind", at_ms=at_ms, replace=True)

    def failures() -> Iterator[Command]:
        # A shuffled list would need as much memory as the failures.
        for number in (at * 2_654_435_761 % total for at in range(total)):
            id = machine.jobs.views.id_of("mail", f"reminder-{number:07}") or 0
            reserved = drive.one(ReserveJob(id), ack=drive.seqs["n1", 1])
            assert isinstance(reserved, OneReserved)
            yield FailJob(id, reserved.reservation.token, error=ERROR)

    replacements = (reminder(rng.randrange(total)) for _ in range(2 * total))
    for commands in map(reminder, range(total)), replacements, failures():
        send(commands)
        figures += machine.bytes_max, _resident() - before
    return figures


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("body_bytes", [64, 1_024, limits.PACKED_BODY_BYTES_MAX])
def test_counted_bytes_cover_a_packed_backlog_after_changes(body_bytes: int) -> None:
    code = f"from {__name__} import measure_backlog; print(*measure_backlog({body_bytes}))"
    output = subprocess.check_output([sys.executable, "-c", code], cwd=Path(__file__).parents[3])
    total, *figures = map(int, output.split())
    steps = [*zip(STEPS, figures[::2], figures[1::2], strict=True)]
    for step, counted, resident in steps:
        print(f"{step}: {counted // total} bytes counted, {resident // total} resident")
    for _, counted, resident in steps:
        assert 0.7 * counted < resident < counted + (3 << 20)
