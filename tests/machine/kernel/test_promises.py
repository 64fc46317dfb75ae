"""The four promises at the head of `kernel/accounts.py`: examples of each, and a random walk with them as laws."""

from __future__ import annotations

from random import Random

import pytest

from coterie.api.batch import Batch, Batched
from coterie.api.fifos import CreateFifo, JoinFifo
from coterie.api.jobs import DeleteJob, JobPut, PauseTube, PutJob, Reserved, ReserveJobs
from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.schedules import JobTemplate, RunSchedule, SetSchedule
from coterie.api.schema.base import Command, MemoryShareUsed, MemoryUsed, Queued, Refusal
from coterie.api.sessions import CloseSession, OpenSession
from coterie.api.tasks import NewTask, PutTasks
from coterie.machine.kernel.accounts import LEASES
from coterie.machine.kernel.parts import parts_of, parts_of_ceiling
from coterie.node.capacity import quota_of
from tests.machine.drive import Drive
from tests.machine.kernel.test_accounts import EVERY_HOUR, HOUR, Client, set_ceiling
from tests.machine.snapshots import load_checked
from tests.walks import scaled, walk_rng

QUOTA = 16 << 20
PARTS = parts_of(QUOTA)
CEILING = 4 << 20
BODY = b"x" * 10_000
SESSION = OpenSession("s", HOUR, meta=BODY)

everybody = pytest.mark.parametrize("name", ["", "root", "ann"])


@pytest.fixture
def drive() -> Drive:
    drive = Drive()
    drive.memory_quota = QUOTA
    return drive


def fill(client: Client, tube: str = "backlog") -> Refusal:
    """Put jobs until not even an empty one fits."""
    for size in (100_000, 5_000, 0):
        _, refusal = client.fill(lambda _, size=size: PutJob(tube, b"x" * size))  # type: ignore[misc]
    return refusal


def lease_bytes(client: Client) -> int:
    return sum(map(client.drive.machine.core.accounts.of(client.name).bytes_of, LEASES))


def finish_one(client: Client) -> bool:
    """Do what a new worker does, and return whether there was a job."""
    session = client.open()
    assert isinstance(client.send(AcquireLock(session, "mine")), LockGranted)
    taken = client.send(ReserveJobs(("backlog",), session=session))
    assert isinstance(taken, Reserved)
    for job in taken.jobs:
        assert not isinstance(client.send(DeleteJob(job.job, job.token)), Refusal)
    client.send(CloseSession(session))
    return bool(taken.jobs)


class TestTheLimitHolds:
    @everybody
    def test_objects_end_at_their_parts(self, drive: Drive, name: str) -> None:
        client, accounts = Client(drive, name), drive.machine.core.accounts
        assert fill(client) == MemoryUsed()
        assert PARTS.data - len(BODY) < accounts.object_bytes <= PARTS.data
        client.fill(lambda number: PutJob(str(number), BODY))
        assert accounts.object_bytes <= PARTS.data + PARTS.small
        client.fill(lambda number: PauseTube(f"paused-{number}", HOUR))
        Client(drive, "root").fill(lambda _: SESSION)
        assert PARTS.objects - 2 * len(BODY) < accounts.object_bytes <= PARTS.objects

    def test_a_container_of_2_gib_has_476_mib_for_one_tube(self) -> None:
        assert parts_of(quota_of(1 << 30, 64 << 20)).data >> 20 == 476

    @pytest.mark.parametrize("quota", [QUOTA, QUOTA // 4], ids=["full", "lowered"])
    def test_only_growth_is_refused(self, drive: Drive, quota: int) -> None:
        ann = Client(drive, "ann")
        ann.send(PutJob("backlog", BODY))
        fill(ann)
        drive.memory_quota = quota
        larger, same = PutJob("backlog", BODY * 2), PutJob("backlog", BODY)
        assert ann.send(Batch((DeleteJob(1), larger), atomic=True)) == MemoryUsed()
        assert isinstance(ann.send(Batch((DeleteJob(1), same), atomic=True)), Batched)


class TestABacklogCostsNoLease:
    @everybody
    @pytest.mark.parametrize("quota", [QUOTA, QUOTA // 4], ids=["full", "restored into less"])
    def test_workers_can_drain_it(self, drive: Drive, name: str, quota: int) -> None:
        fill(Client(drive, name))
        drive.machine, drive.memory_quota = load_checked(drive.machine.dump()), quota
        worker = Client(drive, name)
        while finish_one(worker):
            pass
        assert len(drive.machine.jobs) == 0

    def test_a_backlog_in_many_tubes_leaves_the_reserve(self, drive: Drive) -> None:
        ann = Client(drive, "ann")
        ann.fill(lambda number: PutJob(str(number), BODY))
        drive.memory_quota = QUOTA // 4
        finish_one(ann)

    def test_a_queue_can_be_joined(self, drive: Drive) -> None:
        ann = Client(drive, "ann")
        ann.send(CreateFifo("f", HOUR, HOUR, HOUR, HOUR))
        fill(ann)
        drive.memory_quota = QUOTA // 4
        assert not isinstance(ann.send(JoinFifo("f", "ticket")), Refusal)

    def test_a_principal_with_more_leases_than_the_reserve_gets_more(self, drive: Drive) -> None:
        """It leaves half of the reserve to the others."""
        ann = Client(drive, "ann")
        while lease_bytes(ann) < 3 * PARTS.reserve:
            ann.send(SESSION)
        fill(Client(drive, "bob"))
        before = lease_bytes(ann)
        assert isinstance(ann.fill(lambda _: SESSION)[1], MemoryShareUsed)
        assert lease_bytes(ann) - before > PARTS.reserve // 2 - 2 * len(BODY)
        eve = Client(drive, "eve")
        eve.fill(lambda _: SESSION)
        assert lease_bytes(eve) == pytest.approx(PARTS.reserve / 4, abs=2 * len(BODY))

    def test_principals_share_the_room_for_leases(self, drive: Drive) -> None:
        most = PARTS.data + PARTS.reserve
        for part, name in enumerate(("ann", "bob", "eve"), 1):
            client = Client(drive, name)
            _, refusal = client.fill(lambda _: SESSION)
            assert "close some of its sessions" in refusal.detail()
            assert client.used == pytest.approx(most / 2**part, abs=2 * len(BODY))


@pytest.mark.parametrize("ceiling", [None, CEILING], ids=["quota", "ceiling"])
@pytest.mark.parametrize("flood", ["jobs", "tasks"])
def test_a_producer_that_loops_does_not_stop_small_tubes(
    drive: Drive, ceiling: int | None, flood: str
) -> None:
    if ceiling:
        set_ceiling(drive, "ann", ceiling)
    ann = Client(drive, "ann")
    if flood == "tasks":
        ann.fill(lambda number: PutTasks("p", (NewTask(str(number), BODY),)))
    for tube in ("backlog", "second backlog"):
        fill(ann, tube)
    assert isinstance(ann.send(PutJob("small", b"")), JobPut)
    ann.send(SetSchedule("s", EVERY_HOUR, JobTemplate("reports", b"")))
    assert ann.send(RunSchedule("s")).run == "started"


@pytest.mark.parametrize("ceiling", [None, CEILING], ids=["quota", "ceiling"])
class TestSmallTubesKeepTheirRoom:
    @pytest.fixture
    def root(self, drive: Drive, ceiling: int | None) -> Client:
        """A client that has no share of the leases, unless it has a ceiling."""
        if ceiling:
            set_ceiling(drive, "ann", ceiling)
        return Client(drive, "ann" if ceiling else "root")

    def test_beside_any_number_of_leases(self, root: Client) -> None:
        """Otherwise, more workers would stop a pipeline."""
        fill(root)
        root.fill(lambda _: SESSION)
        assert isinstance(root.send(PutJob("small", BODY)), JobPut)

    def test_beside_a_loop_over_many_tubes(self, root: Client) -> None:
        root.fill(lambda number: PutJob(f"customer-{number % 100}", b"x" * 1_000))
        assert isinstance(root.send(PutJob("small", b"x" * 1_000)), JobPut)
        assert isinstance(root.send(ReserveJobs(("empty",), wait_ms=HOUR)), Queued)

    def test_beside_one_loop_after_the_other(self, root: Client) -> None:
        for number in range(3):
            fill(root, f"backlog-{number}")
        assert isinstance(root.send(PutJob("small", b"x" * 100)), JobPut)


class TestAMemoryLimitHolds:
    def test_it_includes_small_tubes_and_leases(self, drive: Drive) -> None:
        set_ceiling(drive, "ann", CEILING)
        ann = Client(drive, "ann")
        assert 'the memory_limit of the role "r"' in fill(ann).detail()
        assert ann.used > 0.9 * CEILING
        ann.fill(lambda number: PutJob(str(number), BODY))
        ann.fill(lambda number: PauseTube(f"paused-{number}", HOUR))
        ann.fill(lambda _: SESSION)
        assert CEILING - 2 * len(BODY) < ann.used <= CEILING
        assert isinstance(Client(drive, "bob").send(PutJob("backlog", BODY)), JobPut)

    @pytest.mark.parametrize("lowered", [CEILING, 1])
    def test_its_workers_can_drain_a_backlog(self, drive: Drive, lowered: int) -> None:
        set_ceiling(drive, "ann", CEILING)
        ann = Client(drive, "ann")
        fill(ann)
        set_ceiling(drive, "ann", lowered)
        while finish_one(ann):
            pass
        assert len(drive.machine.jobs) == 0


def random_command(rng: Random, client: Client, number: int) -> Command:
    jobs = [*client.drive.machine.jobs.store.jobs]
    body = b"x" * rng.choice([0, 3_000, 60_000, 400_000])
    put = PutJob(rng.choice(["backlog", "backlog", "other", f"tube-{number % 40}"]), body)
    delete = DeleteJob(rng.choice(jobs or [1]))
    return rng.choice(
        [
            *[put] * 6,
            delete,
            Batch((delete, put), atomic=rng.random() < 0.5),
            PutJob("backlog", body, key=str(number % 5), replace=True),
            PutTasks("p", (NewTask(str(number), body[:60_000]),), replace=rng.random() < 0.1),
            Batch((SESSION,) * rng.choice([1, 20])),
            AcquireLock(client.session, str(number)),
            PauseTube(f"paused-{number}", HOUR),
        ]
    )


@pytest.mark.parametrize("number", range(scaled(3)))
def test_the_promises_are_laws(drive: Drive, number: int, seed: int) -> None:
    rng, accounts = walk_rng(seed, number), drive.machine.core.accounts
    set_ceiling(drive, "ann", CEILING)
    clients = [Client(drive, name) for name in ("ann", "bob", "eve")]
    own_parts = parts_of_ceiling(CEILING)
    for step in range(600):
        client, before = rng.choice(clients), {*drive.machine.jobs.store.jobs}
        command = random_command(rng, client, step)
        client.send(command)

        # 1 and 4. Only a command that names a job removes it, and it names at most one.
        assert accounts.object_bytes <= PARTS.objects
        assert accounts.of("ann").object_bytes <= CEILING
        removes = isinstance(command, DeleteJob | Batch) or getattr(command, "replace", False)
        assert len(before - {*drive.machine.jobs.store.jobs}) <= bool(removes)

        # 2. Only leases can use up the room for leases.
        leases = sum(map(lease_bytes, clients))
        for one in clients:
            own, reserve = lease_bytes(one), (own_parts if one.name == "ann" else PARTS).reserve
            if own < reserve // 4 and leases < PARTS.reserve // 4:
                assert accounts.refusal(one.name, SESSION, QUOTA) is None
        # The next principal always finds room, however many leases the others have.
        assert accounts.refusal("new", SESSION, QUOTA) is None

        # 3. A put into a large tube leaves the room for small ones.
        if type(command) is PutJob and not command.replace:
            is_put = len(drive.machine.jobs) > len(before)
            if is_put and accounts.backlog_of(command.tube) > PARTS.small:
                size = own_parts.small // 3
                assert accounts.refusal(client.name, PutJob("small", b"x" * size), QUOTA) is None
