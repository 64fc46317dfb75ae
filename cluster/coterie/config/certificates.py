"""Load, check and renew the certificates of a node.

A renewed certificate takes effect without a restart: new connections use it, and existing
connections continue. A cluster whose certificates have expired recovers when its nodes have new
files.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, ClassVar, Final

from coterie.api.conditions import CONDITIONS
from coterie.config.settings import Config, ConfigError
from coterie.config.strict_tls import remedy_for
from coterie.config.values import reason_of
from coterie.text import read_bytes

EXPIRES_SOON_S: Final = -CONDITIONS["certificate_expires"].threshold // 1_000
_EXPIRED: Final = 10
"""X509_V_ERR_CERT_HAS_EXPIRED of OpenSSL."""


class _Renewable(ssl.SSLContext):
    """Makes each connection with the latest context.

    A context that is in use cannot be renewed: it would forget no authority, and an error between certificate and
    key would leave it unusable.
    """

    _latest: ssl.SSLContext

    def use(self, context: ssl.SSLContext) -> None:
        """Replace the context."""
        self._latest, self.verify_mode = context, context.verify_mode

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """Begin a connection. The event loop uses no other method."""
        return self._latest.wrap_bio(*arguments, **options)


class Certificates:
    """Mutual TLS between nodes.

    Args:
        config: settings with `tls_cert`, `tls_key` and `tls_ca`.

    Attributes:
        server, client: contexts for connections that are accepted and opened.
        expires_s: when the node's certificate or its authority expires, whichever is first, in
            seconds since 1970; 0 if one has expired.
        expiring: the setting with that file, or both settings.

    Raises:
        ConfigError: a file cannot be read, has the wrong content, or contains a certificate that
            peers would reject for a reason other than its age.
    """

    settings: ClassVar = ("tls_cert", "tls_key", "tls_ca")
    authority: ClassVar = "tls_ca"
    expected: ClassVar = 'a certificate from tls_ca for the DNS name "{}"'

    def __init__(self, config: Config):
        self._node = config.node
        self._cert, self._key, self._ca = (getattr(config, key) for key in self.settings)
        self.server = _Renewable(ssl.PROTOCOL_TLS_SERVER)
        self.client = _Renewable(ssl.PROTOCOL_TLS_CLIENT)
        self._loaded: list[bytes] = []
        self.renew()

    def renew(self) -> bool:
        """Load the files unless their contents are in use. Any thread may call it.

        Returns:
            whether the files had changed.

        Raises:
            ConfigError: the files cannot be used; the old certificate stays in use.
        """
        contents = []
        for setting, path in zip(self.settings, (self._cert, self._key, self._ca), strict=True):
            with _reading(f'{setting}: "{path}"', "a file"):
                contents.append(b"" if path is None else read_bytes(path))
        if contents == self._loaded:
            return False
        server, client = self._contexts()
        self.expires_s, self.expiring = self._check(server, client)
        self.server.use(server)
        self.client.use(client)
        self._loaded = contents
        return True

    def _contexts(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        with _reading(f'tls_ca: "{self._ca}"', "certificates of the authority (PEM in UTF-8)"):
            server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=self._ca)
            client = ssl.create_default_context(ssl.Purpose.SERVER_AUTH, cafile=self._ca)
        server.verify_mode = ssl.CERT_REQUIRED
        self._load_key(server)
        self._load_key(client)
        return server, client

    def _load_key(self, context: ssl.SSLContext) -> None:
        cert, key, _ = self.settings
        named = f'{cert} and {key}: "{self._cert}" and "{self._key}"'
        with _reading(named, "a certificate and its own key (PEM in UTF-8, without a password)"):
            # OpenSSL would wait for a password from the terminal.
            context.load_cert_chain(self._cert, self._key, password="")

    def _check(self, server: ssl.SSLContext, client: ssl.SSLContext) -> tuple[float, str]:
        """Perform a test handshake; return the earliest expiry and the setting it
        comes from.
        """
        cert = self.settings[0]
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        dialling = client.wrap_bio(to_client, to_server, server_hostname=self._node)
        accepting = server.wrap_bio(to_server, to_client, server_side=True)
        try:
            for side in (dialling, accepting, dialling, accepting):
                try:
                    side.do_handshake()
                except ssl.SSLWantReadError:
                    continue
        except ssl.SSLCertVerificationError as error:
            if error.verify_code == _EXPIRED:
                return 0.0, " or ".join(dict.fromkeys((cert, self.authority)))
            why = f'{cert}: "{self._cert}" would be rejected: {error.verify_message}'
            remedy = remedy_for(error.verify_message) or f"use {self.expected.format(self._node)}"
            raise ConfigError([f"{why}; {remedy}"]) from error
        except ssl.SSLError as error:
            why = f'{cert}: "{self._cert}" fails in a handshake: {error.reason}'
            raise ConfigError([f"{why}; use {self.expected.format(self._node)}"]) from error
        certificate = dialling.getpeercert()
        assert certificate is not None
        own_s = _end_of(certificate)
        authorities = [
            _end_of(authority)
            for authority in client.get_ca_certs()
            if authority["subject"] == certificate["issuer"]
        ]
        # If the file contains an intermediate authority, only that file is checked.
        authority_s = max(authorities, default=own_s)
        return (authority_s, self.authority) if authority_s < own_s else (own_s, cert)


class ApiCertificates(Certificates):
    """TLS for the HTTP API and the fronts.

    If `http_tls_client_ca` is set, clients can present a certificate. Whether they must is decided
    after the handshake, because health checks have none.
    """

    settings = ("http_tls_cert", "http_tls_key", "http_tls_client_ca")
    authority = "http_tls_cert"
    expected = "a certificate for servers"

    def _contexts(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.options |= ssl.OP_NO_RENEGOTIATION
        if self._ca is not None:
            with _reading(f'http_tls_client_ca: "{self._ca}"', "certificates (PEM in UTF-8)"):
                server.load_verify_locations(self._ca)
            server.verify_mode = ssl.CERT_OPTIONAL
        self._load_key(server)
        # For the test handshake: trust the certificate, whatever its authority and its names are.
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.check_hostname = False
        client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        with _reading(f'http_tls_cert: "{self._cert}"', "a certificate (PEM in UTF-8)"):
            client.load_verify_locations(self._cert)
        return server, client


def load_all(config: Config) -> dict[str, Certificates]:
    """Load the certificates of a node; return them by the setting with the file.

    Raises:
        ConfigError: one of them cannot be used.
    """
    kinds = {kind.settings[0]: kind for kind in (Certificates, ApiCertificates)}
    return {key: kind(config) for key, kind in kinds.items() if getattr(config, key) is not None}


def _end_of(certificate: Mapping[str, object]) -> float:
    return float(ssl.cert_time_to_seconds(str(certificate["notAfter"])))


@contextmanager
def _reading(named: str, wanted: str) -> Iterator[None]:
    """Raise an error that names the setting and the expected content if its file cannot be used."""
    try:
        yield
    except ssl.SSLError as error:
        why = f": {error.reason}" if error.reason else ""
        raise ConfigError([f"{named} cannot be used{why}; expected {wanted}"]) from error
    except OSError as error:
        raise ConfigError([f"{named} cannot be read: {reason_of(error)}"]) from error
    except ValueError as error:
        raise ConfigError([f"{named} {error}"]) from error


def validity_text(expires_s: float, now_s: float) -> str:
    """Return the remaining validity of a certificate as text."""
    left_s = expires_s - now_s
    if left_s <= 0:
        return "has expired"
    if left_s < 2 * 86_400:
        return f"expires in {left_s / 3_600:.0f} hours"
    return f"expires in {left_s / 86_400:.0f} days"
