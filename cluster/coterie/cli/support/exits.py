"""Exit codes and error messages of commands that send requests to the cluster.

`coterie lock` also returns the exit code of its command, and `coterie status` has its own codes.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import click

from coterie.api.hints import hint_of
from coterie.client.rpc.retry import is_refusal
from coterie.config.strict_tls import remedy_for
from coterie.errors import CoterieError, LockHeld, NoTicketFree, Refused, SemaphoreFull

DONE = 0
REFUSED = 1
USAGE = 2
NOT_FOUND = 3
UNAVAILABLE = 4
UNKNOWN = 5
INTERRUPTED = 130

# Of the commands that run another one, whose own codes are usually small. From sysexits.h and the shell.
NOT_REACHED = 69
HELD_BY_OTHERS = 75
LOST = 76
NOT_ALLOWED = 77
NOT_EXECUTABLE = 126
NO_COMMAND = 127

_CONNECTION_ERRORS = frozenset({"unreachable", "no_leader", "connection_lost"})

EXITS = """
\b
Exit codes of all commands that send requests to the cluster:
    0  success
    1  refused (for example: the lock is held), or a negative result
    2  invalid command or arguments
    3  not found, or ended: no such session, job, FIFO queue …
    4  unavailable; nothing happened: no leader, overloaded, unreachable
    5  unknown outcome: response lost; repeat it with the same --key
  130  interrupted
"""


def code_of(error: CoterieError, *, is_read: bool = False) -> int:
    """Return the exit code for an error. A read without a response had no effect."""
    if isinstance(error, Refused):
        if error.status in {404, 410}:
            return NOT_FOUND
        if error.status in {400, 405, 415}:
            return USAGE
        return UNAVAILABLE if error.status == 429 else REFUSED
    return UNAVAILABLE if error.definite or is_read else UNKNOWN


def not_acquired(error: CoterieError, count: int = 1) -> tuple[int, str]:
    """Return the exit code and the message for a request that failed before the start of a command.

    Args:
        count: the number of tickets that were requested.
    """
    if _is_held_by_others(error, count):
        return HELD_BY_OTHERS, message_of(error)
    if is_refusal(error):
        return NOT_ALLOWED, message_of(error)
    return NOT_REACHED, f"cannot reach the cluster: {message_of(error)}"


def _is_held_by_others(error: CoterieError, count: int) -> bool:
    """Return whether an acquire would succeed without the other clients. Timers treat this as a success."""
    match error:
        case SemaphoreFull():
            return error.units <= error.limit
        case NoTicketFree():
            usable = error.tickets if error.matching is None else error.matching
            return count <= usable and (error.ticket is None or error.holder is not None)
    return isinstance(error, LockHeld)


def message_of(error: CoterieError) -> str:
    """Return the error and its hint in one line. `str(error)` would name calls of the SDK."""
    return f"{error.detail}; {hint}" if (hint := hint_for(error)) else error.detail


def not_started(program: str, error: OSError) -> tuple[int, str]:
    """Return the exit code and the message for a command that could not be started."""
    if isinstance(error, FileNotFoundError):
        return NO_COMMAND, f"{program}: command not found"
    return NOT_EXECUTABLE, f"{program}: cannot run the command: {error.strerror}"


def hint_for(error: CoterieError) -> str | None:
    """Return what to do about an error on the command line, or None."""
    if not isinstance(error, Refused):
        return address_hint(error) or error.hint or None
    command = hint_of("cli", error.code, error.reason)
    return f"for example: {command}" if command else address_hint(error)


def address_hint(error: CoterieError) -> str | None:
    """Return how to fix a wrong address or wrong TLS settings; None for other errors."""
    detail = error.detail
    if "certificate is not valid for" in detail:
        return "use the host name in the certificate"
    if "certificate has expired" in detail:
        return "renew the certificate of the node, and replace the files; running nodes load them within seconds"
    if "CERTIFICATE_VERIFY_FAILED" in detail:
        return (
            remedy_for(detail)
            or "add the authority that signed the certificate with --ca FILE or COTERIE_CA"
        )
    if error.code == "certificate_missing":
        return "add a certificate with --cert FILE or COTERIE_CERT"
    # Names used by OpenSSL before 3.2, and since.
    if "WRONG_VERSION_NUMBER" in detail or "RECORD_LAYER_FAILURE" in detail:
        return "the server does not use TLS: use http://, without --ca"
    if (
        error.code.startswith("http_4")
        or "Bad status line" in detail
        or detail.endswith("Server disconnected")
    ):
        return "check that this is the HTTP address of a node (its setting http), and try https://"
    return None


def describe(
    error: CoterieError, output: str | None, *, command: str, key: str | None = None
) -> str:
    """Return the message for standard error: text, or one line of JSON for programs.

    Args:
        output: the format given by `-o`.
        command: the command as the user called it.
        key: Idempotency-Key of the request, with which it can be repeated.
    """
    if output in {"json", "yaml"}:
        problem: dict[str, object] = {
            "code": error.code,
            "definite": error.definite,
            "retryable": error.retryable,
            "detail": error.detail,
        }
        if isinstance(error, Refused):
            problem["status"] = error.status
            problem.update(error.reason)
        if key is not None and not error.definite:
            problem["key"] = key
        return json.dumps(problem, ensure_ascii=False)
    text = f"{click.style('refused', fg='yellow')}: " if isinstance(error, Refused) else ""
    text = f"{command}: {text}{error.detail}"
    if (hint := hint_for(error)) is not None:
        text += f"\n{hint[0].upper()}{hint[1:]}"
    elif error.code in _CONNECTION_ERRORS:
        text += "\nTo see which nodes respond, run: coterie status"
    if key is not None and not error.definite:
        text += f"\nThe request may have taken effect. To repeat it safely within 10 minutes, add: --key {key}"
    return text


@contextmanager
def on_error(command: str, output: str | None = None, *, is_read: bool = False) -> Iterator[None]:
    """If a request in the block fails, print the error and exit with its code."""
    try:
        yield
    except CoterieError as error:
        click.echo(describe(error, output, command=command), err=True)
        sys.exit(code_of(error, is_read=is_read))
