"""Example requests of the documentation.

The requests are in `example_requests.py`, and `record_answers.py` records them for the OpenAPI document.

A request can use values of earlier responses: `"<worker>"` in its path or body is replaced by the value
that an earlier example kept as `worker`. The documentation shows the recorded values.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from coterie.gateway.operations.route import Route
from coterie.gateway.operations.router import Router

Plain = Any
"""A decoded JSON value."""


@dataclass(frozen=True, slots=True)
class ExampleRequest:
    """An example request.

    Attributes:
        title: a short description; unique within the route.
        call: method, path and query.
        body: None for no body.
        status: of the response.
        keep: values of the response for later examples: name and dotted path of each.
        headers: further header fields.
        streams: the response is a stream without an end.
    """

    title: str
    call: str
    body: Plain = None
    status: int = 200
    keep: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    streams: bool = False

    @property
    def method(self) -> str:
        return self.call.partition(" ")[0]

    @property
    def target(self) -> str:
        """Path and query."""
        return self.call.partition(" ")[2]

    def route(self, router: Router[Route]) -> Route | None:
        """Return the route of this request, if there is one."""
        return router.find(self.target.partition("?")[0]).get(self.method)

    def filled(self, kept: Mapping[str, Plain]) -> ExampleRequest:
        """Return the request with kept values in place of their names.

        Raises:
            KeyError: a name is unknown.
        """
        call, body, headers = _fill([self.call, self.body, dict(self.headers)], kept)
        return replace(self, call=call, body=body, headers=headers)

    def kept(self, response: Plain) -> dict[str, Plain]:
        """Return the values of the response that later examples use."""
        return {name: _at(response, path.split(".")) for name, path in self.keep.items()}


def _fill(value: Plain, kept: Mapping[str, Plain]) -> Plain:
    if isinstance(value, dict):
        return {key: _fill(item, kept) for key, item in value.items()}
    if isinstance(value, list):
        return [_fill(item, kept) for item in value]
    if not isinstance(value, str):
        return value
    if whole := _NAMED.fullmatch(value):
        return kept[whole[1]]
    return _NAMED.sub(lambda match: str(kept[match[1]]), value)


def _at(value: Plain, path: list[str]) -> Plain:
    for part in path:
        value = value[int(part)] if isinstance(value, list) else value[part]
    return value


_NAMED: Final = re.compile(r"<(\w+)>")
