"""A linearizability checker: find an order of concurrent operations that a model allows.

A model consists of two pure functions. The search is exact: a negative result is a proof, a
positive one includes the order, and a search that takes too long has no result.

The search repeatedly selects an operation that had started before the first of the remaining ones
ended, and goes back if none fits. It remembers which operations were selected together with the
resulting state: reaching the same again in another order is useless, and so is reaching it with
more of the open operations used. Operations on different keys are independent, so each key is
searched separately. Open operations make the search long, so it first tries few of them in a row.

- An operation that ended as *info* is open: it may take effect at any time after its start, or
  never. (If it has an `end`, it can only take effect until then, because its session had ended.) A
  failed operation is left out, because it did not happen.
- Selecting an operation that only reads, and fits, is never wrong, so it is never undone. (This is
  not true for an operation that could change something but currently does not: its change may be
  needed later.)
- Of operations with equal arguments and results, the one that ends first is selected first, because
  exchanging them makes no difference.

Sources: Wing & Gong, "Testing and Verifying Concurrent Objects" (1993) for the search; Lowe,
"Testing for linearizability" (2017) for the memory and the linked list; Horn & Kroening, "Faster
linearizability checking via P-compositionality" (2015) for the division by keys.
"""

from __future__ import annotations

import math
import time
from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, Generic, TypeVar

import msgspec

from jepsen.history import Line, Operation, Type
from jepsen.verdicts import Verdict, accept, reject, undecided

State = TypeVar("State", bound=Hashable)

READ_CLOCK_EVERY: Final = 2_048
ROWS: Final = (1, 2, 4)
"""Numbers of consecutive open operations that are tried first: usually one is sufficient, and there
are too many sets of several."""
ROW_SHARE: Final = 0.15
"""Share of the time limit for each of these attempts."""
SHRINK_S: Final = 10.0
"""Time limit for reducing a counterexample."""


def _no_topics(_: Operation) -> Iterable[Hashable]:
    return ()


def _not_pure(_: Operation) -> bool:
    return False


def _never_past(_: object, __: Operation) -> bool:
    return False


@dataclass(frozen=True, slots=True)
class Model(Generic[State]):
    """The possible results of a sequence of operations on one object.

    Attributes:
        initial: the initial state; states are hashable and immutable.
        step: returns for a state and an operation whether its result is possible, and the next
            state. An open operation has no result (`result` is None): the step returns the state
            after its effect.
        topics: what an operation refers to (a token, a value). When a counterexample is reduced,
            operations with a common topic are removed together, so that it remains meaningful. An
            operation that changes something and has no topic is never removed.
        is_pure: the operation only reads, in every state. The search never undoes such operations,
            and they are removed from counterexamples one by one.
        is_past: the operation has become impossible in every later state (for example, because a
            token that only increases is already larger). The search goes back immediately if a
            required operation has become impossible.
    """

    name: str
    initial: State
    step: Callable[[State, Operation], tuple[bool, State]]
    topics: Callable[[Operation], Iterable[Hashable]] = _no_topics
    is_pure: Callable[[Operation], bool] = _not_pure
    is_past: Callable[[State, Operation], bool] = _never_past


def nondeterministic(
    name: str,
    initial: Iterable[State],
    steps: Callable[[State, Operation], Iterable[State]],
    topics: Callable[[Operation], Iterable[Hashable]] = _no_topics,
    is_pure: Callable[[Operation], bool] = _not_pure,
) -> Model[frozenset[State]]:
    """Create a model with several possible next states: its state is the set of all possible ones.

    Args:
        steps: returns every possible state after the operation with its result; none if it is
            impossible.
    """

    def step(states: frozenset[State], operation: Operation) -> tuple[bool, frozenset[State]]:
        after = frozenset(new for state in states for new in steps(state, operation))
        return bool(after), after

    return Model(name, frozenset(initial), step, topics, is_pure)


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of a search.

    Attributes:
        valid: None if the time limit was reached.
        order: indexes of the operations in a possible order: all, or the longest order found.
        stuck: indexes of the operations of which one had to follow, but none was possible.
        tries: number of steps of the model.
    """

    valid: bool | None
    order: tuple[int, ...] = ()
    stuck: tuple[int, ...] = ()
    tries: int = 0


def search(
    model: Model[State], operations: Sequence[Operation], budget_s: float | None = None
) -> Answer:
    """Search for a valid order of the operations on one key.

    Args:
        operations: in any order; failed ones are ignored.
        budget_s: time limit, or None.
    """
    return _Search(model, operations, budget_s).run()


@dataclass(slots=True)
class _Choice:
    """A point of the search: the possible next operations, and those already selected.

    Attributes:
        candidates: entries of calls; open operations are negative, from -1.
        tried: number of candidates that were tried.
        low, mask, open_mask: the operations selected before; see `_Search`.
        row: number of consecutive open operations selected last.
    """

    candidates: list[int]
    low: int
    mask: int
    open_mask: int
    state: Any
    row: int = 0
    tried: int = 0


class _Search(Generic[State]):
    """A linked list of entries, a call and a return for each closed operation; index 0 is its head.

    The closed operations are numbered in the order of their calls. The first `low` of them are all
    selected; `mask` has a bit for each later one that is selected. Its size therefore depends on
    the concurrency of the history, not on its length.
    """

    def __init__(
        self, model: Model[State], operations: Sequence[Operation], budget_s: float | None
    ) -> None:
        self._model = model
        self._operations = operations
        self._budget_s = budget_s
        self._deadline_s: float | None = None
        self._row_max: int | None = None
        self._is_cut = False
        lasting = [
            (number, operation)
            for number, operation in enumerate(operations)
            if operation.outcome is not Type.FAIL
        ]
        # Operations added by a checker have a negative process and come first at their line.
        lasting.sort(key=lambda item: (item[1].start, item[1].process >= 0, item[0]))
        self._closed = [number for number, operation in lasting if not operation.is_open]
        self._open = [number for number, operation in lasting if operation.is_open]
        self._open_starts = [operations[number].start for number in self._open]
        self._open_ends = [operations[number].end for number in self._open]
        # Equal operations are interchangeable.
        kinds: dict[bytes, int] = {}
        self._kinds = [
            kinds.setdefault(msgspec.json.encode((o.f, o.value, o.result, o.is_open)), len(kinds))
            for o in operations
        ]
        self._link(operations)

    def _link(self, operations: Sequence[Operation]) -> None:
        events: list[tuple[int, int, int]] = []
        for rank, number in enumerate(self._closed):
            end = operations[number].end
            assert end is not None
            events.append((operations[number].start, 0, rank))
            events.append((end, 1, rank))
        events.sort()
        size = len(events) + 1
        self._next = [*range(1, size), 0]
        self._previous = [size - 1, *range(size - 1)]
        self._rank = [-1] + [rank for _, _, rank in events]
        self._is_call = [False] + [kind == 0 for _, kind, _ in events]
        self._position = [-1] + [position for position, _, _ in events]
        self._return_of = [0] * len(self._closed)
        for entry in range(1, size):
            if not self._is_call[entry]:
                self._return_of[self._rank[entry]] = entry

    def run(self) -> Answer:
        """Search with few consecutive open operations, then with more, then without a limit."""
        began_s, tries = time.monotonic(), 0
        for row_max in ROWS if self._open else ():
            if self._budget_s is not None:
                self._deadline_s = time.monotonic() + self._budget_s * ROW_SHARE
            self._row_max, self._is_cut = row_max, False
            answer = self._attempt()
            tries += answer.tries
            # If no attempt was limited, the search was complete, and a negative result is a proof.
            if answer.valid or (answer.valid is False and not self._is_cut):
                return replace(answer, tries=tries)
            self._link(self._operations)
        self._row_max = None
        if self._budget_s is not None:
            self._deadline_s = began_s + self._budget_s
        answer = self._attempt()
        return replace(answer, tries=tries + answer.tries)

    def _attempt(self) -> Answer:
        """Search with an explicit stack."""
        operations, closed, step = self._operations, self._closed, self._model.step
        state: State = self._model.initial
        low = mask = open_mask = tries = taken = 0
        # By selected operations and state: sets of open operations, and the number of them selected
        # last.
        seen: dict[tuple[int, int, State], list[tuple[int, int]]] = {}
        stack = [_Choice(self._candidates(state, 0, 0, 0), 0, 0, 0, state)]
        best: tuple[int, ...] = ()
        best_taken = -1
        while self._next[0]:
            choice = stack[-1]
            if choice.tried == len(choice.candidates):
                if taken > best_taken:
                    best_taken, best = taken, self._taken(stack[:-1])
                stack.pop()
                if not stack:
                    return Answer(False, best, self._stuck(best), tries)
                last = stack[-1].candidates[stack[-1].tried - 1]
                if last > 0:
                    self._put_back(last)
                    taken -= 1
                continue
            tries += 1
            if tries % READ_CLOCK_EVERY == 0 and self._is_late():
                best = max(best, self._taken(stack[:-1]), key=len)
                return Answer(None, best, self._stuck(best), tries)
            candidate = choice.candidates[choice.tried]
            choice.tried += 1
            low, mask, open_mask, row = choice.low, choice.mask, choice.open_mask, 0
            if candidate < 0:
                operation = operations[self._open[-candidate - 1]]
                open_mask |= 1 << -candidate
                row = choice.row + 1
            else:
                rank = self._rank[candidate]
                operation = operations[closed[rank]]
                mask |= 1 << (rank - low)
                while mask & 1:
                    mask >>= 1
                    low += 1
            fits, state = step(choice.state, operation)
            # An open operation that changes nothing can be treated as never executed.
            if not fits or (candidate < 0 and state == choice.state):
                continue
            # With fewer open operations used, the same state could lead to all these orders.
            if self._row_max is None:
                row = 0
            masks = seen.setdefault((low, mask, state), [])
            if any(less <= row and not fewer & ~open_mask for fewer, less in masks):
                continue
            masks.append((open_mask, row))
            if candidate > 0:
                self._lift(candidate)
                taken += 1
            candidates = self._candidates(state, open_mask, low, row)
            stack.append(_Choice(candidates, low, mask, open_mask, state, row))
        return Answer(True, self._taken(stack[:-1]), (), tries)

    def _taken(self, choices: Sequence[_Choice]) -> tuple[int, ...]:
        """Return the operations selected by these choices; each has selected the last one it tried."""
        last = [choice.candidates[choice.tried - 1] for choice in choices]
        return tuple(
            self._open[-one - 1] if one < 0 else self._closed[self._rank[one]] for one in last
        )

    def _candidates(self, state: State, open_mask: int, low: int, row: int) -> list[int]:
        """Return the possible next operations: those that had started when the first remaining one
        ended.

        Operations that end first are tried first; open ones, which are optional, last.
        """
        operations, model, kinds = self._operations, self._model, self._kinds
        calls: list[int] = []
        entry = self._next[0]
        while self._is_call[entry]:
            operation = operations[self._closed[self._rank[entry]]]
            if model.is_pure(operation) and model.step(state, operation) == (True, state):
                return [entry]
            if model.is_past(state, operation):
                return []
            calls.append(entry)
            entry = self._next[entry]
        calls.sort(key=lambda call: self._return_of[self._rank[call]])
        found: dict[int, int] = {}
        for call in calls:
            found.setdefault(kinds[self._closed[self._rank[call]]], call)
        if self._row_max is not None and row >= self._row_max:
            self._is_cut = True
            return list(found.values())
        before = self._position[entry]
        # The last operation of the completely selected ones had started by now.
        now = operations[self._closed[low - 1]].start if low else -1
        # Newest first: open operations usually take effect soon or never. Of equal ones, only the
        # one with the earliest end is used.
        least: dict[int, float] = {}
        for at in range(bisect_right(self._open_starts, before) - 1, -1, -1):
            end = self._open_ends[at]
            if not open_mask >> at + 1 & 1 and (end is None or end >= now):
                kind, left = kinds[self._open[at]], math.inf if end is None else end
                if left <= least.get(kind, math.inf):
                    found[kind], least[kind] = -at - 1, left
        return list(found.values())

    def _is_late(self) -> bool:
        return self._deadline_s is not None and time.monotonic() > self._deadline_s

    def _lift(self, call: int) -> None:
        following, previous = self._next, self._previous
        for entry in (call, self._return_of[self._rank[call]]):
            before, after = previous[entry], following[entry]
            following[before] = after
            previous[after] = before

    def _put_back(self, call: int) -> None:
        following, previous = self._next, self._previous
        for entry in (self._return_of[self._rank[call]], call):
            following[previous[entry]] = entry
            previous[following[entry]] = entry

    def _stuck(self, order: tuple[int, ...]) -> tuple[int, ...]:
        """Return the operations that had started when the first remaining one ended."""
        taken = set(order)
        rest = [number for number in self._closed if number not in taken]
        ends = [end for number in rest if (end := self._operations[number].end) is not None]
        if not ends:
            return ()
        return tuple(n for n in rest if self._operations[n].start < min(ends))


# From a result to a verdict.


def by_key(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """Group the operations by key, in their order."""
    keys: dict[str, list[Operation]] = {}
    for operation in operations:
        keys.setdefault(operation.key, []).append(operation)
    return keys


def prefix(operations: Sequence[Operation], at: int) -> list[Operation]:
    """Return the history as known when the line with this index was written."""
    return [
        operation if operation.end is None or operation.end <= at else _opened(operation)
        for operation in operations
        if operation.start <= at
    ]


def shrink(
    model: Model[State], operations: Sequence[Operation], budget_s: float = SHRINK_S
) -> list[Operation]:
    """Reduce an invalid history, so that the reason is visible.

    First find its shortest invalid beginning, then remove operations that are not needed, those
    with a common topic together.
    """
    deadline_s = time.monotonic() + budget_s

    def fails(some: Sequence[Operation]) -> bool:
        left_s = deadline_s - time.monotonic()
        return left_s > 0 and search(model, some, left_s).valid is False

    kept = [operation for operation in operations if operation.outcome is not Type.FAIL]
    kept = _shortest_beginning(kept, fails)
    fixed: list[Operation] = []
    loose: list[Operation] = []
    for operation in kept:
        # An operation without a topic, such as the creation of the object, refers to everything.
        is_about = model.is_pure(operation) or bool(tuple(model.topics(operation)))
        (loose if is_about and not operation.is_open else fixed).append(operation)
    groups = _groups(model, loose)
    size = max(1, len(groups) // 2)
    while size and deadline_s > time.monotonic():
        at = 0
        while at < len(groups):
            fewer = groups[:at] + groups[at + size :]
            if fails(_flat([fixed, *fewer])):
                groups = fewer
            else:
                at += size
        size //= 2
    kept = _flat([fixed, *groups])
    for operation in list(reversed(kept)):
        others = [other for other in kept if other is not operation]
        if operation.is_open:
            # Another operation may have seen its effect.
            mine = set(model.topics(operation))
            is_needless = not any(mine.intersection(model.topics(other)) for other in others)
        else:
            is_needless = model.is_pure(operation)
        if is_needless and fails(others):
            kept = others
    return kept


@dataclass(slots=True)
class Figures:
    """The figures of a summary."""

    keys: int = 0
    operations: int = 0
    open: int = 0
    tries: int = 0
    late: list[str] = field(default_factory=list)


def judge(
    check: str,
    model: Model[State],
    keys: Mapping[str, Sequence[Operation]],
    lines: Sequence[Line],
    budget_s: float = 60.0,
) -> Verdict:
    """Check the operations of every key, and return a verdict.

    Args:
        budget_s: time limit for each key; a key that takes longer is undecided.
        lines: the whole history; `start` and `end` of operations are indexes in it.
    """
    figures = Figures()
    for key, operations in sorted(keys.items()):
        figures.keys += 1
        asked = [o for o in operations if o.process >= 0 and o.outcome is not Type.FAIL]
        figures.operations += len(asked)
        figures.open += sum(operation.is_open for operation in asked)
        answer = search(model, operations, budget_s)
        figures.tries += answer.tries
        if answer.valid is False:
            return _complain(check, model, key, operations, lines)
        if answer.valid is None:
            figures.late.append(key)
    summary = (
        f"{figures.operations} operations ({figures.open} open) on {figures.keys} keys as a "
        f"{model.name}, {figures.tries} steps"
    )
    if figures.late:
        late = ", ".join(figures.late[:5])
        return undecided(check, f"{len(figures.late)} keys took more than {budget_s:g} s: {late}")
    if not figures.operations:
        return undecided(check, f"nothing to check: {summary}")
    return accept(check, summary)


def _complain(
    check: str,
    model: Model[State],
    key: str,
    operations: Sequence[Operation],
    lines: Sequence[Line],
) -> Verdict:
    small = shrink(model, operations)
    answer = search(model, small)
    shown = [operation for operation in small if operation.process >= 0]
    notes = ["the longest possible order: " + _describe([small[n] for n in answer.order])]
    notes.append("none of these can follow: " + _describe([small[n] for n in answer.stuck]))
    unseen = [operation for operation in small if operation.process < 0]
    if unseen:
        notes.append("open operations that may have taken effect: " + _describe(unseen))
    return reject(
        check,
        f'no order of the {len(operations)} operations on "{key}" is possible for one '
        f"{model.name}; {len(shown)} of them are sufficient to show this",
        lines_of(shown, lines),
        *notes,
    )


def lines_of(operations: Iterable[Operation], lines: Sequence[Line]) -> list[Line]:
    """Return both lines of each operation, if there are two."""
    found = []
    for operation in operations:
        found.append(lines[operation.start])
        if operation.end is not None and not operation.is_open:
            found.append(lines[operation.end])
    return found


def _describe(operations: Sequence[Operation]) -> str:
    most = 12
    summary = [
        f"{o.f} {o.value} -> {'?' if o.is_open else o.result} (process {o.process})"
        for o in operations[-most:]
    ]
    return ("… " if len(operations) > most else "") + ("; ".join(summary) or "nothing")


def _opened(operation: Operation) -> Operation:
    """Return the operation without its end."""
    return Operation(
        process=operation.process,
        f=operation.f,
        key=operation.key,
        value=operation.value,
        result=None,
        outcome=Type.INFO,
        start=operation.start,
        end=None,
        start_ns=operation.start_ns,
        end_ns=None,
        node=operation.node,
    )


def _shortest_beginning(
    operations: list[Operation], fails: Callable[[Sequence[Operation]], bool]
) -> list[Operation]:
    ends = sorted(o.end for o in operations if o.end is not None and not o.is_open)
    low, high = 0, len(ends) - 1
    # Invariant: the beginning up to ends[high] is invalid.
    while low < high:
        middle = (low + high) // 2
        if fails(prefix(operations, ends[middle])):
            high = middle
        else:
            low = middle + 1
    shortest = prefix(operations, ends[high]) if ends else operations
    return shortest if fails(shortest) else operations


def _groups(model: Model[Any], operations: Sequence[Operation]) -> list[list[Operation]]:
    """Group operations with common topics, also indirectly; pure operations do not connect topics."""
    parent: dict[Hashable, Hashable] = {}

    def root(topic: Hashable) -> Hashable:
        parent.setdefault(topic, topic)
        while parent[topic] != topic:
            parent[topic] = parent[parent[topic]]
            topic = parent[topic]
        return topic

    topics = [tuple(model.topics(operation)) for operation in operations]
    for operation, some in zip(operations, topics, strict=True):
        if some and not model.is_pure(operation):
            for other in some[1:]:
                parent[root(other)] = root(some[0])
    groups: dict[Hashable, list[Operation]] = {}
    for number, (operation, some) in enumerate(zip(operations, topics, strict=True)):
        group = root(some[0]) if some else ("alone", number)
        groups.setdefault(group, []).append(operation)
    return list(groups.values())


def _flat(groups: Iterable[Sequence[Operation]]) -> list[Operation]:
    together = [operation for group in groups for operation in group]
    together.sort(key=lambda operation: (operation.start, operation.process >= 0))
    return together
