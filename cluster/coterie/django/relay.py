"""Move the rows of the outbox to the cluster: claim them, put their jobs, and delete them.

The process that has enqueued a task tries this once, for a short time. Workers try it until it succeeds.

A claim is a conditional UPDATE with an expiry, so no lock of the database is held during a put, and the rows of a
dead process become free again. The rows of a group or a key are a *series*. It keeps its order, because a row is
put only together with or after all older rows of its series, and because each batch is atomic.

Most new rows are inserted with their claim, which saves a commit. The caller still waits for the DELETE. Without it,
only the kept job would prevent a second run after a crash, and the cluster may drop that job at any time.
"""

from __future__ import annotations

import secrets
import threading
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

from django.db import Error, connections
from django.db.models import F, Max, Q
from django.db.models.functions import Now

from coterie.client.rpc import batches, operations
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.payloads import payload_in
from coterie.client.rpc.requests import Request, Response
from coterie.client.sync.client import Client
from coterie.django import keys, outbox
from coterie.django.calls import call_in
from coterie.django.options import Config
from coterie.django.outbox import PAUSES
from coterie.django.task import survivor
from coterie.errors import CoterieError, Definite, DiskFull, DuplicateKey, MemoryFull, Refused

# The timeouts of a put: after a commit, while a user waits for it, and in a worker.
ENQUEUE_TIMEOUT_MS = 1_000
WORKER_TIMEOUT_MS = 3_000
# A claim is renewed before a request if it is older than RENEW_MS. So it outlasts each timeout by 5 s, in which
# a request without a response can still arrive.
CLAIM = timedelta(seconds=10)
RENEW_MS = 2_000
# After a timeout, a process leaves its new rows to the workers for this time, so that only one of its
# requests waits. A worker skips a tube for this time after a refusal.
PAUSE_MS = 5_000
# A deployment may mend the cause of any refusal, so even an invalid row is tried again.
INVALID_RETRY = timedelta(minutes=1)
# How often a worker looks for rows, and how long it leaves a new row to the process that wrote it.
POLL = timedelta(seconds=1)
LOG_PAUSE_MS = 60_000

# The rows of one claim, without the older rows of their series, of which it takes as many again.
ROWS_MAX = batches.COMMANDS_MAX
# The rows that a worker reads at once. The query for them may scan the whole table.
TURN_ROWS_MAX = 2_000
# The cluster returns these at once, and has put no job of the batch.
_REFUSALS = (Refused, MemoryFull, DiskFull)


class Relay:
    """Puts the jobs of the rows of one backend. Its methods log their errors, and do not raise them."""

    def __init__(self, config: Config, client: Client) -> None:
        self._config, self._client = config, client

    def claim_new(self, row: Any, token: str | None = None) -> None:
        """Give a row its claim before it is inserted. Call `put_new` directly after its commit.

        A row of a series gets none, because it may have to wait for older rows.

        Args:
            token: the claim of the earlier rows of its transaction.
        """
        if not keys.series_of(row) and self._client not in PAUSES:
            row.claim, row.claims = token or secrets.token_hex(16), 1
            row.claimed_until, row.claimed_ms = Now() + CLAIM, now_ms()

    def put_new(self, database: str, rows: list[Any]) -> None:
        """Put the rows of a commit, or leave them to the workers."""
        by_tube: defaultdict[str, list[Any]] = defaultdict(list)
        for row in rows:
            by_tube[row.tube].append(row)
        for tube, of_tube in by_tube.items():
            try:
                for page in outbox.pages(of_tube, ROWS_MAX):
                    claim = _Claim(database, page, self._client, ENQUEUE_TIMEOUT_MS)
                    if self._client in PAUSES or not self._put(database, page, claim):
                        claim.release_new()
            except Exception as error:  # noqa: BLE001 - the caller's transaction is committed
                if not isinstance(error, _REFUSALS):
                    PAUSES.add(self._client, PAUSE_MS)
                _warn(tube, f'cannot put tasks into "{tube}" now; a worker will put them: {error}')

    @contextmanager
    def running(self) -> Iterator[None]:
        """Put the rows that other processes have left, in the background, until the end of the block."""
        stop = threading.Event()

        def run(database: str) -> None:
            while not stop.is_set():
                self._try_pass(database, POLL, stop)
                stop.wait(POLL.total_seconds())
            connections.close_all()

        # One for each database, because a database that hangs must not delay the others, nor the exit.
        threads = [
            threading.Thread(target=run, args=(database,), name="coterie-outbox", daemon=True)
            for database in outbox.databases()
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join(CLAIM.total_seconds())

    def put_all(self) -> None:
        """Make one pass over the tables, and put all rows that can be put now."""
        for database in outbox.databases():
            self._try_pass(database, timedelta(0), threading.Event())

    def _try_pass(self, database: str, least_age: timedelta, stop: threading.Event) -> None:
        try:
            self._pass(database, least_age, stop)
        except Exception as error:  # noqa: BLE001 - the next pass tries again
            topic = f'the database "{database}"'
            _warn(topic, f"cannot use the outbox in {topic}, retrying: {error}")
            with suppress(Error):
                connections[database].close()
        # As after a request. A pool may have no more connections than the worker has threads.
        with suppress(Error):
            connections[database].close_if_unusable_or_obsolete()

    def _pass(self, database: str, least_age: timedelta, stop: threading.Event) -> None:
        connection = connections[database]
        if not outbox.has_table(database):
            connection.close()
            if self._config.options.enqueue_on_commit and database == outbox.databases()[0]:
                _warn("table", f"the table coterie_outbox is missing; {outbox.MIGRATE_HINT}")
            return
        if not connection.get_autocommit():
            connection.rollback()
            connection.set_autocommit(True)
        rows = outbox.rows_of(self._config, database).filter(created_at__lte=Now() - least_age)
        # The tubes take turns. The pass ends at the rows that exist now, so that the next one sees new tubes.
        turns = deque(rows.values_list("tube").annotate(Max("id")))
        had_rows = bool(turns)
        while turns and not stop.is_set():
            tube, last = turns.popleft()
            if (self._client, tube) in PAUSES:
                continue
            free = self._oldest_free(database, rows.filter(tube=tube, id__lte=last), tube)
            has_progress = False
            try:
                for page in outbox.pages(free, ROWS_MAX):
                    claim = _Claim(database, [], self._client, WORKER_TIMEOUT_MS)
                    # If another worker is faster, leave the tube to it until the next pass.
                    if stop.is_set() or not self._put(database, page, claim):
                        break
                    has_progress = True
            except CoterieError as error:
                if isinstance(error, _REFUSALS):
                    PAUSES.add((self._client, tube), PAUSE_MS)
                _warn(tube, f'cannot put the tasks of the outbox into "{tube}", retrying: {error}')
            else:
                if has_progress:
                    turns.append((tube, last))
        if had_rows:
            self._report(database)

    def _report(self, database: str) -> None:
        name = (self._client, "report", database)
        if name not in PAUSES and (text := outbox.describe_stuck(self._config, database)):
            PAUSES.add(name, LOG_PAUSE_MS)
            LOG.error("%s", text)

    def _oldest_free(self, database: str, candidates: Any, tube: str) -> list[Any]:
        """Return the oldest rows that are not claimed, and need not wait for a claimed row of their series."""
        rows = outbox.rows_of(self._config, database).filter(tube=tube)
        is_claimed = Q(claimed_until__gt=Now())
        in_claimed_group = Q(group__in=rows.filter(is_claimed).exclude(group="").values("group"))
        free = candidates.filter(_is_free()).exclude(in_claimed_group).order_by("id")
        oldest = list(free.values_list("id", "tube", "group", "key", named=True)[:TURN_ROWS_MAX])
        if not any(map(keys.shared_part, oldest)):
            return oldest
        # The rows of one key can be in different groups.
        waiting = rows.filter(is_claimed | in_claimed_group, keys.HAS_KEY)
        blocked = keys.series_in(waiting.values_list("group", "key", named=True))
        return [row for row in oldest if not _must_wait(row, blocked)]

    def _put(self, database: str, page: list[Any], claim: _Claim) -> bool:
        """Put some rows of one tube, and the older rows of their series. Return whether any was free to be put.

        Raises:
            CoterieError: the tube accepts no jobs now, or the cluster is unreachable.
        """
        # Not the ids: after a rollback, SQLite gives them to other rows.
        wanted = [row.key for row in page]
        # An older row of a key can have another group, whose older rows are then needed too.
        found, searched = page, set[keys.Series]()
        while series := keys.series_in(found) - searched:
            searched |= series
            older = outbox.rows_of(self._config, database)
            older = older.filter(tube=page[0].tube, id__lt=page[-1].id)
            more = older.filter(keys.in_series(series)).exclude(key__in=wanted)
            found = list(more.values_list("group", "key", named=True)[: ROWS_MAX + 1])
            wanted += [row.key for row in found]
            if len(wanted) > len(page) + ROWS_MAX:
                return False
        return claim.put(wanted)


class _Claim:
    """One attempt to put some rows of a tube. It claims those that are free.

    Args:
        new: the rows that this process has just committed. If some were inserted with a claim, it continues that one.
    """

    def __init__(self, database: str, new: list[Any], client: Client, timeout_ms: int) -> None:
        self._database, self._client, self._timeout_ms = database, client, timeout_ms
        self._new = [row for row in new if row.claimed_ms is not None]
        self._token = self._new[-1].claim if self._new else secrets.token_hex(16)
        self._renewed_ms = self._new[0].claimed_ms if self._new else now_ms()
        self._series_with_invalid_row: set[keys.Series] = set()
        # The ids of the claimed rows that were not sent or were refused, and of those that are in the cluster.
        self._unsent: set[int] = set()
        self._done: set[int] = set()
        self._rows: list[Any] = []

    def _claimed(self, ids: set[int]) -> Any:
        return outbox.all_rows(self._database).filter(claim=self._token, id__in=ids)

    def _take(self, row_keys: list[str]) -> None:
        """Claim the free ones of some rows, and read all that have this claim."""
        token = self._token
        if len(self._new) == len(row_keys) and now_ms() - self._renewed_ms <= RENEW_MS:
            # A rollback to a savepoint may have removed a row.
            existing = outbox.keys_with_claim(self._database, token, row_keys)
            self._rows = [row for row in self._new if row.key in existing]
            self._unsent = {row.id for row in self._rows}
            return
        wanted = outbox.all_rows(self._database).filter(key__in=row_keys)
        free = wanted.filter(_is_free())
        outbox.update(free, claim=token, claims=F("claims") + 1, claimed_until=Now() + CLAIM)
        held_by_others: set[keys.Series] = set()
        # With ORDER BY, PostgreSQL may scan a table that has grown since its last statistics.
        for row in sorted(wanted.values_list(named=True), key=lambda row: row.id):
            if row.claim != token:
                held_by_others |= keys.series_of(row)
                continue
            self._unsent.add(row.id)
            if not _must_wait(row, held_by_others):
                self._rows.append(row)

    def release_new(self) -> None:
        """Leave the rows that were inserted with this claim to the workers, without a put."""
        if self._new:
            self._release({row.id for row in self._new}, claimed_until=None)

    def put(self, row_keys: list[str]) -> bool:
        """Put the jobs, delete their rows, and release the others. Return whether there was a row to put.

        A row whose put had no response stays claimed.
        """
        self._take(row_keys)
        try:
            rows = self._one_for_each_key(self._not_in_cluster())
            for commands in batches.split([*map(_request_of, rows)]):
                self._send(rows[: len(commands)])
                del rows[: len(commands)]
        except CoterieError as error:
            self._end(
                {"error": outbox.storable(str(error))} if isinstance(error, _REFUSALS) else {}
            )
            raise
        self._end({})
        return bool(self._rows)

    def _end(self, changes: dict[str, str]) -> None:
        if self._done:
            outbox.delete(self._database, self._token, self._done)
        if unsent := self._unsent - self._done:
            self._release(unsent, claimed_until=None, **changes)

    def _release(self, ids: set[int], **changes: object) -> None:
        outbox.update(self._claimed(ids), claim="", claims=F("claims") - 1, **changes)

    def _not_in_cluster(self) -> list[Any]:
        """Return the rows whose job no earlier claim has put."""
        rows, keys_to_put = [], set()
        for row in self._rows:
            key = keys.shared_part(row) or row.key
            # If an older row with its key is put now, that job could replace this row's job.
            if row.claims == 1 or key in keys_to_put or not self._find(row):
                rows.append(row)
                keys_to_put.add(key)
        return rows

    def _find(self, row: Any) -> bool:
        """Return whether an earlier claim has put the job. A put would not notice a job that has finished."""
        request = operations.list_jobs(row.tube, key=outbox.request_in(row)["key"])
        for job in request.decode(self._call(request)).jobs:
            # If the task has a key, this can be the job of an earlier task.
            if keys.shared_part(row) is None or _row_key_in(payload_in(job.body)) == row.key:
                self._done.add(row.id)
        return row.id in self._done

    def _one_for_each_key(self, rows: list[Any]) -> list[Any]:
        """Delete the rows whose job would be a duplicate of another row's, or be replaced by it. Return the others.

        The cluster shows only one job for a key. So after a lost response, `_find` would miss the other ones.
        """
        by_key: defaultdict[str, list[Any]] = defaultdict(list)
        for row in rows:
            by_key[keys.shared_part(row) or row.key].append(row)
        kept = {survivor(each, _is_replacing).id for each in by_key.values()}
        # This includes the rows that were found: once their job is replaced, they would be put again.
        if needless := {row.id for row in self._rows} - kept:
            outbox.delete(self._database, self._token, needless)
            self._unsent -= needless
            self._done -= needless
        return [row for row in rows if row.id in kept]

    def _send(self, rows: list[Any]) -> None:
        """Put all rows or none. After a refusal, try each half, to find the row that has caused it."""
        rows = [row for row in rows if not _must_wait(row, self._series_with_invalid_row)]
        if not rows:
            return
        ids, request = {row.id for row in rows}, _request_of(rows[0])
        if len(rows) > 1:
            commands = [batches.command_in_batch(_request_of(row)) for row in rows]
            request = operations.run_batch(commands=commands, atomic=True)
        try:
            self._call(request)
        except CoterieError as error:
            if not error.definite:
                self._unsent -= ids
                raise
            if len(rows) > 1 and (isinstance(error, _REFUSALS) or _is_invalid(error)):
                self._send(rows[: len(rows) // 2])
                self._send(rows[len(rows) // 2 :])
            elif isinstance(error, DuplicateKey):
                self._done |= ids
            elif _is_invalid(error):
                self._series_with_invalid_row |= keys.series_of(rows[0])
                self._unsent -= ids
                text = outbox.storable(str(error))
                self._release(ids, claimed_until=Now() + INVALID_RETRY, error=text)
                _warn("invalid", f"row {rows[0].id} of the outbox is refused, and stays: {error}")
            else:
                raise
        else:
            self._done |= ids

    def _call(self, request: Request) -> Response:
        """Send a request while the claim is valid."""
        if (now := now_ms()) - self._renewed_ms > RENEW_MS:
            unsent = self._claimed(self._unsent)
            if outbox.update(unsent, claimed_until=Now() + CLAIM) < len(self._unsent):
                raise Definite("the claim has expired, and another process has taken the rows")
            self._renewed_ms = now
        try:
            return self._client.call(request, timeout_ms=self._timeout_ms)
        except OSError as error:
            raise Definite(f"cannot read the access token: {error}") from error


def _must_wait(row: Any, blocked: set[keys.Series]) -> bool:
    """Return whether a row is in a blocked series. If so, it blocks its other series too."""
    series = keys.series_of(row)
    if must_wait := not series.isdisjoint(blocked):
        blocked |= series
    return must_wait


def _is_replacing(row: Any) -> bool:
    return keys.shared_part(row) is not None and bool(outbox.request_in(row).get("replace"))


def _row_key_in(body: object) -> str | None:
    """Return the key of the row from which a job was put, if its task has a key."""
    with suppress(ValueError):
        return call_in(body).row
    return None


def _is_free() -> Any:
    return Q(claimed_until=None) | Q(claimed_until__lte=Now())


def _is_invalid(error: CoterieError) -> bool:
    """Return whether an error is caused by a row, and not by its tube, the token or the cluster."""
    if isinstance(error, Refused):
        return not error.retryable and error.status not in {401, 403}
    # A proxy may limit the size of a request.
    return error.code == "http_413"


def _request_of(row: Any) -> Request:
    return operations.put_job(row.tube, **outbox.request_in(row))


def _warn(topic: str, text: str) -> None:
    """Log a warning, unless one about the same tube or database was logged in the last minute."""
    if ("log", topic) not in PAUSES:
        PAUSES.add(("log", topic), LOG_PAUSE_MS)
        LOG.warning("%s", text)
