"""Derive the totals and the indexes of all jobs again, to check those that a snapshot contains.

A second copy of the indexes would need much memory and time. So only a checksum of each one is derived: the sum of the squares
of its numbers. A plain sum would miss two jobs that have exchanged their ranks.
"""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

from msgspec.structs import astuple

from coterie.machine.primitives.jobs.health import Health
from coterie.machine.primitives.jobs.indexes import key_of_failure
from coterie.machine.primitives.jobs.records import IndexPath, indexes_of
from coterie.machine.primitives.jobs.shapes import Shape, ShapeKey, key_of_shape
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.tubes import (
    FAILED,
    ID_BITS,
    READY,
    RETRYING,
    Job,
    Tube,
    key_entry,
)

_PACKED_KEYS, _FAILED_KEYS, _RETRIABLE = range(FAILED + 1, FAILED + 4)
"""Places in `Tube.indexes`."""


class Recount:
    """Sums up the jobs of a store."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self._bytes = 0
        self._checksums: Counter[IndexPath] = Counter()
        self._shapes: dict[ShapeKey, Shape] = {}
        self._urgent: Counter[str] = Counter()
        self._suspects: Counter[str] = Counter()
        self._healths = {name: Health(tube.health.outcomes) for name, tube in store.tubes.items()}

    def add(self, job: Job) -> None:
        """Count a job."""
        name, past = job.tube.name, job.history
        self._bytes += job.size
        self._index(job)
        if (shape := self._shapes.get(key := key_of_shape(job))) is None:
            shape = self._shapes[key] = Shape(*key)
        shape.jobs += 1
        shape.job_bytes += job.data_bytes
        if job.state == READY:
            self._urgent[name] += job.priority < Tube.URGENT_BELOW
            self._suspects[name] += job.is_suspect
        if past is not None:
            shape.error_bytes += past.error_bytes
            if job.state != FAILED:
                failures = past.counted_failures + past.deaths
                self._healths[name].count_job(failures, 1, is_suspect=job.is_suspect)

    def rules(self) -> dict[str, bool]:
        """Compare the sums with the store, after all its jobs were added."""
        store = self._store
        checksums = {path: sum(number**2 for number in index) for path, index in indexes_of(store)}
        shapes = store.shapes.by_key
        return {
            "the indexes of jobs are sorted": all(
                one < other for _, index in indexes_of(store) for one, other in pairwise(index)
            ),
            "each job is in the indexes of its state, its date and its key": checksums
            == dict(self._checksums),
            "no two jobs of a tube have the same key": all(
                map(_has_distinct_keys, store.tubes.values())
            ),
            "the totals of shapes are those of their jobs": self._bytes == store.bytes
            and {key: astuple(shape)[-3:] for key, shape in shapes.items()}
            == {key: astuple(shape)[-3:] for key, shape in self._shapes.items()},
            "shapes have assigned numbers": all(
                0 <= shape.number <= store.shapes.last_number for shape in shapes.values()
            ),
            "the totals of tubes are those of their jobs": all(
                (tube.urgent, tube.suspects, tube.health)
                == (self._urgent[name], self._suspects[name], self._healths[name])
                for name, tube in store.tubes.items()
            ),
        }

    def _index(self, job: Job) -> None:
        tube, key, state, checksums = job.tube, job.key, job.state, self._checksums
        checksums[tube.name, state] += job.entry**2
        if job.at_ms is not None:
            checksums[()] += (job.at_ms << ID_BITS | job.id) ** 2
        if state in {RETRYING, FAILED}:
            checksums[key_of_failure(job)] += job.id**2
        if key is not None and (state == FAILED or tube.keys.get(key) != job.id):
            keys = _FAILED_KEYS if state == FAILED else _PACKED_KEYS
            checksums[tube.name, keys] += key_entry(key, job.id) ** 2
        if state == FAILED and (
            key is None or (job.key_holder is None and tube.failed_keys.newest(key) == job.id)
        ):
            checksums[tube.name, _RETRIABLE] += job.entry**2


def _has_distinct_keys(tube: Tube) -> bool:
    hashes = (entry >> ID_BITS for entry in tube.packed_keys)
    return all(one != other for one, other in pairwise(hashes)) and not any(
        map(tube.packed_keys.newest, tube.keys)
    )
