"""Encoding of snapshots: rows are restored, everything else is refused."""

from __future__ import annotations

import random
from itertools import islice
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import inspect

from coterie.api.contract import COMMANDS
from coterie.api.jobs import PutJob
from coterie.api.schema.levels import LEVEL
from coterie.machine.machine import Machine
from coterie.machine.snapshot import _tables
from coterie.wire import cbor, commands, snapshot
from coterie.wire.cbor import WireError
from tests.machine.drive import Drive
from tests.machine.walk import Walk

PLAIN = st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text() | st.binary()
ROWS = st.lists(st.lists(PLAIN | st.lists(PLAIN, max_size=3), max_size=4), max_size=6)


@given(ROWS)
def test_reads_back_the_rows_it_was_given(rows: list[list[Any]]) -> None:
    """The rows are equal and in order."""
    assert list(snapshot.decode(snapshot.encode(rows))) == rows


def test_no_rows_make_one_chunk() -> None:
    """Even an empty snapshot contains its format."""
    chunks = list(snapshot.encode([]))
    assert len(chunks) == 1
    assert list(snapshot.decode(chunks)) == []


def test_chunks_are_some_hundred_kilobytes() -> None:
    """Many rows lead to many chunks of limited size."""
    rows = [["sessions", [[number, "x" * 1000] for number in range(100)]] for _ in range(30)]
    chunks = list(snapshot.encode(rows))
    assert len(chunks) == 10
    assert all(len(chunk) < 400_000 for chunk in chunks)
    assert list(snapshot.decode(chunks)) == rows


def test_gives_chunks_before_the_last_row_is_made() -> None:
    """Neither function keeps the whole state in memory: rows are processed as chunks are requested."""
    taken = []

    def rows() -> Any:
        for number in range(100):
            taken.append(number)
            yield ["row", b"x" * 100_000]

    next(snapshot.encode(rows()))
    assert len(taken) < 10
    decoded = snapshot.decode(iter([next(snapshot.encode(rows()))]))
    assert next(decoded) == ["row", b"x" * 100_000]


def test_a_row_can_be_larger_than_a_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, one large stored response would prevent all snapshots until its key expires."""
    monkeypatch.setattr(snapshot, "CHUNK_BYTES_MAX", 100)
    monkeypatch.setattr(snapshot, "CHUNK_BYTES", 40)
    for size in range(300):
        rows = [["keys", b"+" * size], ["keys", b"." * size], ["end"]]
        chunks = list(snapshot.encode(rows))
        assert max(map(len, chunks)) <= 100
        assert list(snapshot.decode(chunks)) == rows


def depth_of(info: Any) -> int:
    """Return how deeply the arrays of a type can be nested."""
    match info:
        case inspect.Metadata():
            return depth_of(info.type)
        case inspect.UnionType():
            return max(map(depth_of, info.types))
        case inspect.CollectionType():
            return 1 + depth_of(info.item_type)
        case inspect.TupleType():
            return 1 + max(map(depth_of, info.item_types))
        case inspect.StructType() | inspect.NamedTupleType():
            return 1 + max((depth_of(field.type) for field in info.fields), default=0)
    assert not isinstance(info, inspect.AnyType | inspect.DictType | inspect.CustomType), info
    return 0


def test_the_decoders_allow_the_deepest_record_and_command() -> None:
    records = [record for _, record, _ in _tables(Machine().core, LEVEL)]
    # A record is in a list, in a row, in a chunk.
    assert 10 < 3 + max(map(depth_of, inspect.multi_type_info(records))) <= snapshot.DEPTH_MAX
    assert max(map(depth_of, inspect.multi_type_info(COMMANDS))) <= commands._DEPTH_MAX


def test_save_decodes_all_records_as_a_stream() -> None:
    """The first chunks come before the last record is read, and that record is checked too."""
    drive = Drive()
    for _ in range(10):
        drive.one(PutJob("mail", bytes(snapshot.CHUNK_BYTES)))
    assert [*snapshot.save(drive.machine)] == [*snapshot.encode(drive.machine.dump())]
    drive.machine.jobs.store.jobs[10].priority = None
    chunks = snapshot.save(drive.machine)
    assert len([*islice(chunks, 8)]) == 8
    with pytest.raises(ValueError, match='row "jobs": Expected `int`, got `null`'):
        list(chunks)


def test_a_machine_survives_a_round_trip(rng: random.Random) -> None:
    """A state machine that is dumped, encoded, decoded and loaded has the same state."""
    walk, machine = Walk(rng), Machine()
    for index in range(1, 200):
        walk.read(machine.apply(index, walk.batch(machine.next_deadline_ms())))
    chunks = list(snapshot.encode(machine.dump()))
    assert list(snapshot.encode(Machine.load(snapshot.decode(chunks)).dump())) == chunks


@pytest.mark.parametrize(
    "chunks",
    [
        [],
        [b""],
        [b"\xff"],
        [cbor.encode({})],
        [cbor.encode([])],
        [cbor.encode([["machine", 1]])],
        [cbor.encode([[snapshot.FORMAT, snapshot.VERSION + 1]])],
        [cbor.encode([[snapshot.FORMAT, snapshot.VERSION], "no row"])],
        [cbor.encode([[snapshot.FORMAT, snapshot.VERSION]]), b"\x01"],
        [cbor.encode([[snapshot.FORMAT, snapshot.VERSION]]) + b"\x00"],
    ],
)
def test_refuses_chunks_that_are_not_ours(chunks: list[bytes]) -> None:
    """Another format, another version or damaged data raises a WireError."""
    with pytest.raises(WireError):
        list(snapshot.decode(chunks))


def test_other_data_is_refused_while_loading() -> None:
    """No state machine is created from data that is not a snapshot."""
    with pytest.raises(WireError):
        Machine.load(snapshot.decode([cbor.encode([["machine", 1, 0, 0, 0, 0, bytes(8)]])]))
    with pytest.raises(ValueError, match="invalid snapshot"):
        Machine.load(snapshot.decode(snapshot.encode([["machine", 1, 0, 0, 0, 0, bytes(8)]])))


@given(st.data())
def test_raises_nothing_but_value_errors_for_damaged_chunks(data: st.DataObject) -> None:
    """A changed byte that no checksum detects raises at most a ValueError."""
    drive = Drive()
    drive.open(1000, 2000)
    chunk = bytearray(b"".join(snapshot.encode(drive.machine.dump())))
    place = data.draw(st.integers(0, len(chunk) - 1))
    chunk[place] ^= data.draw(st.integers(1, 255))
    try:
        Machine.load(snapshot.decode([bytes(chunk)]))
    except ValueError:
        pass
