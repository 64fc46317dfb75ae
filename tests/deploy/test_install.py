"""The arguments of `deploy/install.py`, and the files that it writes. `on_systemd.py` runs it on real machines."""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import pytest

from coterie.config.loading import load
from coterie.config.settings import DEFAULTS, Config
from tests.deploy.files import DEPLOY, SECRET
from tests.docs.pages import blocks_of, commands_of, text_of

SCRIPT: dict[str, Any] = runpy.run_path(str(DEPLOY / "install.py"))


def settings_for(arguments: str, folder: Path) -> Config:
    """Return what a node reads from the settings that the script writes."""
    node = SCRIPT["parse"](arguments.split())
    for name in ("secret", "ca.pem", f"{node.name}.pem", f"{node.name}.key"):
        (folder / name).write_text(SECRET)
    (folder / "coterie.toml").write_text(node.settings())
    return load({}, {}, file=folder / "coterie.toml")


def test_a_node_without_certificates_is_where_clients_look_first(tmp_path: Path) -> None:
    node = settings_for("node n1", tmp_path)
    assert (node.http, node.listen) == (DEFAULTS["http"], DEFAULTS["listen"])
    assert (node.node, node.cluster, node.access, node.peers) == ("n1", "production", False, {})


@pytest.mark.parametrize(
    ("name", "host", "written"),
    [
        ("n2", "10.0.0.12", "10.0.0.12"),
        ("n10", "n1.example", "n1.example"),
        ("production", "fd00::2", "[fd00::2]"),
    ],
)
def test_a_node_gets_its_own_name_and_address(
    tmp_path: Path, name: str, host: str, written: str
) -> None:
    """Also if they resemble those of the example."""
    node = settings_for(
        f"node {name} --cluster n1 n1=10.0.0.1 --certs certs {name}={host}", tmp_path
    )
    assert (node.node, node.cluster, node.access) == (name, "n1", True)
    assert (str(node.http), str(node.listen)) == (f"{written}:7101", f"{written}:7201")
    assert node.advertise_listen == node.listen
    assert {peer: str(at) for peer, at in node.peers.items()} == {"n1": "10.0.0.1:7201"}
    assert node.tls_cert == node.http_tls_cert == tmp_path / f"{name}.pem"
    assert node.tls_key == node.http_tls_key == tmp_path / f"{name}.key"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("n1", "unrecognized arguments: n1"),
        ("node", "required: NAME"),
        ("node ../n1", 'invalid name "../n1"'),
        ("node n1 n1=10.0.0.1", "--certs is missing"),
        ("node n1 --certs certs", "the address of n1 is missing"),
        ("node n1 --certs certs n2=10.0.0.2", "the address of n1 is missing"),
        ("node n1 --certs certs 10.0.0.1", 'invalid node "10.0.0.1"'),
        ("node n1 --certs certs n1=10.0.0.1:7201", "without a port"),
        ("node n1 --certs certs n1=10.0.0.256", 'invalid address "10.0.0.256"'),
        ("node n1 --certs certs n1=10.0.0.1 n2=10.0.0.1", "is repeated"),
        ("node n1 --certs certs n1=10.0.0.1 n1=10.0.0.2", "is repeated"),
        ("backups --certs certs", "give both --certs and the endpoints"),
        ("backups 10.0.0.1:7101", "give both --certs and the endpoints"),
        ("backups --certs certs 10.0.0.1", 'invalid endpoints "10.0.0.1"'),
    ],
)
def test_invalid_arguments_are_refused(
    arguments: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        SCRIPT["parse"](arguments.split())
    assert message in capsys.readouterr().err


def test_the_manual_needs_few_commands() -> None:
    """Two for one node, and at most 20 for three nodes with TLS and backups. The removal of the copied keys counts too."""
    counts = {
        block.id: sum(1 + each.text.count("&& rm") for each in commands_of(block))
        for block in blocks_of("systemd.md", text_of("systemd.md"))
        if block.language == "console"
    }
    assert counts["one"] == 2
    steps = ("authority", "certificates", "node", "node", "node", "admin", "found", "backups")
    assert sum(counts[step] for step in steps) <= 20
