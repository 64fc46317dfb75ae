"""The OpenAPI document: valid, complete, and its examples work."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
from jsonschema import Draft202012Validator

from coterie.gateway import health
from coterie.gateway.openapi import document as openapi
from coterie.gateway.operations.route import Route
from coterie.gateway.operations.router import Router
from coterie.gateway.replies import CBOR, JSON, PROBLEM_CBOR, PROBLEM_JSON
from coterie.gateway.server import NATIVE_ROUTES
from coterie.launcher.cluster import LocalCluster, members_on_free_ports
from coterie.telemetry.metrics import Metrics
from tests.gateway import record_answers
from tests.gateway.conftest import Api
from tests.gateway.example_requests import EXAMPLES
from tests.gateway.example_runner import run_examples
from tests.gateway.examples import ExampleRequest

ROUTES: tuple[Route, ...] = (
    *NATIVE_ROUTES,
    *health.routes(Metrics(), lambda: 0.0, NATIVE_ROUTES, "1"),
)


@pytest.fixture(scope="module")
def document() -> Any:
    """Return the document of all routes."""
    return msgspec.json.decode(openapi.document(ROUTES, "1"))


def operations(document: Any) -> list[tuple[str, str, Any]]:
    """Return method, path and operation of all routes."""
    return [
        (method.upper(), path, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    ]


def _examples() -> Iterator[tuple[ExampleRequest, Route]]:
    router = Router((route.method, route.path, route) for route in ROUTES)
    for request in EXAMPLES:
        route = request.route(router)
        assert route is not None, request.call
        yield request, route


def references(value: Any) -> list[str]:
    """Return all values of $ref."""
    if isinstance(value, dict):
        own = [value["$ref"]] if "$ref" in value else []
        return own + [one for item in value.values() for one in references(item)]
    return [one for item in value for one in references(item)] if isinstance(value, list) else []


def objects(value: Any) -> list[Any]:
    """Return all schemas of objects."""
    if isinstance(value, dict):
        own = [value] if value.get("type") == "object" else []
        return own + [one for item in value.values() for one in objects(item)]
    return [one for item in value for one in objects(item)] if isinstance(value, list) else []


@pytest.mark.long
def test_the_document_is_valid() -> None:
    """Check the document with an OpenAPI 3.1 validator."""
    # Its import takes half a second.
    from openapi_spec_validator import OpenAPIV31SpecValidator

    document = msgspec.json.decode(openapi.document(ROUTES, "1"))
    # The validator is slow, so repeated responses are removed.
    seen: list[Any] = []
    for _, _, operation in operations(document):
        for response in operation["responses"].values():
            schemas = [media.get("schema") for media in response.get("content", {}).values()]
            if schemas in seen:
                del response["content"]
            elif schemas:
                seen.append(schemas)
    OpenAPIV31SpecValidator(document).validate()


def test_the_document_has_every_route_and_no_other(document: Any) -> None:
    """Operation ids are unique, and all references are valid."""
    assert sorted((method, path) for method, path, _ in operations(document)) == sorted(
        (route.method, route.path) for route in ROUTES
    )
    ids = Counter(operation["operationId"] for _, _, operation in operations(document))
    assert set(ids.values()) == {1}
    schemas = document["components"]["schemas"]
    for reference in references(document):
        assert reference.removeprefix("#/components/schemas/") in schemas
    assert not [name for name in schemas if not name.isidentifier()]
    assert all(tag["description"] for tag in document["tags"])


def test_the_document_suits_code_generators(document: Any) -> None:
    """Names are readable, and tokens, which are large after a restore, have 64 bits."""
    ids = {operation["operationId"] for _, _, operation in operations(document)}
    assert ids > {"openSession", "acquireLock", "acquireLocks", "getLock", "listLocks", "setRole"}
    assert [each for each in ids if not re.fullmatch(r"[a-z]+([A-Z][a-z]+)+", each)] == []
    grant = document["components"]["schemas"]["LockGranted"]
    assert grant["properties"]["token"]["format"] == "int64"


def test_operations_are_complete(document: Any) -> None:
    """Check parameters, body, statuses, content types and header fields."""
    acquire = document["paths"]["/v1/locks/{name}/acquire"]["post"]
    assert set(acquire["responses"]) >= {"200", "400", "404", "409", "410", "413", "422", "503"}
    names = [parameter["name"] for parameter in acquire["parameters"]]
    assert names == ["name", "wait", "Idempotency-Key"]
    assert set(acquire["responses"]["200"]["content"]) == {JSON, CBOR}
    assert set(acquire["responses"]["409"]["content"]) == {PROBLEM_JSON, PROBLEM_CBOR}
    assert set(acquire["responses"]["200"]["headers"]) == {
        "Coterie-Cluster",
        "Coterie-Index",
        "Coterie-Token",
    }
    assert set(acquire["responses"]["503"]["headers"]) == {
        "Coterie-Cluster",
        "Coterie-Index",
        "Retry-After",
    }
    body = document["components"]["schemas"]["AcquireLockBody"]
    assert (body["required"], body["additionalProperties"]) == ([], False)
    assert document["components"]["schemas"]["RemoveTicket"]["required"] == ["session"]


def test_operations_that_wait_or_renew_are_marked(document: Any) -> None:
    def marked(mark: str) -> set[str]:
        return {one["operationId"] for _, _, one in operations(document) if one.get(mark)}

    assert marked("x-coterie-renews") == {
        "renewSession",
        "renewSessions",
        "touchJob",
        "takeTasks",
        "extendTurn",
    }
    assert marked("x-coterie-waits") > {"acquireLock", "claimTicket", "reserveJobs", "revokeLock"}
    assert "releaseLock" not in marked("x-coterie-waits")


@pytest.mark.parametrize(
    ("command", "is_valid"),
    [
        ({"call": "acquireLock", "name": "a", "ttl": "5s"}, True),
        ({"call": "renewSession", "id": "1-a", "session": "1-a.b"}, True),
        ({"call": "POST /v1/locks/a/acquire", "ttl": "5s"}, True),
        ({"call": "acquireLock", "ttl": "5s"}, False),
        ({"call": "releaseLock", "name": "a", "session": "1-a", "token": "x"}, False),
        ({"call": "getLock", "name": "a"}, False),
        ({"call": "runBatch", "commands": []}, False),
    ],
)
def test_the_commands_of_a_batch_have_types(document: Any, command: Any, is_valid: bool) -> None:
    schema = {"components": document["components"], "$ref": "#/components/schemas/BatchBody"}
    assert Draft202012Validator(schema).is_valid({"commands": [command]}) == is_valid


def test_header_fields_of_examples_are_parameters(document: Any) -> None:
    for request, route in _examples():
        parameters = document["paths"][route.path][route.method.lower()].get("parameters", ())
        named = {one["name"] for one in parameters if one["in"] == "header"}
        assert request.headers.keys() <= named, request.call


def test_the_code_of_a_problem_selects_its_schema(document: Any) -> None:
    acquire = document["paths"]["/v1/locks/{name}/acquire"]["post"]
    schema = acquire["responses"]["409"]["content"][PROBLEM_JSON]["schema"]
    field, mapping = schema["discriminator"]["propertyName"], schema["discriminator"]["mapping"]
    assert "lock_held" in mapping
    assert schema["oneOf"] == [{"$ref": reference} for reference in mapping.values()]
    for code, reference in mapping.items():
        problem = document["components"]["schemas"][reference.rpartition("/")[2]]
        assert problem["allOf"][-1]["properties"][field]["const"] == code


def test_only_optional_payloads_are_described_as_null(document: Any) -> None:
    schemas = document["components"]["schemas"]
    assert "or null" in schemas["AssignedTask"]["properties"]["data"]["description"]
    assert "or null" not in schemas["JobView"]["properties"]["body"]["description"]


def test_generated_clients_compile(document: Any) -> None:
    """Generators for Java and Go need one type per scalar, and explicit additionalProperties."""

    def scalars(schema: Any) -> set[str]:
        kinds = schema.get("type", [])
        found = {kinds} if isinstance(kinds, str) else set(kinds)
        for choice in schema.get("anyOf", ()):
            found |= scalars(choice)
        return found & {"integer", "number", "string"}

    schemas = document["components"]["schemas"]
    for name, schema in schemas.items():
        for field, one in schema.get("properties", {}).items():
            assert len(scalars(one)) < 2, f"{name}.{field}"
    for one in objects(schemas):
        assert "properties" in one or "additionalProperties" in one, one
    acquire = schemas["AcquireLockBody"]["properties"]["wait"]
    assert {kind["type"] for kind in acquire["anyOf"]} == {"string", "null"}


def test_every_route_has_an_example() -> None:
    """Add the examples of new routes to cluster/tests/gateway/example_requests.py."""
    shown = {route.operation for request, route in _examples() if request.status < 400}
    without = [f"{route.method} {route.path}" for route in ROUTES if route.operation not in shown]
    # The examples run against a cluster, and these succeed only at empty nodes.
    assert without == ["POST /v1/cluster/init", "POST /v1/cluster/upload"]


def test_schemas_have_plain_names(document: dict[str, Any]) -> None:
    """If two Structs have the same name, msgspec adds their modules to it: rename one."""
    assert [name for name in document["components"]["schemas"] if not name.isalnum()] == []


async def test_recorded_responses_are_current() -> None:
    """To update them, run `make generate`."""
    assert record_answers.FILE.read_bytes() == await record_answers.record()


def test_examples_match_the_schemas(document: Any) -> None:
    """Check request bodies, responses, problems and parameters."""
    count = 0
    for method, path, operation in operations(document):
        for place in (operation.get("requestBody", {}), *operation["responses"].values()):
            for media in place.get("content", {}).values():
                for title, example in media.get("examples", {}).items():
                    where = f"{method} {path}: {title}"
                    check(document, media["schema"], example["value"], where)
                    count += 1
        for parameter in operation.get("parameters", ()):
            if "example" in parameter:
                check(document, parameter["schema"], parameter["example"], f"{method} {path}")
    assert count > len(EXAMPLES)


def check(document: Any, schema: Any, value: Any, where: str) -> None:
    """Fail unless a value matches a schema of the document."""
    whole = {"components": document["components"], "allOf": [schema]}
    errors = [error.message for error in Draft202012Validator(whole).iter_errors(value)]
    assert not errors, f"{where}: {errors}"


@pytest.mark.timeout(300)
@pytest.mark.long
async def test_every_example_works_at_a_real_cluster(tmp_path: Path) -> None:
    """Send all examples to one node of a cluster of three."""
    cluster = LocalCluster(tmp_path, members_on_free_ports(3))
    cluster.prepare(log_level="error")
    try:
        await cluster.start()
        await cluster.init(within_s=60.0)
        await cluster.until_ready(within_s=60.0)
        async with aiohttp.ClientSession() as session:
            member = cluster.members["n2"]
            api = Api.at(member.http.host, member.http.port, session)
            calls = [request.call async for request, _, _ in run_examples(api)]
    finally:
        await cluster.kill()
    assert len(calls) == len(EXAMPLES)
