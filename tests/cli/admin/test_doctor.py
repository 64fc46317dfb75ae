"""`coterie doctor`: findings, and how to fix them."""

from __future__ import annotations

import asyncio
import datetime as dt
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from coterie.cli.admin import checks
from coterie.cli.admin.checks import Finding, worst
from coterie.cli.admin.doctor import examine
from coterie.cli.admin.peer_probe import probe
from coterie.cli.admin.status import request_warnings
from coterie.config.loading import load
from coterie.config.settings import Config
from coterie.config.values import Address
from coterie.peers.admission import PeerHello
from coterie.peers.handshake import HandshakeRefused, Listener
from tests.cli.admin.test_status import node, state
from tests.cli.machine import Shell, serving
from tests.peers.introductions import admission

SECRET = "a secret of all nodes"


def config_of(tmp_path: Path, **more: Any) -> Config:
    """Return the settings of node n1, with free ports."""
    flags = {"node": "n1", "data": str(tmp_path / "n1"), "http": "127.0.0.1:0"}
    flags |= {"listen": "127.0.0.1:0"} | more
    return load(flags, {"COTERIE_SECRET": SECRET})


@asynccontextmanager
async def peer(**more: Any) -> AsyncIterator[tuple[Address, dict[str, PeerHello]]]:
    """Run the handshake of node n2; yield its address, and the peers that it has accepted."""
    party = admission(**{"cluster": "coterie", "node": "n2", "secret": SECRET.encode()} | more)

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        listener = Listener(party, bytes(32))
        try:
            while data := await reader.read(1024):
                writer.write(listener.receive(data))
        except HandshakeRefused as refusal:
            writer.write(refusal.final_bytes)
        writer.close()

    server = await asyncio.start_server(talk, "127.0.0.1", 0)
    async with server:
        yield Address(*server.sockets[0].getsockname()[:2]), party.peers


class TestPeers:
    """A probe without an identity."""

    async def test_a_peer_accepts_this_node(self, tmp_path: Path) -> None:
        """The peer stores nothing."""
        async with peer() as (address, learned):
            finding = await probe(config_of(tmp_path), "n2", address)
        assert (finding.state, learned) == ("ok", {}), finding

    @pytest.mark.parametrize(
        ("more", "found", "hint"),
        [
            ({"secret": b"quite another secret"}, "another cluster secret", "the same secret"),
            ({"cluster": "other"}, "another cluster", "the same cluster name"),
            ({"node": "n3"}, "another node than expected", "correct the addresses"),
            ({"node": "n1"}, "the same name as this node", "a unique name"),
        ],
    )
    async def test_the_reason_of_a_refusal_is_reported(
        self, tmp_path: Path, more: dict[str, Any], found: str, hint: str
    ) -> None:
        """With a way to fix it."""
        async with peer(**more) as (address, learned):
            finding = await probe(config_of(tmp_path), "n2", address)
        assert (finding.state, learned) == ("wrong", {})
        assert found in finding.found
        assert hint in finding.hint

    async def test_an_unreachable_peer_is_reported(self, tmp_path: Path) -> None:
        """With the system's error."""
        async with peer() as (address, _):
            pass
        finding = await probe(config_of(tmp_path), "n2", address)
        assert finding.found == f"{address} is unreachable: connection refused"
        assert finding.state == "wrong"


class TestMachine:
    """Checks of this machine."""

    @pytest.mark.parametrize(
        ("days", "node", "state", "found"),
        [
            (90, "n1", "ok", "expires in 90 days"),
            (5, "n1", "warning", "expires in 5 days"),
            (-5, "n1", "wrong", "has expired"),
            (90, "other", "wrong", "would be rejected"),
        ],
    )
    def test_a_certificate_is_checked(
        self, tmp_path: Path, days: int, node: str, state: str, found: str
    ) -> None:
        """Its expiry, and the name of the node."""
        authority = trustme.CA()
        now = dt.datetime.now(dt.UTC)
        made = authority.issue_cert(
            node, not_before=now - dt.timedelta(10), not_after=now + dt.timedelta(days, 60)
        )
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        made.private_key_and_cert_chain_pem.write_to_path(tmp_path / "node.pem")
        files = {"tls_cert": "node.pem", "tls_key": "node.pem", "tls_ca": "ca.pem"}
        config = config_of(tmp_path, **{key: str(tmp_path / file) for key, file in files.items()})
        (finding,) = checks.certificate(config, now.timestamp())
        assert (finding.state, found in finding.found) == (state, True), finding

    def test_an_authority_that_expires_first_is_reported(self, tmp_path: Path) -> None:
        """Its certificates are not valid after that."""
        authority = trustme.CA()
        now = dt.datetime.now(dt.UTC)
        old = authority._certificate
        short = x509.CertificateBuilder(
            old.issuer, old.subject, old.public_key(), old.serial_number
        )
        short = short.not_valid_before(now - dt.timedelta(1))
        short = short.not_valid_after(now + dt.timedelta(3, 60))
        for extension in old.extensions:
            short = short.add_extension(extension.value, critical=extension.critical)
        signed = short.sign(authority._private_key, hashes.SHA256())
        (tmp_path / "ca.pem").write_bytes(signed.public_bytes(serialization.Encoding.PEM))
        made = authority.issue_cert("n1", not_after=now + dt.timedelta(90))
        made.private_key_and_cert_chain_pem.write_to_path(tmp_path / "node.pem")
        files = {"tls_cert": "node.pem", "tls_key": "node.pem", "tls_ca": "ca.pem"}
        config = config_of(tmp_path, **{key: str(tmp_path / file) for key, file in files.items()})
        (finding,) = checks.certificate(config, now.timestamp())
        assert (finding.state, finding.found) == ("warning", "tls_ca expires in 3 days")

    def test_the_data_folder_is_checked(self, tmp_path: Path) -> None:
        """It may not exist yet, and the checks leave nothing behind."""
        config = config_of(tmp_path, segment_bytes="4KiB", snapshot_bytes="4KiB")
        findings = checks.data_folder(config) + checks.sync_speed(config)
        assert {each.state for each in findings} <= {"ok", "warning"}
        assert "created at the first start" in findings[0].found
        assert "median" in findings[1].found
        assert list(tmp_path.iterdir()) == []

    def test_a_small_disk_is_reported(self, tmp_path: Path) -> None:
        """It must have space for the journal and two snapshots."""
        (found,) = checks.disk_space(replace(config_of(tmp_path), snapshot_bytes=2**60))
        assert (found.state, "the node needs" in found.found) == ("wrong", True)

    def test_a_port_in_use_is_reported(self, tmp_path: Path) -> None:
        """Unless the running node uses it."""
        with socket.create_server(("127.0.0.1", 0)) as other:
            config = config_of(tmp_path, http=f"127.0.0.1:{other.getsockname()[1]}")
            http, listen = checks.addresses(config, is_running=False)
            assert (http.state, listen.state) == ("wrong", "ok")
            assert "stop the process that uses it" in http.hint
            assert checks.addresses(config, is_running=True)[0].state == "ok"
        config = config_of(tmp_path, http="192.0.2.1:7101", insecure="on")
        assert "an interface of this machine" in checks.addresses(config, is_running=False)[0].hint


class TestCluster:
    """Checks of the cluster."""

    def test_a_healthy_cluster_has_no_problems(self) -> None:
        """All checks return ok."""
        found = checks.cluster_health({"http://n1": state()}, {}, None)
        assert [(each.check, each.state) for each in found] == [
            ("cluster", "ok"),
            ("lag", "ok"),
            ("versions", "ok"),
            ("digests", "ok"),
        ]
        assert "3 of 3 nodes" in found[-1].found

    def test_the_last_known_state_of_a_dead_node_is_not_counted(self) -> None:
        """A node that only the leader cannot reach reports its state itself."""
        nodes = [node("n1", state="leader"), node("n2"), node("n3", state="unreachable")]
        states = {"http://n1": state(nodes=nodes)}
        found = checks.cluster_health(states, {"http://n3": "connection refused"}, None)
        assert "2 of 3 nodes" in found[-1].found
        states["http://n3"] = state(asked="n3", leader=None)
        assert "3 of 3 nodes" in checks.cluster_health(states, {}, None)[-1].found

    @pytest.mark.parametrize(
        ("more", "check", "how"),
        [
            ({"leader": None}, "cluster", "wrong"),
            ({"nodes": [node("n1"), node("n2", digest="bb")]}, "cluster", "wrong"),
            ({"nodes": [node("n1"), node("n2", lag_ms=50_000)]}, "lagging node", "warning"),
            ({"why_full": "it is full; delete jobs"}, "cluster full", "wrong"),
            ({"nodes": [node("n1"), node("n2", version="2")]}, "versions", "warning"),
            ({"level": 1, "nodes": [node("n1", newest_level=2)]}, "versions", "warning"),
            (
                {"nodes": [node("n1", round_trip_ms=0, measured_round_trip_ms=70)]},
                "distance",
                "warning",
            ),
            (
                {"nodes": [node("n1", round_trip_ms=0), node("n2", round_trip_ms=70)]},
                "distance",
                "warning",
            ),
        ],
    )
    def test_problems_of_the_cluster_are_reported(
        self, more: dict[str, Any], check: str, how: str
    ) -> None:
        """Each with a way to fix it."""
        findings = checks.cluster_health({"http://n1": state(**more)}, {}, None)
        # A node that is not ready gets no request for the warnings of objects.
        findings += checks.warnings(
            *request_warnings({"http://n1": state(ready=False, **more)}, {}, 0)
        )
        bad = [each for each in findings if each.state != "ok"]
        assert [(each.check, each.state) for each in bad] == [(check, how)]
        assert bad[0].hint

    def test_a_wrong_clock_is_reported(self) -> None:
        """The Date header is only precise to a second."""
        (found,) = checks.clock_skew({"n1": -500, "n2": 60_000})
        assert (found.state, found.found) == ("warning", "n2 differs by +60 s")
        assert checks.clock_skew({"n1": -1_500})[0].state == "ok"
        assert checks.clock_skew({}) == []

    def test_worst_returns_the_worst_state(self) -> None:
        """Of several findings."""
        some = [Finding("a", "ok", ""), Finding("b", "warning", "")]
        assert worst(some) == "warning"
        assert worst([*some, Finding("c", "wrong", "")]) == "wrong"


async def test_a_node_that_does_not_run_is_checked(tmp_path: Path) -> None:
    """The machine and the peers are checked, but not the cluster."""
    async with peer() as (address, _):
        config = config_of(tmp_path, peers=f"n2={address}")
        found = {each.check: each.state for each in await examine(config, None, 500)}
    assert found["node"] == "warning"
    assert found["peer n2"] == "ok"
    assert {"data folder", "disk space", "disk sync", "open files", "port http"} <= found.keys()
    assert "cluster" not in found


def test_a_running_cluster_is_checked(shell: Shell) -> None:
    """With its endpoints only; the exit code is 0."""
    ran = shell.line("coterie doctor -o json")
    found = {each["check"]: each["state"] for each in json.loads(ran.out)["findings"]}
    assert (ran.code, found["cluster"], found["clock"]) == (0, "ok", "ok")


async def test_a_missing_right_of_the_fronts_is_named(shell: Shell, tmp_path: Path) -> None:
    fronts = {"front_ticketd": "127.0.0.1:0", "front_goyaad": "127.0.0.1:0"}
    config = config_of(tmp_path, access=True, front_role="old", **fronts)

    async def check() -> Finding:
        findings = await examine(config, [f"http://{shell.endpoint}"], 3_000)
        (finding,) = (each for each in findings if each.check == "front role")
        return finding

    assert (await check())[1:3] == ("wrong", 'there is no role "old"')
    await asyncio.to_thread(shell.line, 'coterie roles set old "use jobs"')
    finding = await check()
    assert (finding.state, '"use tickets", so ticketd' in finding.found) == ("warning", True)
    await asyncio.to_thread(shell.line, finding.hint.partition(": ")[2])
    assert (await check()).state == "ok"


def test_the_default_endpoints_use_tls_if_an_authority_is_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setattr("coterie.cli.admin.doctor.DEFAULT_ENDPOINTS", "127.0.0.1:1")
    shell = Shell("", tmp_path, {"COTERIE_CA": str(tmp_path / "ca.pem")})
    assert "https://127.0.0.1:1" in shell.run("doctor").out


def test_exit_codes(tmp_path: Path) -> None:
    """1 for problems, 2 for invalid settings."""
    with serving() as endpoint:
        pass
    shell = Shell(endpoint, tmp_path)
    assert shell.line("coterie doctor").code == 1
    ran = shell.line("coterie doctor --node n1 -o table")
    assert ran.code == 2
    assert ran.out.startswith("WRONG    settings  ")
