"""Loading and renewing the certificates between nodes."""

from __future__ import annotations

import contextlib
import os
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from coterie.cli.support import exits
from coterie.config.certificates import Certificates, load_all, validity_text
from coterie.config.loading import load
from coterie.config.settings import ConfigError
from coterie.errors import NoLeader
from coterie.gateway.routes.metrics import certificate_metrics

END = datetime.now(UTC).replace(microsecond=0) + timedelta(days=30)


def write(folder: Path, ca: trustme.CA, name: str = "n1", end: datetime = END) -> None:
    """Write an authority, and a certificate from it with its key."""
    made = ca.issue_cert(name, not_before=end - timedelta(days=365), not_after=end)
    ca.cert_pem.write_to_path(folder / "tls_ca")
    made.cert_chain_pems[0].write_to_path(folder / "tls_cert")
    made.private_key_pem.write_to_path(folder / "tls_key")


def read(folder: Path) -> Certificates:
    files = {setting: str(folder / setting) for setting in Certificates.settings}
    return load_all(load({"node": "n1", "data": "d"} | files, {}))["tls_cert"]


def connect(client: ssl.SSLContext, server: ssl.SSLContext) -> None:
    """Perform a handshake with node n1."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(down, up, server_hostname="n1"), server.wrap_bio(up, down, True)
    for side in sides:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    for side in sides:
        side.do_handshake()


def test_a_peer_needs_a_certificate(tmp_path: Path) -> None:
    write(tmp_path, trustme.CA())
    own = read(tmp_path)
    connect(own.client, own.server)
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        connect(ssl.create_default_context(cafile=tmp_path / "tls_ca"), own.server)


def test_a_new_authority_is_used_in_both_directions(tmp_path: Path) -> None:
    write(tmp_path, trustme.CA())
    own = read(tmp_path)
    assert (own.renew(), own.expires_s, own.expiring) == (False, END.timestamp(), "tls_cert")
    later = END + timedelta(days=1)
    write(tmp_path, trustme.CA(), end=later)
    peer = read(tmp_path)
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(own.client, peer.server)
    assert (own.renew(), own.expires_s, own.renew()) == (True, later.timestamp(), False)
    connect(own.client, peer.server)
    connect(peer.client, own.server)
    (metric,) = certificate_metrics({"tls_cert": own})
    assert (metric.value, metric.labels) == (later.timestamp(), {"setting": "tls_cert"})


def test_a_certificate_for_another_node_is_reported_and_not_used(tmp_path: Path) -> None:
    ca = trustme.CA()
    write(tmp_path, ca)
    own = read(tmp_path)
    write(tmp_path, ca, "another")
    with pytest.raises(ConfigError, match='tls_cert: .* would be rejected: .* the DNS name "n1"'):
        own.renew()
    connect(own.client, own.server)


def test_the_files_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    """OpenSSL skips it."""
    write(tmp_path, trustme.CA())
    for file in tmp_path.iterdir():
        file.write_text(file.read_text(), encoding="utf-8-sig", newline="\r\n")
    own = read(tmp_path)
    connect(own.client, own.server)
    file = tmp_path / "tls_ca"
    file.write_text(file.read_text("utf-8-sig"), encoding="utf-16")
    with pytest.raises(ConfigError, match="tls_ca: .* UTF-8"):
        own.renew()


def test_an_authority_without_key_usage_gets_its_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Plain `openssl req -x509` makes one. Python 3.13 has turned on the strict checks that refuse it."""

    def strict(*arguments: Any, create: Any = ssl.create_default_context, **options: Any) -> Any:
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    def add_extension(
        builder: Any, value: Any, critical: bool, add: Any = x509.CertificateBuilder.add_extension
    ) -> Any:
        return builder if isinstance(value, x509.KeyUsage) else add(builder, value, critical)

    monkeypatch.setattr(ssl, "create_default_context", strict)
    monkeypatch.setattr(x509.CertificateBuilder, "add_extension", add_extension)
    write(tmp_path, trustme.CA())
    with pytest.raises(ConfigError, match="-addext keyUsage=critical,keyCertSign") as raised:
        read(tmp_path)
    assert "from tls_ca" not in str(raised.value)
    hint = exits.address_hint(NoLeader(str(raised.value.__cause__)))
    assert hint is not None and "-addext keyUsage=critical,keyCertSign" in hint


def test_a_file_is_tried_again_although_it_looks_the_same(tmp_path: Path) -> None:
    """`chown` changes neither its size nor its time. Root can read all files, so this one is damaged instead."""
    write(tmp_path, trustme.CA())
    own, key = read(tmp_path), tmp_path / "tls_key"
    write(tmp_path, trustme.CA(), end=END + timedelta(days=1))
    good, before = key.read_bytes(), key.stat()
    for content, outcome in (
        (bytes(len(good)), pytest.raises(ConfigError)),
        (good, contextlib.nullcontext()),
    ):
        key.write_bytes(content)
        os.utime(key, ns=(before.st_atime_ns, before.st_mtime_ns))
        with outcome:
            assert own.renew()
    assert own.expires_s == END.timestamp() + 86_400


def test_a_removed_authority_is_not_trusted_any_more(tmp_path: Path) -> None:
    """Otherwise, the mistake would show only at the next restart."""
    write(tmp_path, trustme.CA())
    own, peer = read(tmp_path), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    peer.load_cert_chain(tmp_path / "tls_cert", tmp_path / "tls_key")
    connect(own.client, peer)
    write(tmp_path, trustme.CA())
    assert own.renew()
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(own.client, peer)


def test_a_key_with_a_password_is_refused(tmp_path: Path) -> None:
    """OpenSSL would ask for it in the terminal."""
    write(tmp_path, trustme.CA())
    own, file = read(tmp_path), tmp_path / "tls_key"
    key = serialization.load_pem_private_key(file.read_bytes(), None)
    protection = serialization.BestAvailableEncryption(b"password")
    pem, pkcs8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    file.write_bytes(key.private_bytes(pem, pkcs8, protection))
    with pytest.raises(ConfigError, match="without a password"):
        own.renew()


def test_a_node_starts_with_an_expired_certificate(tmp_path: Path) -> None:
    """It can then load a new one."""
    write(tmp_path, trustme.CA(), end=END - timedelta(days=31))
    own = read(tmp_path)
    assert (own.expires_s, own.expiring) == (0, "tls_cert or tls_ca")


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("tls_ca", "certificates of the authority"),
        ("tls_cert", "a certificate and its own key"),
        ("tls_key", "a certificate and its own key"),
    ],
)
def test_an_invalid_file_is_named(tmp_path: Path, setting: str, expected: str) -> None:
    write(tmp_path, trustme.CA())
    own, file = read(tmp_path), tmp_path / setting
    file.write_text("not PEM")
    with pytest.raises(ConfigError, match=f'"{file}".* cannot be used.*; expected {expected}'):
        own.renew()
    file.unlink()
    with pytest.raises(ConfigError, match=f'"{file}".* cannot be read: no such file'):
        own.renew()


@pytest.mark.parametrize(
    ("hours", "text"), [(0, "has expired"), (47, "expires in 47 hours"), (48, "expires in 2 days")]
)
def test_the_remaining_validity(hours: int, text: str) -> None:
    assert validity_text(1_000 + hours * 3_600, 1_000) == text
