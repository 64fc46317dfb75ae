"""The command line with HTTPS."""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trustme

from coterie import AsyncClient
from tests.cli.machine import serving
from tests.cli.running import clean_environ, finish

pytestmark = pytest.mark.usefixtures("forked")

REPOSITORY = Path(__file__).parents[2]


async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy one direction of a connection."""
    with contextlib.suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)
            await writer.drain()
    writer.close()


@contextlib.asynccontextmanager
async def tls_before(endpoint: str, certificate: trustme.LeafCert) -> AsyncIterator[str]:
    """Run a TLS proxy, and yield its `host:port`."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    certificate.configure_cert(context)
    host, _, port = endpoint.rpartition(":")
    ways: set[asyncio.Task[None]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there_reader, there_writer = await asyncio.open_connection(host, int(port))
        for pair in ((reader, there_writer), (there_reader, writer)):
            way = asyncio.create_task(pass_on(*pair))
            ways.add(way)
            way.add_done_callback(ways.discard)

    proxy = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    try:
        yield f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    finally:
        proxy.close()
        for way in ways:
            way.cancel()
        await asyncio.gather(*ways, return_exceptions=True)


@pytest.fixture
async def places(tmp_path: Path) -> AsyncIterator[tuple[str, str, str]]:
    """Yield the endpoint of a node, that of its TLS proxy, and the file of the authority."""
    authority = trustme.CA()
    file = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(str(file))
    with serving() as plain:
        async with tls_before(plain, authority.issue_cert("127.0.0.1")) as secure:
            yield plain, secure, str(file)


@pytest.mark.parametrize(
    "words",
    [
        ("status",),
        ("doctor",),
        ("sessions", "open", "--ttl", "5s"),
        ("watch", "--for", "10ms"),
        ("bench", "locks", "--yes", "--duration", "100ms", "--clients", "2"),
        ("jobs", "work", "mail", "--count", "1", "--", "cat"),
        ("lock", "a", "--", "true"),
    ],
    ids=lambda words: words[0],
)
@pytest.mark.long
async def test_every_command_uses_https(
    places: tuple[str, str, str], words: tuple[str, ...]
) -> None:
    """A host:port means https with --ca."""
    plain, secure, ca = places
    async with AsyncClient(plain) as client:
        await client.tube("mail").put("hello")
    environ = clean_environ(COTERIE_ENDPOINTS=secure, COTERIE_CA=ca)
    code, out, err = await finish(*words, environ=environ)
    assert code == 0, out + err


async def test_an_import_uses_https(places: tuple[str, str, str]) -> None:
    """One job in the file is too large for the API."""
    _, secure, ca = places
    file = REPOSITORY / "tests/transcripts/imports/goyaad/jobs.snapshot"
    code, out, _ = await finish("import", "goyaad", str(file), "--endpoints", secure, "--ca", ca)
    assert (code, out.splitlines()[1]) == (1, "job   39        0         1")


async def test_options_override_the_environment(places: tuple[str, str, str]) -> None:
    """--ca and COTERIE_CA."""
    _, secure, ca = places
    environ = clean_environ(COTERIE_ENDPOINTS=secure, COTERIE_CA="nowhere.pem")
    assert (await finish("locks", "list", "--ca", ca, environ=environ))[0] == 0
    code, _, err = await finish("locks", "list", "--ca", "none.pem", environ=environ)
    assert code == 2
    assert 'none.pem" cannot be read' in err


async def test_a_wrapped_command_gets_the_same_settings(places: tuple[str, str, str]) -> None:
    """The path of the authority is absolute."""
    _, secure, ca = places
    relative = os.path.relpath(ca)
    options = ("--endpoints", secure, "--ca", relative)
    script = 'echo "$COTERIE_ENDPOINTS $COTERIE_CA"'
    code, out, err = await finish("lock", "a", *options, "--", "sh", "-c", script)
    assert (code, err) == (0, "")
    assert out == f"https://{secure} {Path(relative).absolute()}\n"


@pytest.mark.long
async def test_names_are_completed_with_https(places: tuple[str, str, str]) -> None:
    """With the authority in the same line."""
    plain, secure, ca = places
    async with AsyncClient(plain) as client:
        await client.semaphore("printers").set_limit(3)
    typed = f"coterie semaphores show --endpoints {secure} --ca {ca} pr"
    environ = clean_environ(
        _COTERIE_COMPLETE="bash_complete", COMP_WORDS=typed, COMP_CWORD=str(len(typed.split()) - 1)
    )
    assert "printers" in (await finish(environ=environ))[1]


async def test_an_unknown_authority_is_refused(places: tuple[str, str, str]) -> None:
    """The message names the missing option."""
    _, secure, _ = places
    code, out, _ = await finish("status", "--endpoints", f"https://{secure}", "--timeout", "1m")
    assert code == 4
    assert "add the authority that signed the certificate with --ca FILE" in out


async def test_a_node_without_tls_is_reported(
    places: tuple[str, str, str],
) -> None:
    """The message suggests http."""
    plain, _, ca = places
    code, out, _ = await finish("status", "--endpoints", plain, "--ca", ca, "--timeout", "1m")
    assert code == 4
    assert "the server does not use TLS" in out
    code, _, err = await finish("status", "--endpoints", f"http://{plain}", "--ca", ca)
    assert code == 2
    assert "not encrypted" in err


async def test_a_file_without_certificates_is_refused(tmp_path: Path) -> None:
    """Before any request, with a hint."""
    file = tmp_path / "empty.pem"
    file.write_text("nothing\n", encoding="ascii")
    code, _, err = await finish("status", "--ca", str(file))
    assert code == 2
    assert "'--ca'" in err
    assert "; use a PEM file" in err


@pytest.mark.parametrize("way", ["direct", "proxy", "no_proxy"])
async def test_the_sdk_and_the_command_line_read_the_same_variables(
    places: tuple[str, str, str], monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """The proxy needs a password. A program that names an HTTP endpoint ignores the variables."""
    plain, secure, authority = places
    tunnels: list[bytes] = []

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        assert b"Basic bWU6cEBzcw==" in head
        tunnels.append(head.split()[1])
        back, onwards = await asyncio.open_connection(*secure.split(":"))
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(pass_on(reader, onwards), pass_on(back, writer))

    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy:
        variables = {"COTERIE_ENDPOINTS": secure, "COTERIE_CA": authority}
        if way != "direct":
            variables["HTTPS_PROXY"] = f"me:p%40ss@127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
            variables["NO_PROXY"] = "127.0.0.1" if way == "no_proxy" else "example.com"
        # These names take precedence. One of them is set while a fixture runs toxiproxy.
        monkeypatch.delenv("no_proxy", raising=False)
        monkeypatch.delenv("https_proxy", raising=False)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        expected = {secure.encode()} if way == "proxy" else set()
        async with AsyncClient(timeout_ms=60_000) as client, client.lock("orders"):
            assert set(tunnels) == expected
        tunnels.clear()
        code, _, err = await finish("locks", "show", "orders", environ=clean_environ(**variables))
        assert (code, set(tunnels)) == (0, expected), err
        async with AsyncClient(f"http://{plain}") as client:
            await client.cluster()
