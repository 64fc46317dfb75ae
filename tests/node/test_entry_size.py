"""The largest log entry fits into one append, and the largest append into one frame.

A leader stops if an entry is too large. These tests fail if one of the limits is raised alone.
"""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.jobs import DeleteJob, JobOptions, NewJob, PutJob, PutJobs
from coterie.app import node_settings
from coterie.config.loading import load
from coterie.gateway.operations.parsing import KEY_LENGTH_MAX
from coterie.machine.kernel.entry import Origin
from coterie.node.batcher import BYTES_LARGE, WORK_LARGE
from coterie.node.leadership import LeaderTerm
from coterie.replication.base import REGULAR
from coterie.storage import journal
from coterie.wire import batch, commands, frames
from coterie.wire.commands import COMMAND_BYTES_MAX
from coterie.wire.frames import Append, ForwardedRequest
from tests.node.nodes import Make

COUNT_MAX = 2**62
URGENT, ORDINARY = commands.encode(DeleteJob(1)), commands.encode(PutJob("t", b""))

# One maximal command, and sizes at which a queue reaches its limits of bytes and of work together.
SIZES = (COMMAND_BYTES_MAX, *(1 << power for power in range(6, 18, 2)), 3_150, BYTES_LARGE - 512)


def largest_entry(term: LeaderTerm, start: bytes, work: int) -> bytes:
    """Return the largest entry that one queue fills, if all other fields have their maximal size.

    Args:
        start, work: the first bytes and the work of the commands, which select the queue.
    """
    entries = []
    for size in SIZES:
        if start is ORDINARY and work <= WORK_LARGE and size >= BYTES_LARGE:
            continue  # It would be in the queue of large requests.
        request = ForwardedRequest(
            COUNT_MAX,
            start.ljust(size),
            key="k" * KEY_LENGTH_MAX,
            fingerprint=bytes(64),
            applied=COUNT_MAX,
            work=work,
            principal="p" * 2 * limits.NAME_BYTES_MAX,  # With room for the prefix of a front.
        )
        # Each request has its own origin, and so its own group in the entry.
        for number in range(5_000):
            term.batcher.add(Origin("n" * 64, COUNT_MAX - number), COUNT_MAX, [request], COUNT_MAX)
        sealed = term.batcher.seal(COUNT_MAX, COUNT_MAX, memory_quota=COUNT_MAX, key_min_age_ms=1)
        entries.append(sealed.payload)
        term.batcher.clear()
    return max(entries, key=len)


@pytest.mark.parametrize("memory_max", [1 << 27, 1 << 40])
@pytest.mark.long
def test_three_full_queues_fit_into_an_append(memory_max: int) -> None:
    settings = node_settings(load({"node": "a", "data": "data"}, {}), memory_max)
    term, engine = LeaderTerm(settings), settings.engine
    queues = (URGENT, 1), (ORDINARY, 1), (ORDINARY, WORK_LARGE + 1)
    largest = sum(len(largest_entry(term, start, work)) for start, work in queues)
    assert 3 * COMMAND_BYTES_MAX * 0.9 < largest <= engine.payload_bytes_max

    # The library splits an entry that is as large as an append.
    entry = REGULAR + bytes(engine.payload_bytes_max)
    assert len(entry) < engine.append_bytes_max
    assert len(entry) <= min(batch.BATCH_BYTES_MAX, journal.COMMAND_BYTES_MAX)

    # The library adds entries to an append until it has reached its size.
    small = REGULAR + batch.encode(1 << 16, 1 << 40)
    entries = [*[small] * (engine.append_bytes_max // len(small)), entry]
    append = Append(
        term=1,
        beat=1,
        commit_index=1,
        prev_index=1,
        prev_term=1,
        entries=tuple((index, 1, one) for index, one in enumerate(entries, 2)),
    )
    assert frames.decode(frames.encode(append)) == append


def test_a_maximal_put_is_replicated_together_with_two_full_queues(make: Make) -> None:
    nodes = make()
    engine = nodes.elect("a").engine

    def put_many(size: int) -> PutJobs:
        sizes = size // 2, size - size // 2
        return PutJobs("t", (JobOptions(),), tuple(NewJob(0, bytes(one)) for one in sizes))

    excess = len(commands.encode(put_many(COMMAND_BYTES_MAX))) - COMMAND_BYTES_MAX
    maximal = put_many(COMMAND_BYTES_MAX - excess)
    assert len(commands.encode(maximal)) == COMMAND_BYTES_MAX
    delete = DeleteJob(1 << 40, result=bytes(limits.JOB_RESULT_BYTES_MAX), is_text=True)
    put = PutJob("t", bytes(BYTES_LARGE - 1_000))
    first = engine.last_index + 1
    asks = [nodes.submit("a", one) for one in (*[delete] * 300, *[put] * 20, maximal, maximal)]
    nodes.until(lambda: all(ask.is_over for ask in asks) and nodes.is_level())

    assert all(ask.outcome is not None for ask in asks)
    assert nodes.leader == "a"
    _, entry = engine.entry(first) or (0, b"")
    assert len(entry) > COMMAND_BYTES_MAX + 0.9 * engine.settings.append_bytes_max / 2
    assert all(nodes[name].engine.entry(first) == engine.entry(first) for name in "bc")
