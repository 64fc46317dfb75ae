"""An app or a Django project with the functions of `functions.py`, and its workers in real processes."""

from __future__ import annotations

import inspect
import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import IO, Any, Self

import pytest

from coterie import Client
from coterie.client.rpc.responses import JobView
from coterie.launcher import guard
from tests.cli.running import MARK, clean_environ, kill_all
from tests.django.working import until
from tests.polling import DEADLINE_S

KINDS = ("app", "django")
only_app = pytest.mark.parametrize("project", ["app"], indirect=True)
each_pool = pytest.mark.parametrize("options", [[], ["--threads"]], ids=["children", "threads"])
only_django = pytest.mark.parametrize("project", ["django"], indirect=True)

# The parent and each child import this.
START = """
import os, pathlib
from coterie.launcher import children
if hasattr(children, "parent"):  # Not on Windows.
    children.process.KILL_AFTER_MS = int(os.environ["KILL_AFTER_MS"])
exec(pathlib.Path("at_import.py").read_text())
import functions
if os.environ.get("MORE_JOBS"):
    more = __import__(os.environ["MORE_JOBS"])
    functions.JOBS += more.JOBS
LIMIT, RETRY_ON = os.environ.get("LIMIT"), os.environ.get("RETRY_ON")
"""
APP = f"""{START}
import builtins, coterie
options = {{}}
if os.environ.get("ON_GIVEN_UP"):
    options["on_given_up"] = lambda job, arguments, error: more.given_up(arguments, type(error))
if os.environ.get("MAX_FAILURES"):
    options["max_failures"] = int(os.environ["MAX_FAILURES"])
app = coterie.App(os.environ["TUBE_PREFIX"] + "default", **options)
retry_on = RETRY_ON and getattr(builtins, RETRY_ON)
for each in functions.JOBS:
    app.job(max_run_time=None if each is functions.healthy else LIMIT, retry_on=retry_on)(each)
if os.environ.get("AROUND"):
    app.around(functions.around)
"""
TASKS = f"""{START}
from coterie.django.compat import signals, tasks
for each in functions.JOBS:
    globals()[each.__name__] = tasks.task(each, takes_context=each.__code__.co_varnames[:1] == ("context",))
signals.task_finished.connect(lambda task_result, **_: functions.note(task_result.status), weak=False)
def on_finished(task_result, **_):
    if os.environ.get("ON_GIVEN_UP") and task_result.errors:
        more.given_up(task_result.kwargs, task_result.errors[-1].exception_class)
signals.task_finished.connect(on_finished)
"""
SETTINGS = """
import os
SECRET_KEY = "secret"
INSTALLED_APPS = ["coterie.django"]
OPTIONS = {
    "PREFIX": os.environ["TUBE_PREFIX"],
    "MODULES": ["shop"],
    "ENQUEUE_ON_COMMIT": False,
    "RETRIES": int(os.environ.get("RETRIES", 0)),
    "RETRY_ON": os.environ.get("RETRY_ON") and ["builtins." + os.environ["RETRY_ON"]],
    "TIME_LIMIT": os.environ.get("LIMIT"),
    "PER_TASK": {"functions.healthy": {"TIME_LIMIT": "1h"}},
}
TASKS = {"default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": OPTIONS}}
"""
# For `coterie jobs work`, which gets the body of a task of Django.
COMMAND = """
import json, signal, sys
import functions
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
call = json.load(sys.stdin)
getattr(functions, call["task"].partition(".")[2])(**call["kwargs"])
"""
MANAGE = """
from django.core.management import execute_from_command_line
if __name__ == "__main__":
    execute_from_command_line()
"""


class Project:
    """All processes of its workers are killed at the end of its `with` block.

    Args:
        prefix: of its tube, so that several apps or Django projects can share a cluster.

    Attributes:
        variables: the environment of the next worker.
    """

    def __init__(
        self, kind: str, folder: Path, client: Client, urls: Sequence[str], prefix: str = ""
    ):
        self.kind, self.folder, self.tube = kind, folder, client.tube(f"{prefix}default")
        self._modules: dict[str, str] = {}
        self._workers: list[subprocess.Popen[bytes]] = []
        self.variables = clean_environ(
            COTERIE_ENDPOINTS=",".join(urls),
            DJANGO_SETTINGS_MODULE="settings",
            TUBE_PREFIX=prefix,
            # Time for the clean-up of a function on a slow machine. Tests of the kill set less.
            KILL_AFTER_MS="50000",
            **{MARK: uuid.uuid4().hex},
        )
        self.variables.pop("PYTHONUNBUFFERED", None)
        shutil.copy(Path(__file__).with_name("functions.py"), folder)
        files = {"shop.py": APP if kind == "app" else TASKS, "settings.py": SETTINGS}
        empty = dict.fromkeys(("events", "log", "at_import.py"), "")
        for name, text in (files | empty | {"manage.py": MANAGE}).items():
            (folder / name).write_text(text)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        kill_all(self.variables[MARK])
        for worker in self._workers:
            worker.kill()
            worker.wait()
        print(self.log[-20_000:])

    def load(self, module: ModuleType) -> None:
        """Give the next workers the `JOBS` of one more module, which must not import from `tests`."""
        name = Path(shutil.copy(inspect.getfile(module), self.folder)).stem
        self.variables["MORE_JOBS"] = name
        self._modules = {each.__name__: name for each in module.JOBS}

    def start(
        self, *options: str, output: IO[bytes] | None = None, **variables: str
    ) -> subprocess.Popen[bytes]:
        """Start a worker in its own process group. The options are those of `coterie worker`."""
        words = ["-m", "coterie", "worker", "shop:app", *options]
        if self.kind == "django":
            names = {
                "--burst": "--batch",
                "--max-jobs": "--max-tasks",
                "--max-jobs-per-child": "--max-tasks-per-child",
            }
            words = ["manage.py", "coterie_worker", *(names.get(each, each) for each in options)]
        elif self.kind == "command":
            words = ["-m", "coterie", "jobs", "work", "default", "--kill-after=50s", *options]
            words += ["--", sys.executable, "-c", COMMAND]
        with (self.folder / "log").open("ab") as log:
            worker = subprocess.Popen(
                [sys.executable, *words],
                cwd=self.folder,
                env=self.variables | variables,
                stdout=output or log,
                stderr=output or log,
                process_group=0,
            )
        self._workers.append(worker)
        return worker

    def burst(self, *options: str, **variables: str) -> None:
        """Run the jobs that are ready."""
        self.check_exit(self.start("--burst", *options, **variables))

    def check_exit(self, worker: subprocess.Popen[bytes], code: int = 0) -> None:
        """Wait for the only worker, which must leave no process."""
        assert worker.wait(DEADLINE_S) == code
        assert self.processes() == []

    def put(self, function: str, arguments: dict[str, Any] | None = None, **options: Any) -> int:
        """Put a job, and return its id."""
        body = self._body(function, arguments or {})
        return self.tube.put(body, name=function, **({"keep": "1h"} | options)).job

    def put_many(self, function: str, arguments: list[dict[str, Any]], **options: Any) -> None:
        """Put a job for each of the arguments."""
        self.tube.put_many(
            [self._body(function, one) for one in arguments], name=function, **options
        )

    def _body(self, function: str, arguments: dict[str, Any]) -> dict[str, Any]:
        if self.kind == "app":
            return arguments
        return {
            "task": f"{self._modules.get(function, 'functions')}.{function}",
            "kwargs": arguments,
        }

    def result(self, job: int) -> Any:
        """Return the return value of a job that is done."""
        view = self.tube.job(job)
        assert view.state == "done", view
        return view.result if self.kind == "app" else view.result["value"]

    def until_free(self, job: int) -> JobView:
        """Return a job as soon as an attempt has ended."""
        until(lambda: (view := self.tube.job(job)).attempts and view.state != "reserved")
        return self.tube.job(job)

    def events(self) -> list[tuple[str, int]]:
        """Return the events of the functions, each with its process id."""
        *lines, _ = (self.folder / "events").read_text().split("\n")
        return [(line.rpartition(" ")[0], int(line.rpartition(" ")[2])) for line in lines]

    def pids(self, event: str, count: int = 0) -> list[int]:
        """Return the process id for each event with this name, when there are at least `count`."""

        def found() -> list[int]:
            return [pid for name, pid in self.events() if name == event]

        until(lambda: len(found()) >= count)
        return found()

    def open_gate(self) -> None:
        (self.folder / "gate").touch()

    def at_import(self, code: str) -> None:
        """Let all processes that start from now on run this code."""
        (self.folder / "at_import.py").write_text(code)

    @property
    def log(self) -> str:
        """The output of all workers."""
        return (self.folder / "log").read_text()

    def processes(self) -> list[guard.Process]:
        """Return the processes that are alive, of all workers."""
        mark, found = f"{MARK}={self.variables[MARK]}".encode(), []
        for each in guard.processes():
            with suppress(OSError):
                if mark in Path(f"/proc/{each.pid}/environ").read_bytes():
                    found.append(each)
        return found

    def children(self, worker: subprocess.Popen[bytes]) -> list[int]:
        """Return the process ids of the children of a worker, which are those of its guards."""
        found = self.processes()
        guards = {each.pid for each in found if each.parent == worker.pid}
        return [each.pid for each in found if each.parent in guards and each.group == each.pid]

    def are_dead(self, pids: Sequence[int]) -> bool:
        return {each.pid for each in self.processes()}.isdisjoint(pids)


def send(pid: int, number: int) -> None:
    """Send a signal to a process, unless it has ended."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)
