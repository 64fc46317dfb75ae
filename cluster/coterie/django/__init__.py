"""A backend for Django's tasks, and the commands `coterie_worker` and `coterie_apply` of manage.py.

    INSTALLED_APPS += ["coterie.django"]
    TASKS = {
        "default": {"BACKEND": "coterie.django.CoterieBackend", "OPTIONS": {"PREFIX": "shop/"}},
    }

It uses `django.tasks` with Django 6 or later, and the package django-tasks with earlier versions.
"""

from coterie.django.backend import CoterieBackend
from coterie.django.flows import Flow, aresults_of, part, results_of

__all__ = ["CoterieBackend", "Flow", "aresults_of", "part", "results_of"]
