"""Leader election in a sidecar."""

from __future__ import annotations

import signal
from pathlib import Path

import aiohttp
import kubernetes_validate
import pytest
import yaml

import coterie
from coterie.client.aio import AsyncClient
from jepsen.progress import until
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import RECIPES, Program, running

pytestmark = pytest.mark.asyncio(loop_scope="package")


MANIFEST = yaml.safe_load((RECIPES / "kubernetes" / "deployment.yaml").read_text())
[SIDECAR] = MANIFEST["spec"]["template"]["spec"]["initContainers"]


async def test_the_manifest_is_valid() -> None:
    kubernetes_validate.validate(MANIFEST, kubernetes_validate.latest_version(), strict=True)
    assert SIDECAR["image"] == f"coterie:{coterie.__version__}"


async def test_another_pod_takes_over(cluster: Cluster, tmp_path: Path) -> None:
    """Immediately after SIGTERM, and at the end of the session after SIGKILL."""
    async with (
        running(cluster, "kubernetes", tmp_path) as programs,
        aiohttp.ClientSession() as http,
        AsyncClient(programs.endpoints) as client,
    ):
        environ = {each["name"]: each["value"] for each in SIDECAR["env"] if "value" in each}
        environ |= {"COTERIE_ENDPOINTS": programs.endpoints, "PORT": "0", "TTL": "1h"}
        pods: dict[Program, str] = {}
        for name in ("a", "b", "c"):
            pod = await programs.start(name, *SIDECAR["command"], **environ)
            pods[pod] = (await pod.until_printed(r"listening on port (\d+)\n"))[1]

        async def leaders() -> list[tuple[Program, int]]:
            found = []
            for pod, port in pods.items():
                async with http.get(f"http://127.0.0.1:{port}/leader") as response:
                    assert response.status in {200, 503}
                    if response.ok:
                        found.append((pod, (await response.json())["token"]))
            return found

        [(pod, first)] = await until(leaders, "a leader")
        pod.signal(signal.SIGTERM)
        assert await pod.ended() == 0
        del pods[pod]

        [(pod, second)] = await until(leaders, "the second leader")
        await pod.end()
        del pods[pod]
        assert await leaders() == []
        [holder] = (await client.lock("election/reports").show()).holders
        await client.revoke_session(holder.session, force=True)

        [(_, third)] = await until(leaders, "the third leader")
        assert first < second < third
