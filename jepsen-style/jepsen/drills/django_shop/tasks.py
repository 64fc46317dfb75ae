"""The tasks of the shop."""

from typing import Any

from jepsen.drills.django_shop.models import Invoice
from jepsen.drills.fleet import jobs

try:
    from django.tasks import task
except ImportError:  # Before Django 6
    from django_tasks import task  # type: ignore[no-redef,unused-ignore]


@task  # type: ignore[untyped-decorator]
def send_invoice(number: int) -> None:
    """Store the invoice of an order."""
    Invoice.objects.create(number=number)


@task(takes_context=True)  # type: ignore[untyped-decorator]
def work(context: Any, label: str, kind: str, seconds: float, account: str | None) -> None:
    """Run a job of the long run. The account is its group."""
    jobs.work(label, kind, seconds, context.attempt)
