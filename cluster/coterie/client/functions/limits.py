"""The rate and the group limit of a tube, in the form in which `Declarations` compares and writes them."""

from __future__ import annotations

from typing import Any, TypeAlias

import msgspec

from coterie.api.jobs import GroupLimit, RateLimit
from coterie.api.limits import LENGTH_MS_MAX
from coterie.api.schema.converting import convert
from coterie.api.schema.durations import Length, ms_of
from coterie.api.schema.settings import KEEP
from coterie.client.sync.client import Tube

Limits: TypeAlias = dict[str, dict[str, Any] | None]
"""For "rate" and "group limit": the arguments of `Tube.configure`, or None if the tube has no such limit."""

_REMOVALS: dict[str, dict[str, Any]] = {
    "rate": {"rate": None},
    "group limit": {"group_limit": None, "failed_blocks_group": None},
}


def checked_limits(
    rate: int | None, per: Length | None, group_limit: int | None, *, failed_blocks_group: bool
) -> Limits:
    """Return the limits for these arguments of `App.tube`, without those that are `KEEP`; or raise `ValueError`."""
    if per is not None and rate in (None, KEEP):
        raise ValueError("per needs a rate")
    if failed_blocks_group and group_limit in (None, KEEP):
        raise ValueError("failed_blocks_group needs a group_limit")
    limits: Limits = {}
    if rate is not KEEP:
        per_ms = ms_of("1s" if per is None else per, "per", least_ms=1, most_ms=LENGTH_MS_MAX)
        limits["rate"] = _rate(checked_option("rate", rate, RateLimit | None), per_ms)
    if group_limit is not KEEP:
        limits["group limit"] = _group_limit(
            checked_option("group_limit", group_limit, GroupLimit | None),
            blocks=checked_option("failed_blocks_group", failed_blocks_group, bool),
        )
    return limits


def read_limits(tube: Tube) -> Limits:
    """Return the limits that a tube has in the cluster."""
    view = tube.show()
    return {
        "rate": None if view.rate is None else _rate(view.rate.limit, view.rate.per_ms),
        "group limit": _group_limit(view.group_limit, blocks=view.failed_blocks_group),
    }


def write_limit(tube: Tube, category: str, value: dict[str, Any] | None) -> None:
    """Set one of the `Limits`, or remove it."""
    tube.configure(**value or _REMOVALS[category])


def _rate(limit: int | None, per_ms: int) -> dict[str, Any] | None:
    return None if limit is None else {"rate": limit, "per": f"{per_ms}ms"}


def _group_limit(limit: int | None, *, blocks: bool) -> dict[str, Any] | None:
    return None if limit is None else {"group_limit": limit, "failed_blocks_group": blocks}


def checked_option(option: str, value: object, kind: Any) -> Any:
    """Return the value of an option if it has this type, or raise `ValueError`."""
    try:
        return convert(value, kind)
    except msgspec.ValidationError as error:
        raise ValueError(f"invalid {option}: {value!r}; {error}") from None
