"""Send imported items to the cluster, and count the results.

An item that the cluster refuses is counted, and the import continues. If the cluster is unreachable,
the import stops, and can be repeated.

A repeated import adds nothing twice, even much later: jobs are put in atomic batches, and each batch
also puts a delayed job into the tube `coterie-imports`, which lists the digests of the others. A job
whose digest is listed is not put again, even if a worker has already finished it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from coterie.api.limits import COMMANDS_PER_BATCH_MAX
from coterie.cli.importing.items import DELAY_MS_MAX, ImportItem, NotImportable
from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from coterie.client.rpc.batches import command_in_batch
from coterie.client.rpc.requests import Operation, Request, Response
from coterie.errors import BatchRefused, Refused

TIMEOUT_MS: Final = 60_000
LIST_TUBE: Final = "coterie-imports"
"""Tube with the lists of imported jobs; it can be deleted when no import will be repeated."""

JOBS_PER_BATCH: Final = COMMANDS_PER_BATCH_MAX - 1  # One command puts their list.
BATCH_BYTES: Final = 512 * 1024


@dataclass(slots=True)
class ImportCounts:
    """Numbers of items by kind, and those that failed."""

    imported: Counter[str] = field(default_factory=Counter)
    existing: Counter[str] = field(default_factory=Counter)
    failed: list[NotImportable] = field(default_factory=list)

    def rows(self) -> list[tuple[str, int, int, int]]:
        """Return kind, imported, existing and failed items."""
        failed = Counter(item.kind for item in self.failed)
        kinds = dict.fromkeys([*self.imported, *self.existing, *failed])
        return [(kind, self.imported[kind], self.existing[kind], failed[kind]) for kind in kinds]


class Importer:
    """Sends items to the cluster.

    Args:
        progress: called with the number of completed items and of all items.
        is_dry: count everything as imported, and send nothing.
    """

    def __init__(
        self, client: AsyncClient, progress: Callable[[int, int], None], *, is_dry: bool = False
    ) -> None:
        self._client = client
        self._is_dry = is_dry
        self._progress = progress
        self.counts = ImportCounts()
        self._done = 0
        self._expected = 0

    async def write_all(self, items: list[ImportItem]) -> None:
        """Send all items in order; jobs last, and in batches."""
        self._expected = len(items)
        for item in items:
            if item.kind != "job":
                await self._write(item)
        if jobs := [item for item in items if item.kind == "job"]:
            await self._write_jobs(jobs)

    async def _write(self, item: ImportItem) -> None:
        """Send one item, and count the result."""
        if self._is_dry:
            self._add_imported(item.kind)
            return
        try:
            response = await self._call(item.request)
        except Refused as error:
            self._add_failed(NotImportable(item.kind, item.name, error.detail))
            return
        if response.status == 200 and item.creates:
            self._add_existing(item.kind)
        else:
            self._add_imported(item.kind)

    def _add_imported(self, kind: str, count: int = 1) -> None:
        """Count imported items."""
        self.counts.imported[kind] += count
        self._step(count)

    def _add_existing(self, kind: str) -> None:
        """Count an item that was imported before."""
        self.counts.existing[kind] += 1
        self._step()

    def _add_failed(self, item: NotImportable) -> None:
        """Count an item that the cluster has refused."""
        self.counts.failed.append(item)
        self._step()

    async def _call(self, request: Request) -> Response:
        """Send a request that is not counted.

        Raises:
            CoterieError: it failed.
        """
        return await self._client.call(request, timeout_ms=TIMEOUT_MS)

    async def _pages(
        self, operation: Operation[Any], *names: str, **query: str
    ) -> AsyncIterator[dict[str, Any]]:
        """Yield all items of a list, e.g. `_pages(operations.list_jobs, "mail", state="ready")`."""
        while True:
            page = (await self._call(operation(*names, **query))).body
            for item in page[operation.path.rpartition("/")[2]]:
                yield item
            if "next" not in page:
                return
            query["after"] = page["next"]

    def _step(self, count: int = 1) -> None:
        self._done += count
        self._progress(self._done, self._expected)

    async def _write_jobs(self, jobs: list[ImportItem]) -> None:
        if self._is_dry:
            self._add_imported("job", len(jobs))
            return
        lists = self._pages(operations.list_jobs, LIST_TUBE, state="delayed")
        imported = {digest async for job in lists for digest in str(job["body"]).split()}
        batch: list[ImportItem] = []
        size = 0
        for job in jobs:
            if job.digest in imported:
                self._add_existing("job")
                continue
            bytes_ = len(msgspec.json.encode(job.request.body))
            if batch and (len(batch) == JOBS_PER_BATCH or size + bytes_ > BATCH_BYTES):
                await self._put(batch)
                batch, size = [], 0
            batch.append(job)
            size += bytes_
        await self._put(batch)

    async def _put(self, jobs: list[ImportItem]) -> None:
        """Put the jobs and their list in one atomic batch, without those that are refused."""
        while jobs:
            digests = "\n".join(job.digest for job in jobs)
            put_list = operations.put_job(LIST_TUBE, body=digests, delay_ms=DELAY_MS_MAX)
            commands = [
                command_in_batch(each) for each in (put_list, *(job.request for job in jobs))
            ]
            batch = operations.run_batch(commands=commands, atomic=True)
            try:
                answers = (await self._call(batch)).body["answers"]
            except BatchRefused as error:
                if error.refusal["code"] == "queue_full":
                    raise
                refused = jobs.pop(max(0, error.at - 1))
                if error.refusal["code"] == "duplicate_key":
                    self._add_existing("job")
                else:
                    self._add_failed(NotImportable("job", refused.name, error.refusal["detail"]))
                continue
            for job, answer in zip(jobs, answers[1:], strict=True):
                if job.buries:
                    await self._bury(str(answer["body"]["job"]))
            self._add_imported("job", len(jobs))
            return

    async def _bury(self, job: str) -> None:
        token = (await self._call(operations.reserve_job(job))).body["token"]
        await self._call(operations.fail_job(job, token=token))
