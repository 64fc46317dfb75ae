"""Use msgspec in several threads.

msgspec builds the description of a class at its first use, and lets other threads see it before it is
complete. The process then crashes (version 0.22).
"""

from __future__ import annotations

import os
import sys
import threading
from typing import Any, TypeVar

import msgspec

T = TypeVar("T")

_prepared: set[object] = set()
_lock = threading.RLock()
# A child process must not inherit a description that is half built.
if sys.platform != "win32":
    os.register_at_fork(
        before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release
    )


def prepare(*kinds: Any) -> None:
    """Build the descriptions of these types and of all types inside, or wait for the thread that does."""
    with _lock:
        for kind in kinds:
            if kind not in _prepared:
                msgspec.msgpack.Decoder(kind)
                _prepared.add(kind)


def convert(value: object, kind: type[T], *, from_attributes: bool = False) -> T:
    """As `msgspec.convert`, for any thread."""
    if kind not in _prepared:
        prepare(kind)
    return msgspec.convert(value, kind, from_attributes=from_attributes)
