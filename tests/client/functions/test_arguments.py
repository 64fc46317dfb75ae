"""What a function gets for the arguments of a put, and which puts are refused."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pytest

from coterie import App
from coterie.testing import VirtualCluster

if TYPE_CHECKING:
    from fractions import Fraction

ID = UUID(int=7)
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
UNANNOTATED = object()


class Size(enum.Enum):
    SMALL = "small"


class Html(str):
    __slots__ = ()


@dataclass
class Line:
    item: UUID
    price: Decimal
    note: Any = None


@dataclass
class GiftLine(Line):
    greeting: str = ""


def arrival_of(kind: object, value: object) -> object:
    """Return what a function with this annotation gets for a value."""
    app, arrived = App("shop"), []

    def take(value):
        arrived.append(value)

    if kind is not UNANNOTATED:
        take.__annotations__["value"] = kind
    app.job(take).put(value)
    app.worker(burst=True).run()
    [found] = arrived
    return found


@pytest.mark.usefixtures("coterie")
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (UUID, ID),
        (datetime, NOON),
        (date | None, None),
        (timedelta, timedelta(hours=36)),
        (Decimal, Decimal("12345678901234567.89")),
        (int, 2**70),
        (bytes, b"\xff\x00"),
        (Size, Size.SMALL),
        (Path, Path("a/b.pdf")),
        (set[int], {1, 2}),
        (tuple[int, str], (1, "a")),
        (dict[int, list[Line]], {1: [Line(ID, Decimal("1.50"))]}),
        (UNANNOTATED, {"a": [1, 2.5, None, True, "é"]}),
    ],
)
def test_a_value_arrives_as_it_was_put(kind: object, value: object) -> None:
    assert repr(arrival_of(kind, value)) == repr(value)


@pytest.mark.usefixtures("coterie")
def test_values_that_fit_their_annotation_may_change_their_class() -> None:
    assert arrival_of(Sequence[int], (1, 2)) == [1, 2]
    assert arrival_of(str, Html("<b>")) == "<b>"
    assert arrival_of(float, 1) == 1
    # In the repeated hour, a time is not equal to any time of another zone.
    repeated = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert arrival_of(datetime, repeated) == repeated.astimezone(UTC)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (int, "7", "Expected `int`, got `str`"),
        (int, None, "got `null`"),
        (Literal["a"], "b", "Invalid enum value"),
        (Annotated[int, msgspec.Meta(gt=0)], 0, ">= 1"),
        (list[Line], [Line(ID, "much")], r"\$\[0\].price"),  # type: ignore[arg-type]
        (UNANNOTATED, object(), "JSON does not support object; pass its id"),
        # JSON would change these without an error.
        (UNANNOTATED, ID, "would get '0000.* instead of UUID"),
        (bytes, "abcd", "would get"),
        (str, NOON, "would get"),
        (dict, {"at": [NOON]}, "would get"),
        (dict, {1: "a"}, "would get"),
        (UNANNOTATED, {1, 2}, "would get"),
        (UNANNOTATED, Line(ID, Decimal(1)), "would get"),
        (float | None, float("nan"), "would get None"),
        (Line, GiftLine(ID, Decimal(1), greeting="for Ann"), 'unknown field "greeting"'),
        (Line, Line(ID, Decimal(1), note=NOON), "would get"),
    ],
)
def test_a_wrong_value_is_refused(
    coterie: VirtualCluster, kind: object, value: object, text: str
) -> None:
    with pytest.raises(TypeError, match=f'^take: invalid argument "value": .*{text}'):
        arrival_of(kind, value)
    assert coterie.client().tube("shop").show().total_jobs == 0


@pytest.mark.long  # `make check` does not install pydantic.
@pytest.mark.usefixtures("coterie")
def test_a_model_of_pydantic_arrives_unless_it_has_a_secret() -> None:
    from pydantic import BaseModel, Field, SecretStr

    class Order(BaseModel, strict=True):
        order_id: UUID = Field(alias="orderId")
        password: SecretStr | None = None

    assert arrival_of(list[Order], [Order(orderId=ID)]) == [Order(orderId=ID)]
    with pytest.raises(TypeError, match="would get"):
        arrival_of(Order, Order(orderId=ID, password=SecretStr("open sesame")))
    with pytest.raises(TypeError, match="orderId"):
        arrival_of(Order, {})


@pytest.mark.long
@pytest.mark.usefixtures("coterie")
def test_the_unset_fields_of_a_model_stay_unset() -> None:
    """A job for a PATCH would erase them."""
    from pydantic import BaseModel, Field

    class Patch(BaseModel):
        name: str | None = None
        email: str | None = None
        parts: list[Patch] = Field(default_factory=list)

    class Event(BaseModel):
        id: UUID = Field(default_factory=uuid4)

    changes = {"name": None, "parts": [{"email": "ann@example.com"}]}
    arrived: Any = arrival_of(Patch, Patch(**changes))
    assert arrived.model_dump(exclude_unset=True) == changes
    assert arrival_of(Event, event := Event()) == event
    with pytest.raises(TypeError, match='unknown field "phone"'):
        arrival_of(Patch, {"parts": [{"phone": "1"}]})


def test_the_body_has_the_given_arguments_by_name(coterie: VirtualCluster) -> None:
    app, calls = App("shop"), []

    @app.job
    def ship(order: UUID, express: bool = False, *, self: int = 0, **dates: date) -> None:
        calls.append((order, express, self, dates))

    put = ship.put(ID, self=1, dates=NOON.date())
    body = {"order": str(ID), "self": 1, "dates": "2026-03-01"}
    assert coterie.client().tube("shop").job(put.job).body == body
    app.worker(burst=True).run()
    assert calls == [(ID, False, 1, {"dates": NOON.date()})]
    with pytest.raises(TypeError, match="ship: missing a required argument: 'order'"):
        ship.put()  # type: ignore[call-arg]


def test_an_annotation_that_cannot_be_used_is_found_before_any_job() -> None:
    app = App("shop")
    with pytest.raises(TypeError, match='either: invalid annotation of "id"'):

        @app.job
        def either(id: UUID | str) -> None: ...

    @app.job
    def result_only(count: int) -> Fraction: ...  # type: ignore[empty-body]

    app.worker()

    @app.job
    def share(part: Fraction) -> None: ...

    with pytest.raises(NameError, match=r'share: invalid annotation of "part".*TYPE_CHECKING'):
        app.worker()
