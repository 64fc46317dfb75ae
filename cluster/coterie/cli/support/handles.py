"""Handles: all that a later command needs to use or release a hold, in one word."""

from __future__ import annotations

import base64
import os
from typing import Any, Literal, NamedTuple

import click
import msgspec

from coterie.api.sessions import id_of
from coterie.client.rpc import operations
from coterie.client.rpc.requests import ApiRequest, Operation

VARIABLE = "COTERIE_HOLD"
_PREFIX = "hold_"

HoldKind = Literal["lock", "locks", "semaphore", "ticket"]


class _Primitive(NamedTuple):
    acquire: Operation[Any]
    release: Operation[Any]
    command: str


_PRIMITIVES: dict[HoldKind, _Primitive] = {
    "lock": _Primitive(operations.acquire_lock, operations.release_lock, "locks acquire"),
    "locks": _Primitive(operations.acquire_locks, operations.release_locks, "locks acquire"),
    "semaphore": _Primitive(
        operations.acquire_semaphore, operations.release_semaphore, "semaphores acquire"
    ),
    "ticket": _Primitive(operations.claim_ticket, operations.release_ticket, "resources claim"),
}


class Handle(msgspec.Struct, array_like=True):
    """A hold in a session of its own. It is a secret.

    Attributes:
        wanted: the other fields of its acquire.
        ttl_ms: each use renews the session for this long.
        session, number: empty and 0 before the acquire.
    """

    kind: HoldKind
    name: str
    wanted: dict[str, Any]
    ttl_ms: int
    session: str = ""
    number: int = 0

    def __repr__(self) -> str:
        return f"<Handle of {self.kind} {self.name!r}>"

    def text(self) -> str:
        """Return the handle for the user. It needs no quotes in a shell or in YAML."""
        return _PREFIX + base64.urlsafe_b64encode(msgspec.msgpack.encode(self)).decode().rstrip("=")

    def has_lock(self, name: str, mode: str | None) -> bool:
        """Return whether it is for this lock, in this mode or a stronger one. None is exclusive."""
        own = [{**self.wanted, "name": self.name}] if self.kind == "lock" else []
        return any(
            lock["name"] == name and (mode == "shared" or lock.get("mode") != "shared")
            for lock in self.wanted.get("locks", own)
        )

    def acquire_request(self, wait_ms: int) -> ApiRequest[Any]:
        """Return the request that creates the hold, or returns its state."""
        return self._request(_PRIMITIVES[self.kind].acquire, wait_ms=wait_ms, **self.wanted)

    def release_request(self, after_ms: int | None = None) -> ApiRequest[Any]:
        """Return the request that ends the hold."""
        return self._request(_PRIMITIVES[self.kind].release, after_ms=after_ms)

    def close_request(self) -> ApiRequest[Any]:
        """Return the request that ends its session."""
        return operations.close_session(id_of(self.session), session=self.session).without_key()

    def _request(self, operation: Operation[Any], **fields: Any) -> ApiRequest[Any]:
        names = () if self.kind == "locks" else (self.name,)
        return operation(*names, session=self.session, hold=self.number, **fields)


def parse_handle(text: str, kind: HoldKind) -> Handle:
    """Return the handle of a hold of this primitive; raise a usage error that does not repeat the text."""
    command = _PRIMITIVES[kind].command
    handle = _decode(text)
    if handle is None or _PRIMITIVES[handle.kind].command != command:
        raise click.BadParameter(
            f'invalid handle; expected the output of "coterie {command} NAME --ttl 10m -o name"',
            param_hint=f"--hold or {VARIABLE}",
        )
    return handle


def inherited_handle() -> Handle | None:
    """Return the handle in the environment, if there is a valid one."""
    return _decode(os.environ.get(VARIABLE, ""))


def refuse_handles(*names: object) -> None:
    """Raise a usage error if a name is a handle. It would guard nothing, and publish the secret."""
    if any(isinstance(name, str) and _decode(name) is not None for name in names):
        raise click.UsageError(
            "the name is a handle; to use or release its hold, pass it with --hold"
        )


def _decode(text: str) -> Handle | None:
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(_PREFIX) + "==")
        handle = msgspec.msgpack.decode(data, type=Handle)
    except (ValueError, msgspec.MsgspecError):
        return None
    return handle if handle.number else None
