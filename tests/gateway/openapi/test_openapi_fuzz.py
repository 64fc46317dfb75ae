"""A short run of openapi_fuzz.py."""

from __future__ import annotations

import re
from pathlib import Path

from tests.gateway.openapi_fuzz import fuzz

EXAMPLES = 1


async def test_the_server_matches_its_document(tmp_path: Path) -> None:
    """`make fuzz` sends more requests, and CBOR; test_fuzz.py has random CBOR bodies."""
    code, output = await fuzz(tmp_path, examples=EXAMPLES, seed=None, nodes=1, cbor=False)
    print(output)
    assert code == 0, (
        f"to reproduce, run python -m tests.gateway.openapi_fuzz --examples {EXAMPLES} --nodes 1"
    )
    # All routes were tested, except for streams.
    tested = re.search(r"Selected: (\d+)/(\d+)\s+Tested: (\d+)", output)
    assert tested is not None
    assert tested[1] == tested[3]
