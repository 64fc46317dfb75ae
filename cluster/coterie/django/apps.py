"""The application, which provides the commands and the checks."""

from django.apps import AppConfig
from django.core import checks

from coterie.django.checks import check_backends


class CoterieConfig(AppConfig):
    """Without a label, the application would be called "django"."""

    name = "coterie.django"
    label = "coterie"

    def ready(self) -> None:
        """Register the checks. django-tasks would call those of a backend only if it is an installed app."""
        checks.register(check_backends)
