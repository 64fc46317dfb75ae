"""The application, which provides the commands, the checks and the table of the outbox."""

from django.apps import AppConfig
from django.core import checks

from coterie.django.checks import check_backends, check_outbox


class CoterieConfig(AppConfig):
    """Without a label, the application would be called "django"."""

    name = "coterie.django"
    label = "coterie"

    def ready(self) -> None:
        """Register the checks."""
        # django-tasks would call the checks of a backend only if it is an installed app.
        checks.register(check_backends)
        checks.register(check_outbox, checks.Tags.database)
