"""The backend: a queue is a tube, and a task is a job that is kept."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.crypto import constant_time_compare

from coterie.api.schedules import OverlapRule
from coterie.api.schema.durations import Length, ms_of
from coterie.client.rpc import operations
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.responses import JobView, PartCounts, ScheduleSummary
from coterie.client.rpc.result_ids import KeyedJob, job_in
from coterie.client.sync.client import Client, Schedule, Worker
from coterie.client.tubes import with_payloads
from coterie.django import compat, in_tests, keys, outbox, results, schedules, transactions
from coterie.django.calls import Call, checked_tube, put_request
from coterie.django.context import TaskContext
from coterie.django.flows import Flow
from coterie.django.options import Config
from coterie.django.relay import Relay
from coterie.django.task import Task, key_of
from coterie.django.worker import task_worker
from coterie.errors import DuplicateKey, JobNotFound

# How often `get_result` looks whether a task has left the outbox.
OUTBOX_POLL_MS = 200


# The backends of all threads share one client.
@cache
def _shared_client(endpoints: str | tuple[str, ...] | None, tls: Any, token: Any) -> Client:
    return Client(endpoints, tls=tls, token=token)


class CoterieBackend(compat.BaseTaskBackend):
    """Stores tasks and their results in a Coterie cluster. In Django's tests, it runs them itself."""

    task_class = Task
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @cached_property
    def config(self) -> Config:
        """The settings. They are read late, so that `manage.py check` can report their mistakes."""
        return Config(self.alias, self.queues, self.options)

    @property
    def client(self) -> Client:
        """The client for the cluster, also for locks; do not close it. In tests, it uses a node for tests."""
        if self._is_isolated:
            return in_tests.client()
        options = self.config.options
        return _shared_client(options.endpoints, options.tls, options.token)

    @property
    def relay(self) -> Relay:
        """The relay, which moves tasks from the outbox to the cluster."""
        self.require_cluster()
        return Relay(self.config, self.client)

    @property
    def _uses_outbox(self) -> bool:
        return self.config.options.enqueue_on_commit and not transactions.is_in_test_case()

    @property
    def _is_isolated(self) -> bool:
        """Whether a test runner has called `setup_test_environment`, and the cluster must not be used."""
        # Django has no public sign of this. `mail.outbox` also exists outside of tests.
        state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
        return hasattr(state, "saved_data") and not self.config.options.cluster_in_tests

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Write a task to the outbox, and return its `TaskResult`. Its job is put after the commit.

        All tasks of a queue with one key have the same result id, and a duplicate is not an error.

        Raises:
            ImproperlyConfigured: the table of the outbox is missing.
            InvalidTask: workers would not find the task, or the name of its queue is invalid.
            TypeError, ValueError: the cluster would refuse the arguments.
        """
        config, path, at = self.config, task.module_path, task.run_after
        tube = self._checked_tube(task)
        job = keys.job_with(tube, key := key_of(task))
        row_key = None if key is None else keys.new_row_key(job)
        call = Call(path, list(args), dict(kwargs), at, timezone.now(), row=row_key)
        request = put_request(config, task, call, job)
        result = results.new_result(config, task, str(job), call)
        if self._is_isolated:
            waits_for = transactions.open_transactions() if self._uses_outbox else set()
            return in_tests.enqueue(type(self), result, waits_for)
        # An invalid option of the client must raise before the commit.
        client = self.client
        if self._uses_outbox:
            transactions.add(self, outbox.new_row(config, job, row_key, request), result)
        else:
            with suppress(DuplicateKey):
                request.decode(client.call(request))
            compat.signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str, *, wait: Length = 0) -> Any:
        """Return the `TaskResult` of a task, or raise `TaskResultDoesNotExist`.

        Args:
            result_id: its `id`.
            wait: wait at most this long until the task has finished. Other backends do not have this.
                It has no effect inside the transaction that has enqueued the task.
        """
        if self._is_isolated:
            if result := in_tests.get_result(str(result_id)):
                return result
        elif uncommitted := transactions.uncommitted_result(self.config, str(result_id)):
            return uncommitted
        elif result := self._committed_result(str(result_id), ms_of(wait, "wait")):
            return result
        raise compat.exceptions.TaskResultDoesNotExist(result_id)

    def cancel(self, result_id: str, *, running: bool = False) -> bool:
        """Cancel a task, whose status is then FAILED. Other backends do not have this.

        Args:
            result_id: the `id` of its result.
            running: if the task is running, ask its worker to interrupt it. This call does not wait for that.

        Returns:
            True if the task was waiting, and will not run. False if it is running or has finished.

        Raises:
            TaskResultDoesNotExist: the cluster does not have the task, for example because it is still in the outbox.
        """
        if self._is_isolated:
            return in_tests.cancel(str(result_id))
        with suppress(JobNotFound):
            if (job := self._job_of(str(result_id))) and not self._has_successor(job):
                # A cancel would replace the error of a failed task, which will not run anyway.
                has_finished = job.state == "failed"
                return not has_finished and self.client.tube(job.tube).cancel(
                    job.job, running=running
                )
        raise compat.exceptions.TaskResultDoesNotExist(result_id)

    def flow(self, *steps: object, always: object = None) -> Flow:
        """Return steps that run one after the other. `enqueue` this flow, or return it from a task. Other backends do not have this.

        Args:
            steps: each is one `part`, or a list or a generator of parts that run at the same time. A flow can be a part too.
            always: a last step that also runs if a part has failed or was cancelled. The flow is successful if this step is.

        Raises:
            TypeError: a step contains something other than parts and flows.
            ValueError: a part belongs to another backend.
        """
        return Flow(self, steps, always)

    def progress(self, result_id: str | TaskContext) -> PartCounts | None:
        """Return the numbers of the parts of a flow or a task, including nested ones. None if it has no parts, or not yet.

        Args:
            result_id: the `id` of its result. In a part, pass the context instead, to get the flow of that part.

        Raises:
            TaskResultDoesNotExist: there is no such task.
            RuntimeError: the task of the context is not a part.
        """
        if isinstance(result_id, TaskContext):
            return result_id.flow.progress()
        if self._is_isolated:
            return in_tests.progress(str(result_id))
        keyed = job_in(id := str(result_id))
        # A row is deleted after its put, so read the outbox first.
        if transactions.uncommitted_result(self.config, id) or (
            isinstance(keyed, KeyedJob) and self._in_outbox(keyed)
        ):
            return None
        with suppress(JobNotFound):
            if job := self._job_of(id):
                return job.parts
        raise compat.exceptions.TaskResultDoesNotExist(result_id)

    async def aprogress(self, result_id: str | TaskContext) -> PartCounts | None:
        """Do the same as `progress`, in a coroutine."""
        counts: PartCounts | None = await sync_to_async(self.progress)(result_id)
        return counts

    def schedule(
        self,
        name: str,
        task: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        cron: str | None = None,
        every: Length | None = None,
        time_zone: str | None = None,
        overlap: OverlapRule = "skip",
        jitter: Length = 0,
    ) -> Schedule:
        """Create a schedule, or replace its settings, and return it. Other backends do not have this.

        It takes effect at once, also inside a transaction. A paused schedule stays paused, and `coterie_apply`
        leaves it alone. The options are those of an entry of SCHEDULES.

        Args:
            name: its name among the schedules of this method.
            task: the task, with the queue, the priority and the key of its runs.

        Raises:
            InvalidTask: workers would not find the task, or the name of its queue is invalid.
            TypeError, ValueError: an option is invalid, or the arguments do not fit the task.
            CoterieError: the cluster is unreachable, or has refused the schedule.
        """
        if not isinstance(task, compat.base.Task):
            raise TypeError(f"invalid task: {task!r}; expected a function with the decorator @task")
        self._checked_tube(task)
        given = {
            "args": args, "kwargs": kwargs or {}, "cron": cron, "every": every, "time_zone": time_zone,
            "overlap": overlap, "jitter": jitter,
        }  # fmt: skip
        self.client.call(schedules.set_request(self.config, name, task, given))
        return self.get_schedule(name)

    def get_schedule(self, name: str) -> Schedule:
        """Return a schedule that `schedule` has set, to `show`, `pause`, `resume`, `run` or `delete` it.

        This sends no request. Its methods raise `ScheduleNotFound` if it does not exist.
        """
        return self.client.schedule(schedules.full_name(self.config, name))

    def schedules(self) -> dict[str, ScheduleSummary]:
        """Return the schedules that `schedule` has set, by name."""
        prefix = schedules.prefix_of(self.config)
        return {each.name.removeprefix(prefix): each for each in self.client.schedules(prefix)}

    def require_cluster(self) -> None:
        """Raise `ImproperlyConfigured` in a test that runs its tasks itself, without the cluster."""
        if self._is_isolated:
            raise ImproperlyConfigured(
                "tests do not use the cluster; to allow it, set the option CLUSTER_IN_TESTS"
            )

    def worker(self, queues: Sequence[str], concurrency: int = 1) -> Worker:
        """Return a worker that runs the tasks of some queues in threads.

        Raises:
            ValueError: a queue is not one of QUEUES.
        """
        self.require_cluster()
        return task_worker(self.config, self.client, type(self), queues, concurrency)

    def _checked_tube(self, task: Any) -> str:
        """Return the tube of a task, or raise `InvalidTask` if no worker could run the task."""
        self.validate_task(task)
        return checked_tube(self.config, task)

    def _committed_result(self, result_id: str, wait_ms: int) -> Any:
        """Return the result of a task, or None. A row is deleted after its put, so read the outbox first."""
        until_ms, keyed = now_ms() + wait_ms, job_in(result_id)
        while isinstance(keyed, KeyedJob) and (request := self._in_outbox(keyed)):
            if now_ms() >= until_ms:
                with suppress(LookupError):
                    return results.outbox_result(self.config, keyed, request)
                return None
            time.sleep(OUTBOX_POLL_MS / 1_000)
        with suppress(JobNotFound):
            job = self._job_of(result_id)
            while job and (left_ms := until_ms - now_ms()) > 0:
                waited = self.client.tube(job.tube).job(job.job, wait=left_ms / 1_000)
                # If the job was replaced in this time, its key and its result id belong to a newer job.
                is_replaced = waited.state == "cancelled" or waited.key != job.key
                job = self._job_of(result_id) if is_replaced else waited
                if job and job.job == waited.job:
                    break
            with suppress(LookupError, ValueError):
                return job and results.stored_result(self.config, job)
        return None

    def _has_successor(self, job: JobView) -> bool:
        """Return whether the outbox has a newer task with the key of a job, and thereby with its result id."""
        if job.key is None or not (isinstance(job.body, dict) and "key" in job.body):
            return False
        return self._in_outbox(KeyedJob(job.tube, job.key)) is not None

    def _in_outbox(self, job: KeyedJob) -> dict[str, Any] | None:
        """Return the body of the request for a task that is in the outbox."""
        is_possible = self._uses_outbox and self.config.queue_of(job.tube) is not None
        return outbox.find(self.config, job) if is_possible else None

    def _job_of(self, result_id: str) -> JobView | None:
        """Return the job of a result. The id may come from a URL, and name any job in the cluster."""
        match job_in(result_id):
            case KeyedJob(tube, key) if self.config.queue_of(tube) is not None:
                return self.client.tube(tube).job(key=key)
            case int(id) if constant_time_compare(results.signed_id(id), result_id):
                request = operations.get_job(id)
                job = with_payloads(request.decode(self.client.call(request)))
                # Two environments of a project may have the same SECRET_KEY.
                return None if self.config.queue_of(job.tube) is None else job
        return None
