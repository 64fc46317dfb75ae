"""The functions of the app."""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from uuid import UUID

import coterie

app = coterie.App("shop")


@dataclass
class Address:
    city: str
    floor: int = 0


@app.job(max_failures=3, keep="1d")
def ship(label: str, order: UUID, on: date, price: Decimal, to: Address) -> None:
    print("ship", label, order.int, on.year, price * 2, to)


@app.job
async def notify(label: str) -> None:
    print("notify", label)


@app.job(cron="0 3 1 1 *", timezone="Europe/Berlin")
def close_year() -> None:
    """Print nothing, because it depends on the date whether this runs."""
