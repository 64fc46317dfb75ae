"""The application, which provides the commands and the checks."""

from django.apps import AppConfig
from django.core import checks
from django.db.backends.signals import connection_created

from coterie.django.checks import check_backends
from coterie.django.transactions import watch_commits


class CoterieConfig(AppConfig):
    """Without a label, the application would be called "django"."""

    name = "coterie.django"
    label = "coterie"

    def ready(self) -> None:
        """Register the checks, and watch the commits of all databases."""
        connection_created.connect(watch_commits)
        # django-tasks would call the checks of a backend only if it is an installed app.
        checks.register(check_backends)
