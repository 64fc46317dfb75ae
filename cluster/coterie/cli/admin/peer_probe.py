"""Check a peer's address without joining the cluster.

The probe begins a handshake (`replication.handshake`) without an identity. The peer checks the
secret, the cluster, its own name and the membership before it rejects the missing identity, so its
error shows which of them is wrong. It stores nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import ssl

from coterie.cli.admin.checks import Finding
from coterie.config.certificates import Certificates
from coterie.config.settings import Config, ConfigError
from coterie.config.values import Address, reason_of
from coterie.net.resolver import NotResolved, resolve_async
from coterie.peers.admission import Probe, Reason
from coterie.peers.handshake import NONCE_BYTES, Dialler, HandshakeRefused

TIMEOUT_S = 3.0

_HINTS = {
    Reason.SECRET: "use the same secret on both nodes (secret_file, COTERIE_SECRET)",
    Reason.CLUSTER: "use the same cluster name on both nodes, or correct the address",
    Reason.WRONG_NODE: "correct the addresses in peers: another node uses this address",
    Reason.ITSELF: "use a unique name for each node, and check the address in peers",
    Reason.VERSION: "run the same version on all nodes: these two cannot form a cluster",
}


async def probe(config: Config, peer: str, address: Address) -> Finding:
    """Return whether a peer would accept this node, as far as it can be told without an identity.

    Args:
        config: settings of this node.
    """
    host, port = config.connect_to.get(str(address), address)
    try:
        context = Certificates(config).client if config.has_tls else None
        ips = await resolve_async(host)
    except ConfigError:
        return Finding(
            f"peer {peer}", "warning", "not checked, because the certificate cannot be used"
        )
    except NotResolved as error:
        hint = "check its address in peers, and the name servers"
        return Finding(f"peer {peer}", "wrong", str(error), hint)
    findings = await asyncio.gather(
        *(_probe_at(config, peer, address, Address(ip, port), context) for ip in ips)
    )
    return min(findings, key=lambda finding: finding.state != "ok")


async def _probe_at(
    config: Config, peer: str, address: Address, at: Address, context: ssl.SSLContext | None
) -> Finding:
    """Check one IP address of a peer."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            anonymous = Probe(config.cluster, config.node, [config.secret[0].encode()], {})
            dialler = Dialler(anonymous, peer, secrets.token_bytes(NONCE_BYTES))
            if await _handshake(dialler, peer, at, context):
                return Finding(f"peer {peer}", "ok", f"{address} accepts this node")
        found = f"{address} closed the connection"
        hint = "check that it is the peer address of a node, and that both or neither use TLS"
    except HandshakeRefused as refusal:
        found = f"{address}: {refusal}"
        hint = _HINTS.get(refusal.reason, "see the log of that node")
    except TimeoutError:
        found = f"{address} does not respond"
        hint = "check that it is the peer address of a node, and the firewall"
    except ssl.SSLError as error:
        found = f"{address}: TLS error: {error.reason or error}"
        hint = "check tls_cert, tls_key and tls_ca"
    except OSError as error:
        found = f"{address} is unreachable: {reason_of(error)}"
        hint = f"check that {peer} is running, its address in peers, and the firewall"
    return Finding(f"peer {peer}", "wrong", found, hint)


async def _handshake(
    dialler: Dialler, peer: str, at: Address, context: ssl.SSLContext | None
) -> bool:
    """Return whether the peer accepted everything but the identity; False if it disconnected."""
    reader, writer = await asyncio.open_connection(
        *at, ssl=context, server_hostname=peer if context else None
    )
    try:
        writer.write(dialler.hello())
        while True:
            data = await reader.read(1024)
            if not data:
                return False
            writer.write(dialler.receive(data))
    except HandshakeRefused as refusal:
        # The identity is checked last, after our proof that we know the secret.
        if refusal.reason is Reason.MALFORMED and dialler.has_proved:
            return True
        raise
    finally:
        writer.close()
        with contextlib.suppress(OSError, ssl.SSLError):
            await writer.wait_closed()
