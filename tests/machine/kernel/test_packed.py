"""The containers of pages behave like a sorted list and a dict, also with pages of a few items."""

from __future__ import annotations

import random
import struct

import pytest
from sortedcontainers import SortedList

from coterie.machine.kernel import packed
from coterie.machine.kernel.packed import Numbers, Records

STEPS = 3_000


@pytest.fixture(params=[1, 2, 8])
def tiny_pages(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packed, "NUMBERS_PER_PAGE", request.param)
    monkeypatch.setattr(packed, "RECORD_BYTES_PER_PAGE", 10 * request.param)


def wants_more(rng: random.Random, step: int) -> bool:
    """Let the container grow and shrink in turns, so that pages are split, joined and emptied."""
    return rng.random() < (0.2 if step // 300 % 2 else 0.75)


@pytest.mark.usefixtures("tiny_pages")
@pytest.mark.parametrize("width", [1, 2, 25])
def test_numbers_behave_like_a_sorted_list(width: int, seed: int) -> None:
    rng, numbers, model = random.Random(seed), Numbers(width), SortedList()
    end = 1 << 8 * width - 1

    def any_number() -> int:
        near = rng.choice([-end, 0, end - 1, rng.randrange(-end, end), *model[-1:], *model[:1]])
        return int(max(-end, min(near + rng.randrange(-20, 21), end - 1)))

    for step in range(STEPS):
        if not wants_more(rng, step) and model:
            numbers.remove(model.pop(rng.choice([0, -1, rng.randrange(len(model))])))
        elif (number := any_number()) not in model:
            model.add(number)
            numbers.add(number)
        probe = any_number()
        assert ([*numbers], len(numbers)) == ([*model], len(model))
        assert numbers.lowest() == next(iter(model), None)
        assert not model or numbers.highest() == model[-1]
        assert numbers.at_least(probe) == next(model.irange(probe), None)
        assert numbers.below(probe) == next(model.irange(None, probe - 1, reverse=True), None)
        assert [*numbers.above(probe)] == [*model.irange(probe + 1)]
        # A client chooses the cursor of a list.
        assert ([*numbers.above(-(end**3))], [*numbers.above(end**3)]) == ([*model], [])
        if step % 100 == 0:
            direct, loaded = Numbers(width), Numbers(width)
            for number in model:
                direct.add(number)
            assert [*numbers.dump()] == [*direct.dump()]
            for page in numbers.dump():
                loaded.load(page)
            numbers = loaded if step % 500 == 0 else numbers


@pytest.mark.usefixtures("tiny_pages")
def test_records_behave_like_a_dict(seed: int) -> None:
    rng, records = random.Random(seed), Records()
    model: dict[int, bytes] = {}
    for step in range(STEPS):
        id = rng.choice([step, rng.randrange(step + 1), 2**64 - 1 - step])
        if not wants_more(rng, step) and model:
            id = rng.choice([min(model), rng.choice([*model])])
            del model[id]
            records.remove(id)
        elif id not in model:
            model[id] = rng.randbytes(rng.choice([1, 3, 7, 200]))
            records.add(id, model[id])
        assert [(id, records.get(id)) for id in records] == sorted(model.items())
        assert records.size == len(model)
        assert all(records.get(other) == model.get(other) for other in (id, id + 1, -1, 2**70))
        if step % 100 == 0:
            direct, loaded = Records(), Records()
            for item in sorted(model.items()):
                direct.add(*item)
            assert [*records.dump()] == [*direct.dump()]
            for page in records.dump():
                loaded.load(*page)
            records = loaded if step % 500 == 0 else records


def test_pages_stay_small_and_few(seed: int) -> None:
    rng, numbers, records = random.Random(seed), Numbers(8), Records()
    ids = rng.sample(range(10**6), 20_000)
    for id in ids:
        numbers.add(id)
        records.add(id, bytes(100))
    assert max(map(len, numbers._pages)) < 2 * 8 * packed.NUMBERS_PER_PAGE
    assert max(len(page[2]) for page in records._pages) < 2 * packed.RECORD_BYTES_PER_PAGE
    for id in ids[1_000:]:
        numbers.remove(id)
        records.remove(id)
    assert len(numbers._pages) <= 1 + 4 * 1_000 / packed.NUMBERS_PER_PAGE
    assert len(records._pages) <= 1 + 4 * 100_000 / packed.RECORD_BYTES_PER_PAGE


def test_a_dump_has_the_same_bytes_on_every_machine() -> None:
    numbers, records = Numbers(2), Records()
    for number in 258, -1:
        numbers.add(number)
    records.add(258, b"abc")
    assert [*numbers.dump()] == [b"\x7f\xff\x81\x02"]
    assert [*records.dump()] == [(struct.pack("<Q", 258), struct.pack("<H", 3), b"abc")]


def test_damaged_pages_are_refused() -> None:
    for page in b"", b"abc", bytes(2 * packed.NUMBERS_PER_PAGE + 2):
        with pytest.raises(ValueError, match="a page of numbers"):
            Numbers(2).load(page)
    for parts in (b"", b"", b""), (bytes(8), b"\2\0", b"a"), (bytes(16), b"\1\0", b"a"):
        with pytest.raises(ValueError, match="a page of records"):
            Records().load(*parts)
