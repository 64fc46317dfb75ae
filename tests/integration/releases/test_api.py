"""The API only grows, so that clients and nodes of this version work beside those of each release."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from coterie.client.rpc import responses
from coterie.gateway.openapi.document import document
from coterie.gateway.server import NATIVE_ROUTES
from jepsen.versions import LATER, copy_with
from tests.cli.running import ROOT
from tests.integration.releases.stored import RELEASES, read_json

# Go reads a missing member as its zero value, and TypeScript as `undefined`. Python must get the same.
EMPTY = None, False, 0, "", [], {}


@pytest.fixture(params=RELEASES)
def released(request: pytest.FixtureRequest) -> dict:
    return read_json(request.param, "openapi")


@pytest.fixture
def current() -> dict:
    return json.loads(document(NATIVE_ROUTES, "0"))


def schemas_of(api: dict) -> dict:
    """Return the schemas by name; but the parameters and the body of a request by their operation."""
    named = api["components"]["schemas"]
    found = dict(named)
    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            call = f"{operation['operationId']} ({method} {path})"
            parameters = operation.get("parameters", ())
            found[call] = {
                "properties": {one["name"]: one for one in parameters},
                "required": [one["name"] for one in parameters if one["required"]],
            }
            for name in names_in(operation.get("requestBody")):
                found[f"the body of {call}"] = named[name]
                found.pop(name, None)
    return found


def names_in(part: object) -> set[str]:
    """Return the names of the schemas to which a part of a document refers."""
    return {*re.findall(r"#/components/schemas/(\w+)", json.dumps(part))}


def sent_by_nodes(api: dict) -> set[str]:
    """Return the names of the schemas in responses, events and pushes."""
    operations = [one for methods in api["paths"].values() for one in methods.values()]
    left = [
        api["x-coterie-pushes"],
        *([one["responses"], one.get("x-coterie-messages")] for one in operations),
    ]
    found: set[str] = set()
    while left:
        names = names_in(left) - found
        found |= names
        left = [api["components"]["schemas"][name] for name in names]
    return found


def new_members(released: dict, current: dict) -> Iterator[tuple[str, str]]:
    """Yield the members that a node of the release does not send, each with the name of its schema."""
    old, new = schemas_of(released), schemas_of(current)
    for name in sorted(sent_by_nodes(released) & new.keys()):
        for member in new[name].get("properties", ()):
            if member not in old[name]["properties"]:
                yield name, member


def breaks(released: dict, current: dict) -> Iterator[str]:
    """Describe each change that a client or a node of the release could not follow."""
    new, sent = schemas_of(current), sent_by_nodes(released)
    for name, schema in schemas_of(released).items():
        if name not in new:
            yield f"{name} was removed"
            continue
        before, now = {*schema.get("required", ())}, {*new[name].get("required", ())}
        for member in schema.get("properties", {}).keys() - new[name].get("properties", ()):
            yield f"{name}.{member} was removed"
        for member in now - before:
            yield f"{name}.{member} is now required; give it a default, and list it in `newer`"
        for member in before - now if name in sent else ():
            yield f"{name}.{member} is now optional, but released clients need it"
    for name, member in new_members(released, current):
        if new[name]["properties"][member].get("default") not in EMPTY:
            yield f"{name}.{member} is new, so its default must be one of {EMPTY}"


def test_nothing_is_removed_and_new_members_have_defaults(released: dict, current: dict) -> None:
    assert [*breaks(released, current)] == []


def test_new_members_have_defaults_in_all_sdks(released: dict, current: dict) -> None:
    go = (ROOT / "clients/go/api/generated.go").read_text(encoding="utf-8")
    typescript = (ROOT / "clients/typescript/src/api.ts").read_text(encoding="utf-8")
    for name, member in new_members(released, current):
        # The SDKs for Python and Go have no class for some schemas.
        for field in msgspec.structs.fields(getattr(responses, name, responses.Result)):
            assert field.name != member or not field.required, (name, member)
        for fields in re.findall(rf"(?ms)^type {name} struct {{$(.*?)^}}", go):
            assert f'json:"{member},omitzero"' in fields, (name, member)
        [fields] = re.findall(rf"(?ms)^export type {name} = {{$(.*?)^}}", typescript)
        assert f"  {member}?: " in fields, (name, member)


@pytest.mark.parametrize(
    ("member", "required", "found"),
    [
        ({"default": False}, True, "LockGranted.future is now required"),
        ({"default": True}, False, "LockGranted.future is new, so its default must be"),
    ],
)
def test_a_new_member_without_an_empty_default_is_found(
    current: dict, member: dict, required: bool, found: str
) -> None:
    later = json.loads(json.dumps(current))
    schema = later["components"]["schemas"]["LockGranted"]
    schema["properties"]["future"] = member
    schema["required"] += ["future"] * required
    [message] = breaks(current, later)
    assert message.startswith(found)


def test_a_field_with_a_level_has_a_default(current: dict, tmp_path: Path) -> None:
    """The later version has new fields in an outcome, a view and a value."""
    program = """if True:
        from coterie.gateway.openapi.document import document
        from coterie.gateway.server import NATIVE_ROUTES
        print(document(NATIVE_ROUTES, "0").decode())
    """
    command = sys.executable, "-Xutf8", "-c", program
    later = json.loads(subprocess.check_output(command, cwd=copy_with(tmp_path, LATER)))
    assert [*breaks(current, later)] == []
    expected = {("LockReleased", "reason"), ("SemaphoreView", "link"), ("Retry", "jitter")}
    assert {*new_members(current, later)} == expected
