"""What a function gets for the arguments of a put, and which puts are refused."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest

from coterie import App
from coterie.testing import VirtualCluster

if TYPE_CHECKING:
    from fractions import Fraction

ID = UUID(int=7)
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
# In the repeated hour, a time is not equal to any time of another zone.
REPEATED = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
UNANNOTATED = object()


class Size(enum.Enum):
    SMALL = "small"


class Level(enum.Enum):
    LOW = 1


class Stars(enum.IntEnum):
    ONE = 1


class Mode(enum.Flag):
    READ = 1
    WRITE = 2


class Status(enum.StrEnum):
    """Like the `TextChoices` of Django."""

    PAID = "paid"


class Html(str):
    __slots__ = ()


class Float64(float):
    """Like that of NumPy."""


class Frozen(datetime):
    """Like that of freezegun."""


@dataclass
class Team:
    ids: set[int]

    def __post_init__(self) -> None:
        self.ids = {*self.ids, max(self.ids) + 1}


class Form(dict[str, Any]):
    """Like `request.form` of Flask: it stores a list for each key, and returns the first item."""

    def __getitem__(self, key: str) -> Any:
        return super().__getitem__(key)[0]


class Point(NamedTuple):
    x: int
    label: Any = None


class Tree(TypedDict):
    status: str
    children: list[Tree]


class Event(TypedDict):
    id: UUID
    data: Any


@dataclass
class Review:
    stars: int
    extra: dict[str, Any] = field(default_factory=dict)


@dataclass(unsafe_hash=True)
class Cents:
    amount: float

    def __post_init__(self) -> None:
        self.amount *= 100


@attrs.define
class AttrsCents:
    amount: int

    def __attrs_post_init__(self) -> None:
        self.amount *= 100


@attrs.define
class Converted:
    """msgspec does not call the converters of attrs, so a worker does not repeat them."""

    amount: int = attrs.field(converter=lambda amount: amount * 100)
    note: Any = None


class Route(msgspec.Struct):
    stops: list[str]

    def __post_init__(self) -> None:
        self.stops = [*self.stops, "home"]


@dataclass
class Tags:
    names: Any

    def __post_init__(self) -> None:
        self.names = self.names.split()


@dataclass
class Address:
    """Its conversion does no harm if it is repeated."""

    email: str
    domain: str = field(init=False)

    def __post_init__(self) -> None:
        self.email = self.email.lower()
        self.domain = self.email.partition("@")[2]


@dataclass
class Stamped:
    id: UUID = field(init=False)

    def __post_init__(self) -> None:
        self.id = uuid4()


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
        (time, time(12, 30, tzinfo=UTC)),
        (Decimal, Decimal("NaN")),
        (Level, Level.LOW),
        (Mode, Mode.READ | Mode.WRITE),
        (dict[Stars, Any], {Stars.ONE: 1}),
        (frozenset[UUID], frozenset({ID})),
        (set, {1, 2}),
        (Point, Point(1, "a")),
        (Address, Address("Ann@Example.com")),
        (Converted, Converted(1)),
    ],
)
def test_a_value_arrives_as_it_was_put(kind: object, value: object) -> None:
    assert repr(arrival_of(kind, value)) == repr(value)


@pytest.mark.usefixtures("coterie")
@pytest.mark.parametrize(
    ("kind", "value", "arrived"),
    [
        # An equal value of a similar class.
        (Sequence[int], (1, 2), [1, 2]),
        (UNANNOTATED, (1, Html("<b>"), Float64(0.5), Counter("a")), [1, "<b>", 0.5, {"a": 1}]),
        (str, Html("<b>"), "<b>"),
        (float, 1, 1.0),
        (datetime, Frozen(2026, 3, 1, 12, tzinfo=UTC), NOON),
        (set[int], [1, 1], {1}),
        (datetime, REPEATED, datetime.fromisoformat("2026-10-25T02:30+01:00")),
        (set[datetime], {REPEATED}, {datetime.fromisoformat("2026-10-25T02:30+01:00")}),
        # The annotation asks for the plain value.
        (str | None, Status.PAID, "paid"),
        (dict[str, list[int]], {Status.PAID: [Stars.ONE]}, {"paid": [1]}),
        (Review, Review(Stars.ONE), Review(1)),
        (Tree, {"status": Status.PAID, "children": []}, {"status": "paid", "children": []}),
        (tuple[int, str], Point(1, "a"), (1, "a")),
        # The annotation converts a JSON value, as for a job from another language.
        (set[UUID], {ID.hex}, {ID}),
        (Decimal, 0.1, Decimal("0.1")),
        (Level, 1, Level.LOW),
        (Event, {"id": ID.hex, "data": 1}, {"id": ID, "data": 1}),
        (dict[int, str], {"1": "a"}, {1: "a"}),
        (Point, (1,), Point(1)),
        (Line, {"item": ID, "price": "1.50"}, Line(ID, Decimal("1.50"))),
        (Cents, {"amount": 1.5}, Cents(1.5)),
    ],
)
def test_a_value_that_fits_its_annotation_may_change_its_class(
    kind: object, value: object, arrived: object
) -> None:
    assert repr(arrival_of(kind, value)) == repr(arrived)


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
        (UNANNOTATED, Level.LOW, "would get 1 instead of <Level.LOW: 1>; annotate"),
        (UNANNOTATED, Stars.ONE, "would get 1 "),
        (UNANNOTATED, Mode.READ, "would get 1 "),
        (UNANNOTATED, Status.PAID, "would get 'paid'"),
        (UNANNOTATED, Point(1), r"would get \[1, None\]"),
        (object, Stars.ONE, "would get 1 "),
        (dict, Form(email=["ann"]), r"would get \['ann'\] instead of 'ann'"),
        (int, Level.LOW, "would get 1 "),
        (Level, Stars.ONE, "would get <Level"),
        (list | None, [[Stars.ONE]], "would get 1 "),
        (dict, {Status.PAID: 1}, "would get 'paid'"),
        (dict[str, Any], {"status": Status.PAID}, "would get 'paid'"),
        (set, {ID}, "would get '0000"),
        (set, [ID], "would get '0000"),
        (frozenset[Any], frozenset({2, Stars.ONE}), "would get 1 "),
        (set[str], {ID}, "would get '0000"),
        (Review, Review(1, {"stars": Stars.ONE}), "would get 1 "),
        (Line, {"item": ID, "price": 1, "note": ID}, "would get '0000"),
        (Point, Point(1, Stars.ONE), "would get 1 "),
        (Point, (1, ID), "would get '0000"),
        (Converted, Converted(1, Decimal(1)), "would get '1'"),
        # A worker creates the object again.
        (Cents, Cents(1.5), "would get 15000.0 instead of 150.0; .*__post_init__"),
        (Cents, Cents(1), "would get 10000.0 instead of 100; .*__post_init__"),
        (set[Cents], {Cents(1.0), Cents(100.0)}, "__post_init__"),
        (dict[str, AttrsCents], {"a": AttrsCents(1)}, "would get 10000 "),
        (Route, Route([]), "would get .*'home', 'home'.*__post_init__"),
        (Team, Team({1}), "would get {1, 2, 3} "),
        (Stamped, Stamped(), "would get UUID"),
        (Tags, Tags("a b"), "AttributeError.*split"),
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


@pytest.mark.long
@pytest.mark.usefixtures("coterie")
def test_the_fields_of_a_model_have_the_same_rule() -> None:
    from pydantic import BaseModel, PrivateAttr, field_validator

    class Payment(BaseModel, extra="allow"):
        at: datetime = NOON
        cents: int = 0
        note: Any = None
        # msgspec does not support this union.
        payer: Review | Line | None = None
        receipt: UUID | str = ""
        _session: str = PrivateAttr("")

        @field_validator("cents")
        @classmethod
        def from_euros(cls, euros: int) -> int:
            return euros * 100

    assert arrival_of(Payment, {"cents": 1}) == Payment(cents=1)
    assert arrival_of(Payment, Payment(payer=Review(1))) == Payment(payer=Review(1))
    arrived: Any = arrival_of(Payment, Payment(at=REPEATED))
    assert arrived.at == REPEATED.astimezone(UTC)
    private = Payment()
    private._session = "abc"
    assert arrival_of(Payment, Payment(receipt=ID)) == Payment(receipt=ID)
    changed = Payment(cents=1), Payment(note=Stars.ONE), Payment(more=Stars.ONE)
    for value in (*changed, Payment(receipt=str(ID)), private):
        with pytest.raises(TypeError, match="would get"):
            arrival_of(Payment, value)


@pytest.mark.long
@pytest.mark.usefixtures("coterie")
def test_a_union_of_models_keeps_its_tag() -> None:
    from pydantic import BaseModel, Field

    class Cat(BaseModel):
        kind: Literal["cat"] = "cat"

    class Dog(BaseModel):
        kind: Literal["dog"] = "dog"

    class Owner(BaseModel):
        pet: Cat | Dog = Field(discriminator="kind")

    assert arrival_of(Owner, Owner(pet=Dog())) == Owner(pet=Dog())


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
