"""Select jobs of a tube, and retry or purge them.

A change first collects the ids of the selected jobs, and then names these ids with their states. So it skips the jobs
that have changed their state in the meantime.

The SDK and the command line have different clients. So these functions do no I/O: they yield requests, and receive the
decoded responses.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal, TypeAlias, TypeVar

import msgspec

from coterie.api.jobs import DEFAULT_RETRIED_STATES, RETRIED_STATES, SELECTOR_IDS_MAX, SUSPECTS
from coterie.api.limits import JOB_IDS_MAX
from coterie.api.schema.operations import PAGE_MAX
from coterie.client.rpc import operations
from coterie.client.rpc.requests import ApiRequest
from coterie.client.rpc.responses import BlockedJob, JobView

T = TypeVar("T")
Steps: TypeAlias = Generator[ApiRequest[Any], Any, T]
Progress: TypeAlias = Callable[[int, int], None]
"""Called with the number of jobs that were handled so far, and their total."""

ANY: Any = msgspec.UNSET
"""The default of each part of a selector. It is not None, so that `purge(key=job.key)` cannot delete all jobs."""

_BLOCKED_NAMED = 10


def checked_id(job: object) -> int:
    """Return the id of a job, or raise TypeError."""
    if not isinstance(job, int) or isinstance(job, bool):
        raise TypeError(f"invalid job id {job!r}; expected an int, or pass a key as key=")
    return job


def checked_text(name: str, value: object) -> str | None:
    """Return an optional text argument, or raise TypeError."""
    if value is not None and not isinstance(value, str):
        raise TypeError(f"invalid {name} {value!r}; expected a str")
    return value and str.__str__(value)


class Selector:
    """The jobs of a tube that match all arguments; see `AsyncTube.jobs`."""

    def __init__(
        self,
        tube: str,
        ids: Iterable[int],
        state: str | Iterable[str],
        **texts: str,
    ) -> None:
        for name, value in {"ids": ids, "state": state, **texts}.items():
            if value is None:
                raise TypeError(f"{name} is None; leave it out to select jobs with any {name}")
        if isinstance(ids, int | str | bytes):
            raise TypeError(f"invalid ids {ids!r}; expected a list such as [17]")
        if texts.get("name") == "" and texts.get("error", ANY) is ANY:
            # Only a group of failures needs this. Otherwise, it is probably an empty variable.
            raise ValueError(
                "name is empty; to select failures of jobs without a name, also give their error type"
            )
        self.tube = tube
        self.ids = None if ids is ANY else sorted({*map(checked_id, ids)})
        self.states = None if state is ANY else [state] if isinstance(state, str) else [*state]
        self.texts = {
            name: checked_text(name, text) for name, text in texts.items() if text is not ANY
        }

    @property
    def has_only_states(self) -> bool:
        """Whether it selects all jobs in its states."""
        return self.ids is None and not self.texts and SUSPECTS not in (self.states or ())

    def restrict_to_retry(self) -> None:
        """Select only the jobs that a retry takes; raise ValueError if another state was named."""
        if self.states is None:
            self.states = [*(DEFAULT_RETRIED_STATES if self.ids is None else RETRIED_STATES)]
        for state in self.states:
            if state not in RETRIED_STATES:
                raise ValueError(f"state: {state!r}; use one of {', '.join(RETRIED_STATES)}")

    def queries(self) -> Iterator[dict[str, str | None]]:
        """Yield the queries that together select the jobs; none for an empty list of ids or states."""
        if self.states == []:
            return
        query = self.texts | {"state": ",".join(self.states) if self.states else None}
        if self.ids is None:
            yield query
            return
        for at in range(0, len(self.ids), SELECTOR_IDS_MAX):
            yield query | {"id": ",".join(map(str, self.ids[at : at + SELECTOR_IDS_MAX]))}


def find_jobs(selector: Selector, limit: int | None) -> Steps[list[JobView]]:
    """Return up to `limit` of the selected jobs."""
    found: dict[int, JobView] = {}
    for query in selector.queries():
        after = None
        while most := PAGE_MAX if limit is None else min(PAGE_MAX, limit - len(found)):
            page = yield operations.list_jobs(selector.tube, after=after, limit=most, **query)
            found |= {job.job: job for job in page.jobs}
            if (after := page.next) is None:
                break
    return [*found.values()]


def find_ids(selector: Selector) -> Steps[dict[int, str]]:
    """Return the state of each selected job by its id."""
    found: dict[int, str] = {}
    for query in selector.queries():
        after = None
        while True:
            page = yield operations.list_job_ids(selector.tube, after=after, **query)
            found |= {id: each.state for each in page.selections for id in each.ids}
            if (after := page.next) is None:
                break
    return found


def change_jobs(
    action: Literal["retry", "purge"],
    tube: str,
    found: Mapping[int, str],
    progress: Progress = lambda *_: None,
    on_blocked: Callable[[BlockedJob], object] = lambda _: None,
) -> Steps[int]:
    """Retry or purge the jobs of `find_ids` that are still in their state, and return how many.

    Args:
        on_blocked: called for each job that stays failed, because another job has its key.
    """
    operation = operations.retry_jobs if action == "retry" else operations.purge_tube
    changed = handled = 0
    for state in dict.fromkeys(found.values()):
        ids, at = [id for id in found if found[id] == state], 0
        while some := ids[at : at + JOB_IDS_MAX]:
            response = yield operation(tube, state=state, ids=some)
            changed += response.retried if action == "retry" else response.purged
            for blocked in response.blocked if action == "retry" else ():
                on_blocked(blocked)
            at += len(some) - response.left
            progress(handled + at, len(found))
        handled += at
    return changed


def describe_blocked(blocked: Sequence[BlockedJob]) -> str:
    """Return a message that names the first of these jobs, each with the job that has its key."""
    named = [
        f"job {one.job} stays failed, because job {one.blocked_by} has its key"
        for one in blocked[:_BLOCKED_NAMED]
    ]
    more = len(blocked) - len(named)
    return "; ".join(named) + (f"; so do {more:,} more" if more else "")


def purge_jobs(selector: Selector, progress: Progress = lambda *_: None) -> Steps[int]:
    """Delete the selected jobs, and return how many."""
    if not selector.has_only_states:
        found = yield from find_ids(selector)
        return (yield from change_jobs("purge", selector.tube, found, progress))
    # Without ids, this is cheaper, and also empties a tube whose jobs keep changing their state.
    purged = 0
    for state in [None] if selector.states is None else selector.states:
        request = operations.purge_tube(selector.tube, state=state)
        response = yield request
        purged += response.purged
        # New jobs must not keep this loop running.
        total = purged + response.left
        while response.left and purged < total:
            response = yield request
            purged += response.purged
            progress(min(purged, total), total)
    return purged
