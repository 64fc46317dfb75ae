"""The application, which only provides the worker command."""

from django.apps import AppConfig


class CoterieConfig(AppConfig):
    """Without a label, the application would be called "django"."""

    name = "coterie.django"
    label = "coterie"
