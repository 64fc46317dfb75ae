"""Read beanstalkd's binlog: files `binlog.N` of version 7 (beanstalkd 1.5 to 1.13).

A file contains its version and then records: the length of the tube's name, the name, a C struct,
and the body. A record without a name is a change of state of an earlier job.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from coterie.cli.importing.items import ImportSource, JobFound, NotImportable, SourceError, job_item

VERSION: Final = 7
_NAME_BYTES_MAX: Final = 200
_BODY_BYTES_MAX: Final = 1 << 30
_I32: Final = struct.Struct("<i")
# struct Jobrec of beanstalkd's dat.h on 64-bit systems.
_RECORD: Final = struct.Struct("<QI4xqqi4xqqIIIIIB3x")
_INVALID, _READY, _RESERVED, _BURIED, _DELAYED = range(5)
_NS_PER_MS: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class _Job:
    number: int
    tube: str
    body: bytes
    priority: int = 0
    ttr_ns: int = 0
    deadline_ns: int = 0
    state: int = _READY


def read(files: Iterable[tuple[str, bytes]]) -> ImportSource:
    """Return the jobs in these binlogs.

    Args:
        files: name and content of each file, oldest first.
    """
    result = ImportSource()
    jobs: dict[int, _Job] = {}
    for name, data in files:
        try:
            _replay(data, jobs)
        except SourceError as error:
            result.add(NotImportable("job", f"the rest of {name}", str(error)))
    for job in sorted(jobs.values(), key=lambda job: job.number):
        is_delayed = job.state == _DELAYED
        result.add(
            job_item(
                JobFound(
                    "beanstalkd",
                    job.tube,
                    str(job.number),
                    None,
                    job.body,
                    job.priority,
                    -(-job.deadline_ns // _NS_PER_MS) if is_delayed else 0,
                    job.ttr_ns // _NS_PER_MS,
                    buried=job.state == _BURIED,
                )
            )
        )
    if jobs:
        result.notes.append("the jobs have new ids, in the order of the old ones")
    return result


def _replay(data: bytes, jobs: dict[int, _Job]) -> None:
    """Apply the records of one file to the jobs."""
    if len(data) < _I32.size:
        raise SourceError("not a binlog: too short")
    (version,) = _I32.unpack_from(data)
    if version != VERSION:
        raise SourceError(f"unsupported binlog version {version}; expected {VERSION}")
    at = _I32.size
    while at + _I32.size <= len(data):
        (size,) = _I32.unpack_from(data, at)
        if not 0 <= size <= _NAME_BYTES_MAX:
            raise SourceError(f"damaged at byte {at}: name of {size} bytes")
        name_end = at + _I32.size + size
        body_at = name_end + _RECORD.size
        if body_at > len(data):
            if not any(data[at:]):
                return
            raise SourceError(f"truncated: incomplete record at byte {at}")
        fields = _RECORD.unpack_from(data, name_end)
        number, priority, _, ttr_ns, body_size, _, deadline_ns, *_, state = fields
        if not number:
            return  # The file is created with its full size; unused space contains zeros.
        end = body_at + (body_size if size else 0)
        if not 0 <= end - body_at <= _BODY_BYTES_MAX or end > len(data):
            raise SourceError(f"damaged at byte {at}: body of {body_size} bytes")
        if size:
            tube = data[name_end - size : name_end].decode(errors="surrogateescape")
            # The body is stored with the protocol's line end.
            jobs[number] = _Job(number, tube, data[body_at : end - 2])
        # An unknown job had its first record in a deleted file: it was deleted or moved.
        if state == _INVALID:
            jobs.pop(number, None)
        elif (job := jobs.get(number)) is not None:
            jobs[number] = _Job(number, job.tube, job.body, priority, ttr_ns, deadline_ns, state)
        at = end
