"""The state of the jobs that have parts; `parts.py` has the rules.

A part is stored in a `Batch` until its step starts, and is an ordinary job from then on. Only these tables know whose
part it is, so a job without parts costs nothing more. The transitions of jobs change only the counts here.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from operator import add
from typing import ClassVar, Final, Literal, NamedTuple

import msgspec
from msgspec.structs import astuple, replace
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.jobs import JobOptions, NewJob, PartCounts, PutJobs, PutParts
from coterie.machine.kernel.accounts import OBJECT_BYTES, new_bytes
from coterie.machine.kernel.budget import ACTION, ITEMS_PER_STEP
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.packed import Numbers
from coterie.machine.kernel.primitive import Layout, Record, Table, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.primitives.jobs.tubes import (
    GROUPS_BYTES,
    ID_BITS,
    ID_MASK,
    PAIR_BYTES,
    Job,
    Tube,
    content_bytes,
)

PARTS: Final = "parts"
"""The kind of the pending work of a flow, and of its memory."""

COUNTED_DEPTH_MAX: Final = 8
"""Deeper flows add their counts to those of their parent only at their end, and pass on only one result. Otherwise, a job
that keeps adding itself as a part would take longer with each round."""

_FLOW_BYTES, _PART_BYTES, _RESULT_BYTES, _OPTIONS_BYTES = 3_500, 150, 250, 1_500
"""Memory of a flow with its hold, of the link to a part, of an empty result, and of options with their shape."""

_RESULT_BITS: Final = 20
"""The position of a result is that of its part, and then a number of these bits, because a part with parts has many."""

_Sweep = Literal["", "retry", "cancel"]


class Batch(Record, gc=False):
    """The parts of one request, until all have started.

    Attributes:
        size: their memory, with all that their start can create.
        unpackable: the number of those that will always be objects; see `Job.is_packable`.
    """

    since: ClassVar[int] = 2

    flow: int
    step: int
    always: bool
    tube: str
    options: tuple[JobOptions, ...]
    jobs: tuple[NewJob, ...]
    size: int
    unpackable: int
    started: int = 0


class Result(Record, gc=False):
    """The result of a part that is done."""

    since: ClassVar[int] = 2

    flow: int
    position: int
    name: str | None
    result: bytes | None
    is_text: bool | None


class Output(NamedTuple):
    """The last fields of a `Result`."""

    name: str | None
    result: bytes | None
    is_text: bool | None


@dataclass(slots=True, eq=False)
class Flow:
    """The parts of one attempt.

    Attributes:
        id: the token of that attempt.
        job: the id of its job; 0 once that job no longer waits for it.
        in_group: its job has a group, or is a part of one that has.
        depth: the number of flows above it.
        counts: its progress. The parts of a part count instead of that part.
        step: the step that has started last; None until the attempt has succeeded.
        step_start: the position of the first part of that step.
        last_always: the last step that also starts after a failure.
        added, started: numbers of its own parts.
        failed: the number of its `parts` that are failed.
        is_failed: its job is failed.
        is_incomplete: a part of the current step will never be done.
        sweep, cursor: what is still to be done to each of its `parts` after the one with this id.
        size: its memory.
        last_lost: the position of the last part whose result is not stored.
        parts: the id and the position of each part that is a job now.
    """

    id: int
    job: int
    principal: str
    in_group: bool
    depth: int
    counts: PartCounts = field(default_factory=lambda: PartCounts(0, 0, 0, 0))
    step: int | None = None
    step_start: int = 0
    last_always: int = -1
    added: int = 0
    started: int = 0
    failed: int = 0
    is_failed: bool = False
    is_incomplete: bool = False
    sweep: _Sweep = ""
    cursor: int = 0
    size: int = 0
    result_bytes: int = 0
    last_lost: int = -1
    batches: list[Batch] = field(default_factory=list)
    parts: Numbers = field(default_factory=lambda: Numbers(PAIR_BYTES))
    results: SortedDict[int, Result] = field(default_factory=SortedDict)

    @property
    def is_busy(self) -> bool:
        """Whether one of its started parts is neither finished nor failed."""
        return self.failed < self.parts.size

    @property
    def lacks_results(self) -> bool:
        """Whether a part is done whose result is not stored."""
        return self.last_lost >= 0

    @property
    def replaces_job(self) -> bool:
        """Whether its parts count instead of its job in the flows above it."""
        return self.step is not None and self.depth <= COUNTED_DEPTH_MAX

    def begin_step(self) -> None:
        """Go on to the step of its first batch."""
        self.step, self.step_start, self.is_incomplete = self.batches[0].step, self.started, False

    def step_results(self) -> Iterator[Result]:
        """Return the results of the current step, in order."""
        return map(self.results.__getitem__, self.results.irange(self.step_start << _RESULT_BITS))

    def position_of(self, part: int) -> int:
        """Return the number of its parts that have started before the one with this id."""
        entry = self.parts.at_least(part << ID_BITS)
        assert entry is not None
        return entry & ID_MASK

    def part_ids(self, after: int = 0) -> Iterator[int]:
        """Return the ids of its parts that are jobs now, in order. The parts must not change meanwhile."""
        return (entry >> ID_BITS for entry in self.parts.above(after << ID_BITS | ID_MASK))


class _FlowRecord(Record):
    since: ClassVar[int] = 2

    id: int
    job: int
    principal: str
    in_group: bool
    depth: int
    counts: PartCounts
    step: int | None
    step_start: int
    last_always: int
    added: int
    started: int
    failed: int
    is_failed: bool
    is_incomplete: bool
    sweep: _Sweep
    cursor: int
    size: int
    result_bytes: int
    last_lost: int


class _LinksRecord(Record):
    since: ClassVar[int] = 2

    flow: int
    page: bytes


_FLOW = Layout(_FlowRecord, Flow, derived=("batches", "parts", "results"))


def unpackable_in(command: PutParts) -> int:
    """Return the number of parts in a request that will always be objects."""
    has_group, most = [one.group for one in command.options], limits.PACKED_BODY_BYTES_MAX
    return len([job for job in command.jobs if has_group[job.options] or len(job.body) > most])


def _size_of(command: PutParts) -> int:
    """Return the memory of the parts in a request. Their start is never refused, so it includes that of their jobs."""
    puts = PutJobs(command.tube, command.options, ())
    fixed = [content_bytes(puts.single(NewJob(at, b""))) for at in range(len(command.options))]
    sizes = [len(job.body) for job in command.jobs]
    large = [size for size in sizes if size > limits.PACKED_BODY_BYTES_MAX]
    size = sum([fixed[job.options] for job in command.jobs]) + sum(sizes) * 9 // 8
    size += len(sizes) * (OBJECT_BYTES["jobs"] + _PART_BYTES)
    size += len(large) * limits.UNPACKED_JOB_BYTES
    size += len(fixed) * _OPTIONS_BYTES + 3 * text_bytes(command.tube, *command.texts_inside())
    return size + GROUPS_BYTES * command.has_groups


def _bytes_of(one: Result) -> int:
    return _RESULT_BYTES + text_bytes(one.name) + len(one.result or b"")


class Flows:
    """All flows. While there is none, a transition of a job only tests one of these tables.

    Attributes:
        by_id: also those without a job, while they cancel their parts.
        of_job, of_part: by the id of a job.
        unpackable: the sum of `Batch.unpackable`. These parts count for `JOBS_MAX` already.
    """

    def __init__(self, core: Core, tubes: Mapping[str, Tube]) -> None:
        self._core, self._tubes = core, tubes
        self.by_id: dict[int, Flow] = {}
        self.of_job: dict[int, Flow] = {}
        self.of_part: dict[int, Flow] = {}
        self.unpackable = 0
        self.tables = (
            Table("flows", _FlowRecord, self._dump_flows, self._load_flows),
            Table("stored parts", Batch, self._dump_batches, self._load_batches),
            Table("started parts", _LinksRecord, self._dump_links, self._load_links),
            Table("results of parts", Result, self._dump_results, self._load_results),
        )

    @property
    def is_advancing(self) -> bool:
        """Whether a flow has work that is left to the next entries."""
        return any(kind == PARTS for kind, _ in self._core.pending)

    def started(self, job: int) -> Flow | None:
        """Return the flow of a job, unless its attempt is still adding parts."""
        flow = self.of_job.get(job)
        return None if flow is None or flow.step is None else flow

    def is_in_group(self, job: Job) -> bool:
        """Return whether a job, or one above it, occupies a group while it waits."""
        return job.group is not None or (job.id in self.of_part and self.of_part[job.id].in_group)

    def growth(self, commands: Sequence[PutParts], _: str) -> int:
        """Return at least the bytes that commands add; see `accounts.Growth`."""
        tubes = new_bytes("tubes", (one.tube for one in commands), self._tubes)
        return tubes + sum([_FLOW_BYTES + _size_of(one) for one in commands])

    def wake(self, flow: Flow) -> None:
        """Let a flow advance after the current action."""
        self._core.mark_dirty(PARTS, str(flow.id))

    # Stored parts.

    def add(self, job: Job, command: PutParts, unpackable: int) -> Flow:
        """Store parts for the current attempt of a job. Their tube must exist."""
        self._core.budget.spend(2 * ACTION + len(command.jobs) // 2 + 3 * len(command.options))
        if (flow := self.of_job.get(job.id)) is None:
            depth = self.of_part[job.id].depth + 1 if job.id in self.of_part else 0
            flow = Flow(command.token, job.id, self._core.principal, self.is_in_group(job), depth)
            self.by_id[flow.id] = self.of_job[job.id] = flow
            self._charge(flow, _FLOW_BYTES)
        fields = command.step, command.always, command.tube, command.options, command.jobs
        batch = Batch(flow.id, *fields, _size_of(command), unpackable)
        # After a failure, the other batches of a step are dropped only up to its first one with `always`.
        insort(flow.batches, batch, key=lambda one: (one.step, not one.always))
        self._count_batch(batch, 1)
        self._charge(flow, batch.size)
        flow.added += len(command.jobs)
        if command.always:
            flow.last_always = max(flow.last_always, command.step)
        return flow

    def drop_batch(self, flow: Flow) -> Tube:
        """Remove the first batch of a flow, and count its parts that have not started as cancelled. Return its tube."""
        batch = flow.batches.pop(0)
        self._core.budget.spend(len(batch.jobs) // ITEMS_PER_STEP)
        self._count_batch(batch, -1)
        self._charge(flow, -batch.size)
        self.count(flow, cancelled=len(batch.jobs) - batch.started)
        return self._tubes[batch.tube]

    def _count_batch(self, batch: Batch, sign: int) -> None:
        self._tubes[batch.tube].batches += sign
        self.unpackable += sign * batch.unpackable

    # Started parts.

    def link(self, flow: Flow, part: Job) -> None:
        """Make a new job the next part of a flow."""
        flow.parts.add(part.id << ID_BITS | flow.started)
        flow.started += 1
        self.of_part[part.id] = flow
        self._charge(flow, _PART_BYTES)

    def unlink(self, flow: Flow, part: int) -> int:
        """Let a job no longer be a part. Return its position."""
        self._core.budget.spend(ACTION // 2)
        position = flow.position_of(part)
        flow.parts.remove(part << ID_BITS | position)
        del self.of_part[part]
        self._charge(flow, -_PART_BYTES)
        if not flow.is_busy:
            self.wake(flow)
        return position

    def count(
        self, flow: Flow, total: int = 0, done: int = 0, failed: int = 0, cancelled: int = 0
    ) -> None:
        """Change the counts of a flow, and of those above it."""
        above: Flow | None = flow
        while above is not None:
            self._core.budget.left -= 1
            changed = map(add, astuple(above.counts), (total, done, failed, cancelled))
            above.counts = PartCounts(*changed)
            above = self.of_part.get(above.job) if above.depth <= COUNTED_DEPTH_MAX else None

    def start(self, flow: Flow) -> None:
        """Note that the attempt of a flow has succeeded."""
        flow.step = -1
        self.count(flow, total=flow.added)
        if flow.replaces_job and (parent := self.of_part.get(flow.job)) is not None:
            self.count(parent, total=-1)

    def on_done(self, job: Job, output: Output) -> None:
        """Count a job that is done, if it is a part."""
        if (flow := self.of_part.get(job.id)) is not None:
            self.count(flow, done=1)
            self._end_part(flow, job, output)

    def _end_part(self, flow: Flow, part: Job, output: Output | None) -> None:
        """Unlink a part that is done, or else has no output. A delete is never refused, so a result may be left out."""
        position = self.unlink(flow, part.id)
        if output is None:
            flow.is_incomplete = True
        else:
            freed = OBJECT_BYTES["jobs"] + _PART_BYTES + len(part.body)
            self._store(flow, Result(flow.id, position, *output), freed)

    def pass_result(self, flow: Flow) -> bool:
        """Move a result of the last step to the flow above. Return False if only that of the job itself is left."""
        if (parent := self.of_part.get(flow.job)) is None:
            return False
        position, first = parent.position_of(flow.job), [*islice(flow.step_results(), 2)]
        is_too_deep = flow.depth > COUNTED_DEPTH_MAX
        if flow.last_lost >= flow.step_start or (is_too_deep and len(first) > 1):
            parent.last_lost = max(parent.last_lost, position)
        if is_too_deep or len(first) < 2:
            return False
        self._core.budget.spend(ACTION // 2)
        one = flow.results.pop(first[0].position)
        self._charge(flow, -(size := _bytes_of(one)))
        self._store(parent, Result(parent.id, position, one.name, one.result, one.is_text), size)
        return True

    def _store(self, flow: Flow, one: Result, freed: int) -> None:
        """Keep a new result, which has the position of its part, unless it exceeds a limit."""
        size, accounts = _bytes_of(one), self._core.accounts
        if (
            len(flow.results) >= limits.PARTS_PER_JOB_MAX
            or flow.result_bytes + len(one.result or b"") > limits.PART_RESULTS_BYTES_MAX
            or (
                size > freed
                and accounts.quota
                and accounts.refusal_to_add(flow.principal, PARTS, size - freed, accounts.quota)
            )
        ):
            flow.last_lost = max(flow.last_lost, one.position)
            return
        position = one.position << _RESULT_BITS | len(flow.results)
        flow.results[position] = replace(one, position=position)
        flow.result_bytes += len(one.result or b"")
        self._charge(flow, size)

    def on_failed(self, job: Job, sign: int) -> None:
        """Note that a job enters (1) or leaves (-1) the failed state."""
        if (own := self.started(job.id)) is not None:
            own.is_failed = sign > 0
        if (flow := self.of_part.get(job.id)) is not None:
            flow.failed += sign
            if own is None or not own.replaces_job:
                self.count(flow, failed=sign)
            self.wake(flow)

    def on_removed(self, job: Job) -> None:
        """Note that a job is gone. If it is still a part, it was not done."""
        self.abandon(job)
        if (flow := self.of_part.get(job.id)) is not None:
            self.count(flow, cancelled=1)
            self._end_part(flow, job, None)

    # The end of a flow.

    def abandon(self, job: Job) -> None:
        """Cancel the parts of a job that no longer waits for them. The flows above it count the job again instead."""
        if (flow := self.of_job.get(job.id)) is not None:
            if flow.replaces_job and (parent := self.of_part.get(job.id)) is not None:
                self.count(parent, total=1, failed=flow.is_failed)
                self.count(parent, *[-number for number in astuple(flow.counts)])
            self._detach(flow)

    def complete(self, flow: Flow, job: Job, output: Output | None) -> None:
        """Separate a flow whose parts have all ended from its job, which ends next; without `output`, as cancelled.

        The flows above it count these parts instead of the job. So the job is no longer a part when it ends.
        """
        if (parent := self.of_part.get(job.id)) is not None:
            if not flow.replaces_job:
                self.count(parent, *astuple(flow.counts))
                self.count(parent, total=-1, failed=-flow.is_failed)
            parent.failed -= flow.is_failed
            self._end_part(parent, job, output)
        self._detach(flow)

    def _detach(self, flow: Flow) -> None:
        del self.of_job[flow.job]
        flow.job = 0
        self.wake(flow)

    def forget(self, flow: Flow) -> None:
        """Remove a flow that has neither a job nor parts."""
        self._core.budget.spend(ACTION + len(flow.results) // (5 * ITEMS_PER_STEP))
        self._charge(flow, -flow.size)
        del self.by_id[flow.id]

    def _charge(self, flow: Flow, size: int) -> None:
        flow.size += size
        self._core.accounts.change(flow.principal, PARTS, 0, size)

    # Snapshots.

    def _dump_flows(self) -> WeightedRows:
        return ((1, _FLOW.dump(flow)) for flow in self.by_id.values())

    def _load_flows(self, records: Iterable[_FlowRecord], _: Restoring) -> None:
        for flow in map(_FLOW.load, records):
            self.by_id[flow.id] = flow
            self._core.accounts.change(flow.principal, PARTS, 0, flow.size)
            if flow.job:
                self.of_job[flow.job] = flow

    def _dump_batches(self) -> WeightedRows:
        for flow in self.by_id.values():
            for batch in flow.batches:
                yield weight_of(batch.size), msgspec.to_builtins(batch, builtin_types=(bytes,))

    def _load_batches(self, batches: Iterable[Batch], _: Restoring) -> None:
        for batch in batches:
            self.by_id[batch.flow].batches.append(batch)
            self._count_batch(batch, 1)

    def _dump_links(self) -> WeightedRows:
        for flow in self.by_id.values():
            for page in flow.parts.dump():
                yield weight_of(len(page)), [flow.id, page]

    def _load_links(self, records: Iterable[_LinksRecord], _: Restoring) -> None:
        for record in records:
            self.by_id[record.flow].parts.load(record.page)
        for flow in self.by_id.values():
            self.of_part.update((id, flow) for id in flow.part_ids())

    def _dump_results(self) -> WeightedRows:
        for flow in self.by_id.values():
            for one in flow.results.values():
                yield weight_of(len(one.result or b"")), [*astuple(one)]

    def _load_results(self, results: Iterable[Result], _: Restoring) -> None:
        for one in results:
            self.by_id[one.flow].results[one.position] = one
