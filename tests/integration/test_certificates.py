"""Replacement and expiry of certificates between nodes."""

from __future__ import annotations

import contextlib
import datetime as dt
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
import trustme

from jepsen.ports import claimed_ports
from jepsen.progress import until
from tests.cli.running import finish
from tests.integration.cluster import NAMES, Cluster
from tests.integration.load import Load

pytestmark = pytest.mark.asyncio(loop_scope="module")

AGES_AGO = dt.datetime(2001, 1, 1, tzinfo=dt.UTC)


class Certified(Cluster):
    """Three nodes that trust two certificate authorities.

    Attributes:
        old, new: the authorities.
    """

    def __init__(self, folder: Path, ports: list[int]):
        super().__init__(folder, ports, settings={})
        self.old, self.new = trustme.CA(), trustme.CA()

    def prepare(self, *, log_level: str = "info") -> None:
        """Write the settings, and a certificate of the old authority for each node."""
        super().prepare(log_level=log_level)
        authorities = self.folder / "authorities.pem"
        for authority in (self.old, self.new):
            authority.cert_pem.write_to_path(authorities, append=True)
        for name in NAMES:
            self.certify(name, self.old)
            self.configure(
                name, tls_cert=f"{name}.pem", tls_key=f"{name}.key", tls_ca=authorities.name
            )

    def certify(
        self, name: str, authority: trustme.CA, *, until: dt.datetime | None = None
    ) -> None:
        """Replace the certificate of a node, which reads it when it starts."""
        made = authority.issue_cert(name, not_after=until)
        made.private_key_pem.write_to_path(self.folder / f"{name}.key")
        for number, part in enumerate(made.cert_chain_pems):
            part.write_to_path(self.folder / f"{name}.pem", append=number > 0)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Certified]:
    """Return the cluster of this module."""
    with contextlib.ExitStack() as claims:
        ports = claimed_ports(2 * len(NAMES), claims)
        async with Certified(tmp_path_factory.mktemp("certificates"), ports) as cluster:
            await cluster.found()
            yield cluster


async def test_replace_certificates_node_by_node(cluster: Certified) -> None:
    """With another authority, under load."""
    async with Load(cluster, clients=6, locks=3) as load:
        for name in NAMES:
            await cluster.kill(name)
            cluster.certify(name, cluster.new)
            await cluster.start(name)
            await cluster.until_ready(name)
            await load.grow(12)


async def test_a_node_with_an_expired_certificate_is_refused(cluster: Certified) -> None:
    """It has no leader. The other nodes log the reason, and accept it with a valid certificate."""
    _, (outside, other) = await cluster.roles()
    session = await cluster.open_session(other)
    await cluster.kill(outside)
    cluster.certify(outside, cluster.new, until=AGES_AGO)
    logged = len(cluster.lines[other])
    await cluster.start(outside)

    async def is_refused() -> bool:
        return any("certificate has expired" in line for line in cluster.lines[other][logged:])

    await until(is_refused, f"{outside} refused")
    token = await cluster.granted(other, "outside", session)
    state = await cluster.see(outside)
    assert (state.leader, state.ready) == (None, False)
    await cluster.kill(outside)
    cluster.certify(outside, cluster.new)
    await cluster.start(outside)
    await cluster.agree()
    assert await cluster.holders(outside, "outside") == [(session, token)]


async def test_replace_expired_certificates_without_a_restart(cluster: Certified) -> None:
    """Restarted nodes find no leader until there are new files."""
    for name in NAMES:
        await cluster.kill(name)
        cluster.certify(name, cluster.new, until=AGES_AGO)
        await cluster.start(name)
    for name in NAMES:

        async def has_warned(name: str = name) -> bool:
            return any(
                "renew the certificate" in line and "has expired" in line
                for line in cluster.lines[name]
            )

        await until(has_warned, f"{name} logs that its certificate has expired")
        assert (await cluster.see(name)).leader is None
    _, out, _ = await finish("status", "--endpoints", cluster.members["n1"].url)
    assert "the certificate in tls_cert or tls_ca of n1 has expired" in out
    for name in NAMES:
        cluster.certify(name, cluster.new)
    await cluster.agree()


async def test_status_reports_files_that_a_restart_could_not_use(cluster: Certified) -> None:
    """First a damaged key, then a certificate of an authority that only this node trusts."""
    (cluster.folder / "n1.key").write_text("damaged")
    await cluster.until_status(1, "n1: it still uses earlier files")
    code, out, error = await finish("doctor", "--config", str(cluster.folder / "n1.toml"))
    assert (code, "tls_key" in out, error) == (1, True, "")
    own, authorities = trustme.CA(), cluster.folder / "own.pem"
    await cluster.kill("n1")
    cluster.certify("n1", cluster.new)
    shutil.copy(cluster.folder / "authorities.pem", authorities)
    cluster.configure("n1", tls_ca=authorities.name)
    await cluster.repair()
    own.cert_pem.write_to_path(authorities, append=True)
    cluster.certify("n1", own)
    await cluster.until_status(1, "n2: it could not connect to n1 again: [SSL")
    cluster.certify("n1", cluster.new)
    await cluster.until_status(0, "healthy")
