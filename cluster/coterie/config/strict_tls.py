"""Remedies for certificates that Python refuses from 3.13 on, where `ssl.VERIFY_X509_STRICT` is the default."""

from __future__ import annotations

from typing import Final

_RENEW: Final = (
    "from Python 3.13 on, the authority needs this extension; make its certificate again with the same key "
    'and subject, and add to "openssl req -x509": -addext '
)
# By the message of OpenSSL, because the errors of clients have only that.
_REMEDIES: Final = {
    "CA cert does not include key usage extension": f"{_RENEW}keyUsage=critical,keyCertSign",
    "Path length given without key usage": f"{_RENEW}keyUsage=critical,keyCertSign",
    "Basic Constraints of CA cert not marked critical": f"{_RENEW}basicConstraints=critical,CA:TRUE",
    "Missing Subject Key Identifier": f"{_RENEW}subjectKeyIdentifier=hash",
    "Missing Authority Key Identifier": "from Python 3.13 on, a certificate needs this extension; sign it "
    'again, with the line authorityKeyIdentifier=keyid in the -extfile of "openssl x509"',
}


def remedy_for(message: str) -> str | None:
    """Return what to do about an error of OpenSSL; None unless the strict checks have caused it."""
    return next((remedy for cause, remedy in _REMEDIES.items() if cause in message), None)
