"""Reads about many objects at once: warnings, workers, and the recent values for charts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final

import msgspec

from coterie.api.conditions import WarningGroup
from coterie.api.schema.fields import Ms
from coterie.api.schema.operations import PREFIX, Query, choice, parse_text, read, switch


class Warnings(msgspec.Struct, frozen=True):
    """The problems of the objects that the client may read.

    `incomplete` has the kinds, such as `tubes`, of which only the first 5,000 were examined; use a prefix.
    Only locks with waiters count. `restricted`: the client may not read all kinds of objects, or only some names.
    `GET /v1/cluster` has the problems of the cluster and its nodes.
    """

    warnings: list[WarningGroup]
    incomplete: list[str]
    restricted: bool = False


class WorkerActivity(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker has had a `job` or a `task` for `held_for_ms`. Without both, it waits for work.

    It has either a `tube` or a `pool`. `worker` is the name that it has sent to reserve jobs.
    `cancel_requested`: the worker is asked to stop its job. `name`: that of the job.
    """

    newer: ClassVar[Mapping[str, int]] = {"name": 2}

    tube: str | None = None
    pool: str | None = None
    session: str | None = None
    worker: str | None = None
    job: int | None = None
    task: str | None = None
    held_for_ms: Ms | None = None
    cancel_requested: bool = False
    name: str | None = None


class Workers(msgspec.Struct, frozen=True):
    """The work in progress, and then the waiting workers, in tubes and pools that the client may read.

    `complete` is false if there are more than 1,000 activities, or 5,000 tubes or pools; use a prefix.
    """

    activities: list[WorkerActivity]
    complete: bool


class Trends(msgspec.Struct, frozen=True):
    """Series of at most 120 points, `step_ms` apart, from `start_ms` since 1970 until now.

    A point is the mean of the samples that this node took, or null if it took none. Without a name, it is
    the sum over the `objects` that the client may read, or their maximum if the series ends with `_ms`.
    `complete` is false if the node has no samples of some of them, because there are too many.
    `current` has the present value of each series that is not a rate.
    """

    newer: ClassVar[Mapping[str, int]] = {"current": 2}

    start_ms: int
    step_ms: Ms
    series: dict[str, list[float | None]]
    objects: int
    complete: bool
    current: dict[str, float] | None = None


RIGHTS: Final = {"tube": "jobs", "pool": "tasks", "room": "rooms"}
"""The kinds of objects that have trends, and their kinds in rights."""

OPERATIONS = (
    read(
        "GET /v1/warnings",
        Warnings,
        query=(PREFIX, switch("all", "describe up to 200 objects for each reason, instead of 5")),
        summary="List the tubes, schedules, locks and other objects that need attention.",
    ),
    read(
        "GET /v1/workers",
        Workers,
        query=(PREFIX,),
        summary="List the workers of tubes and pools, with their jobs and tasks.",
    ),
    read(
        "GET /v1/trends",
        Trends,
        query=(
            choice("kind", tuple(RIGHTS), "the kind of object", "tube"),
            Query("name", parse_text, "", PREFIX.schema, "only this object; default: all"),
            choice("period", ("hour", "day"), "the last hour, or the last day", "hour"),
        ),
        summary="Show the recent values of tubes, pools or rooms, as this node has sampled them.",
    ),
)
