"""The manual for Kubernetes, in a new namespace of the cluster in CONTEXT.

The image is built on ENGINE, and the command in LOAD gets its name.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import coterie
from tests.deploy.manual import MARKS, Application, Shell, given

pytestmark = MARKS

NAMESPACE = f"coterie-test-{os.getpid()}"
IMAGE = f"coterie:{coterie.__version__}"
BACKUP = "coterie-20260301T080000Z-91be04c7.backup"


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """Return a shell whose kubectl knows only the named cluster, and a namespace that is deleted afterwards."""
    context = given("CONTEXT", "kind-kind")
    shell = Shell.here(tmp_path, DOCKER_HOST=given("ENGINE", "unix:///var/run/docker.sock"))
    shell.run(f"kubectl config view --minify --flatten --context '{context}' > kubeconfig")
    shell.run(f"export KUBECONFIG=$PWD/kubeconfig; kubectl config use-context '{context}'")
    shell.run(f"kubectl config set-context --current --namespace {NAMESPACE}")
    shell.run(f"kubectl create namespace {NAMESPACE}")
    yield shell
    logs = "kubectl logs --selector app.kubernetes.io/name=coterie --prefix --tail 15"
    print(shell.attempt(f"kubectl get pods,pvc,events; {logs}").stdout.decode())
    shell.run(f"kubectl delete namespace {NAMESPACE}")


def start_client(shell: Shell) -> Application:
    """Start a pod that reaches the cluster by the full name of the service."""
    environ = {
        "COTERIE_ENDPOINTS": f"coterie.{NAMESPACE}.svc.cluster.local:7101",
        "COTERIE_CA": "/tmp/ca.pem",
    }
    options = " ".join(f"--env {name}={value}" for name, value in environ.items())
    overrides = json.dumps({"spec": {"terminationGracePeriodSeconds": 1}})
    shell.run(
        f"kubectl run shop --image {IMAGE} {options} --overrides '{overrides}' --command -- sleep infinity"
    )
    shell.run("kubectl wait pod/shop --for=condition=Ready --timeout=5m")
    shell.run("kubectl exec -i shop -- tee /tmp/ca.pem < certs/ca.pem")
    return Application(shell, "kubectl exec -i shop --")


def test_a_lock_outlasts_maintenance_and_a_backup_is_restored(shell: Shell) -> None:
    load = given("LOAD", "'kind load docker-image'")
    shell.follow("containers.md#image")
    shell.run(f"{load} {IMAGE}")
    shell.follow("containers.md#secret")
    own = {"NAMESPACE=default": f"NAMESPACE={NAMESPACE}"}
    shell.follow("containers.md#certificates", own)
    assert "ca.key" not in shell.run("kubectl describe secret coterie-tls")
    shell.follow("containers.md#start", {"kubernetes-tls": "kubernetes-local"})
    # The API server also accepts the manifests for production.
    for folder in ("kubernetes", "kubernetes-tls"):
        shell.run(f"kubectl apply --dry-run=server --kustomize deploy/{folder}")
    shell.run("kubectl exec coterie-0 -- coterie doctor")
    shop = start_client(shell)
    shop.sign_up(lambda arguments: shell.run(f"kubectl exec coterie-0 -- coterie {arguments}"))
    shop.put()
    shell.follow("containers.md#backups")
    made = shell.follow("containers.md#backups")
    (backup,) = re.findall(r"coterie-[\w-]+\.backup", made)

    with shop.holding() as token:
        shell.follow("containers.md#certificates", own)
        shell.until("kubectl logs coterie-0 > log; grep 'files loaded' log")
        shell.follow("containers.md#restart")
        shell.follow("containers.md#volume")
        shell.follow("containers.md#add")
        shell.follow("containers.md#remove")
        assert shop.put() == 2

    shell.follow("containers.md#reader", {BACKUP: backup})
    shell.follow("containers.md#empty")
    shell.follow("containers.md#restore", {BACKUP: backup})
    shell.follow("containers.md#check")
    shop.check_restored(token)
