"""The definition of a planted bug: the patch, the search, and the checks that must find it."""

from __future__ import annotations
import __future__

import contextlib
import inspect
import textwrap
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

_FLAGS = __future__.annotations.compiler_flag

Patch = Callable[[], AbstractContextManager[Any]]
"""Plants the bug while the context is open."""


@dataclass(frozen=True, slots=True)
class Simulated:
    """A search in the simulator: clusters in virtual time, one seed after another from 0.

    Attributes:
        laws: invariants of the simulator; one of them must be violated.
        profile, workload: names of the faults and of the clients in `jepsen.simulation`.
        nodes: number of nodes; by default that of the profile.
        seconds: virtual time under faults for each seed.
        budget: number of seeds within which the bug must be found.
        faults: weights that replace those of the profile.
        settings: fields of the plan that replace those of the profile; `faults` in it replaces all
            faults.
    """

    laws: frozenset[str]
    profile: str = "storm-tcp"
    workload: str = "locks"
    nodes: int | None = None
    seconds: float = 25.0
    budget: int = 20
    faults: Mapping[str, int] = field(default_factory=dict)
    settings: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Real:
    """A search with real processes: `python jepsen-style --workload … --nemesis … --plant …`.

    Attributes:
        checks: one of these checks must fail.
        seconds: time under faults of each run.
        budget: number of runs, one seed each, within which the bug must be found.
    """

    checks: frozenset[str]
    workload: str
    nemesis: str
    seconds: float = 12.0
    budget: int = 3


@dataclass(frozen=True, slots=True)
class Plant:
    """A planted bug.

    Attributes:
        name: as on the command line.
        what: a short description.
        layer: the guard that it disables, or its package.
        plant: the patch.
        simulated, real: the searches.
        tested: the file of tests that must fail, for a bug outside the nodes.
    """

    name: str
    what: str
    layer: str
    plant: Patch
    simulated: Simulated | None = None
    real: Real | None = None
    tested: str | None = None


@contextlib.contextmanager
def replaced(owner: Any, **attributes: Any) -> Iterator[None]:
    """Replace attributes of a class or module.

    Raises:
        AttributeError: an attribute does not exist.
        TypeError: a replacement does not accept the arguments of the original.
    """
    with ExitStack() as stack:
        for name, value in attributes.items():
            _check_replacement(f"{owner.__name__}.{name}", getattr(owner, name), value)
            stack.enter_context(mock.patch.object(owner, name, value))
        yield


def _check_replacement(name: str, original: Any, replacement: Any) -> None:
    """Refuse a function that its callers cannot call: the crash would look like a detected bug."""
    if not inspect.isfunction(replacement):
        return
    if not callable(original):
        raise TypeError(f"{name} is not a function")
    parameters = inspect.signature(original).parameters.values()
    positional = [one.name for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
    keywords = {one.name: None for one in parameters if one.kind is one.KEYWORD_ONLY}
    try:
        inspect.signature(replacement).bind(*positional, **keywords)
    except TypeError as error:
        raise TypeError(f"the replacement of {name} has other parameters: {error}") from None


@contextlib.contextmanager
def edited(owner: Any, name: str, *changes: tuple[str, str]) -> Iterator[None]:
    """Replace parts of a function's source, for bugs in a single line.

    Args:
        owner: class or module that defines the function.
        changes: (text, replacement); each text must occur exactly once, so that changes of the code
            are noticed.

    Raises:
        LookupError: a text does not occur exactly once.
    """
    source = textwrap.dedent(inspect.getsource(inspect.unwrap(_function(vars(owner)[name]))))
    for text, replacement in changes:
        if source.count(text) != 1:
            raise LookupError(
                f"{owner.__name__}.{name} contains {source.count(text)} times {text!r}"
            )
        source = source.replace(text, replacement)
    # `super()` needs the class in a closure.
    wrapped = f"def make(__class__):\n{textwrap.indent(source, ' ')}\n return {name}"
    made: dict[str, Any] = {}
    code = compile(wrapped, f"<{name}, edited>", "exec", _FLAGS, dont_inherit=True)
    exec(code, _function(vars(owner)[name]).__globals__, made)
    with mock.patch.object(owner, name, made["make"](owner)):
        yield


def _function(attribute: Any) -> Any:
    """Return the function of a property or class method."""
    return getattr(attribute, "fget", None) or getattr(attribute, "__func__", attribute)


@contextlib.contextmanager
def together(*patches: AbstractContextManager[Any]) -> Iterator[None]:
    """Combine several patches."""
    with ExitStack() as stack:
        for patch in patches:
            stack.enter_context(patch)
        yield


@contextlib.contextmanager
def planted(plant: Plant | None) -> Iterator[None]:
    """Apply the bug during the block; None for no bug."""
    with contextlib.nullcontext() if plant is None else plant.plant():
        yield
