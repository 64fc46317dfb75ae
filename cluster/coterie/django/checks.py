"""The checks of `manage.py check`. They need no cluster."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from difflib import get_close_matches
from traceback import walk_tb
from typing import Any

import msgspec
from django.conf import settings
from django.core import checks
from django.db import connections

from coterie.api.jobs import HTTP_BODY_BYTES_MAX
from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.schema.fields import TEXT_PATTERN
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.environment import endpoints_and_tls
from coterie.client.rpc.result_ids import KEY_LENGTH
from coterie.client.rpc.signatures import signature_of
from coterie.django import outbox
from coterie.django.backend import CoterieBackend
from coterie.django.calls import bind
from coterie.django.compat import tasks
from coterie.django.declarations import schedule_for
from coterie.django.discovery import HINT, SKIPPED
from coterie.django.options import (
    TUBE_HINT,
    Config,
    InvalidOption,
    Options,
    ScheduleOptions,
    TaskOptions,
    is_tube_name,
    suggestion,
)

# Django documents this limit, so applications may have columns of this size. It does not enforce it.
RESULT_ID_LENGTH_MAX = 63


def check_backends(**_: object) -> list[Any]:
    """Return the errors in the settings of all Coterie backends."""
    errors: list[Any] = []
    for backend in tasks.task_backends.all():
        if isinstance(backend, CoterieBackend):
            errors += _check_misplaced_options(backend.alias)
            try:
                errors += _check(backend.config)
                if backend.config.options.enqueue_on_commit:
                    errors += _check_tenant_apps(backend.config)
            except InvalidOption as error:
                errors.append(_error(1, error.where, error.problem, error.hint))
    return errors


def check_outbox(databases: Sequence[str] | None = None, **_: object) -> list[Any]:
    """Return warnings about the outbox in the databases of `check --database`."""
    # `migrate`, also that of django-tenants, runs these checks before it creates the table. An error would even stop it.
    if not databases or sys.argv[1:2] in (["migrate"], ["migrate_schemas"]):
        return []
    warnings: list[Any] = []
    for backend in tasks.task_backends.all():
        # `check_backends` reports an invalid option.
        with suppress(InvalidOption):
            if isinstance(backend, CoterieBackend) and backend.config.options.enqueue_on_commit:
                for database in outbox.databases():
                    if database in databases:
                        warnings += _check_table(backend.config, database)
                        warnings += _check_tenant_tables(backend.config, database)
    return warnings


def _check_table(config: Config, database: str) -> Iterator[Any]:
    where = f'TASKS["{config.alias}"]'
    if not outbox.has_table(database):
        if not outbox.needs_table(database):
            return
        problem = f'the table coterie_outbox is missing in the database "{database}"'
        hint = f'run "manage.py migrate --database {database}"'
        yield checks.Warning(problem, hint=hint, obj=where, id="coterie.W003")
    elif stuck := outbox.describe_stuck(config, database):
        hint = "make sure that a worker is running, and read its log"
        yield checks.Warning(stuck, hint=hint, obj=where, id="coterie.W004")


def _check_tenant_apps(config: Config) -> Iterator[Any]:
    """Yield a warning if django-tenants creates the table in the schema of each tenant."""
    public = getattr(settings, "PUBLIC_SCHEMA_NAME", "public")
    names = [*getattr(settings, "TENANT_APPS", ())]
    for kind, options in getattr(settings, "TENANT_TYPES", {}).items():
        if kind != public:
            names += options.get("APPS", ())
    if {"coterie.django", "coterie.django.apps.CoterieConfig"} & set(names):
        yield _in_tenants(config, '"coterie.django" is an app of the tenants')


def _check_tenant_tables(config: Config, database: str) -> Iterator[Any]:
    """Yield a warning if a tenant has the table. It stays after a change of the settings, and hides the shared one."""
    connection = connections[database]
    # Only the database backend of django-tenants has this attribute.
    if not hasattr(connection, "schema_name"):
        return
    query = "SELECT min(schemaname) FROM pg_tables WHERE tablename = 'coterie_outbox' AND schemaname != %s"
    with connection.cursor() as cursor:
        cursor.execute(query, [getattr(settings, "PUBLIC_SCHEMA_NAME", "public")])
        (schema,) = cursor.fetchone()
    if schema is not None:
        yield _in_tenants(config, f'the schema "{schema}" has a table coterie_outbox')


def _in_tenants(config: Config, cause: str) -> Any:
    return checks.Warning(
        f"{cause}, so the tasks of an outage stay where no worker looks for them",
        hint='run "manage.py migrate_schemas coterie zero" while "coterie.django" is in TENANT_APPS; '
        'then list it only in SHARED_APPS, and run "manage.py migrate_schemas"',
        obj=f'TASKS["{config.alias}"]',
        id="coterie.W007",
    )


def _error(number: int, where: str, problem: str, hint: str) -> Any:
    return checks.Error(problem, hint=hint, obj=where, id=f"coterie.E{number:03}")


def _check_misplaced_options(alias: str) -> Iterator[Any]:
    """Yield an error for each option that is beside BACKEND instead of in OPTIONS. Django would ignore it."""
    for name in Options.__struct_encode_fields__:
        if name in settings.TASKS.get(alias, ()):
            yield _error(
                1, f'TASKS["{alias}"]', f"{name} has no effect here", "move it into OPTIONS"
            )


def _check(config: Config) -> Iterator[Any]:
    yield from _check_client(config)
    yield from _check_names(config)
    try:
        known = list(config.tasks.values())
    except ImportError as error:
        hint = 'correct MODULES, or the imports of the module "tasks" of an app'
        problem = f"cannot import the tasks: {error}{_import_chain(error)}"
        yield _error(2, config.where("MODULES"), problem, hint)
        return
    for module, why in SKIPPED.items():
        hint = "correct the module; if you do not use it, add this id to SILENCED_SYSTEM_CHECKS"
        problem = f"cannot import {module}, so its tasks are unknown: {why}"
        yield checks.Warning(problem, hint=hint, obj=config.where(), id="coterie.W005")
    yield from _check_group(config.where(), config.options.group_argument, known)
    for queue, queue_options in config.per_queue.items():
        where = config.where("PER_QUEUE", queue)
        yield from _check_queue(config, where, queue)
        yield from _check_group(where, queue_options.group_argument, known)
    for path, task_options in config.per_task.items():
        where = config.where("PER_TASK", path)
        if path in config.tasks:
            yield from _check_group(where, task_options.group_argument, [config.tasks[path]])
        else:
            yield _unknown_task(config, where, path)
    yield from _check_retry_on(config)
    for name, schedule in config.schedules.items():
        yield from _check_schedule(config, name, schedule)


def _import_chain(error: ImportError) -> str:
    """Return the file and the line of each import that has led to an error."""
    return "".join(
        f'\n\tFile "{frame.f_code.co_filename}", line {line}'
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_code.co_name == "<module>"
    )


def _check_client(config: Config) -> Iterator[Any]:
    options = config.options
    try:
        endpoints_and_tls(options.endpoints, options.tls)
    except ValueError as error:
        problem, _, hint = str(error).partition("; ")
        yield _error(1, config.where("ENDPOINTS"), problem, hint)
    except OSError as error:
        yield _unreadable(config.where("TLS"), f"cannot read a certificate: {error}")
    try:
        authorization(options.token)
    except (OSError, ValueError) as error:
        yield _unreadable(config.where("TOKEN"), f"cannot read the token: {error}")


def _unreadable(where: str, problem: str) -> Any:
    """Return only a warning: an error would stop `migrate` on machines that do not have these secrets."""
    hint = "correct the option, or its variable in the environment"
    return checks.Warning(problem, hint=hint, obj=where, id="coterie.W002")


def _check_names(config: Config) -> Iterator[Any]:
    where, tubes = config.where("PREFIX"), [*map(config.tube, config.known_queues)]
    for name in (*tubes, config.schedule_prefix):
        if not is_tube_name(name):
            yield _error(1, where, f"invalid name of a tube or schedule: {name!r}", TUBE_HINT)
            return
    most = RESULT_ID_LENGTH_MAX - len(":") - KEY_LENGTH
    if len(tube := max(tubes, key=len)) > most:
        yield checks.Warning(
            f'the result ids of "{tube}" have more than {RESULT_ID_LENGTH_MAX} characters',
            hint=f"if you store them, use at most {most} characters for PREFIX and queue together",
            obj=where,
            id="coterie.W001",
        )


def _unknown_task(config: Config, where: str, path: str) -> Any:
    close = get_close_matches(path, config.tasks, 1, cutoff=0.9)
    return _error(3, where, f'unknown task "{path}"', suggestion(path, close) if close else HINT)


def _check_queue(config: Config, where: str, queue: str) -> Iterator[Any]:
    if not config.allows(queue):
        yield _error(4, where, f'unknown queue "{queue}"', config.queue_hint(queue))


def _check_group(where: str, argument: str | None, candidates: list[Any]) -> Iterator[Any]:
    """Yield an error if none of the tasks can have the argument."""
    parameters = [
        parameter
        for task in candidates
        for parameter in signature_of(task.func).parameters.values()
    ]
    if argument and not any(
        one.name == argument or one.kind is one.VAR_KEYWORD for one in parameters
    ):
        hint = suggestion(argument, {one.name for one in parameters}) if parameters else "remove it"
        yield _error(5, where, f'GROUP_ARGUMENT: no task has the argument "{argument}"', hint)


def _check_retry_on(config: Config) -> Iterator[Any]:
    """Yield an error for each RETRY_ON that has no effect. Its RETRIES may be in any entry that applies to the same task."""
    # The empty path stands for the tasks that have no entry in PER_TASK.
    pairs = [(queue, "") for queue in config.known_queues] + [
        (config.tasks[path].queue_name, path) for path in config.per_task if path in config.tasks
    ]
    retried = [pair for pair in pairs if config.options_of(*pair).retries]
    queues, paths = {queue for queue, _ in retried}, {path for _, path in retried}
    entries: dict[tuple[str, ...], TaskOptions] = {} if retried else {(): config.options}
    entries |= {
        ("PER_QUEUE", name): each for name, each in config.per_queue.items() if name not in queues
    }
    entries |= {
        ("PER_TASK", name): each for name, each in config.per_task.items() if name not in paths
    }
    for keys, options in entries.items():
        # An empty list only turns the retries off.
        if options.retry_on:
            hint = "set RETRIES to the number of retries after these exceptions, such as 3"
            yield _error(1, config.where(*keys), "RETRY_ON has no effect without RETRIES", hint)


def _check_schedule(config: Config, name: str, schedule: ScheduleOptions) -> Iterator[Any]:
    where = config.where("SCHEDULES", name)
    most = NAME_BYTES_MAX - len(config.schedule_prefix.encode())
    if not (0 < len(name.encode()) <= most and re.fullmatch(TEXT_PATTERN, name)):
        yield _error(1, where, "invalid name", f"use 1 to {most} bytes without control characters")
    if (task := config.tasks.get(schedule.task)) is None:
        yield _unknown_task(config, where, schedule.task)
        return
    if errors := list(_check_queue(config, where, schedule.queue or task.queue_name)):
        yield from errors
        return
    try:
        size = len(msgspec.json.encode(schedule_for(config, schedule)["job"]["body"]))
        bind(task, schedule.args, schedule.kwargs)
    except (TypeError, ValueError) as error:
        hint = f"use JSON values that fit {task.name}{signature_of(task.func)}"
        yield _error(6, where, f"invalid ARGS or KWARGS: {error}", hint)
        return
    if size > HTTP_BODY_BYTES_MAX:
        hint = f"use at most {HTTP_BODY_BYTES_MAX} bytes"
        yield _error(7, where, f"ARGS and KWARGS are too large: {size} bytes", hint)
