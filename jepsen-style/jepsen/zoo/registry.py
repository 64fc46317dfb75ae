"""All planted bugs by name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from jepsen.zoo import (
    access,
    client,
    engine,
    grants,
    levels,
    machine,
    members,
    node,
    primitives,
    slips,
)
from jepsen.zoo.bug import Plant

ZOO: Final[Mapping[str, Plant]] = {
    plant.name: plant
    for room in (access, engine, members, node, machine, levels, primitives, grants, client, slips)
    for plant in room.PLANTS
}
"""Planted bugs by name."""


def chosen(text: str | None) -> list[Plant]:
    """Return the bugs whose names start with one of the given words, separated by commas; by
    default all.

    Raises:
        KeyError: no name starts with a word.
    """
    if text is None:
        return list(ZOO.values())
    words = [word for word in text.split(",") if word]
    for word in words:
        if not any(name.startswith(word) for name in ZOO):
            raise KeyError(f'plant "{word}"')
    return [plant for name, plant in ZOO.items() if name.startswith(tuple(words))]
