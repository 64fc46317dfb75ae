"""Host names, while DNS is slow or fails."""

from __future__ import annotations

import pytest

from coterie.net.resolver import NotResolved, prefetch, resolve, resolve_async
from tests.name_server import name_server
from tests.polling import until


async def test_a_lookup_outlives_its_callers() -> None:
    with name_server() as dns:
        for _ in range(3):
            with pytest.raises(NotResolved, match=f"DNS: cannot resolve {dns.name}: no response"):
                await resolve_async(dns.name, 0)
        await until(lambda: dns.lookups)
        assert dns.lookups == 1
        dns.responds.set()
        assert await resolve_async(dns.name) == ["127.0.0.1"]


async def test_the_last_addresses_are_used_until_there_are_new_ones(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with name_server() as dns:
        dns.responds.set()
        prefetch([dns.name, "127.0.0.1"], 60)
        assert (resolve(dns.name), dns.lookups) == (["127.0.0.1"], 1)
        dns.responds.clear()
        assert resolve(dns.name) == ["127.0.0.1"]
        dns.addresses = []
        dns.responds.set()
        await until(lambda: "temporary failure" in caplog.text)
        assert resolve(dns.name) == ["127.0.0.1"]
        dns.addresses = ["127.0.0.2"]
        await until(lambda: resolve(dns.name) == ["127.0.0.2"])


@pytest.mark.parametrize("host", ["a..b", "x" * 64])
def test_an_invalid_name_is_not_resolved(host: str) -> None:
    with pytest.raises(NotResolved, match="DNS: cannot resolve"):
        resolve(host)
