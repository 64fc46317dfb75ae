"""The SDK takes its paths and responses from `api/`."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_type_hints

import pytest

import coterie
from coterie.api.contract import OPERATIONS
from coterie.client.rpc import operations, responses
from coterie.errors import Indefinite
from coterie.types import Response, Result

PACKAGE = Path(coterie.__file__).parent
RESPONSES = {
    name: kind
    for name, kind in vars(responses).items()
    if isinstance(kind, type) and issubclass(kind, Result) and kind is not Result
}


def nodes_in(*folders: str) -> Iterator[tuple[str, ast.AST]]:
    """Return the syntax nodes of hand-written modules, with their locations."""
    for path in [path for folder in folders for path in (PACKAGE / folder).rglob("*.py")]:
        if not (text := path.read_text()).startswith("# Made from"):
            for node in ast.walk(ast.parse(text)):
                yield f"{path.relative_to(PACKAGE)}:{getattr(node, 'lineno', 0)}", node


USERS_OF_THE_API = ("client", "cli", "launcher", "testing")


def test_no_path_is_written_by_hand() -> None:
    paths = "|".join(re.sub(r"{\w+}", "[^/ ]+", each.path) for each in OPERATIONS)
    pattern = re.compile(rf"([A-Z]+ |{{}})?({paths})(\?\S*)?")
    found = []
    for where, node in nodes_in(*USERS_OF_THE_API):
        match node:
            case ast.Call(func=ast.Name(id="path_of")):
                found.append(where)
            case ast.Constant(value=str(text)) if pattern.fullmatch(text):
                found.append(where)
            case ast.JoinedStr(values=parts):
                texts = [part.value if isinstance(part, ast.Constant) else "{}" for part in parts]
                found += [where] * bool(pattern.fullmatch("".join(map(str, texts))))
    assert found == []


def test_requests_have_only_the_fields_of_their_operations() -> None:
    declared = {each.call: each for each in OPERATIONS}
    checked = 0
    for where, node in nodes_in(*USERS_OF_THE_API):
        if not isinstance(node, ast.Call):
            continue
        is_partial = ast.unparse(node.func) == "partial"
        function, *names = node.args if is_partial else (node.func, *node.args)
        if found := re.fullmatch(r"operations\.(\w+)(\.target)?", ast.unparse(function)):
            operation = declared[getattr(operations, found[1]).call]
            fields = {*operation.body.__struct_encode_fields__, *(q.name for q in operation.query)}
            assert len(names) == operation.path.count("{"), where
            assert {each.arg.removesuffix("_ms") for each in node.keywords if each.arg} <= fields, (
                where
            )
            checked += 1
    assert checked > 80


def test_no_response_is_declared_again() -> None:
    """Responses are converted only to the generated classes, and no other class repeats one."""
    members = [set(kind.__struct_fields__) for kind in RESPONSES.values()]
    copies = [
        node.name
        for _, node in nodes_in("client")
        if isinstance(node, ast.ClassDef)
        and re.search("Struct|Result|NamedTuple|TypedDict", "".join(map(ast.unparse, node.bases)))
        and (fields := {ast.unparse(f.target) for f in node.body if isinstance(f, ast.AnnAssign)})
        and len(fields) > 1
        and any(fields <= each for each in members)
    ]
    assert copies == []


def test_no_public_method_returns_an_untyped_dict() -> None:
    classes = vars(coterie.types).values()
    found = [
        f"{kind.__name__}.{name}"
        for kind in filter(inspect.isclass, classes)
        for name, member in inspect.getmembers(kind)
        if not name.startswith("_")
        and inspect.isfunction(function := getattr(member, "fget", member))
        and re.search(r"\[str, (typing.Any|object)\]", str(get_type_hints(function).get("return")))
    ]
    # A payload is any JSON value.
    assert sorted(found) == ["AsyncClaim.data", "Claim.data"]


def decoded(body: dict[str, Any]) -> responses.JobPut:
    return operations.put_job("mail").decode(Response(201, body, None, "http://n1", 0, 0))


def test_members_and_values_of_a_newer_node_are_accepted() -> None:
    put = decoded({"job": 1, "tube": "mail", "state": "new", "new": 1})
    assert (put.job, put.state) == (1, "new")
    assert not hasattr(put, "new")


def test_a_missing_member_is_an_indefinite_error() -> None:
    with pytest.raises(Indefinite, match="invalid JobPut"):
        decoded({"job": 1})


def test_an_operation_makes_its_request() -> None:
    request = operations.acquire_lock("a/{b}", session="s", wait_ms=5, note=None)
    assert (request.method, request.path) == ("POST", "/v1/locks/a%2F%7Bb%7D/acquire")
    assert (request.body, request.wait_ms) == ({"session": "s", "wait": "5ms"}, 5)
    request = operations.list_locks(prefix="a b/", explain=True, after=None)
    assert (request.path, request.body) == ("/v1/locks?prefix=a+b%2F&explain=true", None)


@pytest.mark.parametrize(
    ("request_", "has_key", "may_repeat"),
    [
        (operations.close_session("s"), True, True),
        (operations.renew_session("s"), False, True),
        (operations.check_lock("a", token=1), False, True),
        (operations.await_turn("f", "t").without_key(), False, True),
        (operations.transfer_leadership(), False, False),
    ],
)
def test_the_operation_decides_about_repeats(
    request_: Any, has_key: bool, may_repeat: bool
) -> None:
    assert (request_.key is not None, request_.may_repeat) == (has_key, may_repeat)
