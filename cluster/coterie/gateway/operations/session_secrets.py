"""The secrets of sessions. Only the gateway sees them: commands, the log and the state have ids.

    secret  <id>.<random>
    id      <token>-<nonce>, followed by the mark of the principal
    nonce   a hash of <random>

So any node checks a secret without state. The nonce also keeps ids unique between clusters, and after a
restore. The sessions of fronts have other ids, for which no secret exists.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes

from msgspec.structs import replace

from coterie.api.batch import Batch, BatchDone
from coterie.api.fifos import ticket_id
from coterie.api.schema.base import Command
from coterie.api.sessions import OpenSession
from coterie.gateway.operations.parsing import ParsedRequest, bad_request
from coterie.gateway.replies import Response

_SECRET: Final = re.compile(
    r"(?P<id>[0-9a-f]{1,16}-(?P<nonce>[0-9a-f]{16})(?:-[0-9a-f]{12})?)\.(?P<random>[0-9a-f]{32})"
)
_FIFO_TICKET: Final = re.compile(r"(/fifos/[^/]*/tickets/)([^/]+)")
_ESCAPE: Final = re.compile("%[0-9A-Fa-f]{2}")


def nonce_of(random: str) -> str:
    """Return the nonce for the random part of a secret."""
    return hashlib.blake2b(random.encode(), digest_size=8).hexdigest()


def with_ids(command: Command, request: ParsedRequest) -> Command:
    """Return the command of a request with ids instead of secrets.

    Every write passes here, so a new command with `session` or `sessions` needs the secret by default.

    Raises:
        Problem: one of them is not a secret, or the path has another session.
    """
    secret = getattr(command, "session", None)
    if secret is None:
        if (several := getattr(command, "sessions", None)) is None:
            return command
        ids = (_id_of(one, f"sessions[{at}]") for at, one in enumerate(several))
        return replace(command, sessions=tuple(ids))
    if not command.needs_secret or (not secret and command.opens_session):
        return command
    id = _id_of(secret)
    if request.path.get("id", id) != id:
        raise bad_request("session", f"is the secret of session {id}; use this id in the path")
    return replace(command, session=id)


# A client sends the same secret with each request. Invalid ones, which can be long, raise and are not kept.
@lru_cache(maxsize=16_384)
def _id_of(secret: str, field: str = "session") -> str:
    """Return the id in a secret, or raise a Problem."""
    if (match := _SECRET.fullmatch(secret)) is not None and _is_valid(match):
        return match["id"]
    raise bad_request(
        field,
        "is not the secret of a session; send `session` from the response that opened it. "
        "With its id, you can only read or revoke a session",
    )


def _is_valid(match: re.Match[str]) -> bool:
    return match["nonce"] == nonce_of(match["random"])


def redact(url: str) -> str:
    """Return a part of a URL with ids instead of the secrets of sessions and FIFO tickets."""
    # An unnecessary escape, such as %66 for f, must not hide a secret.
    url = _ESCAPE.sub(lambda match: quote(unquote_to_bytes(match[0]), ""), url)
    url = _FIFO_TICKET.sub(lambda match: match[1] + ticket_id(match[2]), url)
    return _SECRET.sub(lambda match: match["id"] if _is_valid(match) else match[0], url)


def check_url(url: str, field: str) -> None:
    """Refuse a secret in a part of a URL, because proxies log it."""
    if "." in url and any(map(_is_valid, _SECRET.finditer(url))):
        raise bad_request(field, "contains the secret of a session; use its `id` in URLs")


def opens_session(command: Command) -> bool:
    """Return whether the response to a command, or to one in its batch, can have a secret."""
    if type(command) is Batch:
        return any(map(opens_session, command.commands))
    return type(command) is OpenSession or command.opens_session


class NewSecrets:
    """The secrets of the sessions that one request opens."""

    def __init__(self) -> None:
        # By position in the batch.
        self._randoms: dict[int, str] = {}

    def seal(self, command: Command, mark: str, at: int = 0) -> Command:
        """Return the command with the nonces of new secrets.

        Args:
            mark: the mark of the principal to which the sessions belong.
        """
        if type(command) is Batch:
            sealed = (self.seal(one, mark, at) for at, one in enumerate(command.commands))
            return replace(command, commands=tuple(sealed))
        if not opens_session(command):
            return command
        random = self._randoms[at] = secrets.token_hex(16)
        field = "nonce" if type(command) is OpenSession else "session"
        return replace(command, **{field: nonce_of(random) + mark})

    def reveal(self, response: Response) -> Response:
        """Return a successful response with the secrets."""
        if type(response.body) is not BatchDone:
            return replace(response, body=self._with_secret(response.body, 0))
        answers = [
            replace(one, body=self._with_secret(one.body, at))
            if at in self._randoms and one.status < 300
            else one
            for at, one in enumerate(response.body.answers)
        ]
        return replace(response, body=BatchDone(answers))

    def _with_secret(self, body: Any, at: int) -> Any:
        return replace(body, session=f"{body.id}.{self._randoms[at]}")
