"""Failed attempts to do a job or a task."""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from coterie.api import limits
from coterie.api.schema.fields import Ms
from coterie.api.schema.operations import Body

TIME_TO_RUN_EXCEEDED: Final = "time_to_run_exceeded"
SESSION_EXPIRED: Final = "session_expired"


class Failure(NamedTuple):
    """The error of a failed attempt.

    Attributes:
        type: class of the error, such as `ValueError`.
        worker: default: the name or id of the worker's session.
    """

    type: Annotated[str, Meta(min_length=1, max_length=limits.ERROR_TYPE_LENGTH_MAX)]
    message: Annotated[str, Meta(max_length=limits.ERROR_MESSAGE_LENGTH_MAX)] = ""
    worker: Annotated[str, Meta(max_length=limits.NAME_BYTES_MAX)] | None = None


class AttemptError(Body, frozen=True):
    """Why the attempt failed. Long texts are truncated."""

    type: Annotated[str, Meta(min_length=1, description="class of the error", examples=["IOError"])]
    message: str = ""
    worker: Annotated[str, Meta(description="default: the name or id of the session")] | None = None

    def failure(self) -> Failure:
        """Return the error as commands contain it, truncated to its limits."""
        return Failure(
            self.type[: limits.ERROR_TYPE_LENGTH_MAX],
            self.message[: limits.ERROR_MESSAGE_LENGTH_MAX],
            None if self.worker is None else self.worker[: limits.NAME_BYTES_MAX],
        )


class LastError(NamedTuple):
    """The last failed attempt.

    `type`: class of the error, or `time_to_run_exceeded` or `session_expired`; `released` or `buried`
    by a client of beanstalkd's protocol. `worker`: null for a worker without a name or a session.
    `at_ms`: when, in milliseconds since 1970.
    """

    type: str
    message: str
    worker: str | None
    at_ms: Ms
