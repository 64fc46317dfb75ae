"""From Python 3.14 on, an annotation can name a type that is imported under `TYPE_CHECKING`, without quotes.

So this file must not import `annotations` from `__future__`.
"""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from coterie import App

if TYPE_CHECKING:
    import fractions
    from fractions import Fraction

    from coterie import Job

pytestmark = [
    pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated at once"),
    pytest.mark.usefixtures("coterie"),
]


def test_an_app_needs_no_type_of_a_result_or_of_a_hook() -> None:
    def report(job: Job, arguments: object, error: BaseException) -> None: ...

    app, calls = App("shop", on_given_up=report), []

    @app.around
    def hook(job: Job) -> Iterator[Fraction | None]:
        calls.append(job.name)
        yield None

    @app.job
    def share(order: Order, more: list[Order]) -> Fraction | None:  # noqa: F821
        calls.append([order, *more])

    @dataclass
    class Order:
        cents: int

    share.put(Order(1), [Order(2)])
    app.worker(burst=True).run()
    assert calls == ["share", [Order(1), Order(2)]]


def test_an_app_names_the_type_of_a_parameter_when_it_needs_it() -> None:
    def plain(part: Fraction) -> None: ...
    def nested(part: list[Fraction] | None) -> None: ...
    def dotted(part: fractions.Fraction) -> None: ...

    for function in (plain, nested, dotted):
        app = App("shop")
        share = app.job(function)
        share(None)  # type: ignore[arg-type]
        text = r"""invalid annotation of "part": name '(Fraction|fractions)' .*TYPE_CHECKING"""
        with pytest.raises(NameError, match=text):
            share.put(None)  # type: ignore[arg-type]
        with pytest.raises(NameError, match=text):
            app.worker()
