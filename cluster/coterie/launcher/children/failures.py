"""The error of an attempt on its way between the processes of one worker."""

from __future__ import annotations

import pickle
from contextlib import suppress
from typing import NamedTuple

from coterie.client.rpc.payloads import FunctionFailed, failed_command, failure_of, traceback_of

# In a message, this is a third larger.
PICKLE_BYTES_MAX = 1 << 18


class Failure(NamedTuple):
    """The error of a function: as the cluster stores it, and as a pickle, if there is one."""

    type: str
    message: str
    traceback: str | None = None
    pickled: bytes = b""

    @classmethod
    def of(cls, error: BaseException, *, with_copy: bool = True) -> Failure:
        """Describe an exception."""
        if isinstance(error, ChildFailed):
            return error.failure
        stored, pickled = failure_of(error), b""
        assert stored is not None
        # For example, its class is local, or it has an open file.
        with suppress(Exception):
            pickled = pickle.dumps((error, error.args)) if with_copy else b""
        fitting = pickled if len(pickled) <= PICKLE_BYTES_MAX else b""
        return cls(stored["type"], stored["message"], traceback_of(error), fitting)

    def exception(self) -> BaseException:
        """Return a copy of the exception, or else a `RuntimeError`. Its note has the original traceback."""
        error: BaseException
        try:
            error, args = pickle.loads(self.pickled)  # noqa: S301 - from a process of this worker
            # Pickle passes the finished message to the constructor, which may format it again.
            error.args = args
        except Exception:  # noqa: BLE001 - the constructor of its class may raise anything
            error = RuntimeError(f"{self.type}: {self.message}")
        if self.traceback:
            error.add_note(f"The attempt has ended here:\n{self.traceback.rstrip()}")
        return error


class ChildFailed(FunctionFailed):
    """The error of a child, in its parent."""

    def __init__(self, failure: Failure, *, is_logged: bool = False):
        super().__init__(failure.type, failure.message, failure.traceback, is_logged=is_logged)
        self.failure = failure


def is_logged(error: BaseException) -> bool:
    """Return whether a child has logged an error, or the cause of a time limit's error."""
    return isinstance(cause := failed_command(error), FunctionFailed) and cause.is_logged
