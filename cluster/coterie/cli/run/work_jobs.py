"""`coterie jobs work`, and the parts shared with `coterie tasks work`: run a command for each job.

The client's worker and runner decide when a command starts or has to stop.
"""

from __future__ import annotations

import json
import logging
import os
import re
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, NoReturn

import click

from coterie.api.limits import JOBS_AHEAD_MAX, TRACEBACK_LENGTH_MAX
from coterie.cli.primitives.jobs import TUBES
from coterie.cli.support import exits
from coterie.cli.support.completion import completer
from coterie.cli.support.options import (
    Duration,
    WrapperCommand,
    async_client,
    child_environ,
    cluster_options,
    command_argument,
    echo_err,
    exit_with,
    setting,
    stacked,
)
from coterie.cli.support.rendering import cell
from coterie.client.rpc import operations
from coterie.client.rpc.credentials import credentials_in, masked
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.aio import AsyncClient
    from coterie.client.jobs import AsyncJob
    from coterie.client.leases.held import Attempt
    from coterie.client.rpc.payloads import CommandFailed
    from coterie.client.workers.decisions import Ended
    from coterie.client.workers.runner import AsyncRunner
    from coterie.client.workers.worker import AsyncWorker


# When to report that the cluster cannot be reached at the start.
REPORT_AFTER_MS = 2_000
# A signal for all processes reaches them one after the other, within this time.
SIGNAL_SPREAD_MS = 1_000
# How long the worker waits for the reader of its log before it exits.
LOG_DRAIN_S = 2.0
# Characters of standard error in the message of a failure: its last line, and for a task, its end.
LAST_LINE_LENGTH_MAX = 200
TASK_OUTPUT_LENGTH_MAX = 600
# The sequences that set colours and move the cursor.
_ANSI_SEQUENCE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")

COMMAND_HELP = """
The command's standard error is passed on through a pipe. After a failure, the cluster stores its end
with the error, without the worker's own credentials. With --no-store-stderr, the command writes to the
worker's standard error directly.

On SIGTERM or Ctrl-C, no new commands are started, and running ones can continue. After --grace, or
on a second signal, they are stopped, and only then do other workers get their work. A command gets
SIGTERM, and SIGKILL after --kill-after, or earlier if another worker could get its work. Under systemd,
set KillMode=mixed; otherwise, commands get SIGTERM at once, and their work runs again. SIGHUP and SIGQUIT
have the same effect as SIGTERM. If a command fails after the signal, its work runs again, and no failure
is counted, unless it has reached --max-run-time.

End a script with "wait" if it starts background processes. Otherwise, they are stopped within one TTR of
the job or TTL of the worker, or at --max-run-time. The work has then failed. If the exit code was 0, it is
not retried automatically.
"""

EPILOG = f"""
\b
Examples:
  coterie jobs work mail -- ./send-mail
  coterie jobs work thumbnails --concurrency 4 --on-error fail -- convert - -resize 200 out.png
  coterie jobs work mail --count 1 -- sh -c 'echo "$COTERIE_JOB of $COTERIE_TUBE"; cat'

The command gets the job's body as standard input, and the environment variables COTERIE_JOB,
COTERIE_TUBE, COTERIE_FENCING_TOKEN and COTERIE_ATTEMPT. COTERIE_FAILURES counts the failures towards its limit.
COTERIE_CREATED_AT and COTERIE_DUE_AT say when the job was put, and for when, such as 2026-03-01T08:00:00.000Z. The reservation is renewed while the command runs. The
command and its process group are stopped before another worker can get the job, even if coterie itself
was killed. Delivery is at least once: send the fencing token with each write. For the
backoff and the limit of failures, see coterie jobs set.
{COMMAND_HELP}
Exit codes: see coterie --help
"""


prefetch_option = click.option(
    "--prefetch",
    type=click.IntRange(0, JOBS_AHEAD_MAX),
    help=f"Highest number of short jobs that are reserved ahead; 0 for none.  [default: {JOBS_AHEAD_MAX}]",
)

# The options that `jobs work` and `tasks work` share.
working_options = stacked(
    command_argument,
    setting(
        "--concurrency",
        click.IntRange(1, 1_000),
        1,
        "Number of commands that run at the same time.",
    ),
    click.option(
        "--max-run-time",
        "run_ms",
        type=Duration(1),
        help="Stop a command that takes longer; this counts as a failure.  [no limit]",
    ),
    click.option(
        "--grace",
        "grace_ms",
        type=Duration(),
        help="How long commands may continue after SIGTERM or Ctrl-C.  [no limit; 25s for tasks, and in Kubernetes]",
    ),
    setting(
        "--kill-after kill_ms", Duration(), "3s", "Time between SIGTERM and SIGKILL for a command."
    ),
    click.option(
        "--no-store-stderr",
        is_flag=True,
        help="Do not store the standard error of a failed command. Use this if it can contain secrets.",
    ),
    click.option("--count", type=click.IntRange(1), help="Exit after this number of commands."),
    click.option(
        "--timeout",
        "timeout_ms",
        type=Duration(10, 3_600_000),
        help="Exit if the cluster cannot be reached within this time at the start.  [wait for it]",
    ),
    cluster_options,
)


@click.command(
    "work", cls=WrapperCommand, short_help="Run a command for each job of a tube.", epilog=EPILOG
)
@click.argument("tube", shell_complete=completer(TUBES))
@working_options
@prefetch_option
@setting(
    "--on-error",
    click.Choice(["release", "fail"]),
    "release",
    "If the command fails: retry the job as its tube is set, or give it up.",
)
def command(
    tube: str, on_error: Literal["release", "fail"], prefetch: int | None, **common: Any
) -> None:
    """Run COMMAND for each job of TUBE until SIGTERM or Ctrl-C."""
    from coterie.client.workers.worker import setup_of

    def make_worker(client: AsyncClient, commands: CommandRunner, **limits: Any) -> AsyncWorker:
        async def handle(job: AsyncJob) -> Ended:
            environ = {
                "COTERIE_JOB": str(job.id),
                "COTERIE_TUBE": job.tube,
                "COTERIE_FENCING_TOKEN": str(job.token),
                "COTERIE_ATTEMPT": str(job.attempt),
                "COTERIE_FAILURES": str(job.failures),
                "COTERIE_CREATED_AT": _rfc3339(job.created_at),
                "COTERIE_DUE_AT": _rfc3339(job.due_at),
            }
            return await commands.run(job, environ, job.raw_body)

        worker = client.worker(tube, handle=handle, on_error=on_error, **limits)
        # The worker does not know how many commands are left.
        setup_of(worker).limit(prefetch=0 if common["count"] else prefetch)
        return worker

    work("coterie jobs work", make_worker, **common)


def grace_option(grace_ms: int | None) -> dict[str, float]:
    """Return `--grace` as the arguments of `run`. A worker and a runner have different defaults."""
    return {} if grace_ms is None else {"grace": grace_ms / 1_000}


def work(
    name: str,
    make_worker: Callable[..., AsyncWorker | AsyncRunner],
    *,
    command: tuple[str, ...],
    concurrency: int,
    run_ms: int | None,
    grace_ms: int | None,
    kill_ms: int,
    no_store_stderr: bool,
    count: int | None,
    timeout_ms: int | None,
    endpoints: tuple[str, ...],
) -> NoReturn:
    """Run commands until a signal or a limit, and exit.

    Args:
        name: the command line without arguments, for error messages.
        make_worker: called with a client, a `CommandRunner` and the worker's limits.
    """
    import asyncio

    from coterie.client.rpc.clock import now_ms
    from coterie.client.workers.service import drain, wait_for_functions
    from coterie.client.workers.signals import is_repeated, on_signals
    from coterie.client.workers.supervisor import BLOCKED_S
    from coterie.telemetry.log_queue import LogQueue

    if run_ms is not None and kill_ms >= BLOCKED_S * 1_000:
        raise click.UsageError(
            f"--kill-after is too long for --max-run-time; use less than {BLOCKED_S:g}s, after which "
            "a command counts as blocked"
        )
    if shutil.which(command[0]) is None:
        exists = shutil.which(command[0], os.F_OK) is not None
        problem = (
            "not executable; use chmod +x, or start it with sh" if exists else "command not found"
        )
        exit_with(exits.USAGE, f"{name}: {command[0]}: {problem}")
    if sys.stderr is None:
        # Otherwise, the next file or socket would get the number 2, and all output for standard error.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
        os.set_inheritable(2, True)
    # A slow reader of the log must not stop the renewals.
    log = LogQueue(2, lambda count: f"{name}: {count} log lines were dropped\n")
    handler = logging.StreamHandler(log)
    handler.setFormatter(_OneLineFormatter())
    logging.getLogger("coterie").addHandler(handler)

    async def run() -> None:
        async with async_client(endpoints) as client:
            try:
                await client.call(
                    operations.get_identity(), timeout_ms=timeout_ms or REPORT_AFTER_MS
                )
            except CoterieError as error:
                if timeout_ms is not None:
                    raise
                echo_err(f"{name}: waiting for the cluster: {exits.message_of(error)}")
            commands = CommandRunner(
                command, child_environ(os.environ, endpoints), count, kill_ms, not no_store_stderr
            )
            worker = make_worker(
                client,
                commands,
                concurrency=min(concurrency, count or concurrency),
                max_run_time=None if run_ms is None else run_ms / 1_000,
            )
            commands.on_last = lambda: drain(worker)

            def on_signal() -> None:
                # Completed work has to be reported within the grace time.
                most_ms = SIGNAL_SPREAD_MS if grace_ms is None else grace_ms // 2
                commands.linger_until_ms = now_ms() + min(SIGNAL_SPREAD_MS, most_ms)

            for number in (signal.SIGHUP, signal.SIGQUIT):
                if signal.getsignal(number) is signal.SIG_DFL:
                    signal.signal(number, lambda *_: signal.raise_signal(signal.SIGTERM))
            with on_signals(on_signal):
                try:
                    await worker.run(signals=True, **grace_option(grace_ms))
                finally:
                    # The close would hand their work over, but a command can outlast this process.
                    await wait_for_functions(worker)

    with exits.on_error(name):
        try:
            asyncio.run(run())
        finally:
            log.drain(LOG_DRAIN_S)
    exit_with(exits.INTERRUPTED if is_repeated() else exits.DONE)


class _OneLineFormatter(logging.Formatter):
    """Formats a log record of the client without its traceback."""

    def format(self, record: logging.LogRecord) -> str:
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(record.args, tuple):
            record.args = tuple(
                exits.message_of(each) if isinstance(each, CoterieError) else each
                for each in record.args
            )
        return record.getMessage() + (f": {error}" if error else "")


class CommandRunner:
    """Runs a command for each job or task.

    Args:
        words: the command and its arguments.
        count: maximum number of runs; None: unlimited.
        kill_ms: time between SIGTERM and SIGKILL if a run is cancelled.
        store_stderr: a failure includes the end of the command's standard error.

    Attributes:
        on_last: called when the last of these runs starts.
        linger_until_ms: until this time, the guard of a command that has exited with 0 waits for a signal.
    """

    def __init__(
        self,
        words: Sequence[str],
        environ: dict[str, str],
        count: int | None,
        kill_ms: int,
        store_stderr: bool,
    ):
        self._store_stderr = store_stderr
        self._kill_ms = kill_ms
        self._words = words
        self._environ = environ
        self._left = count
        self.on_last: Callable[[], object] = lambda: None
        self.linger_until_ms = 0

    async def run(self, held: Attempt, environ: Mapping[str, str], data: object) -> Ended:
        """Run the command, and return how it has ended, when all processes that it started have ended too.

        Args:
            held: the job or task.
            environ: additional variables.
            data: standard input of the command.
        """
        import asyncio

        from coterie.client.leases.held import hold_of
        from coterie.client.rpc.clock import now_ms
        from coterie.client.workers.decisions import Ended
        from coterie.launcher import processes

        kill_at_ms: int | None = None
        first_credentials = credentials_in(self._environ)

        def deadlines() -> processes.Deadlines:
            lost_at_ms = held.lease.lost_at_ms if held.is_exclusive else 0
            if kill_at_ms is None:
                return held.lease.grace_at_ms, lost_at_ms
            return 0, min(kill_at_ms, lost_at_ms)

        def failure(message: str) -> CommandFailed:
            credentials = first_credentials | credentials_in(self._environ)
            return _failure(message, guarded.stderr, credentials, has_traceback=held.kind == "job")

        if self._left is not None:
            self._left -= 1
            if self._left == 0:
                self.on_last()
        with tempfile.TemporaryFile() as stdin:
            stdin.write(_input_of(data))
            stdin.seek(0)
            with processes.Guarded(stdin, keep_stderr=self._store_stderr) as guarded:
                running = asyncio.create_task(
                    guarded.run(
                        self._words,
                        self._environ | dict(environ),
                        deadlines=deadlines,
                        log=logging.getLogger("coterie").warning,
                        linger_s=lambda: max(0, self.linger_until_ms - now_ms()) / 1_000,
                    )
                )
                try:
                    await asyncio.wait({running})
                except asyncio.CancelledError:
                    kill_at_ms = now_ms() + self._kill_ms
                    guarded.update_deadlines()
                try:
                    # A later loss cancels nothing, but the guard gets it from `deadlines`.
                    returncode = await running
                except processes.Stopped:
                    interruption = hold_of(held).interruption
                    if interruption and interruption.reason == "limit":
                        return Ended("raised", failure("the command was stopped"))
                    if kill_at_ms is not None:
                        return Ended("incomplete")
                    why = f"{held} was not renewed in time"
                    if guarded.stopped_processes:
                        # The guard stops the command before the lease is lost. The job has not failed.
                        hold_of(held).interrupt("loss", why)
                    return Ended("raised", failure(f"the command was stopped, because {why}"))
        if returncode != 0:
            return Ended("raised", failure(f"the command {processes.ending_of(returncode)}"))
        if guarded.was_interrupted:
            # Many programs exit with 0 after a signal, although their work is not complete.
            return Ended("skipped")
        if not guarded.stopped_processes:
            return Ended("returned")
        error = failure(
            "the command left background processes, which were stopped: "
            f'{guarded.stopped_processes}; end the script with "wait"'
        )
        # They may have been a part of the work, or only a tunnel. A retry would end in the same way, unless a stop or
        # a loss has shortened their time.
        interruption = hold_of(held).interruption
        was_early = interruption is not None and interruption.reason != "limit"
        return Ended("raised" if was_early else "unrepeatable", error)


def _failure(
    message: str, stderr: str, credentials: set[str], *, has_traceback: bool
) -> CommandFailed:
    """Return the error of a command, with the end of its standard error as plain text.

    Args:
        credentials: they are masked.
        has_traceback: the cluster stores a traceback, as for a job. Otherwise, all output is in the message.
    """
    from coterie.client.rpc.payloads import CommandFailed

    # A credential that has a colour in it, or is cut, would not be found. So remove colours, then mask, and then cut.
    text = masked(_ANSI_SEQUENCE.sub("", stderr), credentials)
    # A progress bar overwrites its line after each carriage return.
    lines = [
        cell(line.rstrip().rpartition("\r")[2].expandtabs(), sys.maxsize)
        for line in text.strip().split("\n")
    ]
    detail, output = cell(lines[-1].strip(), LAST_LINE_LENGTH_MAX), "\n".join(lines)
    if output == detail:
        return CommandFailed(message, detail)
    if has_traceback:
        return CommandFailed(message, detail, f"{output}\n"[-TRACEBACK_LENGTH_MAX:])
    return CommandFailed(message, f"{detail}\n\n{output[-TASK_OUTPUT_LENGTH_MAX:]}")


def _input_of(data: object) -> bytes:
    """Return text and bytes unchanged, and other values as JSON."""
    if isinstance(data, bytes):
        return data
    return (data if isinstance(data, str) else json.dumps(data, ensure_ascii=False)).encode()


def _rfc3339(moment: datetime) -> str:
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
