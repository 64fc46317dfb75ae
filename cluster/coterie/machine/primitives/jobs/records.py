"""Jobs in a snapshot: the records, and their checks when a snapshot is loaded.

job counters: one record. tubes: by name. jobs: by id. reservations: in order of grant.
kept tubes: as sessions began to keep them.
tube places: by the first tube, in queue order; in the other queues by arrival.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import TYPE_CHECKING

from msgspec.structs import astuple

from coterie.api import limits
from coterie.api.jobs import DeadLetter
from coterie.machine.kernel.primitive import Record, Table, WeightedRows, row_of, weight_of
from coterie.machine.kernel.restoring import Restoring, in_order, must
from coterie.machine.primitives.jobs import compat
from coterie.machine.primitives.jobs.tubes import (
    BURIED,
    DELAYED,
    KIND,
    READY,
    RESERVED,
    Hold,
    Job,
    JobCounters,
    Tube,
    TubeQueueEntry,
)

if TYPE_CHECKING:
    from coterie.machine.primitives.jobs.store import JobStore

# The due time of jobs that are not ordered by it.
NOT_BY_DUE = -(2**62)


class _CountersRecord(Record):
    last_id: int
    tubes_made: int
    burials: int
    timeouts: int
    skipped: int


class _TubeRecord(Record):
    name: str
    number: int
    total: int
    deletes: int
    pauses: int
    paused_for_ms: int | None
    resumes_ms: int | None


class _JobRecord(Record):
    """`rank`: due time of a delayed job, burial number of a buried one, else 0."""

    id: int
    tube: str
    body: bytes
    is_text: bool | None
    key: str | None
    priority: int
    delay_ms: int
    ttr_ms: int
    created_ms: int
    due_ms: int
    state: int
    rank: int
    dead_letter: DeadLetter | None
    at_ms: int | None
    history: JobCounters | None


class _HoldRecord(Record):
    token: int
    job: int
    session: str | None
    since_ms: int
    deadline_ms: int


class _EntryRecord(Record):
    tubes: tuple[str, ...]
    session: str | None
    limit: int
    arrival: int
    since_ms: int
    hold_ms: int | None


_row_of_hold = row_of(_HoldRecord)
_row_of_entry = row_of(_EntryRecord, tubes="names")


def tables(store: JobStore) -> tuple[Table, ...]:
    """Return the tables of jobs in a snapshot."""
    records = _Rows(store)
    return (
        Table("job counters", _CountersRecord, records.dump_counters, records.load_counters),
        Table("tubes", _TubeRecord, records.dump_tubes, records.load_tubes),
        Table("jobs", _JobRecord, records.dump_jobs, records.load_jobs),
        Table("reservations", _HoldRecord, records.dump_holds, records.load_holds),
        store.kept.table,
        Table("tube places", _EntryRecord, records.dump_entries, records.load_entries),
    )


class _Rows:
    def __init__(self, store: JobStore) -> None:
        self._store = store

    def dump_counters(self) -> WeightedRows:
        store = self._store
        yield 1, [store.last_id, store.tubes_made, store.burials, store.timeouts, store.skipped]

    def load_counters(self, records: Iterable[_CountersRecord], _: Restoring) -> None:
        store, found = self._store, [astuple(record) for record in records]
        must(len(found) == 1, "there must be one record with counters of jobs")
        must(min(found[0]) >= 0, "a counter is below zero")
        store.last_id, store.tubes_made, store.burials, store.timeouts, store.skipped = found[0]
        must(store.skipped <= store.last_id, "more ids were skipped than exist")

    def dump_tubes(self) -> WeightedRows:
        for name, tube in self._store.tubes.items():
            pause = tube.pause
            paused = (None, None) if pause is None else (pause.for_ms, pause.deadline_ms)
            yield 1, [name, tube.number, tube.total, tube.deletes, tube.pauses, *paused]

    def load_tubes(self, records: Iterable[_TubeRecord], _: Restoring) -> None:
        store, numbers = self._store, set[int]()
        for record in in_order(records, "tubes", "name"):
            must(0 < record.number <= store.tubes_made, "a tube was never made")
            must(record.number not in numbers, "two tubes have one number")
            numbers.add(record.number)
            tube = store.tubes[record.name] = Tube(
                record.name, record.number, store.jobs, record.total, record.deletes, record.pauses
            )
            if record.paused_for_ms is not None:
                must(record.resumes_ms is not None, "a pause has no end")
                assert record.resumes_ms is not None
                must(record.resumes_ms >= 0, "a pause has no end")
                store.pause(tube, record.paused_for_ms, record.resumes_ms)
            else:
                must(record.resumes_ms is None, "a tube that is not paused has the end of a pause")

    def dump_jobs(self) -> WeightedRows:
        for job in self._store.jobs.values():
            yield (
                weight_of(job.size),
                [
                    job.id,
                    job.tube.name,
                    job.body,
                    job.is_text,
                    job.key,
                    job.priority,
                    job.delay_ms,
                    job.ttr_ms,
                    job.created_ms,
                    NOT_BY_DUE if job.due_ms is None else job.due_ms,
                    job.state,
                    job.rank if job.state in {DELAYED, BURIED} else 0,
                    job.dead_letter,
                    job.at_ms,
                    None if job.history is None else list(astuple(job.history)),
                ],
            )

    def load_jobs(self, records: Iterable[_JobRecord], _: Restoring) -> None:
        store, burials = self._store, set[int]()
        for record in in_order(records, "jobs", "id"):
            must(0 < record.id <= store.last_id, "the id of a job was never assigned")
            must(READY <= record.state <= BURIED, "a job is in no state")
            must(record.ttr_ms >= limits.JOB_TTR_MS_MIN, "a job has no TTR")
            has_due = record.due_ms >= -limits.JOB_LENGTH_MS_MAX
            must(has_due or record.due_ms == NOT_BY_DUE, "a job has no due time")
            must(
                record.rank > 0 if record.state in {DELAYED, BURIED} else record.rank == 0,
                "a job has an invalid rank",
            )
            must(
                record.at_ms is None or record.state == DELAYED,
                "a job that is not delayed has a date",
            )
            tube = store.tubes[record.tube]
            kind = Job if record.due_ms == NOT_BY_DUE else compat.DueJob
            job = kind(
                record.id,
                tube,
                record.body,
                record.is_text,
                record.key,
                record.priority,
                record.delay_ms,
                record.ttr_ms,
                record.created_ms,
                record.dead_letter,
                record.state,
                history=record.history,
            )
            compat.set_due(job, record.due_ms)
            must(
                not job.has_live_key or tube.job_of(record.key or "") is None,
                "two jobs have one key",
            )
            store.add(job)
            if job.state == READY:
                job.mark_ready()
            elif job.state == DELAYED:
                job.mark_delayed(record.rank)
                if record.at_ms is not None:
                    store.set_date(job, record.at_ms)
            elif job.state == BURIED:
                must(record.rank <= store.burials, "a job was never buried")
                must(record.rank not in burials, "two jobs have the same burial number")
                burials.add(record.rank)
                job.mark_buried(record.rank)
        unreserved = (job for job in store.jobs.values() if job.state != RESERVED)
        store.enqueue_all(unreserved)
        for tube in store.tubes.values():
            store.arm(tube)

    def dump_holds(self) -> WeightedRows:
        tubes = self._store.tubes.values()
        reserved = [job for tube in tubes for job in tube.queues[RESERVED].after(None, None)]
        for job in sorted(reserved, key=attrgetter("rank")):
            yield 1, _row_of_hold(job.hold)

    def load_holds(self, records: Iterable[_HoldRecord], restoring: Restoring) -> None:
        store = self._store
        reserved: list[Job] = []
        for record in in_order(records, "reservations", "token"):
            must(record.deadline_ms >= 0, "a reservation has no end")
            job = store.jobs[record.job]
            must(job.state == RESERVED, "a job that is not reserved has a reservation")
            must(job.hold is None, "a job is reserved twice")
            if record.session is None:
                restoring.token(record.token)
            else:
                owned_key = (KIND, job.tube.name, str(job.id))
                restoring.own(record.session, owned_key, record.token)
            hold = Hold(job.id, record.token, record.session, record.since_ms, record.deadline_ms)
            job.mark_reserved(hold)
            store.arm_hold(hold)
            reserved.append(job)
        store.enqueue_all(reserved)
        must(
            len(reserved) == sum(job.state == RESERVED for job in store.jobs.values()),
            "a reserved job has no reservation",
        )

    def dump_entries(self) -> WeightedRows:
        for entry in self._store.entries():
            yield len(entry.tubes), _row_of_entry(entry)

    def load_entries(self, records: Iterable[_EntryRecord], restoring: Restoring) -> None:
        store = self._store
        last = ("", 0)
        entries: list[TubeQueueEntry] = []
        for record in records:
            must(record.tubes != (), "a queue entry has no tube")
            must(last < (record.tubes[0], record.arrival), "queue entries are not in order")
            must(len(set(record.tubes)) == len(record.tubes), "a queue entry names a tube twice")
            must(record.limit > 0, "a waiter wants no jobs")
            must(
                record.hold_ms is None or record.hold_ms > 0,
                "a waiter wants a reservation of no length",
            )
            last = (record.tubes[0], record.arrival)
            tubes = tuple(store.tubes[name] for name in record.tubes)
            entries.append(
                TubeQueueEntry(
                    record.tubes[0],
                    record.session,
                    record.arrival,
                    record.since_ms,
                    tubes,
                    record.limit,
                    record.hold_ms,
                )
            )
            restoring.add_wait(entries[-1])
        for entry in sorted(entries, key=attrgetter("arrival")):
            store.enter(entry)
        for tube in store.tubes.values():
            must(tube.is_needed, "a tube is not needed")
            must(not (tube.waiters and tube.is_available), "a worker waits although a job is ready")
