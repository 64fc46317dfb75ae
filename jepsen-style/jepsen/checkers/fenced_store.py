"""K3: a store that checks fencing tokens loses no update; one that does not check them must lose
some.

The store runs in the process of the clients, so the order of its lines is the order of its writes.
An update is *lost* if the next write is based on an older value.

| f | key | invoke | ok |
|---|---|---|---|
| `store.read` | item | `token` | `value` |
| `store.write` | item | `token`, `read` (the value this writer read), `value` (unique) | `previous` (the overwritten value); refused: code `fenced`, `newest` |

`FencedStore()` requires that no update is lost and that accepted tokens never decrease.
`UnfencedStore()` is the negative control for items without a check: it *passes only if updates were
lost*, so its workload must pause some writers for longer than their TTL. Both accept a `prefix` for
their items (checked: "fenced/", control: "unfenced/").
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jepsen.checkers.reading import Call, Violations, calls, counted
from jepsen.history import Line
from jepsen.verdicts import Verdict, accept, undecided


class FencedStore:
    """K3: every write is based on the value that it replaces, and old tokens are refused.

    Args:
        prefix: prefix of the items whose store checks tokens.
    """

    name = "K3 fenced store"

    def __init__(self, prefix: str = "fenced/") -> None:
        self._prefix = prefix

    def check(self, lines: Sequence[Line]) -> Verdict:
        writes, refused = _writes(lines, self._prefix)
        complaints = Violations(self.name)
        for earlier, later in _lost(writes):
            complaints.add(
                f"{later.value.get('value')!r} replaced {later.answer.get('previous')!r} on "
                f"{later.key!r}, but its writer had read {later.value.get('read')!r}: an update is "
                f"lost",
                earlier,
                later,
            )
        newest: dict[str, Call] = {}
        for write in writes:
            last = newest.get(write.key)
            if last is not None and write.value["token"] < last.value["token"]:
                complaints.add(
                    f"token {write.value['token']} was accepted on {write.key!r} after "
                    f"{last.value['token']}",
                    last,
                    write,
                )
            else:
                newest[write.key] = write
        return complaints.verdict(
            f"{counted(len(writes), 'write')} to {counted(len(newest), 'item')}, {refused} refused",
            seen=len(writes),
        )


class UnfencedStore:
    """The negative control: without the check, updates must be lost.

    Args:
        prefix: prefix of the items whose store does not check tokens.
    """

    name = "K3 control: an unfenced store loses updates"

    def __init__(self, prefix: str = "unfenced/") -> None:
        self._prefix = prefix

    def check(self, lines: Sequence[Line]) -> Verdict:
        writes, _ = _writes(lines, self._prefix)
        lost = list(_lost(writes))
        summary = f"{len(lost)} of {counted(len(writes), 'write')} lost an update"
        if not lost:
            return undecided(
                self.name,
                f"{summary}: without a lost update, the load proves nothing about fencing",
            )
        earlier, later = lost[0]
        return accept(
            self.name,
            summary,
            f"for example lines {[line.index for line in (*earlier.lines, *later.lines)]}"
            if earlier is not None
            else f"for example line {later.start}",
        )


def _writes(lines: Sequence[Line], prefix: str) -> tuple[list[Call], int]:
    """Return the accepted writes in the order of the store, and the number of refused ones."""
    made = [c for c in calls(lines) if c.f == "store.write" and c.key.startswith(prefix)]
    writes = [call for call in made if call.is_ok and call.end is not None]
    writes.sort(key=lambda call: call.end or 0)
    return writes, sum(bool(call.code) for call in made)


def _lost(writes: Sequence[Call]) -> Iterator[tuple[Call | None, Call]]:
    """Find replaced values that the next writer had not read."""
    by_value = {(write.key, write.value.get("value")): write for write in writes}
    for write in writes:
        previous = write.answer.get("previous")
        if previous != write.value.get("read"):
            yield by_value.get((write.key, previous)), write
