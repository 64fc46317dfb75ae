"""The masking of credentials in errors. The conformance suite has the cases that all clients share."""

from __future__ import annotations

import gc
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rpc.payloads import failure_of, traceback_of

ACCESS_TOKEN = f"ct_ann_{'5e' * 16}"
UNUSUAL = "an-unusual-token"


def stored(message: str) -> tuple[str, str]:
    """Return the message and the traceback that a worker stores for an error."""
    with pytest.raises(ValueError) as raised:
        raise ValueError(message)
    return (failure_of(raised.value) or {})["message"], traceback_of(raised.value) or ""


@pytest.mark.parametrize("is_file", [False, True])
def test_the_token_of_a_client_is_masked_while_it_exists(tmp_path: Path, is_file: bool) -> None:
    (tmp_path / "token").write_text(f"{UNUSUAL}\n")
    client = AsyncClient(token=tmp_path / "token" if is_file else UNUSUAL)
    message, traceback = stored(f"Bearer {UNUSUAL}")
    assert (message, traceback.endswith("ValueError: Bearer ***\n")) == ("Bearer ***", True)
    # A server may create a client for each request, with the token of its user.
    del client
    gc.collect()
    assert stored(UNUSUAL)[0] == UNUSUAL


@pytest.mark.parametrize("secret", [ACCESS_TOKEN, f"redis://:{'5e' * 16}@cache"])
def test_a_credential_is_masked_before_the_text_is_cut(secret: str) -> None:
    for text in stored(f"{'x' * 969} {secret}"):
        assert "5e" not in text


@pytest.mark.parametrize(
    "text",
    [
        "https://example.com:8080/@ann",
        "ssh://git@example.com:22",
        '["redis://cache:6379","ann@example.com"]',
        "redis://cache:6379 of ann@example.com",
        "eyJust.one",
        "login(password=password)",
    ],
)
def test_other_text_stays(text: str) -> None:
    assert stored(text)[0] == text


@pytest.mark.long
@pytest.mark.parametrize("part", ["eyJ", "eyJa.", "ct_", "-ct_", "://", "://a:", ":", "?password"])
def test_a_long_text_needs_linear_time(part: str) -> None:
    """With quadratic time, this would take hours."""
    assert stored(f"://{part * 500_000}")[0].startswith(":")
