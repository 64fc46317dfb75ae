"""Send the example requests of the documentation to a gateway."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any, NamedTuple

import yarl

from tests.gateway.conftest import Api, ApiResponse
from tests.gateway.example_requests import EXAMPLES
from tests.gateway.examples import ExampleRequest


class ExampleResult(NamedTuple):
    """An example with all values, the same example as declared, and the response."""

    request: ExampleRequest
    original: ExampleRequest
    got: ApiResponse


async def run_examples(
    api: Api, examples: Iterable[ExampleRequest] = EXAMPLES
) -> AsyncIterator[ExampleResult]:
    """Send all examples in order, and check the status of each response."""
    kept: dict[str, Any] = {}
    for original in examples:
        request = original.filled(kept)
        target = request.target.replace(" ", "%20")
        if request.streams:
            got = await read_stream_start(api, target)
        else:
            got = await api.call(
                request.method, target, request.body, headers=dict(request.headers)
            )
        assert got.status == request.status, f"{request.call}: {got.status} {got.body}"
        kept |= request.kept(got.body)
        yield ExampleResult(request, original, got)


async def read_stream_start(api: Api, target: str) -> ApiResponse:
    """Read the first two events of a stream, and disconnect."""
    url = yarl.URL(f"http://{api.host}:{api.port}{target}", encoded=True)
    async with api.session.get(url) as response:
        raw = b""
        while raw.count(b"\n\n") < 2:
            raw += await response.content.readline()
        return ApiResponse(response.status, response.headers, raw, raw.decode())
