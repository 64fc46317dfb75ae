"""Draw from all ways to use a lock in a job: how it is taken, where, with which work, and how that ends.

Each case has its own worker and lock. The work writes ticks into a file, and a rival in this process waits for
the same lock. `COTERIE_WALKS=10` draws ten times as many cases, and `--seed` draws other cases.
"""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from coterie import Client
from coterie.errors import Occupied
from coterie.testing import ProcessCluster
from tests.client.network import Proxy
from tests.django.working import until
from tests.host.systems import needs_linux
from tests.launcher.children import lock_functions
from tests.launcher.children.lock_functions import (
    ASYNC_WORK,
    CLIENTS,
    COROUTINE_PLACES,
    EARLY_ERRORS,
    FORMS,
    GRANTS,
    PLAIN_PLACES,
    PLAIN_WORK,
    acquirable,
)
from tests.launcher.children.project import KINDS, Project, send
from tests.polling import DEADLINE_S
from tests.walks import scaled

CASES, AT_ONCE = scaled(35), 5
# The default TTL, for the cases in which a lease can expire. All other cases must not wait for its end.
SHORT_TTL_S, LONG_TTL_S = 10, 3_600
STOPS = ("stop", "SIGTERM to all")
LOSSES = ("cut link", "revocation")
ENDINGS = ("returns", "raises", *EARLY_ERRORS, "time limit", "cancel", "crash", *STOPS, *LOSSES)


class Case(NamedTuple):
    """One combination. With the grant "group", the job has no lock, and relies on its ordered group."""

    grant: str
    form: str
    client: str
    skips_if_held: bool
    place: str
    work: str
    ending: str

    @property
    def is_retried(self) -> bool:
        return self.ending not in {"returns", "cancel"}

    @property
    def outlasts_its_ttl(self) -> bool:
        return (self.work, self.ending) == ("blocking loop", "returns")

    @property
    def rest_s(self) -> float:
        """How long the work of the first attempt continues after the gate has opened."""
        if self.outlasts_its_ttl:
            return SHORT_TTL_S + 2
        if self.ending in {"returns", "raises"}:
            return 0.2
        # A block or a pool may wait for the threads that an error has left, so these must end.
        return 3 if self.ending in EARLY_ERRORS and self.work != "blocking loop" else LONG_TTL_S


DIMENSIONS = (
    (*GRANTS, "group"),
    FORMS,
    CLIENTS,
    (False, True),
    PLAIN_PLACES + COROUTINE_PLACES,
    PLAIN_WORK + ASYNC_WORK,
    ENDINGS,
)
# Each draw has these cases, which once went wrong. Their other dimensions are random.
LOCK = {"grant": "lock", "form": "with", "skips_if_held": False}
REQUIRED = (
    LOCK | {"place": "coroutine", "work": "to_thread", "ending": "gather raises"},
    LOCK | {"place": "coroutine", "work": "to_thread", "ending": "timeout inside"},
    LOCK | {"form": "acquire", "place": "function", "work": "shell", "ending": "time limit"},
    LOCK | {"form": "acquire", "place": "function", "work": "inline", "ending": "cut link"},
    LOCK | {"place": "pool", "work": "shell", "ending": "time limit"},
    LOCK | {"place": "pool", "work": "inline", "ending": "cut link"},
    LOCK | {"place": "pool", "skips_if_held": True, "ending": "crash"},
    LOCK | {"place": "coroutine", "work": "blocking loop", "ending": "returns"},
    {"grant": "group", "place": "function", "work": "thread", "ending": "raises early"},
    {"grant": "turn", "skips_if_held": False, "ending": "crash"},
)


def exclusions(case: Case, kind: str) -> dict[str, bool]:
    """Return each reason to leave a case out, and whether it applies.

    The functions also avoid the known limits of a lock: they catch no error of their work, have no slow clean-up
    or pool around the lock, and start no daemon thread. No worker has `--threads`.
    """
    grant, form, client, skips_if_held, place, work, ending = case
    is_async_lock = place in {"coroutine", "subtask"}
    return {
        "a turn has no session": grant == "turn" and "session" in form,
        "a turn can only be removed by force, which allows two holders": (
            grant == "turn" and ending == "revocation"
        ),
        "without a lock, there is only one way to take it": (
            grant == "group" and (form, client, skips_if_held) != ("with", "own", False)
        ),
        "without a lock, nothing can be lost, and only a retry can overlap": (
            grant == "group" and (ending in LOSSES or not case.is_retried)
        ),
        "each async task of Django has its own event loop, so it cannot share an AsyncClient": (
            kind == "django" and is_async_lock and client == "shared"
        ),
        "a plain function has no `wait_for` around its lock": (
            ending == "timeout around" and place in PLAIN_PLACES
        ),
        "a plain function cannot raise beside its own inline work": (
            ending == "raises early" and work == "inline" and not is_async_lock
        ),
        "known limit: a task that is left blocks the loop, so the function needs over 250 ms after its block": (
            work == "blocking loop"
            and ending in {"raises early", "gather raises"}
            and is_async_lock
            and grant != "group"
            and (place == "subtask" or client == "own" or "session" in form)
        ),
    }


def draw(rng: random.Random, kind: str) -> list[Case]:
    combinations = map(Case._make, product(*DIMENSIONS))
    cases = [each for each in combinations if not any(exclusions(each, kind).values())]
    required = [
        rng.choice([each for each in cases if each._replace(**fixed) == each]) for fixed in REQUIRED
    ]
    return required + rng.choices(cases, k=CASES)


class Trial:
    """Runs the job of one case, and checks its ledger."""

    def __init__(self, case: Case, block_s: float, project: Project, client: Client, proxy: Proxy):
        self._case, self._block_s, self._project = case, block_s, project
        self._client, self._proxy, self._name = client, proxy, project.folder.name
        is_short = case.ending in LOSSES or case.outlasts_its_ttl
        self._ttl = f"{SHORT_TTL_S if is_short else LONG_TTL_S}s"
        # When the rival has acquired the lock, and when it began to release it.
        self._rivals: list[tuple[float, float]] = []

    def run(self) -> None:
        case, project = self._case, self._project
        project.load(lock_functions)
        project.variables |= {"RETRIES": "5", "KILL_AFTER_MS": "3000"}
        if case.ending == "time limit":
            project.variables["LIMIT"] = "4s"
        project.tube.configure(group_limit=1, retry_delay="50ms", retry_delay_max="50ms")
        lock_functions.create(self._client, case.grant, self._name, self._ttl)
        # With an idle child or a second worker, a retry starts as soon as the cluster allows it.
        children = 2 if case.is_retried and case.ending not in STOPS else 1
        worker = project.start("--concurrency", str(children), "--grace", "1s")
        if case.client == "shared":
            self._check_done(self._put(is_earlier=True))
        job = self._put()
        until(lambda: 1 in self._times("tick") or self._times("ended").keys() - {0})
        processes = [each.pid for each in project.processes()]
        if case.ending in STOPS:
            project.start()
            self._check_done(project.put("healthy"))

        with ThreadPoolExecutor(1) as pool:
            # A retry with `wait=0` would be right to skip its work beside the rival.
            has_rival = case.grant != "group" and not (case.skips_if_held and case.is_retried)
            if rival := has_rival and pool.submit(self._compete):
                until(lambda: rival.done() or self._has_waiter())
            self._end_attempt(job, processes if case.ending == "SIGTERM to all" else [worker.pid])
            view = project.tube.job(job, wait=DEADLINE_S)
        self._check_overlaps()
        if rival:
            rival.result()
        assert view.state == ("cancelled" if case.ending == "cancel" else "done"), view.state
        attempts = max(self._times("started"))
        assert case.ending == "cancel" or attempts in self._times("finished"), (
            "done without its work"
        )
        # On a slow machine, a retry can reach the time limit too.
        if case.ending != "time limit" or attempts == 1:
            assert attempts == 1 + case.is_retried, f"{attempts} attempts: {view.last_error}"
        if case.grant != "group":
            self._compete()
            self._check_overlaps()

    def _put(self, *, is_earlier: bool = False) -> int:
        case = self._case
        locking = {"grant": case.grant, "form": case.form, "client": case.client}
        locking |= {"name": self._name, "ttl": self._ttl, "wait": 0 if case.skips_if_held else "1h"}
        if case.ending == "cut link":
            locking["url"] = self._proxy.endpoint
        fields = {"locking": locking, "is_earlier": is_earlier, "block_s": self._block_s}
        fields |= {each: getattr(case, each) for each in ("place", "work", "ending", "rest_s")}
        function = "combination" if case.place in PLAIN_PLACES else "combination_async"
        group = "ordered" if case.grant == "group" else None
        return self._project.put(function, {"case": fields}, group=group)

    def _check_done(self, job: int) -> None:
        view = self._project.tube.job(job, wait=DEADLINE_S)
        assert view.state == "done", f"a healthy job is {view.state}: {view.last_error}"

    def _compete(self) -> None:
        """Wait for the lock, and hold it for many ticks."""
        try:
            with acquirable(self._client, self._case.grant, self._name, DEADLINE_S):
                began = time.monotonic()
                time.sleep(0.3)
                self._rivals.append((began, time.monotonic()))
        except Occupied:
            raise AssertionError("the lock has not become free") from None

    def _has_waiter(self) -> bool:
        if self._case.grant == "turn":
            return self._client.fifo(self._name).show().length > 1
        return bool(getattr(self._client, self._case.grant)(self._name).show().waiters)

    def _end_attempt(self, job: int, stopped: list[int]) -> None:
        match self._case.ending:
            case "cancel":
                self._project.tube.cancel(job, running=True)
            case "crash":
                events = self._project.events()
                send(next(pid for text, pid in events if "started:1" in text), signal.SIGKILL)
            case "stop" | "SIGTERM to all":
                for pid in stopped:
                    send(pid, signal.SIGTERM)
            case "cut link":
                self._proxy.is_silent = True
                self._proxy.forget()
            case "revocation" if self._case.grant == "lock":
                self._client.revoke(self._name)
            case "revocation":
                (holder,) = self._client.semaphore(self._name).show().holders
                self._client.revoke_session(holder.session)
        self._project.open_gate()

    def _times(self, event: str) -> dict[int, list[float]]:
        """Return the times of an event in the ledger, by the number of the attempt."""
        times = defaultdict(list)
        for text, _ in self._project.events():
            if text.startswith(f"{event}:"):
                _, number, at = text.split(":")
                times[int(number)].append(float(at))
        return dict(times)

    def _check_overlaps(self) -> None:
        starts = self._times("started")
        for number, ticks in self._times("tick").items():
            first, last = min(ticks), max(ticks)
            for began, ended in self._rivals:
                assert last < began or ended < first, (
                    f"attempt {number} worked for {last - began:.2f} s after the grant of the rival"
                )
            retried = starts.get(number + 1, [float("inf")])[0]
            assert last < retried, (
                f"attempt {number} worked for {last - retried:.2f} s beside its retry"
            )


@needs_linux
@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(scaled(1_200))
@pytest.mark.parametrize("kind", KINDS)
def test_no_work_outlasts_its_lock_or_its_attempt(
    coterie_fresh_cluster: ProcessCluster, tmp_path: Path, rng: random.Random, kind: str
) -> None:
    client, urls = coterie_fresh_cluster.client(), coterie_fresh_cluster.urls
    cases = draw(rng, kind)
    blocks_s = [round(rng.uniform(0.4, 3), 1) for _ in cases]

    async def failure_of(number: int) -> str | None:
        case, block_s, folder = cases[number], blocks_s[number], tmp_path / f"case-{number}"
        folder.mkdir()
        async with Proxy(urls[number % len(urls)].removeprefix("http://")) as proxy:
            with Project(kind, folder, client, urls, prefix=f"{folder.name}/") as project:
                try:
                    await asyncio.to_thread(Trial(case, block_s, project, client, proxy).run)
                except Exception as error:  # noqa: BLE001 - the other cases continue
                    reason = f"{type(error).__name__}: {error}".partition("\n")[0]
                    return f"{case}, blocks of {block_s} s\n    {reason}\n    see {folder}"
        return None

    pool = ThreadPoolExecutor(AT_ONCE)
    try:
        outcomes = pool.map(lambda number: asyncio.run(failure_of(number)), range(len(cases)))
        failures = list(filter(None, outcomes))
    finally:
        pool.shutdown(cancel_futures=True)
    if failures:
        pytest.fail("\n".join([f"{len(failures)} of {len(cases)} cases failed", *failures]), False)
