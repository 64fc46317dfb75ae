"""Schedules of faults: reproducible, and recorded in pairs."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from jepsen import nemeses
from jepsen.history import Line, Recorder, Type
from jepsen.nemeses import files, members
from jepsen.nemeses.base import Fault, FaultContext, Lanes, Touched, meanwhile, rest
from jepsen.testbed import Testbed, View


class Names:
    """The part of a testbed that a schedule needs: the names of the nodes."""

    names = ("n1", "n2", "n3")


def fault(name: str, *, nodes_least: int = 3, weight: int = 1) -> Fault:
    """Create a fault that selects a random node and does nothing."""

    @asynccontextmanager
    async def make(context: FaultContext) -> AsyncIterator[Touched]:
        yield {"nodes": context.some_nodes(1)}

    return Fault(name, "test", make, (0.0, 0.001), nodes_least=nodes_least, weight=weight)


async def recorded(nemesis: Lanes, seed: int, count: int) -> list[Line]:
    """Return the first lines of a nemesis."""
    recorder, stop = Recorder(), asyncio.Event()
    bed = cast(Testbed, Names())
    running = asyncio.create_task(nemesis.run(bed, random.Random(seed), recorder, stop))
    while len(recorder.lines) < count and not running.done():
        await asyncio.sleep(0)
    stop.set()
    await running
    return recorder.lines


def lanes(*faults: Fault) -> Lanes:
    """Create one lane of these faults, without pauses."""
    return Lanes("test", [faults], rest_s=(0.0, 0.001))


async def test_a_seed_gives_the_same_faults_again(seed: int) -> None:
    """The order and the selected nodes are equal; another seed gives different ones."""

    async def drawn(number: int) -> list[tuple[str, object]]:
        nemesis = lanes(*(fault(name) for name in "abcdef"))
        return [(line.f, line.value) for line in await recorded(nemesis, number, 24)][:24]

    assert await drawn(seed) == await drawn(seed)
    assert await drawn(seed) != await drawn(seed + 1)


async def test_every_fault_comes_before_one_comes_too_often(seed: int) -> None:
    """The deck contains each fault according to its weight."""
    lines = await recorded(lanes(fault("a"), fault("b", weight=3), fault("c")), seed, 20)
    begun = [line.f for line in lines if line.value["phase"] == "begin"]
    assert sorted(begun[:5]) == ["a", "b", "b", "b", "c"]
    assert sorted(begun[5:10]) == ["a", "b", "b", "b", "c"]


async def test_faults_are_recorded_in_pairs(seed: int) -> None:
    """Both lines share name and value, except for the phase; the second one is also recorded at the
    end of the run.
    """
    lines = await recorded(lanes(fault("a"), fault("b")), seed, 7)
    assert {line.process for line in lines} == {-1}
    assert {line.type for line in lines} == {Type.INFO}
    for begin, end in zip(lines[::2], lines[1::2], strict=True):
        assert begin.f == end.f
        assert begin.value == {**end.value, "phase": "begin"}
        assert end.value["phase"] == "end"


async def test_the_end_of_a_failed_fault_is_recorded(seed: int) -> None:
    """The exception ends the nemesis and is passed on."""

    @asynccontextmanager
    async def make(_context: FaultContext) -> AsyncIterator[Touched]:
        yield {}
        raise RuntimeError("cannot be undone")

    recorder = Recorder()
    nemesis = lanes(Fault("bad", "test", make, (0.0, 0.0)))
    bed = cast(Testbed, Names())
    with pytest.raises(ExceptionGroup) as caught:
        await nemesis.run(bed, random.Random(seed), recorder, asyncio.Event())
    assert caught.group_contains(RuntimeError, match="cannot be undone")
    assert [line.value["phase"] for line in recorder.lines] == ["begin", "end"]


async def test_a_fault_for_larger_clusters_is_passed_over(seed: int) -> None:
    """A cluster of three has no faults for five nodes."""
    lines = await recorded(lanes(fault("large", nodes_least=5), fault("small")), seed, 8)
    assert {line.f for line in lines} == {"small"}


async def test_a_background_task_ends_with_the_block() -> None:
    """It is cancelled, and its own exceptions are passed on."""
    ended = asyncio.Event()

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with meanwhile(work()):
        await asyncio.sleep(0)
    assert ended.is_set()

    async def fails() -> None:
        raise RuntimeError("broken")

    with pytest.raises(RuntimeError, match="broken"):
        async with meanwhile(fails()):
            await asyncio.sleep(0)


async def test_a_rest_ends_on_request() -> None:
    """The return value shows whether time remains."""
    stop = asyncio.Event()
    assert await rest(stop, 0.0) is True
    stop.set()
    assert await rest(stop, 3600.0) is False


def test_a_nemesis_requested_by_name_must_be_available() -> None:
    """The message contains the missing library and how to install it; a mixed nemesis works without
    it.
    """
    for name in ("clocks", "wall-jump"):
        with pytest.raises(nemeses.NotHereError, match="apt-get install libfaketime"):
            nemeses.make(name, equipment={"shim"})
    with pytest.raises(nemeses.NotHereError, match="C compiler"):
        nemeses.make("power-all", equipment=())
    assert nemeses.make("mixed", equipment=()).needs == frozenset()
    assert nemeses.make("mixed", equipment={"shim"}).needs == {"shim"}
    with pytest.raises(KeyError):
        nemeses.make("earthquake", equipment=())


def test_every_name_makes_a_nemesis() -> None:
    """Faults, families, mixed and none; no fault has the name of a family."""
    names = nemeses.names()
    assert len(names) == len(set(names))
    for name in names:
        made = nemeses.make(name, equipment={"shim", "faketime", "spares"})
        assert bool(made.lanes) == (name != "none")


class Others:
    """The states of the other nodes that are checked before a node is damaged."""

    names = ("n1", "n2", "n3")

    def __init__(self, *views: View | None, late_for: int = 0) -> None:
        self._views = dict(zip(self.names[1:], views, strict=True))
        self._late_for = late_for
        self.asked: set[str] = set()

    @property
    def network(self) -> Others:
        return self

    @property
    def is_late(self) -> bool:
        self._late_for -= 1
        return self._late_for >= 0

    async def view(self, name: str) -> View | None:
        self.asked.add(name)
        return self._views[name]


def stands(node: str, leader: str | None, commit: int, applied: int) -> View:
    """Create the status of a node."""
    role = "leader" if leader == node else "follower"
    return View(node, leader, role, 3, commit, applied, "d", ready=leader is not None)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (stands("n2", "n2", 9, 9), stands("n3", "n2", 8, 9), True),
        (stands("n2", "n2", 9, 9), stands("n3", "n2", 8, 8), False),
        (stands("n2", "n2", 9, 9), None, False),
        (stands("n2", None, 9, 9), stands("n3", None, 9, 9), False),
        (stands("n2", "n1", 9, 9), stands("n3", "n1", 9, 9), False),
        (stands("n2", "n2", 9, 9), stands("n3", "n1", 9, 9), False),
    ],
    ids=["level", "one is behind", "one is silent", "nobody leads", "another leads", "two lead"],
)
async def test_a_node_is_damaged_only_where_the_others_have_all(
    first: View | None, second: View | None, expected: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, the lost data may be missing in every remaining majority, which Raft cannot
    survive.
    """
    monkeypatch.setattr(files, "_LEVEL_S", 0.2)
    bed = Others(first, second)
    assert await files.others_have_all(cast(Testbed, bed), ["n1"]) is expected
    assert bed.asked == {"n2", "n3"}


async def test_late_acknowledgements_of_a_node_are_waited_for() -> None:
    """If messages are delayed, acknowledgements of the damaged node may still be counted."""
    level = stands("n2", "n2", 9, 9), stands("n3", "n2", 9, 9)
    bed = Others(*level, late_for=2)
    assert await files.others_have_all(cast(Testbed, bed), ["n1"])


async def test_a_change_of_members_is_repeated_until_it_succeeds() -> None:
    """Other faults may prevent it, or interrupt the command after the change."""
    outputs = ["no leader", "n2 runs and has its data", "n2 runs and has its data"]
    is_ready = iter((False, False, True))

    class Bed:
        async def change_members(self, *command: str) -> None:
            assert command == ("replace", "n2")
            raise RuntimeError(outputs.pop(0))

        async def view(self, _name: str) -> View:
            return View("n2", "n1", "follower", 3, 9, 9, "d", ready=next(is_ready))

    context = FaultContext(cast(Testbed, Bed()), random.Random(0), Recorder())
    await members.change(context, "replace", "n2")
    assert not outputs


@pytest.mark.parametrize(
    ("starts", "expected"),
    [(["3-c", "3-c"], True), (["2-b", "3-c"], False), ([None, "3-c"], False)],
)
def test_an_old_copy_is_only_used_if_all_others_can_refuse_it(
    starts: list[str | None], expected: bool, tmp_path: Path
) -> None:
    """A node that has not seen a later start accepts it."""
    identities = {"n1": {"unique": "u", "history": ["1-a", "2-b"], "starts": {}}}
    for name, start in zip(("n2", "n3"), starts, strict=True):
        identities[name] = {"starts": {"u": start} if start else {}}
    for name, identity in identities.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "identity").write_text(f"0123abcd {json.dumps(identity)}\n")
    bed = cast(Testbed, SimpleNamespace(folder=tmp_path, names=tuple(identities)))
    assert members._is_known_as_old(bed, "n1") is expected


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """Create a node's folder: a segment with reserved zeros after its records, and a snapshot."""
    (tmp_path / "journal-00000001.seg").write_bytes(b"old" * 50)
    (tmp_path / "journal-00000002.seg").write_bytes(b"record" * 50 + bytes(1000))
    (tmp_path / "snapshot-300-2.snap").write_bytes(b"state" * 50)
    return tmp_path


def test_a_torn_tail_is_zeros_where_records_were(data: Path, rng: random.Random) -> None:
    """At the end of the newest segment; its size does not change."""
    assert files.torn_tail(data, rng) is not None
    torn = (data / "journal-00000002.seg").read_bytes()
    assert len(torn) == 1300
    kept = len(torn.rstrip(b"\0"))
    assert 260 <= kept < 300
    assert torn[:kept] == (b"record" * 50)[:kept]


def test_exactly_one_bit_is_flipped(data: Path, rng: random.Random) -> None:
    """In the newest file of its type."""
    before = (data / "snapshot-300-2.snap").read_bytes()
    assert files.bit_in("snapshot-*.snap")(data, rng) is not None
    after = (data / "snapshot-300-2.snap").read_bytes()
    turned = [a ^ b for a, b in zip(before, after, strict=True) if a != b]
    assert len(turned) == 1
    assert turned[0].bit_count() == 1


def test_a_missing_file_is_not_damaged(tmp_path: Path, rng: random.Random) -> None:
    """A new node has no snapshot."""
    cut = files.cut_short("journal-*.seg")
    for damage in (files.torn_tail, cut, files.garbage_tail, files.lost("snapshot-*")):
        assert damage(tmp_path, rng) is None


def test_only_the_newest_segment_is_truncated_or_lost(data: Path, rng: random.Random) -> None:
    """The older segment is unchanged."""
    files.cut_short("journal-*.seg")(data, rng)
    assert 150 <= len((data / "journal-00000002.seg").read_bytes()) < 300
    files.lost("journal-*.seg")(data, rng)
    assert [file.name for file in data.glob("*.seg")] == ["journal-00000001.seg"]
