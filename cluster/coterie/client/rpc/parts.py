"""Add parts to a reserved job: pack them into requests, and send each request exactly once.

All parts are encoded and checked before the first request, so a mistake leaves nothing in the cluster. If the sending
fails or is interrupted, the cluster may have some of the parts. The attempt must then not succeed, because its delete would start them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec

from coterie.api import limits
from coterie.api.jobs import HTTP_BODY_BYTES_MAX
from coterie.client.rpc import operations
from coterie.client.rpc.batches import in_requests
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.payloads import Payload, payload_of, size_of
from coterie.client.rpc.retry import REPEAT_MS_MAX
from coterie.errors import CoterieError, DiskFull, MemoryFull, QueueFull, RateLimited

_FEWER_PARTS = "give the job fewer parts, which add their own"


class PartsRequest(msgspec.Struct, frozen=True):
    """The fields of one request, without the token. `jobs` is the JSON array of its `count` parts."""

    tube: str
    step: int
    always: bool
    count: int
    jobs: msgspec.Raw


class NewParts(NamedTuple):
    """The result of a handler whose job gets parts. Its worker sends the requests, and then deletes the job."""

    requests: list[PartsRequest]

    @property
    def total(self) -> int:
        """The number of the parts."""
        return sum(each.count for each in self.requests)


def check_number_of_parts(count: int) -> None:
    """Raise `ValueError` if a job cannot have this number of parts."""
    if count > limits.PARTS_PER_JOB_MAX:
        raise ValueError(f"too many parts: more than {limits.PARTS_PER_JOB_MAX:,}; {_FEWER_PARTS}")


class PartsEncoder:
    """Packs the parts of a job into requests, step by step.

    A request has one tube, so the parts of a step are sorted by tube. But the results of one name have to keep their
    order, and the last part gives the job its result. The order of the requests takes care of both.
    """

    def __init__(self) -> None:
        self._requests: list[PartsRequest] = []
        self._step, self._always = 0, False
        # The parts that are in no request yet, by tube. The tube of the newest part comes last.
        self._unpacked: dict[str, list[bytes]] = {}
        self._tube_of_name: dict[object, str] = {}

    def begin_step(self, step: int, *, always: bool) -> None:
        """Let the next parts belong to this step."""
        self._pack()
        self._step, self._always = step, always

    def add(self, tube: str, body: Payload, options: Mapping[str, object]) -> None:
        """Add a part, with the members of a put.

        Raises:
            TypeError, ValueError: the body is not a payload, or is too large.
        """
        value, name = payload_of(body), options.get("name")
        if (size := size_of(body, value)) > HTTP_BODY_BYTES_MAX:
            part = "a part" if name is None else f'the part "{name}"'
            raise ValueError(
                f"{part} is too large: {size} bytes, and at most {HTTP_BODY_BYTES_MAX} fit; "
                "store its data elsewhere, and pass the key"
            )
        if self._tube_of_name.get(name, tube) != tube:
            self._pack()
        self._tube_of_name[name] = tube
        parts = self._unpacked[tube] = self._unpacked.pop(tube, [])
        parts.append(msgspec.json.encode({"body": value, **options}))

    def finish(self) -> NewParts:
        """Return the requests, or raise `ValueError` if there are too many."""
        self._pack()
        if len(self._requests) > (most := limits.PART_REQUESTS_PER_JOB_MAX):
            raise ValueError(
                f"too many steps, or too large parts: they need {len(self._requests):,} requests, "
                f"and at most {most:,} are allowed; {_FEWER_PARTS}"
            )
        return NewParts(self._requests)

    def _pack(self) -> None:
        for tube, parts in self._unpacked.items():
            for some in in_requests(parts):
                jobs = msgspec.Raw(msgspec.json.encode(some))
                self._requests.append(PartsRequest(tube, self._step, self._always, len(some), jobs))
        self._unpacked, self._tube_of_name = {}, {}


class PartsSender:
    """Sends the parts of one attempt, through outages and rate limits.

    Args:
        replacements: the argument of `Connection.persist`.
        outage_ms: how long a request is repeated in an outage. After the default, the cluster may have forgotten its key, and would
            add its parts again. A rate limit has no such end, because that refusal shows that the parts were not added.
        is_held: the repeats end when this returns False.
        on_error: called with each error after which a request is repeated.
    """

    def __init__(
        self,
        connection: Connection,
        replacements: int,
        *,
        outage_ms: int = REPEAT_MS_MAX,
        is_held: Callable[[], bool] = lambda: True,
        on_error: Callable[[CoterieError], object] = lambda _: None,
    ):
        self._connection, self._replacements = connection, replacements
        self._outage_ms = min(outage_ms, REPEAT_MS_MAX)
        self._is_held, self._on_error = is_held, on_error
        self._outage_began_ms: int | None = None

    async def send(self, job: int, token: int, parts: NewParts) -> None:
        """Send the requests one after the other, each with its own key."""
        for each in parts.requests:
            request = operations.put_parts(
                job, token=token, tube=each.tube, jobs=each.jobs, step=each.step, always=each.always
            )
            self._outage_began_ms = None
            await self._connection.persist(
                request, self._replacements, left_ms=self._left_ms, on_error=self._note
            )

    def _left_ms(self) -> int:
        began_ms = self._outage_began_ms
        spent_ms = 0 if began_ms is None else self._connection.clock() - began_ms
        return max(0, self._outage_ms - spent_ms) if self._is_held() else 0

    def _note(self, error: CoterieError) -> None:
        # If the cluster is full, the parts so far keep its memory, and this worker does not drain its backlog. So do not wait.
        if isinstance(error, MemoryFull | DiskFull | QueueFull):
            raise error
        if isinstance(error, RateLimited):
            self._outage_began_ms = None
        elif self._outage_began_ms is None:
            self._outage_began_ms = self._connection.clock()
        self._on_error(error)
