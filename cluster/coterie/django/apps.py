"""The application, which provides the commands, the checks and the table of the outbox."""

from django.apps import AppConfig
from django.core import checks

from coterie.django.checks import check_backends, check_outbox
from coterie.django.compat import signals
from coterie.django.queries import on_task_started


class CoterieConfig(AppConfig):
    """Without a label, the application would be called "django"."""

    name = "coterie.django"
    label = "coterie"

    def ready(self) -> None:
        """Register the checks, and prepare the connections of tasks."""
        # django-tasks would call the checks of a backend only if it is an installed app.
        checks.register(check_backends)
        checks.register(check_outbox, checks.Tags.database)
        signals.task_started.connect(on_task_started)
