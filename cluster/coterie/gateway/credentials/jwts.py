"""JWTs (RFC 7519) of configured issuers, such as OIDC providers or Kubernetes, as access tokens."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import cryptography  # noqa: F401 - PyJWT needs it for these algorithms
import jwt

from coterie.config.settings import ConfigError
from coterie.host.clock import SKEW_MS_MAX
from coterie.text import read_text

ALGORITHMS: Final = ("RS256", "ES256")


class JwtIssuers:
    """Verifies JWTs.

    Args:
        issuers: the accepted values of the claim `iss`, by a short name.
        audience: the required claim `aud`.
        folder: has the public keys (JWKS) of each issuer in `<name>.json`.

    Attributes:
        revision: changes with the keys.

    Raises:
        ConfigError: a file cannot be used.
    """

    def __init__(self, issuers: Mapping[str, str], audience: str, folder: Path) -> None:
        self._names = {url: name for name, url in issuers.items()}
        self._audience = audience
        self._folder = folder
        # By the name of the issuer: the content of its file, and its keys by their ids.
        self._texts: dict[str, str] = {}
        self._keys: dict[str, dict[str | None, jwt.PyJWK]] = {}
        self.revision = 0
        self.renew()

    def renew(self) -> bool:
        """Read the files again; return whether one has changed.

        Raises:
            ConfigError: a file cannot be used; its old keys stay in use.
        """
        before, problems = self.revision, []
        for name in self._names.values():
            file = self._folder / f"{name}.json"
            try:
                text = read_text(file)
            except OSError:
                text = ""
            except ValueError as error:
                problems.append(f'jwt_keys: "{file}" {error}')
                continue
            if text == self._texts.get(name):
                continue
            if keys := _keys_in(text):
                self._texts[name], self._keys[name] = text, keys
                self.revision += 1
            else:
                wanted = f"a readable JWKS file with keys for {' or '.join(ALGORITHMS)}"
                problems.append(f'jwt_keys: "{file}" cannot be used; expected {wanted}')
        if problems:
            raise ConfigError(problems)
        return self.revision != before

    def read(self, text: str) -> tuple[str, range]:
        """Return the client of a JWT, and the milliseconds since 1970 in which the JWT is valid.

        The client is `<name of the issuer>:<subject>`, so that an issuer cannot act for other clients.
        The caller must check the time, because PyJWT can only use the clock of this machine.

        Raises:
            ValueError: the JWT is not valid at any time.
        """
        try:
            unverified = jwt.decode(text, options={"verify_signature": False})
            name = self._names.get(str(unverified.get("iss")))
            if name is None:
                raise jwt.InvalidIssuerError("Unknown issuer")
            key = self._keys[name].get(jwt.get_unverified_header(text).get("kid"))
            if key is None:
                raise jwt.InvalidKeyError("Unknown key")
            claims = jwt.decode(
                text,
                key,
                ALGORITHMS,
                audience=self._audience,
                options={
                    "require": ["exp", "sub"],
                    "verify_exp": False,
                    "verify_iat": False,
                    "verify_nbf": False,
                },
            )
            issued_ms, begins_ms, ends_ms = (_ms_of(claims, one) for one in ("iat", "nbf", "exp"))
        # PyJWT before 2.15 raises the last two for malformed claims.
        except (jwt.PyJWTError, RecursionError, TypeError) as error:
            # The message may contain parts of the JWT.
            reason = str(error)[:100].encode(errors="replace").decode()
            raise ValueError(
                f"invalid JWT: {reason}; expected one from {' or '.join(self._names)} for the audience "
                f'"{self._audience}", signed with a key in jwt_keys'
            ) from error
        valid_ms = range(max(issued_ms, begins_ms) - SKEW_MS_MAX, ends_ms + SKEW_MS_MAX)
        return f"{name}:{claims['sub']}", valid_ms


def _ms_of(claims: Mapping[str, Any], name: str) -> int:
    """Return a claim that is a time, in milliseconds since 1970; 0 if it is missing."""
    try:
        return int(claims.get(name, 0)) * 1000
    except (OverflowError, TypeError, ValueError):
        raise jwt.DecodeError(f'invalid "{name}" claim') from None


def _keys_in(text: str) -> dict[str | None, jwt.PyJWK]:
    try:
        found = jwt.PyJWKSet.from_json(text).keys
    except (AttributeError, RecursionError, TypeError, ValueError, jwt.PyJWTError):
        return {}
    usable = [key for key in found if key.algorithm_name in ALGORITHMS]
    keys = {key.key_id: key for key in usable}
    if len(usable) == 1:
        # With one key, a JWT may leave out its `kid`: OpenID Connect Core 1.0, section 10.1.
        keys[None] = usable[0]
    return keys
