"""A put refuses an object whose attribute would not reach the worker, because it is not a field."""

from __future__ import annotations

import logging
import threading
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Generic, TypeVar

import attrs
import msgspec
import pytest

from tests.client.functions.test_arguments import arrival_of

pytestmark = pytest.mark.usefixtures("coterie")
T = TypeVar("T")


@dataclass(unsafe_hash=True)
class Order:
    cents: int
    # Without an annotation, this is not a field.
    discount = 0

    @cached_property
    def text(self) -> str:
        return f"{self.cents} cents"


class Discounted:
    __slots__ = ("__hidden", "discount")


@dataclass(slots=True)
class SlottedOrder(Discounted):
    cents: int


@attrs.define(slots=False)
class AttrsOrder:
    cents: int


@attrs.frozen(cache_hash=True)
class HashedOrder:
    cents: int


class StructOrder(msgspec.Struct, dict=True):
    cents: int


class Tariff:
    """It has no `__eq__`."""

    def __init__(self, percent: int):
        self.percent = percent


@dataclass
class Cart:
    orders: list[Order] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.total = sum(each.cents for each in self.orders)
        self.tariffs, self.gift, self.rounding = [Tariff(0)], Order(0), lambda cents: cents
        self.lock, self.log = threading.Lock(), logging.getLogger("shop")
        self.owner = {"cart": self}


@dataclass
class Box(Generic[T]):
    item: T


def changed(value: T, **attributes: object) -> T:
    for name, each in attributes.items():
        setattr(value, name, each)
    return value


def used(value: Any, *properties: str) -> Any:
    hash(value)
    for name in properties:
        getattr(value, name)
    return value


@pytest.mark.parametrize(
    ("kind", "value", "name"),
    [
        (Order, changed(Order(1000), discount=300), "discount"),
        (Order, changed(Order(1000), _coupon=None), "_coupon"),
        (SlottedOrder, changed(SlottedOrder(1000), discount=300), "discount"),
        (SlottedOrder, changed(SlottedOrder(1000), _Discounted__hidden=1), "_Discounted__hidden"),
        (AttrsOrder, changed(AttrsOrder(1000), _discount=300), "_discount"),
        (StructOrder, changed(StructOrder(1000), discount=300), "discount"),
        (dict[str, set[Order]], {"ann": {changed(Order(1000), discount=300)}}, "discount"),
        (Cart, Cart([changed(Order(1000), discount=300)]), "discount"),
        (Cart, {"orders": [changed(Order(1000), discount=300)]}, "discount"),
        # `__post_init__` would compute another value.
        (Cart, changed(Cart(), total=700), "total"),
        (Cart, changed(Cart(), tariffs=[Tariff(30)]), "tariffs"),
        (Cart, changed(Cart(), gift=changed(Order(0), discount=300)), "gift"),
        (Cart, changed(Cart(), rounding=lambda cents: cents // 10), "rounding"),
    ],
)
def test_an_attribute_that_would_be_lost_is_refused(kind: object, value: object, name: str) -> None:
    text = f'invalid argument "value": the attribute "{name}" of .* is not a field'
    with pytest.raises(TypeError, match=text):
        arrival_of(kind, value)


@pytest.mark.parametrize(
    "value",
    [
        changed(Order(1000), discount=0),
        used(Order(1000), "text"),
        used(HashedOrder(1000)),
        SlottedOrder(1000),
        Cart([Order(1000)]),
        Box[int](1),
    ],
    ids=repr,
)
def test_an_attribute_that_the_worker_gets_anyway_is_accepted(value: object) -> None:
    assert arrival_of(type(value), value) == value


def test_a_public_attribute_of_attrs_is_an_unknown_field() -> None:
    """For attrs, msgspec sends all public attributes."""
    with pytest.raises(TypeError, match='unknown field "discount"'):
        arrival_of(AttrsOrder, changed(AttrsOrder(1000), discount=300))
