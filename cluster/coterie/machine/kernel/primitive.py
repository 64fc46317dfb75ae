"""The interface of primitives. They share a `Core`, and do not import each other."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Any, ClassVar, Generic, NamedTuple, TypeAlias, TypeVar

import msgspec

from coterie.api.schema.base import Command, Outcome, Refusal
from coterie.machine.kernel.accounts import Growth
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.names import Sorted
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.kernel.sessions import Owned, Session
from coterie.machine.kernel.waits import QueueEntry, Wait

L = TypeVar("L")

Handler: TypeAlias = Callable[[Any, RequestId], "Outcome | Wait"]
"""Executes a command. If it waits, return the result of `Core.park`."""

Refresh: TypeAlias = Callable[[Any], "Outcome | None"]
"""Returns a stored outcome as it is now, for a repeated request; None if its grant has ended."""

WeightedRows: TypeAlias = Iterator[tuple[int, list[Any]]]
"""Records of a snapshot with their weights; see `weight_of`."""


class Record(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """Base of records in snapshots: integers, booleans, text, bytes, None and lists.

    Attributes:
        newer: the feature levels that added fields later; see `api/schema/levels.py`.
    """

    newer: ClassVar[Mapping[str, int]] = {}


class Layout(Generic[L]):
    """Converts between live objects and their records, by copying the fields of the same name.

    To store a new field of a live class, add it to the record.

    Args:
        derived: the fields of the live class that are not in the record, because the loader sets them
            from other fields or records.

    Raises:
        TypeError: a field of the live class is neither stored nor derived.
    """

    def __init__(self, record: type[Record], live: type[L], derived: Iterable[str] = ()) -> None:
        stored, own = record.__struct_fields__, _fields_of(live)
        if wrong := own.difference(stored).symmetric_difference(derived):
            raise TypeError(
                f"fields of {live.__name__} must be either in {record.__name__} or derived: "
                f"{', '.join(sorted(wrong))}"
            )
        self._live = live
        self._columns = {name: column for column, name in enumerate(stored)}
        self._others = [name for name in stored if name not in own]
        # The class is a placeholder that cannot be encoded, so `dump` must be given these fields.
        self._values = attrgetter(*(name if name in own else "__class__" for name in stored))

    def dump(self, live: L, /, **fields: object) -> list[Any]:
        """Return the record of an object.

        Args:
            fields: the fields that only the record has, or that it has in another form.
        """
        row = [*self._values(live)]
        for name, value in fields.items():
            row[self._columns[name]] = value
        return row

    def load(self, record: Record, /, **fields: object) -> L:
        """Return the object of a record.

        Args:
            fields: derived ones without a default, and those that the object has in another form.
        """
        values = msgspec.structs.asdict(record)
        for name in self._others:
            del values[name]
        values.update(fields)
        return self._live(**values)


def _fields_of(live: Any) -> set[str]:
    """Return the fields of a dataclass, a Struct or a named tuple."""
    if dataclasses.is_dataclass(live):
        return {field.name for field in dataclasses.fields(live)}
    return set(live.__match_args__)


def weight_of(size: int) -> int:
    """Return the weight of a record with `size` bytes of data. Rows of a snapshot have a maximum weight."""
    return 1 + size // 64


class Table(NamedTuple):
    """One kind of records in a snapshot.

    Attributes:
        kind: unique name.
        record: type of the records.
        dump: returns all records, in an order that depends only on the state.
        load: adds them to an empty primitive. It must accept whatever `dump` returns; rules belong in
            `machine/invariants.py`.
    """

    kind: str
    record: type[Record]
    dump: Callable[[], WeightedRows]
    load: Callable[[Iterable[Any], Restoring], None]


class Check(NamedTuple):
    """How an atomic batch checks a command before it executes any.

    Attributes:
        target: returns the object that the command is for; empty if it creates a new one. Two commands
            of a batch cannot be for the same object.
        refusal: returns the refusal that the command would get now, without changing anything. After
            None, the handler must not refuse it, whatever happens to other objects. Limits must have
            room for `Core.headroom` objects.
        steps: returns the most steps that the handler takes after this check.
    """

    target: Callable[[Any], tuple[str, ...]]
    refusal: Callable[[Any], Refusal | None]
    steps: Callable[[Any], int] = lambda _: 0


def target_in(kind: str, member: str) -> Callable[[Command], tuple[str, ...]]:
    """Return `Check.target` for commands that name their object in this field."""
    name_of = attrgetter(member)
    return lambda command: (kind, name_of(command))


class Blocker(NamedTuple):
    """A holder, or a waiter that is ahead.

    Attributes:
        session: None if it has none, such as an anonymous worker.
        token: the fencing token of its grant; None for a waiter.
        since_ms: cluster time since when it holds or waits.
        position: the position in the queue, from 1; None for a holder.
        note: what a holder said it holds the object for.
    """

    session: str | None
    token: int | None
    since_ms: int
    position: int | None
    note: str | None = None


class Grant(NamedTuple):
    """A grant that can be revoked. `part` is the name of its ticket or task; else it is empty."""

    session: Session
    owned_key: Owned
    token: int
    part: str = ""


class Primitive:
    """One kind of objects, such as locks.

    The defaults are for objects that sessions neither hold nor wait for. The argument `entry` is always
    an entry that this primitive has created.

    Attributes:
        kind: name of the kind, as in ("lock", "orders").
        names: the names of its objects, sorted. Whatever creates one calls `Core.full` before, and adds it to
            `Core.accounts`.
        handlers: the functions that execute commands, by type of command.
        refreshers: the functions that make a repeated outcome current, by type of outcome, for those that contain grants; see `repeats.py`.
        timers: functions to call for due deadlines, by their kind (`deadlines.py`).
        tables: the tables of its snapshot.
        checks: the functions that return a refusal without any change, by type of command, for those that an atomic batch can contain.
        growths: the functions that return the memory that a command needs, by type of command, for those that store data.
        savings: the functions that return the memory that a command frees, by type of command, for those that remove data.
            They must never return too much: a request that seems not to grow is accepted at any size of the state.
    """

    kind: str
    names: Sorted
    handlers: Mapping[type[Command], Handler]
    refreshers: Mapping[type[Outcome], Refresh] = {}
    timers: Mapping[int, Callable[[Any], None]] = {}
    tables: tuple[Table, ...]
    checks: Mapping[type[Command], Check] = {}
    growths: Mapping[type[Command], Growth] = {}
    savings: Mapping[type[Command], Growth] = {}

    def __len__(self) -> int:
        return len(self.names)

    def skip_ids(self, last: int) -> None:
        """Use only ids above `last` from now on, because the state is restored from a backup.

        Clients may know ids that were assigned after the backup. Tokens are raised by the caller.
        """

    def free(self, session: Session, owned_key: Owned, token: int) -> None:
        """Release a grant whose session is ending or has ended, or that is taken by force.

        The caller updates the session.
        """
        raise NotImplementedError

    def steps_to_free(self, session: Session, owned_key: Owned) -> int:
        """Return the most steps that `free` takes, to decide whether several grants can end in one action."""
        return ACTION

    def revocable(self, name: str, part: str | None = None) -> dict[int, Any]:
        """Return a table whose keys are the tokens of the grants of an object or its part, oldest first."""
        raise NotImplementedError

    def grant_of(self, name: str, token: int) -> Grant:
        """Return one of these grants."""
        raise NotImplementedError

    def leave(self, entry: Any) -> None:
        """Remove an entry from its queue without a grant.

        The session no longer lists it, and the caller resolves its waits.
        """
        raise NotImplementedError

    def names_in(self, command: Command) -> Iterable[str]:
        """Return the names of the objects from which a command could take something."""
        return command.object_names()

    def settle(self, name: str) -> None:
        """Grant an object to waiters, as requested by `Core.mark_dirty`, or continue its clean-up.

        A loop calls `Core.interrupts` before each action, and counts no step before the first call. All that it
        needs to continue must be in snapshots.
        """

    def position(self, entry: Any) -> int:
        """Return the position of an entry in its queue, from 1; 0 if the queue has no order."""
        raise NotImplementedError

    def on_timeout(self, entry: Any) -> Outcome:
        """Return the outcome of a wait that timed out. The entry is still in its queue."""
        raise NotImplementedError

    def entries(self) -> Iterator[QueueEntry]:
        """Iterate over the entries of all queues, in an order that depends only on the state."""
        return iter(())

    def refusal(self, name: str, session: str) -> Outcome | None:
        """Return the refusal that a session would get for an object now; None if it would be granted."""
        return None

    def blockers(self, name: str, session: str, entry: QueueEntry | None) -> Iterator[Blocker]:
        """Return the holders that block a session, then the waiters ahead of it.

        It is not called if `refusal` returns None.

        Args:
            entry: queue entry of the session; None if it does not wait.
        """
        return iter(())


class WallTimePrimitive(Primitive):
    """A primitive that depends on wall time in other ways than by `Core.wall_deadlines`."""

    def next_wall_ms(self) -> int | None:
        """Return the wall time at which `process_wall_time` next has work; None if it has none."""
        return None

    def is_ahead_of(self, wall_ms: int) -> bool:
        """Return whether `process_wall_time` has work because the clock was set back to this time."""
        return False

    def process_wall_time(self) -> bool:
        """Do one action that the wall time of an entry requires. Return False if there is none."""
        raise NotImplementedError
