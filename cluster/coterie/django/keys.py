"""The keys of jobs and rows, and the order that the rows of the outbox keep.

| task | the key of its job, which is part of its result id | the key of its row |
|---|---|---|
| without a key | random | the same |
| with `using(key=…)` | an HMAC of that key | the first half of the job's key, "k", and random digits |

So the key of a row is always unique, and its index also finds all rows for one key of a job.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable
from typing import Any, Literal, TypeAlias

from django.db.models import Q
from django.utils.crypto import salted_hmac

from coterie.client.rpc.result_ids import KEY_LENGTH, KeyedJob

_SHARED_LENGTH = KEY_LENGTH // 2

HAS_KEY = Q(key__contains="k")
"""The condition for the rows of tasks that have a key."""

Series: TypeAlias = tuple[Literal["group", "key"], str]
"""The rows of a tube that are put in order: those of a group, or those whose keys have the same shared part."""


def job_with(tube: str, key: str | None) -> KeyedJob:
    """Return the job of a new task that has this key, or none.

    Raises:
        ImproperlyConfigured: the task has a key, and SECRET_KEY is empty.
    """
    if key is None:
        return KeyedJob(tube, secrets.token_hex(KEY_LENGTH // 2))
    digest = salted_hmac("coterie.django.keys", f"{tube}\n{key}", algorithm="sha256").hexdigest()
    return KeyedJob(tube, digest[:KEY_LENGTH])


def new_row_key(job: KeyedJob) -> str:
    """Return the key for the row of a task that has a key."""
    return f"{job.key[:_SHARED_LENGTH]}k{secrets.token_hex(KEY_LENGTH)}"[:KEY_LENGTH]


def shared_part(row: Any) -> str | None:
    """Return the part of a row's key that is from the key of its task; None if the task has no key."""
    shared, separator, _ = row.key.partition("k")
    return shared if separator else None


def series_of(row: Any) -> set[Series]:
    """Return the series of a row: none, one or two."""
    series: set[Series] = {("group", row.group)} if row.group else set()
    if shared := shared_part(row):
        series.add(("key", shared))
    return series


def series_in(rows: Iterable[Any]) -> set[Series]:
    """Return all series of some rows."""
    return {each for row in rows for each in series_of(row)}


def in_series(series: Collection[Series]) -> Any:
    """Return the condition for the rows of these series."""
    groups = Q(group__in=[name for kind, name in series if kind == "group"])
    return Q(groups, *[_sharing(name) for kind, name in series if kind == "key"], _connector=Q.OR)


def for_job(job: KeyedJob) -> Any:
    """Return the condition for the rows of a job."""
    return Q(tube=job.tube) & (Q(key=job.key) | _sharing(job.key[:_SHARED_LENGTH]))


def _sharing(shared: str) -> Any:
    # With `startswith`, PostgreSQL and SQLite would not use the index.
    return Q(key__range=(f"{shared}k", f"{shared}l"))
