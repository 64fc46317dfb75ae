"""The compose files: valid keys, valid settings, and consistent addresses."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from typing import Any, Literal

import msgspec
import pytest

from coterie.cli.admin.members import add
from tests.deploy.files import DEPLOY, SECRET, document, image_environ, node_of

NODES = ("n1", "n2", "n3")
LEARNERS = ("n4", "n5")


class Build(msgspec.Struct, forbid_unknown_fields=True):
    context: str
    dockerfile: str


class Mount(msgspec.Struct, forbid_unknown_fields=True):
    source: str
    target: str


class Service(msgspec.Struct, forbid_unknown_fields=True):
    """The keys of the Compose Specification that we use. Others are errors."""

    image: str = ""
    profiles: list[str] = []
    build: Build | None = None
    command: list[str] = []
    entrypoint: list[str] = []
    environment: dict[str, str] = {}
    ports: list[str] = []
    volumes: list[str] = []
    configs: list[Mount] = []
    depends_on: list[str] | dict[str, dict[str, str]] = []
    restart: Literal["", "no", "always", "on-failure", "unless-stopped"] = ""
    stop_grace_period: str = ""
    mem_limit: str = ""
    read_only: bool = False
    cap_drop: list[str] = []
    security_opt: list[str] = []
    cap_add: list[str] = []
    tmpfs: list[str] = []
    user: str = ""
    working_dir: str = ""
    pull_policy: str = ""
    healthcheck: dict[str, bool] = {}


class ConfigFile(msgspec.Struct, forbid_unknown_fields=True):
    file: str


class Project(msgspec.Struct, forbid_unknown_fields=True):
    services: dict[str, Service]
    name: str = ""
    volumes: dict[str, None] = {}
    configs: dict[str, ConfigFile] = {}


def project(name: str) -> Project:
    """Return a compose file without its fragments (x-…)."""
    found = {key: value for key, value in document(DEPLOY / name).items() if key[:2] != "x-"}
    return msgspec.convert(found, Project)


@pytest.fixture
def plain() -> Project:
    """Return the file with three nodes."""
    return project("compose.yaml")


@pytest.fixture
def proxied() -> Project:
    """Return the file that adds toxiproxy."""
    return project("compose.toxiproxy.yaml")


def environ_of(plain: Project, name: str, *over: Project) -> dict[str, str]:
    """Return the environment of a container: variables of the image, then those of the files."""
    found = image_environ()
    for each in (plain, *over):
        found |= each.services[name].environment
    assert found["COTERIE_SECRET"].startswith("${COTERIE_SECRET:?")
    return found | {"COTERIE_SECRET": SECRET}


def links() -> dict[str, dict[str, Any]]:
    """Return the proxies of toxiproxy.json by name."""
    rows = json.loads((DEPLOY / "toxiproxy.json").read_text(encoding="utf-8"))
    return {row["name"]: row for row in rows}


def test_three_nodes_are_peers(plain: Project) -> None:
    """Each has valid settings, its own name, and the addresses of the others."""
    assert [name for name, it in plain.services.items() if not it.profiles] == [*NODES, "init"]
    nodes = {name: node_of(environ_of(plain, name)) for name in NODES}
    for name, node in nodes.items():
        assert node.node == name
        assert set(node.peers) == set(NODES) - {name}
        for peer, at in node.peers.items():
            assert (at.host, at.port) == (peer, nodes[peer].listen.port)


def test_a_profile_adds_learners(plain: Project) -> None:
    """They know the founders, and are added at the addresses on which they listen."""
    adding = plain.services["learners"]
    script = 'coterie() { echo "$@"; }; ' + adding.command[0].replace("$$", "$")
    lines = subprocess.check_output([*adding.entrypoint, script], text=True).splitlines()
    for name, line in zip(LEARNERS, lines, strict=True):
        node = node_of(environ_of(plain, name))
        assert (node.node, set(node.peers)) == (name, set(NODES))
        assert plain.services[name].profiles == adding.profiles
        given = add.make_context("add", line.removeprefix("members add ").split()).params
        assert (given["name"], given["address"]) == (name, f"{name}:{node.listen.port}")
        assert given["learner"]


def test_each_node_has_its_own_volume(plain: Project) -> None:
    places = [tuple(plain.services[name].volumes[0].split(":")) for name in NODES + LEARNERS]
    assert [source for source, _ in places] == [*NODES, *LEARNERS] == list(plain.volumes)
    assert {target for _, target in places} == {image_environ()["COTERIE_DATA"]}


def test_ports_are_published_on_the_loopback_interface(plain: Project) -> None:
    """At the addresses that the nodes advertise."""
    for name in NODES + LEARNERS:
        host, outside, inside = plain.services[name].ports[0].split(":")
        node = node_of(environ_of(plain, name))
        assert host == "127.0.0.1" and int(inside) == node.http.port
        assert node.advertise_http == f"http://127.0.0.1:{outside}"


def test_containers_have_minimal_privileges(plain: Project, proxied: Project) -> None:
    for service in (*plain.services.values(), proxied.services["toxiproxy"]):
        assert service.read_only and service.cap_drop == ["ALL"]
        assert service.security_opt == ["no-new-privileges:true"]


def test_the_grace_period_is_long_enough(plain: Project) -> None:
    """Afterwards, Compose kills the node."""
    for name in NODES:
        node = node_of(environ_of(plain, name))
        grace_s = int(plain.services[name].stop_grace_period.removesuffix("s"))
        assert grace_s * 1000 > node.drain_timeout_ms + 2_000


def test_each_direction_between_nodes_has_a_proxy(plain: Project, proxied: Project) -> None:
    """n1 connects to n2 through the proxy n1-n2."""
    ports = set()
    for name in NODES:
        node = node_of(environ_of(plain, name, proxied))
        assert set(node.peers) == set(NODES) - {name}
        for peer, address in node.peers.items():
            at = node.connect_to[str(address)]
            link = links()[f"{name}-{peer}"]
            assert at.host == "toxiproxy"
            assert link["listen"] == f"0.0.0.0:{at.port}"
            assert link["upstream"] == str(address)
            ports.add(at.port)
    assert len(ports) == 6


def test_each_http_api_has_a_proxy(plain: Project, proxied: Project) -> None:
    """The nodes advertise the addresses of the proxies."""
    published = {port.split(":")[1]: port for port in proxied.services["toxiproxy"].ports}
    for name in NODES:
        node = node_of(environ_of(plain, name, proxied))
        link = links()[f"http-{name}"]
        port = node.advertise_http.rpartition(":")[2]
        assert link["listen"] == f"0.0.0.0:{port}"
        assert link["upstream"] == f"{name}:{node.http.port}"
        assert published[port] == f"127.0.0.1:{port}:{port}"
    assert "8474" in published
    assert len(links()) == 9 and all(link["enabled"] for link in links().values())


def test_each_node_sees_only_its_own_key() -> None:
    """And none has that of the authority."""
    services = project("compose.tls.yaml").services
    folders = dict(volume.split(":") for volume in services.pop("certs").volumes)
    for name, service in services.items():
        (volume,) = service.volumes
        own = name if name in NODES + LEARNERS else "client"
        assert folders[volume.partition(":")[0]] == f"/certs/{own}"


def test_toxiproxy_has_the_version_of_the_tests(proxied: Project) -> None:
    from jepsen.tools.toxiproxy_server import VERSION

    assert proxied.services["toxiproxy"].image.endswith(f":{VERSION}")
    assert proxied.configs["links"].file == "./toxiproxy.json"


def test_docker_compose_accepts_the_files() -> None:
    """If it is installed."""
    program = shutil.which("docker")
    has_compose = program is not None and (
        subprocess.run([program, "compose", "version"], capture_output=True, check=False).returncode
        == 0
    )
    if not has_compose:
        pytest.skip("docker compose is not on this machine")
    assert program is not None
    files = ["--file", "compose.yaml", "--file", "compose.toxiproxy.yaml"]
    files += ["--file", "compose.tls.yaml", "--profile", "learners"]
    ended = subprocess.run(
        [program, "compose", *files, "config", "--quiet"],
        cwd=DEPLOY,
        env=os.environ | {"COTERIE_SECRET": SECRET},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
