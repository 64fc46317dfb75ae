"""While a fixture is active, no client reaches the real cluster."""

from __future__ import annotations

import pytest

from coterie import Client
from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.requests import Request
from coterie.errors import Refused
from coterie.testing import VirtualCluster, allow_endpoints
from tests.testing.installed import Project

pytest_plugins = ["pytester"]

TESTS = """
import asyncio, os, subprocess, sys
import pytest
from coterie import AsyncClient, Client
from coterie.errors import Refused

REAL = os.environ["COTERIE_ENDPOINTS"]
client, unused, async_client = Client(), Client(REAL), AsyncClient()
tube = client.tube("mail")
with client.lock("used at import"):
    pass

def refused(call):
    with pytest.raises(Refused, match="is not a test cluster"):
        call("leaked")

@pytest.fixture
def earlier():
    refused(tube.put)
    yield
    refused(tube.put)

def test_with_the_fixture(earlier, FIXTURE):
    refused(tube.put)
    refused(unused.tube("mail").put)
    refused(lambda name: client.lock(name).acquire())
    refused(lambda body: asyncio.run(async_client.tube("mail").put(body)))
    put = [sys.executable, "-m", "coterie", "jobs", "put", "mail", "child"]
    assert b"not a test cluster" in subprocess.run([*put, "--endpoints", REAL], capture_output=True).stderr
    subprocess.run(put, check=True)
    assert [job.body for job in FIXTURE.client().tube("mail").reserve()] == ["child"]

def test_without_it():
    assert os.environ["COTERIE_ENDPOINTS"] == REAL
    with client.lock("still works"):
        tube.put("last")
"""


@pytest.mark.long
@pytest.mark.parametrize("fixture", ["coterie", "coterie_cluster", "coterie_fresh_cluster"])
def test_clients_at_module_level_and_child_processes(
    project: Project, monkeypatch: pytest.MonkeyPatch, fixture: str
) -> None:
    project.set("coterie_nodes = 1\ncoterie_cluster_scope = function")
    project.write("test_shop.py", TESTS.replace("FIXTURE", fixture))
    with VirtualCluster() as real:
        monkeypatch.setenv("COTERIE_ENDPOINTS", real.url)
        project.run().assert_outcomes(passed=2)
        assert [job.body for job in real.client().tube("mail").reserve()] == ["last"]


def test_other_endpoints_must_be_allowed(coterie: VirtualCluster) -> None:
    other = coterie.url.replace("127.0.0.1", "localhost")
    with Client([coterie.url, other]) as client:
        with allow_endpoints(other):
            client.tube("mail").put("allowed")
        for call in (
            lambda: client.tube("mail").put("refused"),
            lambda: client.lock("orders").acquire(),
            lambda: client.worker("mail", handle=print).run(),
            lambda: client.election("reports").run(print),
            lambda: next(client.watch("/locks/")),
            lambda: BlockingClient([other]).call(Request("GET", "/v1/cluster")),
        ):
            with pytest.raises(Refused, match=f"{other} is not a test cluster"):
                call()


def test_a_new_client_uses_the_fixture(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COTERIE_ENDPOINTS", "127.0.0.1:1")
    monkeypatch.setenv("COTERIE_CA", "production.pem")
    coterie = request.getfixturevalue("coterie")
    with Client() as client:
        client.tube("mail").put("welcome")
    assert coterie.client().tube("mail").reserve()
