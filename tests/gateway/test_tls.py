"""The HTTP API with TLS."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path
from urllib.parse import quote

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coterie import AsyncClient
from coterie.config.certificates import ApiCertificates
from coterie.config.loading import load
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.net.http import HttpConnection
from coterie.testing.local_node import LocalNode

HOST = "127.0.0.1"
SECRET = b"the secret of this cluster"
LIVE = (0, '{"live":true}\n')


class Secured:
    """A server with a certificate, and the files of its authority and of a client.

    Attributes:
        environ: makes curl trust the authority.
    """

    def __init__(
        self,
        folder: Path,
        *,
        needs_client: bool = False,
        connections_max: int = 100,
        head_timeout_ms: int = 60_000,
        has_access: bool = False,
    ):
        self.folder = folder
        self.ca = trustme.CA()
        self.ca.cert_pem.write_to_path(str(folder / "ca.pem"))
        self.issue("node", HOST)
        self.issue("client", "alice")
        files = {"http_tls_cert": "node.pem", "http_tls_key": "node.pem"}
        if needs_client:
            files["http_tls_client_ca"] = "ca.pem"
        flags = {key: str(folder / name) for key, name in files.items()}
        self.certificates = ApiCertificates(load({"node": "n1", "data": "d"} | flags, {}))
        self.gateway = Gateway(
            LocalNode(),
            GatewaySettings(
                linger_ms=60_000,
                head_timeout_ms=head_timeout_ms,
                connections_max=connections_max,
                principals=Principals([SECRET], is_on=has_access),
            ),
        )

    def issue(self, name: str, *names: str, ca: trustme.CA | None = None) -> None:
        """Write a certificate and its key to one file."""
        made = (ca or self.ca).issue_cert(*names)
        made.private_key_and_cert_chain_pem.write_to_path(str(self.folder / f"{name}.pem"))

    def issue_uri(self, name: str, uri: str) -> None:
        """Write a certificate for a URI, which trustme cannot make."""
        authority = x509.load_pem_x509_certificate(self.ca.cert_pem.bytes())
        key = serialization.load_pem_private_key(self.ca.private_key_pem.bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        own = ec.generate_private_key(ec.SECP256R1())
        made = x509.CertificateBuilder(authority.subject, x509.Name([]), own.public_key(), 1)
        made = made.not_valid_before(authority.not_valid_before_utc)
        made = made.not_valid_after(authority.not_valid_after_utc).add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)]), critical=True
        )
        kinds = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        pem = serialization.Encoding.PEM
        text = own.private_bytes(pem, *kinds) + made.sign(key, hashes.SHA256()).public_bytes(pem)
        (self.folder / f"{name}.pem").write_bytes(text)

    @property
    def port(self) -> int:
        return self.gateway.addresses[0][1]

    async def curl(
        self, *words: str, scheme: str = "https", path: str = "/livez"
    ) -> tuple[int, str]:
        """Return the exit code and the output of curl. Tests that need this program are long."""
        process = await asyncio.create_subprocess_exec(
            "curl",
            *("--silent", "--show-error", "--max-time", "20", "--cacert", "ca.pem", *words),
            f"{scheme}://{HOST}:{self.port}{path}",
            cwd=self.folder,
            env=os.environ | {"NO_PROXY": "*"},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        out, _ = await process.communicate()
        assert process.returncode is not None
        return process.returncode, out.decode()


@pytest.fixture
async def secured(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Secured]:
    """Start the server."""
    made = Secured(tmp_path, **getattr(request, "param", {}))
    await made.gateway.start(HOST, 0, made.certificates.server)
    yield made
    await made.gateway.stop(grace_s=0.1)


with_client_ca = pytest.mark.parametrize("secured", [{"needs_client": True}], indirect=True)


@pytest.mark.both_loops
@pytest.mark.long
async def test_the_api_is_served_with_tls(secured: Secured) -> None:
    assert await secured.curl() == LIVE
    async with AsyncClient(f"{HOST}:{secured.port}", tls=secured.folder / "ca.pem") as client:
        tube, body = client.tube("mail"), b"x" * 60_000
        for _ in range(5):
            await tube.put(body)
        assert [job.body for job in await tube.reserve(limit=5)] == [body] * 5


@pytest.mark.both_loops
@pytest.mark.long
async def test_an_unknown_authority_is_refused(secured: Secured) -> None:
    trustme.CA().cert_pem.write_to_path(str(secured.folder / "other.pem"))
    code, out = await secured.curl("--cacert", "other.pem")
    assert code == 60, out


@pytest.mark.both_loops
@pytest.mark.long
async def test_http_on_a_tls_port_gets_an_explanation(secured: Secured) -> None:
    assert await secured.curl(scheme="http") == (
        0,
        "this port expects TLS (HTTPS); use https://\r\n",
    )


@pytest.mark.both_loops
async def test_a_renewed_certificate_keeps_connections(secured: Secured) -> None:
    """New connections get the new certificate."""
    context = ssl.create_default_context(cafile=secured.folder / "ca.pem")
    request = b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n"

    async def serial() -> tuple[asyncio.StreamReader, asyncio.StreamWriter, str]:
        reader, writer = await asyncio.open_connection(HOST, secured.port, ssl=context)
        return reader, writer, writer.get_extra_info("peercert")["serialNumber"]

    reader, old, before = await serial()
    secured.issue("node", HOST)
    assert secured.certificates.renew()
    _, new, after = await serial()
    assert before != after
    old.write(request)
    assert (await reader.readline()).startswith(b"HTTP/1.1 200")
    for writer in (old, new):
        writer.close()
        await writer.wait_closed()


@with_client_ca
@pytest.mark.both_loops
@pytest.mark.long
async def test_a_client_certificate_is_required(secured: Secured) -> None:
    """Except for health checks, because Kubernetes has none. A wrong one is refused in any case."""
    assert await secured.curl() == LIVE
    code, out = await secured.curl(path="/v1/cluster")
    assert (code, "certificate_missing" in out) == (0, True), out
    code, out = await secured.curl("--cert", "client.pem", path="/v1/cluster")
    assert (code, '"nodes"' in out) == (0, True), out
    secured.issue("stranger", "alice", ca=trustme.CA())
    assert (await secured.curl("--cert", "stranger.pem"))[0] != 0


@pytest.mark.both_loops
@pytest.mark.parametrize("secured", [{"needs_client": True, "has_access": True}], indirect=True)
@pytest.mark.long
async def test_a_certificate_identifies_its_client(secured: Secured) -> None:
    """It has the role with its name after a prefix, unless it sends a token. Other clients send the same requests."""
    root = ("--header", f"Authorization: Bearer {root_token(SECRET)}")
    secured.issue_uri("bob", "spiffe://shop/bob")
    made = secured.ca.issue_cert("10.0.0.1", common_name="carol")
    made.private_key_and_cert_chain_pem.write_to_path(str(secured.folder / "carol.pem"))
    for file, own_name in (("client", "alice"), ("bob", "spiffe://shop/bob"), ("carol", "carol")):
        cert, name = ("--cert", f"{file}.pem"), f"cert:{own_name}"
        body = ("--request", "PUT", "--json", '{"rights": ["read locks"]}')
        await secured.curl(*cert, *root, *body, path=f"/v1/roles/{quote(own_name, safe='')}")
        _, out = await secured.curl(*cert, path="/v1/whoami")
        assert "there is no role" in out
        path = f"/v1/roles/{quote(name, safe='')}"
        code, out = await secured.curl(*cert, *root, *body, path=path)
        assert (code, '"rights":["read locks"]' in out) == (0, True), out
        for token, principal in (((), name), (root, "root")):
            _, out = await secured.curl(*cert, *token, path="/v1/whoami")
            assert f'"principal":"{principal}"' in out
        _, out = await secured.curl(*cert, path="/v1/cluster")
        assert f'\\"{name}\\" may not do this' in out


@pytest.mark.both_loops
async def test_the_last_response_ends_immediately(secured: Secured) -> None:
    """Some clients wait for the end of the connection, and not only for that of the response."""
    context = ssl.create_default_context(cafile=secured.folder / "ca.pem")
    reader, writer = await asyncio.open_connection(HOST, secured.port, ssl=context)
    writer.write(b"GET /openapi.json HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    async with asyncio.timeout(10):
        assert (await reader.read()).endswith(b"}\n")
    writer.close()
    await writer.wait_closed()


@pytest.mark.both_loops
async def test_a_client_can_send_the_rest_of_a_refused_body(secured: Secured) -> None:
    """Many clients read the response only then."""

    def post() -> int:
        context = ssl.create_default_context(cafile=secured.folder / "ca.pem")
        with closing(HTTPSConnection(HOST, secured.port, context=context)) as client:
            client.request("POST", "/v1/sessions", bytes(30_000_000))
            return client.getresponse().status

    assert await asyncio.to_thread(post) == 413


@with_client_ca
async def test_a_connection_knows_the_names_of_its_client(secured: Secured) -> None:
    context = ssl.create_default_context(cafile=secured.folder / "ca.pem")
    context.load_cert_chain(secured.folder / "client.pem")
    _, writer = await asyncio.open_connection(HOST, secured.port, ssl=context)
    connections = secured.gateway._limits
    assert connections is not None
    while not (found := [each for each in connections if isinstance(each, HttpConnection)]):
        await asyncio.sleep(0.01)
    assert found[0].names == ("alice",)
    writer.close()
    await writer.wait_closed()


@pytest.mark.both_loops
@pytest.mark.parametrize(
    "secured", [{"connections_max": 3, "head_timeout_ms": 2_000}], indirect=True
)
@pytest.mark.long
async def test_incomplete_handshakes_do_not_block_the_port(secured: Secured) -> None:
    """They count as connections, and have a time limit."""
    silent = [await asyncio.open_connection(HOST, secured.port) for _ in range(30)]
    assert await secured.curl() == LIVE
    for reader, writer in silent:
        assert await reader.read() == b""
        writer.close()
    assert secured.gateway.connections == 0
