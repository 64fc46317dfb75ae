"""Run nginx, Caddy and HAProxy with the configurations of the gate's recipe."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import ssl
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import NamedTuple

import trustme

from jepsen.ports import claimed_ports
from jepsen.tools.debian_programs import found
from tests.integration.docs.examples import Place
from tests.integration.recipes.programs import RECIPES
from tests.polling import until

PROXIES = {"nginx": "nginx.conf", "caddy": "Caddyfile", "haproxy": "haproxy.cfg"}

_ARGUMENTS = {
    "nginx": "-p . -e stderr -c config",
    "caddy": "run --adapter caddyfile --config config",
    "haproxy": "-db -f config",
}
# What the recipe leaves to the main configuration. In nginx, a recipe can hide headers that are set there.
_AROUND = {
    "nginx": "daemon off; master_process off; pid pid; events { worker_connections 8000; }\n"
    "http { access_log off; client_max_body_size 20m; add_header X-Of-Proxy kept;"
    + "".join(
        f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    + "\n%s}",
    "caddy": "{\nadmin off\nauto_https off\ndefault_bind 127.0.0.1\nlog {\nlevel error\n}\n"
    "servers {\nprotocols h1 h2\n}\n}\n%s",
    "haproxy": "global\nmaxconn 4000\n"
    "defaults\nmode http\ntimeout connect 1s\ntimeout client 1m\ntimeout server 1m\n%s",
}


class Proxy(NamedTuple):
    """The ports of a running proxy, and a context that trusts its certificate."""

    port: int
    tls_port: int
    trust: ssl.SSLContext


@contextlib.asynccontextmanager
async def running_proxy(
    proxy: str,
    folder: Path,
    *,
    gates: Sequence[int],
    site: int,
    options: Sequence[str] = (),
    changes: dict[str, str] | None = None,
) -> AsyncIterator[Proxy]:
    """Run a proxy. Its certificate is for the name shop.test.

    Args:
        gates, site: their ports.
        options: the optional lines of the configuration to activate, such as "open".
        changes: other texts to replace in it.
    """
    program, authority, trust = found(proxy), trustme.CA(), ssl.create_default_context()
    certificate = authority.issue_cert("shop.test", "127.0.0.1")
    certificate.cert_chain_pems[0].write_to_path(folder / "site.pem")
    certificate.private_key_pem.write_to_path(folder / "site.pem.key")
    authority.configure_trust(trust)
    with contextlib.ExitStack() as claims:
        port, tls_port = claimed_ports(2, claims)
        names = {f"736{number}": str(one) for number, one in enumerate(gates, 1)}
        names |= {"8000": str(site), "8080": str(port), "8443": str(tls_port), **(changes or {})}
        text = Place(names).here((RECIPES / "gate" / PROXIES[proxy]).read_text())
        text = re.sub(f"#({'|'.join(options)}): ", "", text)
        (folder / "config").write_text(_AROUND[proxy] % text)
        process = await asyncio.create_subprocess_exec(
            program,
            *_ARGUMENTS[proxy].split(),
            cwd=folder,
            env={"PATH": os.environ["PATH"], "HOME": str(folder)},
        )

        async def listens() -> bool:
            assert process.returncode is None, "the proxy has ended"
            with contextlib.suppress(OSError):
                for one in (port, tls_port) if "tls" in options else (port,):
                    (await asyncio.open_connection("127.0.0.1", one))[1].close()
                return True
            return False

        try:
            await until(listens)
            yield Proxy(port, tls_port, trust)
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.send_signal(signal.SIGKILL)
            await process.wait()
