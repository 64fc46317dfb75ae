"""One deployment at a time, with the real Ansible."""

from __future__ import annotations

import signal
import sys
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from jepsen.progress import until
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import running

pytestmark = pytest.mark.asyncio(loop_scope="package")


PLAYBOOK = ("ansible-playbook", "--inventory=web,", "--connection=local", "site.yaml")
ANSIBLE = {"LC_ALL": "C.UTF-8", "ANSIBLE_PYTHON_INTERPRETER": sys.executable}


async def test_deployments_take_turns(cluster: Cluster, tmp_path: Path) -> None:
    async with (
        running(cluster, "deployments", tmp_path) as programs,
        AsyncClient(programs.endpoints) as client,
    ):
        ledger = tmp_path / "ledger"
        programs.install("migrate", f"echo $2 >> {ledger}")
        code, output = await programs.finish("unlocked", *PLAYBOOK, **ANSIBLE)
        assert code != 0 and "run this playbook with ./deploy" in output

        deploy = ("./deploy", "production")
        first = await programs.start(
            "first",
            *deploy,
            "sh",
            "-c",
            "echo token $COTERIE_FENCING_TOKEN; exec sleep 1h",
            USER="ann",
        )
        token = int((await first.until_printed(r"token (\d+)\n"))[1])
        code, output = await programs.finish("impatient", *deploy, *PLAYBOOK, WAIT="0")
        assert code == 75 and "sh by ann" in output
        second = await programs.start("second", *deploy, *PLAYBOOK, **ANSIBLE)

        async def is_waiting() -> bool:
            return bool((await client.lock("deploy/production").show()).waiters)

        await until(is_waiting, "the second deployment waits")
        assert not ledger.exists()
        first.signal(signal.SIGTERM)
        assert await second.ended() == 0
        assert int(ledger.read_text()) > token
