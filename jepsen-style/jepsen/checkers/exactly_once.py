"""K9: a request takes effect once, and repeated requests get the first response.

Applies to every `f`. Operations whose invoke has the same `request_id` are attempts of one request;
a `request_id` is never used for another `f`, `key` or body.

- all responses of executed requests are equal in every member (except `attempts`, `index` and
  remaining times). Renewals are executed again, so they are not compared;
- a repeat may get `grant_ended`, and no later attempt gets the grant again;
- the state machine may refuse an attempt before such a response, but not after it, because
  the repeated request is tried again. Error codes of a node (`no_leader`, `overloaded`,
  `unreachable`, …) are ignored;
- `idempotency_key_reused` never occurs.

Other checkers detect a request that took effect twice: two jobs for one put (K7), two places (K4).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from jepsen.checkers.reading import Call, Violations, attempts, counted
from jepsen.history import Line
from jepsen.verdicts import Verdict, undecided

PASSING = frozenset({"index", "attempts", "ttr_ms", "expires_in_ms", "ends_within_ms"})
"""Members of a response that describe the attempt, or a remaining time."""

RENEWALS = frozenset({"session.keepalive", "job.touch", "task.work"})


class ExactlyOnce:
    """K9: every attempt of a request gets the same response."""

    name = "K9 exactly once"

    def check(self, lines: Sequence[Line]) -> Verdict:
        complaints = Violations(self.name)
        requests: dict[str, list[Call]] = {}
        for call in attempts(lines):
            if call.value.get("request_id") and call.f not in RENEWALS:
                requests.setdefault(str(call.value["request_id"]), []).append(call)
        repeated = {id: some for id, some in requests.items() if len(some) > 1}
        compared = 0
        for id, some in repeated.items():
            answered = [call for call in some if call.is_ok or call.code]
            compared += max(0, len(answered) - 1)
            for call in answered:
                if call.code == "idempotency_key_reused":
                    complaints.add(
                        f"request {id} was refused as a different request", some[0], call
                    )
            responses = [call for call in answered if call.code != "idempotency_key_reused"]
            done = [call for call in responses if not call.changed_nothing]
            if not done:
                continue
            first = min(done, key=lambda call: call.end_ns)
            ended = [call for call in responses if call.code == "grant_ended"]
            for call in ended:
                responses.remove(call)
                if later := [one for one in done if one.start_ns > call.end_ns]:
                    complaints.add(f"request {id} got a grant that had ended", call, later[0])
            for other in responses:
                is_earlier = other.changed_nothing and other.start_ns < first.end_ns
                if not is_earlier and _answer(other) != _answer(first):
                    complaints.add(f"request {id} had two different responses", first, other)
        if not compared and len(requests) > 0:
            return undecided(
                self.name, f"none of {counted(len(requests), 'request')} had two responses"
            )
        return complaints.verdict(
            f"{counted(len(repeated), 'request')} of {len(requests)} repeated, {compared} responses "
            "compared with the first"
        )


def _answer(call: Call) -> object:
    if call.code:
        return call.code
    return _lasting(call.answer)


def _lasting(value: object) -> object:
    if isinstance(value, Mapping):
        return {name: _lasting(one) for name, one in value.items() if name not in PASSING}
    return [_lasting(one) for one in value] if isinstance(value, list) else value
