"""K2 as the clients see it: no more clients use a thing at the same time than it allows.

This checker does not derive from the responses what a client may assume. The clients record what they did.

| f | key | invoke |
|---|---|---|
| `grant.use`, when the client has stopped | the thing | `token`, `session` (if any), `limit` (of users), `began_ns`, `renewed_ns` (when the last successful renewal was sent), `ttl_ms` |
| `lock.revoke`, `semaphore.revoke`, `claim.revoke` | its name | `token`, `force` |
| `session.revoke` | the session | `force` |

A use ends with its line, or with its TTL. If an operator has used `force`, it counts only from one TTL
after the operator's response: the holder's next renewal must have failed by then.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen.checkers.reading import MS, Call, Rates, Violations, calls, counted
from jepsen.history import Line
from jepsen.verdicts import Verdict


class OneHolder:
    """K2: a lock, a ticket or a job has one user at a time, and a semaphore at most its limit."""

    name = "K2 one holder, as the clients see it"

    def check(self, lines: Sequence[Line]) -> Verdict:
        made, rates = calls(lines), Rates.of(lines)
        revoked = [call for call in made if call.f.endswith(".revoke") and call.may_have_happened]
        forced_ns: dict[object, int] = {}
        for call in revoked:
            if call.value.get("force"):
                target = call.value.get("token", call.key)
                forced_ns[target] = min(call.end_ns, forced_ns.get(target, call.end_ns))
        uses: list[tuple[int, int, Call]] = []
        for use in (call for call in made if call.f == "grant.use"):
            value = use.value
            began_ns = value["began_ns"]
            ended_ns = min(use.start_ns, value["renewed_ns"] + rates.surely_ns(value["ttl_ms"]))
            targets = forced_ns.keys() & {value["token"], value.get("session")}
            if targets:
                known_ns = min(forced_ns[target] for target in targets) + value["ttl_ms"] * MS
                began_ns = max(began_ns, known_ns)
            if began_ns < ended_ns:
                uses.append((began_ns, ended_ns, use))
        complaints = Violations(self.name)
        active: list[tuple[int, Call]] = []
        for began_ns, ended_ns, use in sorted(uses, key=lambda one: one[0]):
            active = [(end_ns, other) for end_ns, other in active if end_ns > began_ns]
            active.append((ended_ns, use))
            users = [other for _, other in active if other.key == use.key]
            if len(users) > use.value["limit"]:
                tokens = ", ".join(str(user.value["token"]) for user in users)
                complaints.add(
                    f"{use.key} had {len(users)} users at {began_ns / 1e9:.3f} s, with the tokens {tokens}",
                    *users,
                )
        summary = f"{counted(len(uses), 'use')}, {counted(len(revoked), 'revocation')}"
        return complaints.verdict(summary, str(rates), seen=len(uses))
