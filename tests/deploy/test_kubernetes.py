"""The Kubernetes manifests: valid schemas, and suitable for a Raft cluster."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

import coterie
from coterie.cli.admin.serve import command
from coterie.config.settings import ConfigError
from coterie.config.values import SECRET_LENGTH_MIN
from jepsen.tools import debian_programs
from tests.deploy.files import DEPLOY, KUBERNETES, SECRET, document, documents, node_of

# The oldest supported version, and the newest one of the library.
VERSIONS = ("1.31", kubernetes_validate.latest_version())
MANIFESTS = sorted(
    file.name for file in KUBERNETES.glob("*.yaml") if file.name != "kustomization.yaml"
)


def kind(name: str, named: str = "coterie") -> dict[str, Any]:
    """Return the object of this kind."""
    found = [
        each
        for file in MANIFESTS
        for each in documents(KUBERNETES / file)
        if each["kind"] == name and each["metadata"]["name"] == named
    ]
    (only,) = found
    return only


def pod() -> dict[str, Any]:
    """Return the pod template of the StatefulSet."""
    spec: dict[str, Any] = kind("StatefulSet")["spec"]["template"]["spec"]
    return spec


def container() -> dict[str, Any]:
    """Return the only container."""
    (only,) = pod()["containers"]
    return dict(only)


def backup_pod() -> dict[str, Any]:
    """Return the pod template of the CronJob, with its metadata."""
    return dict(kind("CronJob", "coterie-backup")["spec"]["jobTemplate"]["spec"]["template"])


def kustomized(folder: str) -> str:
    """Return the manifests that kubectl builds from a folder of `deploy/`; skip the test without kubectl."""
    program = shutil.which("kubectl")
    if program is None:
        pytest.skip("kubectl is not on this machine; make deploy-test applies these folders")
    return subprocess.check_output([program, "kustomize", str(DEPLOY / folder)], text=True)


def environ_of(number: int, of: dict[str, Any] | None = None) -> dict[str, str]:
    """Return the environment of a node in a pod, with references resolved."""
    found: dict[str, str] = {}
    for each in (of or container())["env"]:
        if "value" in each:
            value = each["value"]
        elif "fieldRef" in each["valueFrom"]:
            assert each["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
            value = f"coterie-{number}"
        else:
            assert each["valueFrom"]["secretKeyRef"] == {"name": "coterie", "key": "secret"}
            value = SECRET
        # References can only use earlier variables.
        found[each["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], value)
    return found


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("file", MANIFESTS)
def test_all_objects_match_their_schemas(file: str, version: str) -> None:
    """Unknown fields are errors."""
    for each in documents(KUBERNETES / file):
        kubernetes_validate.validate(each, version, strict=True)


def test_the_kustomization_has_all_files_except_the_examples() -> None:
    """Users create the secret themselves."""
    resources = document(KUBERNETES / "kustomization.yaml")["resources"]
    assert sorted(resources) == [name for name in MANIFESTS if ".example." not in name]


def test_kubectl_builds_the_kustomization() -> None:
    """If it is installed."""
    built = kustomized("kubernetes")
    assert built.count("\nkind: ") == 7
    # Only the nodes have their label, so deleting their claims keeps the backups.
    for each in yaml.safe_load_all(built):
        if each["metadata"]["name"].startswith("coterie-backup"):
            assert "app.kubernetes.io/name: coterie\n" not in yaml.safe_dump(each)


def test_the_kustomization_with_tls(tmp_path: Path) -> None:
    """Each pod uses its own certificate, and is checked with HTTPS."""
    built = kustomized("kubernetes-tls")
    objects = {each["kind"]: each for each in yaml.safe_load_all(built)}
    made, job = objects["StatefulSet"], objects["CronJob"]
    for version in VERSIONS:
        kubernetes_validate.validate(made, version, strict=True)
        kubernetes_validate.validate(job, version, strict=True)
    (backup,) = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "COTERIE_CA", "value": "/etc/coterie/ca.pem"} in backup["env"]
    assert made["spec"]["template"]["spec"]["volumes"][0]["secret"]["defaultMode"] == 0o440
    (only,) = made["spec"]["template"]["spec"]["containers"]
    for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
        assert only[probe]["httpGet"]["scheme"] == "HTTPS"
    environ = environ_of(1, only)
    for file in ("ca.pem", "coterie-1.pem", "coterie-1.key"):
        (tmp_path / file).touch()
    node = node_of(
        {key: value.replace("/etc/coterie", str(tmp_path)) for key, value in environ.items()}
    )
    assert node.tls_cert == node.http_tls_cert == tmp_path / "coterie-1.pem"
    assert node.advertise_http == "https://coterie-1.coterie-peers:7101"


def test_the_kustomization_for_one_machine() -> None:
    """Its pods can share a machine. In both, a pod requests all the memory that it may fill."""
    built = kustomized("kubernetes-local")
    (made,) = (each for each in yaml.safe_load_all(built) if each["kind"] == "StatefulSet")
    kubernetes_validate.validate(made, VERSIONS[0], strict=True)
    local = made["spec"]["template"]["spec"]
    assert "affinity" not in local
    for spec in (local, pod()):
        resources = spec["containers"][0]["resources"]
        assert resources["requests"]["memory"] == resources["limits"]["memory"]


def test_each_pod_has_valid_settings() -> None:
    """Its name is that of the pod, and the other pods are its peers."""
    replicas = 3
    nodes = [node_of(environ_of(number)) for number in range(replicas)]
    names = {f"coterie-{number}" for number in range(replicas)}
    service = kind("StatefulSet")["spec"]["serviceName"]
    for node in nodes:
        assert set(node.peers) == names - {node.node}
        assert node.advertise_http == f"http://{node.node}.{service}:{node.http.port}"
        for peer, at in node.peers.items():
            assert (at.host, at.port) == (f"{peer}.{service}", node.listen.port)
        mounts = [mount["mountPath"] for mount in container()["volumeMounts"]]
        # Use a folder below the mount, because the root of a volume can contain other files.
        assert any(str(node.data).startswith(f"{mount}/") for mount in mounts)


def test_applying_the_files_again_keeps_the_cluster() -> None:
    """They do not set the number of nodes back, and run no command that founds a cluster."""
    assert "replicas" not in kind("StatefulSet")["spec"]
    for file in DEPLOY.glob("kubernetes*/*"):
        assert not re.search(r"\b(init|recover)\b|BOOTSTRAP", str(documents(file))), file


def test_prometheus_scrapes_the_nodes_with_a_token() -> None:
    """Annotations cannot name a token."""
    file = DEPLOY / "prometheus.yaml"
    subprocess.run(
        [debian_programs.found("promtool"), "check", "config", "--syntax-only", file], check=True
    )
    (job,) = document(file)["scrape_configs"]
    assert job["authorization"]["credentials_file"]
    assert f'job="{job["job_name"]}"' in (DEPLOY / "alerts.yaml").read_text(encoding="utf-8")
    port, _, service, *_ = job["dns_sd_configs"][0]["names"][0].split(".")
    spec = kind("Service", service)["spec"]
    assert spec["publishNotReadyAddresses"] and port in {f"_{it['name']}" for it in spec["ports"]}
    assert "annotations" not in kind("StatefulSet")["spec"]["template"]["metadata"]


def test_the_command_is_valid() -> None:
    """The program is that of the image."""
    first, *rest = container()["args"]
    assert first == "serve"
    command.make_context(first, rest)


def test_ports_are_consistent() -> None:
    """They have names, so each number is used once."""
    node = node_of(environ_of(0))
    ports = {port["name"]: port["containerPort"] for port in container()["ports"]}
    assert ports == {"http": node.http.port, "peers": node.listen.port}
    for name in ("coterie", "coterie-peers"):
        for port in kind("Service", name)["spec"]["ports"]:
            assert port["port"] == ports[port["targetPort"]]
    assert node.http.is_wildcard and node.listen.is_wildcard


def test_nodes_resolve_each_other_before_they_are_ready() -> None:
    """Otherwise, no node would ever be ready."""
    peers = kind("Service", kind("StatefulSet")["spec"]["serviceName"])["spec"]
    assert peers["clusterIP"] == "None" and peers["publishNotReadyAddresses"] is True
    assert kind("StatefulSet")["spec"]["podManagementPolicy"] == "Parallel"
    assert "publishNotReadyAddresses" not in kind("Service")["spec"]


def test_one_node_at_a_time_can_be_unavailable() -> None:
    """Because of evictions, updates, or failures."""
    assert kind("PodDisruptionBudget")["spec"]["maxUnavailable"] == 1
    assert kind("StatefulSet")["spec"]["updateStrategy"]["type"] == "RollingUpdate"
    (term,) = pod()["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert term["topologyKey"] == "kubernetes.io/hostname"


def test_all_selectors_match_the_pods() -> None:
    labels = kind("StatefulSet")["spec"]["template"]["metadata"]["labels"]
    selectors = [
        kind("StatefulSet")["spec"]["selector"]["matchLabels"],
        kind("PodDisruptionBudget")["spec"]["selector"]["matchLabels"],
        kind("NetworkPolicy")["spec"]["podSelector"]["matchLabels"],
        kind("Service")["spec"]["selector"],
        kind("Service", "coterie-peers")["spec"]["selector"],
    ]
    assert all(selector == labels for selector in selectors)


def test_data_folders_are_persistent() -> None:
    """Volumes remain after scaling down and deletion."""
    spec = kind("StatefulSet")["spec"]
    (claim,) = spec["volumeClaimTemplates"]
    assert claim["metadata"]["name"] == container()["volumeMounts"][0]["name"]
    kept = {"whenDeleted": "Retain", "whenScaled": "Retain"}
    assert spec["persistentVolumeClaimRetentionPolicy"] == kept


def test_only_unresponsive_nodes_are_restarted() -> None:
    """A restart does not help a node without a leader."""
    assert container()["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": "http"}
    for probe in ("livenessProbe", "startupProbe"):
        assert container()[probe]["httpGet"] == {"path": "/livez", "port": "http"}
    startup = container()["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] >= 300


def test_the_termination_grace_period_is_long_enough() -> None:
    pause_s = int(container()["lifecycle"]["preStop"]["exec"]["command"][1])
    drain_s = node_of(environ_of(0)).drain_timeout_ms / 1000
    assert pod()["terminationGracePeriodSeconds"] >= pause_s + drain_s + 10


PODS = [pod(), backup_pod()["spec"], kind("Pod", "backup-reader")["spec"]]


@pytest.mark.parametrize("spec", PODS, ids=lambda spec: spec["containers"][0]["name"])
def test_pods_have_minimal_privileges(spec: dict[str, Any]) -> None:
    assert spec["securityContext"]["runAsNonRoot"] is True
    assert spec["securityContext"]["runAsUser"] == 10001
    assert spec["automountServiceAccountToken"] is False
    assert spec["enableServiceLinks"] is False
    assert spec["containers"][0]["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }


def test_only_peers_can_connect_to_peers() -> None:
    """The network policy uses ports of the pod."""
    spec = kind("NetworkPolicy")["spec"]
    names = {port["name"] for port in container()["ports"]}
    for rule in spec["ingress"]:
        for port in rule["ports"]:
            assert port["port"] in names
            if port["port"] == "peers":
                assert rule["from"] == [{"podSelector": spec["podSelector"]}]
    assert {"Ingress", "Egress"} == set(spec["policyTypes"])


def test_dns_is_allowed_at_any_address() -> None:
    """NodeLocal DNSCache and Cloud DNS are not pods that a policy can select."""
    (rule,) = (rule for rule in kind("NetworkPolicy")["spec"]["egress"] if "to" not in rule)
    assert rule["ports"] == [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]


def test_the_example_secret_is_refused() -> None:
    """The node reports that it must be replaced."""
    value = kind("Secret")["stringData"]["secret"]
    assert len(value) < SECRET_LENGTH_MIN
    with pytest.raises(ConfigError, match="secret"):
        node_of(environ_of(0) | {"COTERIE_SECRET": value})


def test_the_image_has_the_current_version() -> None:
    assert {spec["containers"][0]["image"] for spec in PODS} == {f"coterie:{coterie.__version__}"}
