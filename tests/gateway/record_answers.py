"""Record the responses to the example requests: `python -m tests.gateway.record_answers`.

The clock stands still and random values are predictable, so the file changes only with the code.
"""

from __future__ import annotations

import asyncio
import itertools
import re
import secrets
from pathlib import Path
from unittest.mock import patch

import aiohttp
import msgspec

from coterie.gateway.openapi import document
from coterie.gateway.operations.router import Router
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api
from tests.gateway.example_runner import run_examples

FILE = Path(document.__file__).with_name("answers.json")


async def record() -> bytes:
    """Return the content of the file."""
    numbers = itertools.count(0x3A9D1F4C)

    def token_hex(count: int) -> str:
        return f"{next(numbers) * 0x9E3779B97F4A7C15:0x}"[-2 * count :].zfill(2 * count)

    # The default number of connections would be reduced to this machine's limit of open files.
    settings = GatewaySettings(linger_ms=20, connections_max=100)
    gateway = Gateway(LocalNode(), settings)
    await gateway.start("127.0.0.1", 0)
    router = Router((route.method, route.path, route) for route in gateway._all_routes())
    answers: dict[str, list[document.Example]] = {}
    try:
        async with aiohttp.ClientSession() as session:
            api = Api(gateway, None, session)
            with (
                patch.object(secrets, "token_hex", token_hex),
                patch.object(secrets, "token_bytes", bytes),
            ):
                async for request, _, got in run_examples(api):
                    # Examples show only JSON and events.
                    is_shown = re.search("json|event", got.headers.get("Content-Type", ""))
                    is_document = request.target == "/openapi.json"
                    body = got.body if is_shown and not is_document else None
                    if (route := request.route(router)) is not None:
                        known = answers.setdefault(route.operation, [])
                        assert request.title not in [one.title for one in known], request
                        known.append(
                            document.Example(
                                request.title, request.target, got.status, request.body, body
                            )
                        )
    finally:
        await gateway.stop(grace_s=0.1)
    return msgspec.json.format(msgspec.json.encode(answers), indent=1) + b"\n"


if __name__ == "__main__":
    FILE.write_bytes(b"{}")  # The old examples may not fit the routes.
    FILE.write_bytes(asyncio.run(record()))
