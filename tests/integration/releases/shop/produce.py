"""Put jobs for each line of standard input, and then print one line: `python -m shop.produce app|django`."""

import sys
from datetime import date
from decimal import Decimal
from uuid import UUID


def produce_for_app() -> None:
    from shop.jobs import Address, notify, ship

    for label in map(str.strip, sys.stdin):
        arguments = UUID(int=7), date(2027, 1, 8), Decimal("9.95"), Address("Zürich")
        ship.using(key=f"ship/{label}", group="ann").put(label, *arguments)
        [put] = notify.put_many([{"label": label}])
        print(put.job, flush=True)


def produce_for_django() -> None:
    import django

    django.setup()
    from shop.tasks import bill

    for label in map(str.strip, sys.stdin):
        print(bill.enqueue(label, [{"bolts": 3}], customer="Zoë").id, flush=True)


if __name__ == "__main__":
    {"app": produce_for_app, "django": produce_for_django}[sys.argv[1]]()
