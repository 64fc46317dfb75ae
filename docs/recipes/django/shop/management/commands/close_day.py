"""`manage.py close_day`: in the crontab of every server, but run by one of them, once a day."""

import sys
from datetime import UTC, date, datetime

from django.core.management.base import BaseCommand
from django.db.models import Sum

from coterie import LockHeld
from shop.coordination import locked
from shop.models import Charge, Night

# Exit code of `coterie lock` if the lock is held.
EXIT_ELSEWHERE = 75


class Command(BaseCommand):
    """Close the books of a day."""

    help = "Close the books of a day, once in the whole fleet."

    def add_arguments(self, parser):
        """Add the option `--day`."""
        parser.add_argument("--day", type=date.fromisoformat, default=datetime.now(UTC).date())

    def handle(self, *, day, **options):
        """Close the day, unless it is already closed or another server is closing it."""
        try:
            with locked("shop/close day", wait="0s") as lock:
                # The lock guarantees one run at a time. Only the database knows whether the day is
                # closed: a server whose clock is late starts after this one has finished.
                if Night.objects.filter(day=day).exists():
                    self.stdout.write(f"{day} is closed already")
                    return
                cents = Charge.objects.aggregate(cents=Sum("cents"))["cents"] or 0
                # Raises LockLost if the lock was lost. If this process has not noticed the loss,
                # the unique column prevents a second row.
                lock.ensure_held()
                Night.objects.create(day=day, cents=cents)
                self.stdout.write(f"{day} closed: {cents} cents")
        except LockHeld as error:
            self.stderr.write(f"another server is at it: {error.detail}")
            sys.exit(EXIT_ELSEWHERE)
