"""The cases and the rules: loading, variables, and patterns. README.md describes the format."""

from __future__ import annotations

import itertools
import operator
import re
from collections.abc import Iterator, Mapping
from functools import cache, reduce
from pathlib import Path
from typing import Any, Literal, TypeAlias

import msgspec

CASES = Path(__file__).parent / "cases"
PAGE = Path(__file__).parents[2] / "docs" / "pages" / "reference" / "clients.md"

_RULE = re.compile(r"^- \*\*([A-Z]\d+)\*\* (.*(?:\n  .*)*)", re.MULTILINE)
_VARIABLE = re.compile(r"\$([a-z_]+(?:\.\w+)*)")

Step: TypeAlias = dict[str, Any]


class Variant(msgspec.Struct, forbid_unknown_fields=True):
    """Variables, first steps, sequences, and other members that a variant gives to its case."""

    variables: dict[str, Any] = {}
    steps: list[Step] = []
    sequences: dict[str, list[Step]] = {}
    sets: dict[str, Any] = {}


class Common(msgspec.Struct, forbid_unknown_fields=True):
    """Variables of all cases, variants by their group, and named sequences of steps."""

    variables: dict[str, Any]
    variants: dict[str, dict[str, Variant]]
    sequences: dict[str, list[Step]]


class Case(msgspec.Struct, forbid_unknown_fields=True):
    """A test of one rule. Its other members are described in README.md."""

    name: str
    rule: str
    steps: list[Step]
    each: list[str] = []
    variables: dict[str, Any] = {}
    cluster: Literal["shared", "access", "own"] = "shared"
    endpoints: int = 3
    alone: bool = False
    channel: bool = True
    pushes: bool = True
    unknown_fields: bool = False
    tls: Literal["trusted", "untrusted"] | None = None

    @property
    def selectors(self) -> set[str]:
        """The words that select it on the command line."""
        return {self.name, self.name.partition("/")[0], self.rule}


@cache
def rules() -> dict[str, str]:
    """Return the text of each rule by its number."""
    found = _RULE.findall(PAGE.read_text(encoding="utf-8"))
    return {number: " ".join(text.split()) for number, text in found}


def load() -> list[Case]:
    """Return all cases, with their variants and sequences expanded."""
    common = msgspec.yaml.decode((CASES / "common.yaml").read_bytes(), type=Common)
    return [
        expanded
        for file in sorted(CASES.glob("*.yaml"))
        if file.stem != "common"
        for case in msgspec.yaml.decode(file.read_bytes(), type=list[Case])
        for expanded in _variants_of(case, common)
    ]


def _variants_of(case: Case, common: Common) -> Iterator[Case]:
    for chosen in itertools.product(*(common.variants[group].items() for group in case.each)):
        one = msgspec.structs.replace(case, variables=common.variables | case.variables)
        sequences = dict(common.sequences)
        for name, variant in chosen:
            sequences |= variant.sequences
            one = msgspec.structs.replace(
                one,
                name=f"{one.name}/{name}",
                variables=one.variables | variant.variables,
                steps=variant.steps + one.steps,
                **variant.sets,
            )
        yield msgspec.structs.replace(one, steps=list(_flattened(one.steps, sequences)))


def _flattened(steps: list[Step], sequences: Mapping[str, list[Step]]) -> Iterator[Step]:
    for step in steps:
        if "use" in step:
            if arguments := {name: value for name, value in step.items() if name != "use"}:
                yield {"set": arguments}
            yield from _flattened(sequences[step["use"]], sequences)
        else:
            yield step


def filled(value: Any, variables: Mapping[str, Any]) -> Any:
    """Replace each `$name.member` by its value. A text that is only a variable gets its type."""

    def look_up(found: re.Match[str]) -> Any:
        keys = (int(key) if key.isdecimal() else key for key in found[1].split("."))
        return reduce(operator.getitem, keys, variables)  # type: ignore[arg-type]

    match value:
        case str() if whole := _VARIABLE.fullmatch(value):
            return look_up(whole)
        case str():
            return _VARIABLE.sub(lambda found: str(look_up(found)), value)
        case list():
            return [filled(each, variables) for each in value]
        case dict():
            return {name: filled(each, variables) for name, each in value.items()}
    return value


def matches(value: Any, pattern: Any) -> bool:
    """Return whether a value has all that the pattern has. Lists must have the same length."""
    match pattern:
        case {"one_of": patterns}:
            return any(matches(value, each) for each in patterns)
        case {"not": other}:
            return not matches(value, other)
        case {"above": limit}:
            return isinstance(value, int) and value > limit
        case {"contains": part}:
            return isinstance(value, str) and str(part) in value
        case dict():
            return isinstance(value, dict) and all(
                matches(value.get(name), each) for name, each in pattern.items()
            )
        case list():
            is_as_long = isinstance(value, list) and len(value) == len(pattern)
            return is_as_long and all(map(matches, value, pattern))
    return bool(value == pattern)
