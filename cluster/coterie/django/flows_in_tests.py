"""Run the parts of a flow in a project's tests, one after the other, by the rules of the cluster."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import replace
from itertools import groupby
from typing import Any, TypeAlias

import msgspec
from django.utils import timezone

from coterie.api.failures import MESSAGES, PARTS_FAILED
from coterie.client.rpc.parts import NewParts, PartsRequest
from coterie.client.rpc.responses import PartCounts
from coterie.client.rpc.result_ids import KEY_LENGTH
from coterie.django import results
from coterie.django.calls import call_in
from coterie.django.compat import Status, base
from coterie.django.options import Config


class FlowInTest:
    """The parts of one task.

    Attributes:
        values: the path and the return value of each successful part.
    """

    def __init__(self, config: Config, parent: FlowInTest | None):
        self._config, self._parent = config, parent
        self._counts: Counter[str] = Counter(total=0, done=0, failed=0, cancelled=0)
        self.values: list[tuple[str, Any]] = []
        self._step_start = 0

    def values_of(self, path: str) -> list[Any]:
        """Return the result of `results_of`."""
        return deepcopy([value for name, value in self.values if name == path])

    def progress(self) -> PartCounts:
        """Return the counts. The parts of a part count instead of that part."""
        return PartCounts(**self._counts)

    def run(self, result: Any, parts: NewParts, run_part: RunPart) -> Any:
        """Run the steps, and return the next state of the task's result. It stays RUNNING if a part postpones itself."""
        self._count("total", parts.total)
        if parts.total and self._parent is not None:
            self._parent._count("total", -1)
        has_always, has_failed = any(each.always for each in parts.requests), False
        for (_, always), requests in groupby(parts.requests, lambda one: (one.step, one.always)):
            step = [part for each in requests for part in self._results_in(each)]
            if has_failed and not always:
                self._count("cancelled", len(step) if has_always else 0)
                continue
            self._step_start = len(self.values)
            statuses = {self._run_part(part, run_part) for part in step}
            if statuses - {Status.SUCCESSFUL, Status.FAILED}:
                return result
            has_failed = Status.FAILED in statuses
        if has_failed:
            text = f"{PARTS_FAILED}: {MESSAGES[PARTS_FAILED]}\n"
            error = base.TaskError(exception_class_path=results.path_of(Exception), traceback=text)
            return replace(result, status=Status.FAILED, finished_at=timezone.now(), errors=[error])
        done = replace(result, status=Status.SUCCESSFUL, finished_at=timezone.now())
        return results.with_value(done, self.values[-1][1] if self.values else None)

    def _run_part(self, part: Any, run_part: RunPart) -> Any:
        ended, nested = run_part(part, self)
        if nested is not None:
            if ended.status == Status.SUCCESSFUL:
                self.values += nested.values[nested._step_start :]
        elif ended.status == Status.SUCCESSFUL:
            self.values.append((ended.task.module_path, ended.return_value))
            self._count("done", 1)
        elif ended.status == Status.FAILED:
            self._count("failed", 1)
        return ended.status

    def _results_in(self, request: PartsRequest) -> Iterator[Any]:
        """Yield a new `TaskResult` for each part."""
        for job in msgspec.json.decode(request.jobs):
            call = msgspec.structs.replace(call_in(job["body"]), enqueued_at=timezone.now())
            task = results.task_in(self._config, request.tube, job["priority"], call)
            yield results.new_result(self._config, task, secrets.token_hex(KEY_LENGTH // 2), call)

    def _count(self, name: str, more: int) -> None:
        self._counts[name] += more
        if self._parent is not None:
            self._parent._count(name, more)


RunPart: TypeAlias = Callable[[Any, FlowInTest], tuple[Any, FlowInTest | None]]
"""Runs the `TaskResult` of a part in its flow. Returns the next state of that result, and the part's own flow."""
