"""Workloads: the operations of simulated clients, and the checks of their outcomes.

A workload has a *turn* or a *live* function, which clients run during faults, and a *checker*. The checker receives
all committed entries in order, with a state machine that never crashes, and reports violated rules.
These rules are checked for all workloads already (timeline.py, run.py): replies agree with the log,
repeats take effect once, waiters get an outcome, sessions end in time, tokens increase, and all nodes
have the same state.

To add a workload, create a module such as `workloads/boxes.py`. `--workload boxes` and random seeds find
it by its name:

    class BoxChecker(Checker):
        def __init__(self, complain: Complain) -> None:
            super().__init__(complain)
            self._held: dict[str, tuple[str, int]] = {}  # name → session and token

        def applied(self, entry: Entry) -> None:
            for name, (session, _) in list(self._held.items()):
                if session in entry.gone:
                    del self._held[name]
            for request, command, outcome in entry.fresh:
                if isinstance(outcome, BoxTaken):
                    entry.gave(outcome.token, outcome)
                    if outcome.name in self._held:
                        self.complain("one owner of a box", f"{outcome} at {entry.index}")
                    self._held[outcome.name] = (outcome.session, outcome.token)
                    self.count("taken")

        def check(self, machine: Machine) -> None:
            ...  # compare the state machine with the checker

    def turn(client: Client, session: Session) -> Part:
        taken = yield from client.call(TakeBox(session.id, client.rng.choice(("b1", "b2"))))
        session.note(taken)  # checks whether the session has ended
        yield Pause(20 * MS)

    WORKLOAD = Workload("boxes", checker=BoxChecker, turn=turn)

Each workload needs its own names of objects, because they share a state machine in `mixed` runs.
"""

from __future__ import annotations

import importlib
import pkgutil

from jepsen.simulation.checker import Checker
from jepsen.simulation.clients import Workload
from jepsen.simulation.plan import HANDLES

__all__ = ["DEFAULT", "HANDLES", "MIXED", "Checker", "Workload", "find", "names"]

DEFAULT = "locks"
MIXED = "mixed"


def names() -> list[str]:
    """Return the names of all workloads, sorted."""
    return sorted(module.name for module in pkgutil.iter_modules(__path__))


def find(text: str) -> list[Workload]:
    """Return a workload, several ones separated by commas, or all of them ("mixed").

    Raises:
        KeyError: unknown workload.
    """
    if text == HANDLES:
        return []
    known = names()
    wanted = known if text == MIXED else text.split(",")
    for name in wanted:
        if name not in known:
            raise KeyError(
                f"unknown workload {name!r}; expected one of {', '.join([*known, HANDLES, MIXED])}"
            )
    found = [importlib.import_module(f"{__name__}.{name}").WORKLOAD for name in wanted]
    for name, workload in zip(wanted, found, strict=True):
        assert workload.name == name, (
            f"{name}.py defines the workload {workload.name}; expected {name}"
        )
    return found
