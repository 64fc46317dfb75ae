"""The modules of `django.tasks`, or of the package django-tasks before Django 6."""

from importlib import import_module

import django
from django.core.exceptions import ImproperlyConfigured

_IS_BUILT_IN = django.VERSION >= (6,)
_PACKAGE = "django.tasks" if _IS_BUILT_IN else "django_tasks"

tasks = import_module(_PACKAGE)
if not hasattr(getattr(tasks, "TaskResultStatus", None), "SUCCESSFUL"):
    raise ImproperlyConfigured(
        'django-tasks is too old for Coterie; install "django-tasks>=0.12", which Wagtail 7.0 does not allow'
    )
base = import_module(f"{_PACKAGE}.base")
exceptions = import_module(f"{_PACKAGE}.exceptions")
signals = import_module(f"{_PACKAGE}.signals")

BaseTaskBackend = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
InvalidTask = exceptions.InvalidTask if _IS_BUILT_IN else exceptions.InvalidTaskError
Status = tasks.TaskResultStatus
normalize_json = import_module(
    "django.utils.json" if _IS_BUILT_IN else "django_tasks.utils"
).normalize_json
