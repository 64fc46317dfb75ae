"""Generate `src/api.ts` from the OpenAPI document; the dashboard uses its types too."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from coterie.gateway.openapi.document import document
from coterie.gateway.server import NATIVE_ROUTES

TARGET = Path(__file__).parent / "src" / "api.ts"
Schema = dict[str, Any]


def type_of(schema: Schema) -> str:
    """Return the TypeScript type for a JSON schema."""
    match schema:
        case {"$ref": str(path)}:
            return path.rpartition("/")[2]
        case {"const": value}:
            return json.dumps(value)
        case {"enum": values}:
            return " | ".join(map(json.dumps, values))
        case {"anyOf": choices} | {"oneOf": choices}:
            return " | ".join(map(type_of, choices))
        case {"allOf": parts}:
            return " & ".join(f"({each})" if "|" in each else each for each in map(type_of, parts))
        case {"type": list(kinds)}:
            return " | ".join(type_of(schema | {"type": kind}) for kind in kinds)
        case {"items": dict(items), "type": "array"}:
            return f"Array<{type_of(items)}>"
        case {"properties": _}:
            return _block(_members(schema))
        case {"additionalProperties": dict(values), "type": "object"}:
            return f"Record<string, {type_of(values)}>"
        case {"type": "object"}:
            return "Record<string, unknown>"
        case {"pattern": str(pattern)} if re.fullmatch(r"\^(\[[01]-9\])+\{[\d,]+\}\$", pattern):
            # A number in a URL.
            return "number | string"
        case {"type": "integer"}:
            return "number"
        case {"type": "string" | "number" | "boolean" | "null" as kind}:
            return str(kind)
    return "unknown"


def _members(schema: Schema) -> Iterator[str]:
    for name, field in schema["properties"].items():
        optional = "" if name in schema.get("required", ()) else "?"
        key = name if name.isidentifier() else json.dumps(name)
        yield f"{_comment(field)}{key}{optional}: {type_of(field)};"
    if schema.get("additionalProperties") is True:
        yield "[member: string]: unknown;"


def _block(lines: Iterator[str] | list[str]) -> str:
    text = textwrap.indent("\n".join(lines), "  ")
    return f"{{\n{text}\n}}" if text else "{}"


def _comment(schema: Schema) -> str:
    text = schema.get("description") or schema.get("anyOf", [{}])[0].get("description")
    # A cron expression can contain the end of a comment.
    text = " ".join((text or "").split()).replace("*/", r"*\/")
    return f"/** {text} */\n" if text else ""


def _operation(method: str, path: str, operation: Schema) -> tuple[str, str] | None:
    """Return the types and the route of an operation; None if its response is not JSON."""
    successes = [each for status, each in operation["responses"].items() if status.startswith("2")]
    content = successes[0].get("content")
    if content and "application/json" not in content:
        return None
    body = operation.get("requestBody", {}).get("content", {}).get("application/json")
    # The body has `wait` too.
    parameters = [
        each
        for each in operation.get("parameters", ())
        if each["in"] != "header" and not (body and each["name"] == "wait")
    ]
    in_url = {
        "properties": {each["name"]: each | each["schema"] for each in parameters},
        "required": [each["name"] for each in parameters if each["required"]],
    }
    request = type_of({"allOf": [in_url, body["schema"]]} if body else in_url)
    response = "null"
    if content:
        schemas = (each["content"]["application/json"]["schema"] for each in successes)
        response = " | ".join(dict.fromkeys(map(type_of, schemas)))
    call = f"{method.upper()} {path}"
    route: Schema = {"call": call}
    if query := [each["name"] for each in parameters if each["in"] == "query"]:
        route["query"] = query
    if body:
        route["body"] = True
    if operation.get("x-coterie-renews"):
        route["renews"] = True
    if operation.get("x-coterie-urgent"):
        route["urgent"] = True
    name, comment = operation["operationId"], _comment({"description": operation["summary"]})
    types = _block([f'call: "{call}";', f"request: {request};", f"response: {response};"])
    return f"{comment}{name}: {types};", f"{name}: {json.dumps(route)},"


def text() -> str:
    """Return the text of the module."""
    api = json.loads(document(NATIVE_ROUTES, "0"))
    schemas = api["components"]["schemas"]
    operations = [
        found
        for path, methods in api["paths"].items()
        for method, operation in methods.items()
        if (found := _operation(method, path, operation))
    ]
    problems = [
        f"{code[1]}: {name};"
        for name, schema in schemas.items()
        if name.endswith("Problem") and (code := re.search(r'code\?: (".*");', type_of(schema)))
    ]
    parts = [
        "// Made from the OpenAPI document by `make generate`; do not edit.",
        *(
            f"{_comment(each)}export type {name} = {type_of(each)};"
            for name, each in schemas.items()
        ),
        "/** The problem documents, by their code. */",
        f"export interface Problems {_block(problems)}",
        "/** The operations. A request has the parameters of path and query, and the members of the body. */",
        f"export interface Operations {_block([types for types, _ in operations])}",
        f"export const routes = {_block([route for _, route in operations])};",
    ]
    return "\n".join(parts) + "\n"


if __name__ == "__main__":
    TARGET.write_text(text(), encoding="utf-8")
