"""Errors of the cluster.

Every error states whether the operation certainly did not happen.

    CoterieError
    ├── Definite                it did not happen; it is safe to repeat it
    │   ├── NoLeader            there is no leader, or it is unreachable
    │   ├── Overloaded          a queue is full; try again after a pause
    │   │   ├── ShareExceeded   this principal has its share of something; others are not affected
    │   │   └── RateLimited     this principal sends more requests than its roles allow
    │   ├── MemoryFull          the memory of the cluster is full; delete something
    │   │   └── MemoryShareExceeded  this principal has reached its own limit; others are not affected
    │   ├── DiskFull            the disk of a node is nearly full; delete something
    │   ├── ShuttingDown        the node is shutting down
    │   ├── WrongCluster        the endpoints belong to different clusters, or to a restored one
    │   └── Refused             the cluster refused it; `code` explains why
    └── Indefinite              it may have happened; repeat it with the same Idempotency-Key
        ├── Timeout             no response arrived in time
        ├── ConnectionLost      the connection was closed before the response
        ├── StillWaiting        a hold is still in its queue; only `call` and `send` raise this
        └── LockLost            another client may hold the lock; earlier work may have been done

In case of doubt, an error is indefinite.
"""

from __future__ import annotations

from typing import Any, ClassVar


class CoterieError(Exception):
    """Base of all errors of Coterie.

    Attributes:
        code: stable word in snake_case; the `code` of the HTTP problem document.
        definite: the operation certainly did not happen.
        retryable: the same request may succeed later.
        hint: what to do about it; often empty. The message consists of `detail` and `hint`.
    """

    code = "error"
    hint = ""
    definite = False
    retryable = True

    def __init__(self, detail: str, *, code: str | None = None, definite: bool | None = None):
        super().__init__(detail)
        self.detail = detail
        if code is not None:
            self.code = code
        if definite is not None:
            self.definite = definite

    def __str__(self) -> str:
        return f"{self.detail}; {self.hint}" if self.hint else self.detail

    def __reduce__(self) -> tuple[Any, ...]:
        """Support copying and pickling, as needed by process pools.

        By default, the class would be called with only the detail, which is not sufficient for most
        classes.
        """
        return _again, (type(self), self.args), self.__dict__


def _again(kind: type[CoterieError], args: tuple[object, ...]) -> CoterieError:
    """Return an error whose attributes must still be set."""
    return kind.__new__(kind, *args)


class Definite(CoterieError):
    """The operation did not happen."""

    definite = True


class NoLeader(Definite):
    """The cluster has no leader, or it is unreachable.

    If a copy of the request may still take effect, a node reports the error as indefinite, and the client
    raises `Indefinite`.
    """

    code = "no_leader"


class Overloaded(Definite):
    """The node has too many requests in progress."""

    code = "overloaded"


class ShareExceeded(Overloaded):
    """This principal uses as much of something as remains for all others."""

    code = "share_exceeded"


class RateLimited(Overloaded):
    """This principal sends more requests than its roles allow."""

    code = "rate_limited"


class MemoryFull(Definite):
    """The memory of the cluster is full, so it accepts no new data."""

    code = "memory_full"


class MemoryShareExceeded(MemoryFull):
    """This principal has reached the `memory_limit` of a role, or its share of the memory for sessions and locks."""

    code = "memory_share_exceeded"


class DiskFull(Definite):
    """The disk of a node is nearly full, so the cluster accepts no new data."""

    code = "disk_full"


class ShuttingDown(Definite):
    """The node is shutting down and accepts no new requests."""

    code = "shutting_down"


class Refused(Definite):
    """The cluster refused the request. `code` and `reason` explain why; `status` is the HTTP status."""

    code = "refused"
    retryable = False

    def __init__(self, detail: str, *, code: str, status: int, reason: dict[str, object]):
        super().__init__(detail, code=code)
        self.status = status
        self.reason = reason


class KnownRefusal(Refused):
    """A refusal with its own class; the members of `reason` are its attributes.

    They are None if an older node did not send them.
    """

    member_names: ClassVar[tuple[str, ...]] = ()

    def __init__(
        self,
        detail: str,
        *,
        status: int = 409,
        reason: dict[str, object] | None = None,
        code: str | None = None,
    ):
        reason = {} if reason is None else reason
        super().__init__(detail, code=code or type(self).code, status=status, reason=reason)
        for name in self.member_names:
            setattr(self, name, reason.get(name))


class NotSupported(Definite):
    """A node of the cluster has an older version that does not support this."""

    code = "not_supported"
    retryable = False


class NotReady(Definite):
    """The node is not ready."""

    code = "not_ready"


class WrongCluster(Definite):
    """The endpoints belong to different clusters, or the cluster was replaced, as by a restore."""

    code = "wrong_cluster"


class Indefinite(CoterieError):
    """The operation may have happened."""


class Timeout(Indefinite):
    """No response arrived in time."""

    code = "timeout"


class ConnectionLost(Indefinite):
    """The connection was closed before the response arrived."""

    code = "connection_lost"


class Internal(Indefinite):
    """An internal error of the node."""

    code = "internal"


class StillWaiting(Indefinite):
    """A poll has ended, and its hold can still be granted. Repeat the acquire, or release the hold.

    Attributes:
        hold: its number.
        position: its position in the queue, from 1.
        ends_in_ms: the rest of its wait.
    """

    code = "still_waiting"

    def __init__(self, detail: str, problem: dict[str, Any]):
        super().__init__(detail)
        self.hold: int = problem.get("hold", 0)
        self.position: int = problem.get("position", 0)
        self.ends_in_ms: int = problem.get("ends_in_ms", 0)


class LockLost(Indefinite):
    """A lock, session or other grant is lost, or about to expire.

    Attributes:
        kind: session, lock, semaphore, ticket, turn, job or task.
        name: name of the object.
        token: fencing token of the grant; None if it was not granted yet.
    """

    code = "lock_lost"
    retryable = False

    def __init__(self, detail: str, *, kind: str, name: str, token: int | None = None):
        super().__init__(detail)
        self.kind = kind
        self.name = name
        self.token = token


class PutIncomplete(Indefinite):
    """`Tube.put_many` has not put all jobs.

    Attributes:
        results: for each body, in order, its `JobPut` or its error. If the error is `definite`, the job was
            not put; otherwise, it may have been.
    """

    code = "put_incomplete"
    retryable = False

    def __init__(self, results: list[Any]):
        failed = [at for at, each in enumerate(results) if isinstance(each, CoterieError)]
        first, error = failed[0], results[failed[0]]
        # The jobs of a request that has failed as a whole share its error.
        count = sum(each is error for each in results)
        subject = (
            f"the request for bodies[{first}:{first + count}]" if count > 1 else f"bodies[{first}]"
        )
        super().__init__(f"{len(failed)} of {len(results)} jobs failed; first, {subject}: {error}")
        self.results = results


class TokenStale(Definite):
    """The token is older than the newest known one, so the lock is no longer held. Nothing was
    written.

    Attributes:
        newest: the newest known token; None if it is unknown.
    """

    code = "stale_token"
    retryable = False

    def __init__(self, resource: str, token: int, newest: int | None):
        than = "there is a newer one" if newest is None else f"the newest one is {newest}"
        super().__init__(f'"{resource}": token {token} is stale, {than}; acquire the lock again')
        self.resource = resource
        self.token = token
        self.newest = newest


class ClientClosed(RuntimeError):
    """The client was closed, before or during the call. A request that was already sent may have taken effect."""

    def __init__(self) -> None:
        super().__init__("the client is closed")


class NotReentrant(RuntimeError):
    """A task or thread would wait for a lock that it holds."""


class TooManyFailures(Exception):
    """The handler was not called, because too many attempts have failed."""
