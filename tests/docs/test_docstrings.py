"""The Python reference is complete, and the examples in its docstrings work."""

from __future__ import annotations

import ast
import asyncio
import doctest
import inspect
import io
import pkgutil
import re
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Protocol, get_args, get_type_hints
from unittest.mock import patch

import msgspec
import pytest

import coterie as package
from coterie import errors, testing, types
from coterie.client.leases.lease import Lease, Renewal
from coterie.testing import ProcessCluster, VirtualCluster
from tests.docs.pages import pages, text_of


def test_descriptions_of_fields_begin_with_their_noun() -> None:
    """Not "token: of the grant", which is unclear in a table of the reference."""
    without_noun = re.compile(r"(?m)^ +[a-z_, ]+: (?:of|that|those|whose) .*")
    sources = Path(package.__file__).parent.rglob("*.py")
    assert [
        line for path in sources for line in without_noun.findall(path.read_text("utf-8"))
    ] == []


def in_reference() -> Iterator[Any]:
    """Return the classes and functions that the pages include, directly or with their module."""
    for name in re.findall(r"(?m)^::: (.*)", "".join(map(text_of, pages()))):
        found = pkgutil.resolve_name(name)
        if inspect.ismodule(found):
            own = (each for each in members(found) if getattr(each, "__module__", "") == name)
            yield from filter(callable, own)
        elif inspect.isclass(found):
            yield found


def members(owner: object) -> list[Any]:
    return [value for name, value in inspect.getmembers(owner) if not name.startswith("_")]


def methods(owner: object) -> list[Any]:
    return [each for each in members(owner) if inspect.isfunction(each)]


def getters(owner: object) -> list[Any]:
    return [each.fget for each in members(owner) if isinstance(each, property)]


def needs_example(found: Any) -> bool:
    """Values, exceptions and protocols need none: the examples of methods show them."""
    return inspect.isfunction(found) or not (
        issubclass(found, msgspec.Struct | dict | Lease | Renewal | Exception)
        or Protocol in found.__bases__
    )


PUBLIC = list(in_reference())
WITH_EXAMPLES = {
    each.__qualname__: each
    for found in filter(needs_example, PUBLIC)
    for each in (found, *methods(found))
}
WITH_PROCESSES = [name for name in WITH_EXAMPLES if name.startswith("ProcessCluster")]


def classes_in(hint: Any) -> Iterator[type]:
    if inspect.isclass(hint) and hint.__module__.startswith("coterie."):
        yield hint
    for part in hint if isinstance(hint, list) else get_args(hint):
        yield from classes_in(part)


def test_the_reference_has_every_class_that_a_user_can_reach() -> None:
    hints = [getattr(module, name) for module in (package, testing) for name in module.__all__]
    hints += members(errors) + members(types)
    for found in filter(needs_example, PUBLIC):
        if found.__module__.startswith("coterie.client"):
            for method in methods(found) + getters(found):
                hints += get_type_hints(method).values()
    assert set(classes_in(hints)) - set(PUBLIC) == set()


def test_everything_public_has_a_docstring() -> None:
    everything = [each for found in PUBLIC for each in (found, *methods(found), *getters(found))]
    assert [each.__qualname__ for each in everything if not each.__doc__] == []


@pytest.mark.parametrize("name", [name for name in WITH_EXAMPLES if name not in WITH_PROCESSES])
def test_example(name: str, coterie: VirtualCluster) -> None:
    names = {each: getattr(package, each) for each in package.__all__} | vars(errors)
    names |= {"AsyncClient": coterie.async_client, "Client": coterie.client}
    names |= {"coterie": coterie}

    async def with_asyncio() -> None:
        async with coterie.async_client() as client:
            session = await client.session().open()
            await run(name, names | {"client": client, "session": session})

    if "await " in WITH_EXAMPLES[name].__doc__ or is_asyncio(name):
        asyncio.run(with_asyncio())
    else:
        client = coterie.client()
        names |= {"client": client, "session": client.session().open()}
        # Without an event loop, as in a synchronous program.
        with closing(run(name, names)) as running, pytest.raises(StopIteration):
            running.send(None)


@pytest.mark.long
async def test_examples_with_processes(tmp_path_factory: pytest.TempPathFactory) -> None:
    with ProcessCluster(tmp_path_factory.mktemp("shared")) as cluster:
        for name in WITH_PROCESSES:
            cluster.make_whole()
            names = {"coterie_cluster": cluster, "tmp_path": tmp_path_factory.mktemp("own")}
            await run(name, names)


def is_asyncio(name: str) -> bool:
    module = WITH_EXAMPLES[name].__module__
    return bool(re.match(r"coterie\.client\.(?!sync|functions)", module))


async def run(name: str, names: dict[str, Any]) -> None:
    """Run the example of a docstring as doctest does, which does not support `await`."""
    found = WITH_EXAMPLES[name]
    statements = doctest.DocTestParser().get_examples(found.__doc__)
    assert statements, f"{name} has no example"
    if inspect.isfunction(found):
        # A call, or a decorator.
        assert any(re.search(rf"\.{found.__name__}[(\n]", each.source) for each in statements), name
    for each in statements:
        code = compile(each.source, name, "single", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        # Not the standard output, to which the node logs.
        output = io.StringIO()
        names["print"] = partial(print, file=output)
        with patch("sys.displayhook", lambda value: value is None or names["print"](repr(value))):
            if (coroutine := eval(code, names)) is not None:
                await coroutine
        printed = output.getvalue()
        is_equal = doctest.OutputChecker().check_output(each.want, printed, doctest.ELLIPSIS)
        assert is_equal, f"{name}: {each.source}shown: {each.want}printed: {printed}"
