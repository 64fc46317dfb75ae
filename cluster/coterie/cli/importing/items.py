"""Items to import, as requests to the HTTP API."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field

from coterie.cli.support.verbs import payload
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Request

DELAY_MS_MAX = 3_660 * 86_400_000
NAME_BYTES_MAX = 200
BODY_BYTES_MAX = 64 * 1024
# Long enough to bury the job before a worker gets it.
BURIAL_DELAY_MS = 3_600_000


class SourceError(Exception):
    """A file is not readable or not valid."""


@dataclass(frozen=True, slots=True)
class ImportItem:
    """One item to import, with its request.

    Attributes:
        kind: such as "job" or "fifo".
        digest: identifies a job when the import is repeated.
        buries: bury the job after putting it. It is put with a delay, so that no worker gets it.
        creates: the response is 201 if the object was created, and 200 if it exists.
    """

    kind: str
    name: str
    request: Request
    digest: str = ""
    buries: bool = False
    creates: bool = False


@dataclass(frozen=True, slots=True)
class NotImportable:
    """One item that cannot be imported, and why."""

    kind: str
    name: str
    why: str


@dataclass(slots=True)
class ImportSource:
    """The content of a file or folder.

    Attributes:
        items: the objects, in the order in which they are imported.
        failed: items that cannot be imported.
        notes: messages for the user.
    """

    items: list[ImportItem] = field(default_factory=list)
    failed: list[NotImportable] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(self, item: ImportItem | NotImportable) -> None:
        """Add an item to the right list."""
        if isinstance(item, NotImportable):
            self.failed.append(item)
        else:
            self.items.append(item)


@dataclass(frozen=True, slots=True)
class JobFound:
    """A job of another system.

    Attributes:
        number: its id in the other system.
        key: its key in Coterie, if it has one.
        at_ms: time at which it becomes ready, in ms since 1970.
    """

    system: str
    tube: str
    number: str
    key: str | None
    body: bytes
    priority: int
    at_ms: int
    ttr_ms: int
    buried: bool = False


def job_item(job: JobFound) -> ImportItem | NotImportable:
    """Return the request that puts the job into the tube of the same name."""
    name = job.number if job.key is None else job.key
    for what, text in (("key", job.key), ("tube", job.tube)):
        problem = None if text is None else _name_problem(text)
        if problem is not None:
            return NotImportable("job", _printable(name), f"its {what} {problem}")
    if len(job.body) > BODY_BYTES_MAX:
        why = f"its body has {len(job.body)} bytes; the limit is {BODY_BYTES_MAX}"
        return NotImportable("job", _printable(name), why)
    body: dict[str, object] = {
        "body": payload(job.body),
        "priority": job.priority,
        "ttr": f"{min(max(0, job.ttr_ms), DELAY_MS_MAX)}ms",
    }
    if job.buried:
        body["delay"] = f"{BURIAL_DELAY_MS}ms"
    elif job.at_ms > 0:
        body["at"] = job.at_ms / 1_000
    if job.key is not None:
        body["key"] = job.key
    digest = digest_of(
        job.system, job.tube, job.number, job.key or "", job.body, job.priority, job.ttr_ms
    )
    return ImportItem(
        "job", _printable(name), operations.put_job(job.tube, **body), digest, job.buried
    )


def digest_of(*parts: str | bytes | int) -> str:
    """Return a short digest of these values."""
    digest = hashlib.sha256()
    for part in parts:
        data = part if isinstance(part, bytes) else str(part).encode(errors="surrogateescape")
        digest.update(len(data).to_bytes(8))
        digest.update(data)
    return digest.hexdigest()[:24]


def _name_problem(text: str) -> str | None:
    try:
        data = text.encode()
    except UnicodeEncodeError:
        return "is not valid UTF-8"
    if not 0 < len(data) <= NAME_BYTES_MAX:
        return f"has {len(data)} bytes; the API accepts 1 to {NAME_BYTES_MAX}"
    if any(ord(char) < 0x20 or 0x7F <= ord(char) <= 0x9F for char in text):
        return "contains control characters"
    return None


def _printable(name: str) -> str:
    return name if name.isprintable() else ascii(name)[1:-1]
