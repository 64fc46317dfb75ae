"""`coterie certs`, and nodes that use its certificates."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from coterie.cli import main
from jepsen.ports import claimed_ports
from tests.cli.running import clean_environ, coterie, finish


def make(*words: str) -> str:
    """Run `coterie certs`, and return its output."""
    done = CliRunner().invoke(main, ["certs", *words])
    assert done.exit_code == 0, done.output
    return done.output


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Make an authority in the working directory."""
    monkeypatch.chdir(tmp_path)
    make("ca")
    return tmp_path / "certs"


def test_only_the_owner_can_read_keys(folder: Path) -> None:
    assert make("node", "n1") == "certs/n1.key\ncerts/n1.pem\n"
    assert {file.name: file.stat().st_mode & 0o777 for file in folder.iterdir()} == {
        "ca.key": 0o600,
        "ca.pem": 0o644,
        "n1.key": 0o600,
        "n1.pem": 0o644,
    }


def test_a_renewed_certificate_keeps_its_hosts(folder: Path) -> None:
    """Otherwise, clients that use a forgotten name would fail at their next connection."""
    make("node", "n1", "--host", "*.coterie.example", "--host", "fd00::1", "--host", "10.0.0.1")
    assert "*.coterie.example" in make("node", "n1", "--host", "10.0.0.9")
    assert "keeps" not in make("node", "n2")
    for check in (
        "-checkhost n2.coterie.example",
        "-checkip fd00::1",
        "-checkip 10.0.0.1",
        "-checkip 10.0.0.9",
    ):
        words = ["openssl", "x509", "-in", "n1.pem", "-noout", *check.split()]
        assert "does match" in subprocess.check_output(words, cwd=folder, text=True)


@pytest.mark.long
def test_a_renewed_authority_keeps_its_certificates_valid(folder: Path) -> None:
    make("client", "alice")
    old = (folder / "ca.pem").read_bytes()
    make("ca")
    assert (folder / "ca.pem").read_bytes() != old
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    make("node", "n1")
    for name, purpose in (("alice", "sslclient"), ("n1", "sslserver")):
        assert "OK" in verified(folder, name, purpose)


def verified(folder: Path, name: str, purpose: str) -> str:
    """Return the output of openssl for a certificate."""
    words = ["openssl", "verify", "-x509_strict", "-purpose", purpose, "-CAfile", "ca.pem"]
    done = subprocess.run(
        [*words, f"{name}.pem"], cwd=folder, capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("node", "ca"), '"ca" is not a valid name'),
        (("node", "n1", "--host", "10.0.0.1:7101"), "without port"),
        (("node", "n1", "--dir", "other"), "run coterie certs ca first"),
    ],
)
def test_wrong_arguments_are_refused(folder: Path, words: tuple[str, ...], reason: str) -> None:
    done = CliRunner().invoke(main, ["certs", *words])
    assert (done.exit_code, reason in done.output) == (2, True), done.output


@pytest.fixture
def ports() -> Iterator[list[int]]:
    """Reserve two ports."""
    with contextlib.ExitStack() as claims:
        yield claimed_ports(2, claims)


@pytest.mark.long
async def test_a_node_with_these_certificates(folder: Path, ports: list[int]) -> None:
    """It serves clients with a certificate, and loads renewed files."""
    make("node", "n1")
    make("client", "alice")
    http, peers = ports
    tls = {"http-tls-cert": "n1.pem", "http-tls-key": "n1.key", "http-tls-client-ca": "ca.pem"}
    settings = {"node": "n1", "data": "data", "http": f"127.0.0.1:{http}"}
    settings |= {"listen": f"127.0.0.1:{peers}"} | {
        key: str(folder / file) for key, file in tls.items()
    }
    words = [word for key, value in settings.items() for word in (f"--{key}", value)]
    trusting = clean_environ(
        COTERIE_ENDPOINTS=f"127.0.0.1:{http}", COTERIE_CA=str(folder / "ca.pem")
    )
    certified = trusting | {
        "COTERIE_CERT": str(folder / "alice.pem"),
        "COTERIE_CERT_KEY": str(folder / "alice.key"),
    }
    async with coterie("serve", *words, stderr=asyncio.subprocess.STDOUT) as node:
        assert node.stdout is not None
        async with asyncio.timeout(60):
            while b'"serving"' not in (line := await node.stdout.readline()):
                assert line
            assert f"https://127.0.0.1:{http}".encode() in line
            assert (await finish("init", environ=certified))[0] == 0
            code, out, err = await finish("status", "--wait", "30s", environ=certified)
            assert code == 0, out + err
            # A command that `coterie lock` runs gets the same settings.
            command = ("--", sys.executable, "-m", "coterie", "locks", "list", "-o", "name")
            code, out, err = await finish("lock", "a", *command, environ=certified)
            assert (code, out) == (0, "a\n"), err
            code, out, err = await finish("locks", "list", environ=trusting)
            assert (code, "add a certificate with --cert" in err.lower()) == (1, True), err
            code, out, err = await finish("doctor", *words)
            assert code in {0, 1} and "http_tls_cert expires in 365 days" in out, out + err
            make("node", "n1", "--days", "30")
            while b'"files loaded"' not in (line := await node.stdout.readline()):
                assert line
