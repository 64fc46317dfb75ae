"""Decide how long a client waits for its endpoints to name their cluster. This module has no I/O and no clock."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from coterie.client.rpc.addresses import url_of
from coterie.client.rpc.retry import CLUSTER, Send

# A name often has addresses that this machine cannot reach, such as those of IPv6. So after one address has responded,
# the others get only as much time again, and at least this.
OTHER_ADDRESSES_MS: Final = 50


class Comparison:
    """The probes of `Endpoints.probes`, while they are in progress.

    Attributes:
        results: the argument of `Endpoints.compare`.
    """

    def __init__(self, probes: Sequence[Send]) -> None:
        self.results: dict[str, object] = {probe.endpoint: None for probe in probes}
        self._deadlines_ms = {probe.endpoint: probe.sent_ms + probe.timeout_ms for probe in probes}

    def ended(self, probe: Send, result: object, now_ms: int) -> None:
        """Note the `RawResponse` to a probe, or its error."""
        self.results[probe.endpoint] = result
        del self._deadlines_ms[probe.endpoint]
        if isinstance(result, tuple) and result[1].get(CLUSTER):
            until_ms = now_ms + max(OTHER_ADDRESSES_MS, now_ms - probe.sent_ms)
            for endpoint, deadline_ms in self._deadlines_ms.items():
                if url_of(endpoint) == url_of(probe.endpoint):
                    self._deadlines_ms[endpoint] = min(deadline_ms, until_ms)

    def left_ms(self, now_ms: int) -> int:
        """Return how much longer to wait for results; 0 at the end."""
        return max(0, max(self._deadlines_ms.values(), default=now_ms) - now_ms)
