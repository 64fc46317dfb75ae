"""Report the contents of the quota, so that an operator knows what to delete."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from heapq import nlargest
from operator import attrgetter
from os.path import commonprefix
from typing import Final, TypeAlias

from coterie.api.cluster import LimitUse, MemoryItem, MemoryUse, TubeMemory, mebibytes
from coterie.api.cluster_symptoms import how_to_remove
from coterie.api.limits import JOB_BODY_BYTES_MAX
from coterie.api.primitives import COLLECTIONS
from coterie.machine.kernel.accounts import INFORMATION, Accounts
from coterie.machine.kernel.parts import parts_of, parts_of_ceiling
from coterie.machine.machine import Machine

MayRead: TypeAlias = Callable[[str, str], bool]
"""Returns whether a client may read an object, given its kind and name."""

LARGEST_MAX: Final = 5
_MENTIONED_BYTES: Final = 100_000

_RECENT_MS: Final = 3_600_000

# Accounts name a grant by the kind of its primitive.
_SHOWN_KINDS: Final = {
    "lock": "locks",
    "semaphore": "semaphores",
    "ticket": "tickets",
    "tube": "reservations",
    "task": "tasks",
    "session": "sessions",
}


def memory_use(machine: Machine, quota: int, now_ms: int, may_read: MayRead | None) -> MemoryUse:
    """Return the contents of a quota of this size, with the names that `may_read` accepts.

    With None, it has no names, which saves a pass over all tubes.
    """
    return MemoryUse(
        used_bytes=machine.core.accounts.object_bytes,
        limit_bytes=parts_of(quota).data if quota else 0,
        kinds=[MemoryItem(*item) for item in _bytes_by_kind(machine).most_common()],
        tubes=[one for one in _largest_tubes(machine) if may_read("tube", one.name)]
        if may_read
        else [],
        finished_kept_ms=_finished_kept_ms(machine, now_ms),
        shares={name: 100 * used // max(limit, 1) for name, used, limit in _limited(machine)},
        numbers=[
            LimitUse(what, used, limit, _common_prefix(machine, what, may_read))
            for what, (used, limit) in machine.limit_uses().items()
            if 2 * used >= limit
        ],
    )


def _common_prefix(machine: Machine, what: str, may_read: MayRead | None) -> str:
    """Return the beginning of the middle half of the names in a collection. It shows which program creates them."""
    kind = next((kind for kind, collection in COLLECTIONS.items() if collection == what), "")
    if may_read is None or not (names := machine.core.names.get(what)):
        return ""
    ends = [next(iter(names.islice(at * len(names) // 4))) for at in (1, 3)]
    prefix = commonprefix(ends)  # noqa: RUF071 - these are not paths
    return prefix if may_read(kind, prefix) else ""


def _bytes_by_kind(machine: Machine) -> Counter[str]:
    found = Counter(keys=machine.requests.keys.memory, slots=machine.requests.slots.memory)
    for kind, size in machine.core.accounts.by_kind.items():
        found[_SHOWN_KINDS.get(kind, kind)] += size
    return +found


def is_full(object_bytes: int, quota: int) -> bool:
    """Return whether objects leave hardly any room for new data in a quota."""
    limit = parts_of(quota).data
    # A limit is never reached exactly, because the last request does not fit.
    return limit - object_bytes < min(limit // 50, 2 * JOB_BODY_BYTES_MAX)


def why_full(machine: Machine, quota: int, *, names_tubes: bool) -> str:
    """Return the largest kinds of objects, and how to remove them."""
    kinds = [
        (kind, size)
        for kind, size in _bytes_by_kind(machine).most_common()
        if size >= _MENTIONED_BYTES and kind not in {*INFORMATION, "keys", "slots"}
    ][:LARGEST_MAX]
    used, limit = machine.core.accounts.object_bytes, parts_of(quota).data
    text = (
        f"objects use {mebibytes(used)} of the {mebibytes(limit)} that memory_max leaves for them"
    )
    if not kinds:
        return f"{text}; send less data"
    text += f" ({', '.join(f'{kind}: {mebibytes(size)}' for kind, size in kinds)})"
    largest = kinds[0][0]
    if names_tubes and largest == "jobs":
        tubes = (f'"{tube.name}" {mebibytes(tube.bytes)}' for tube in _largest_tubes(machine))
        text += f"; largest tubes: {', '.join(tubes)}"
    return f"{text}; {how_to_remove(largest)}"


def _largest_tubes(machine: Machine) -> list[TubeMemory]:
    tubes = nlargest(LARGEST_MAX, machine.jobs.store.tubes.values(), attrgetter("job_bytes"))
    return [
        TubeMemory(tube.name, tube.job_bytes, bool(tube.waiters) or any(tube.running()))
        for tube in tubes
        if tube.job_bytes
    ]


def _finished_kept_ms(machine: Machine, now_ms: int) -> int | None:
    if machine.core.tallies.dropped_early is None:
        return None
    at_ms, kept_ms = machine.core.tallies.dropped_early
    return kept_ms if now_ms - at_ms < _RECENT_MS else None


def _largest(accounts: Accounts, principals: Iterable[str]) -> list[str]:
    return nlargest(LARGEST_MAX, principals, lambda name: accounts.of(name).total)


def _limited(machine: Machine) -> Iterator[tuple[str, int, int]]:
    """Yield the largest principals that have a `memory_limit`, each with its used bytes and its limit for data."""
    accounts = machine.core.accounts
    sizes = {name: one[0] for name in accounts.by_principal if (one := accounts.ceilings.of(name))}
    for name in _largest(accounts, sizes):
        yield name, accounts.of(name).object_bytes, parts_of_ceiling(sizes[name]).data
