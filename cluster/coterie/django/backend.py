"""The backend: a queue is a tube, and a task is a job that is kept."""

from __future__ import annotations

import re
import secrets
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.crypto import constant_time_compare

from coterie.api.schema.durations import Length
from coterie.client.jobs import with_payloads
from coterie.client.rpc import operations
from coterie.client.sync.client import Client
from coterie.django import compat, results
from coterie.django.calls import Call, job_for
from coterie.django.discovery import HINT
from coterie.django.options import Config
from coterie.django.worker import TaskWorker
from coterie.errors import Forbidden, JobNotFound

# By id. Django makes a backend for each thread, and a live server test has several threads.
_TEST_RESULTS: dict[str, Any] = {}


# The backends of all threads share one client.
@cache
def _shared_client(endpoints: str | tuple[str, ...] | None, tls: Any, token: Any) -> Client:
    return Client(endpoints, tls=tls, token=token)


class CoterieBackend(compat.BaseTaskBackend):
    """Stores tasks and their results in a Coterie cluster. In Django's tests, it runs them at once."""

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
        """The client for the cluster."""
        if self._is_isolated:
            raise ImproperlyConfigured(
                "tests do not use the cluster; to allow it, set the option CLUSTER_IN_TESTS"
            )
        options = self.config.options
        return _shared_client(options.endpoints, options.tls, options.token)

    @property
    def _is_isolated(self) -> bool:
        """Whether a test runner has called `setup_test_environment`, and the cluster must not be used."""
        # Django has no public sign of this. `mail.outbox` also exists outside of tests.
        state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
        return hasattr(state, "saved_data") and not self.config.options.cluster_in_tests

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Put a job for a task, and return its `TaskResult`.

        Raises:
            InvalidTask: workers would not find the task.
        """
        self.validate_task(task)
        config, path, at = self.config, task.module_path, task.run_after
        if path not in config.tasks:
            raise compat.InvalidTask(f'workers cannot find the task "{path}"; {HINT}')
        if self._is_isolated:
            kind = compat.ImmediateBackend if at is None else compat.DummyBackend
            result = kind(self.alias, {"QUEUES": self.queues}).enqueue(task, args, kwargs)
            return _TEST_RESULTS.setdefault(result.id, result)
        call = Call(path, list(args), dict(kwargs), at, timezone.now(), secrets.token_hex(16))
        put = self.client.tube(config.tube(task.queue_name)).put(
            **job_for(config, task, call),
            at=at if at is None or at.tzinfo else timezone.make_aware(at),
        )
        result = results.new_result(config, task, put.job, call)
        compat.signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str, *, wait: Length = 0) -> Any:
        """Return the `TaskResult` of a task, or raise `TaskResultDoesNotExist`.

        Args:
            result_id: its `id`.
            wait: wait at most this long until the task has finished. Other backends do not have this.
        """
        if self._is_isolated:
            if result_id in _TEST_RESULTS:
                return _TEST_RESULTS[result_id]
        # The id may come from a URL, and be that of any job in the cluster.
        elif found := re.fullmatch("([1-9][0-9]{0,17})-[0-9a-f]{32}", str(result_id)):
            result = self._stored_result(int(found[1]), 0)
            if result and constant_time_compare(result.id, result_id):
                if wait and not result.is_finished:
                    result = self._stored_result(int(found[1]), wait)
                if result:
                    return result
        raise compat.exceptions.TaskResultDoesNotExist(result_id)

    def worker(self, queues: Sequence[str], concurrency: int = 1) -> TaskWorker:
        """Return a worker that runs the tasks of some queues in threads.

        Raises:
            ValueError: a queue is not one of QUEUES.
        """
        return TaskWorker(self.config, self.client, type(self), queues, concurrency)

    def _stored_result(self, id: int, wait: Length) -> Any:
        """Return the `TaskResult` of a job; None if it is not a task of this backend."""
        with suppress(JobNotFound, Forbidden):
            # The id of a result does not name its queue.
            request = operations.get_job(id)
            job = with_payloads(request.decode(self.client.call(request)))
            if wait:
                job = self.client.tube(job.tube).job(id, wait=wait)
            with suppress(LookupError, ValueError):
                return results.stored_result(self.config, job)
        return None
