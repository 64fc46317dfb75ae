"""Health checks, metrics and the OpenAPI document."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from coterie.gateway.routes.metrics import storage_metrics
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.solo_node import SoloNode
from tests.sessions import UNKNOWN


async def test_a_node_without_a_leader_is_live(api: Api) -> None:
    """A restart would not help."""
    api.node.leader = None
    got = await api.get("/livez")
    assert (got.status, got.body) == (200, {"live": True})
    assert (await api.call("HEAD", "/livez")).status == 200


@pytest.mark.parametrize("path", ["/livez", "/readyz", "/metrics", "/openapi.json", "/docs"])
async def test_unknown_query_parameters_are_accepted(api: Api, path: str) -> None:
    """Monitoring tools send some."""
    assert (await api.get(f"{path}?verbose&module=x&module=%ff")).status == 200


async def test_readiness(api: Api) -> None:
    """200 if the node can serve requests; otherwise 503 with the reason."""
    assert (await api.get("/readyz")).body == {"ready": True}
    api.node.leader = None
    got = await api.get("/readyz")
    assert (got.status, got.code) == (503, "not_ready")
    assert got.body["detail"] == "no leader"
    assert got.headers["Retry-After"] == "1"


async def test_metrics_count_requests_by_route_and_status(make_api: MakeApi) -> None:
    """The label is the path of the route, so names do not create new series."""
    now = [0.0]
    api = await make_api(clock=lambda: now[0])
    session = await api.open()
    await api.acquire("orders", session)
    await api.acquire("orders", UNKNOWN)
    await api.get("/nowhere")
    page = (await api.get("/metrics")).body
    route = 'method="POST",route="/v1/locks/{name}/acquire"'
    assert f'coterie_http_requests_total{{{route},status="200"}} 1.0' in page
    assert f'coterie_http_requests_total{{{route},status="404"}} 1.0' in page
    assert f"coterie_http_request_seconds_count{{{route}}} 2.0" in page
    assert 'coterie_http_requests_total{method="*",route="elsewhere",status="404"} 1.0' in page
    assert "coterie_machine_sessions 1.0" in page
    assert "coterie_raft_is_leader 1.0" in page
    assert "coterie_http_connections 1.0" in page
    assert "orders" not in page


@pytest.mark.parametrize(("took_s", "logged_ms"), [(0.75, []), (1.0, [1_000])])
async def test_the_duration_of_a_request_is_counted_and_logged_if_it_is_slow(
    make_api: MakeApi, took_s: float, logged_ms: list[int]
) -> None:
    node = LocalNode()
    api = await make_api(node, clock=lambda: 100.0 + took_s * len(node.taken))
    with capture_logs() as logs:
        await api.open()
    assert [one["ms"] for one in logs if one["event"] == "slow request"] == logged_ms
    total = 'coterie_http_request_seconds_sum{method="POST",route="/v1/sessions"}'
    assert f"{total} {took_s}\n" in (await api.get("/metrics")).body


async def test_metrics_of_the_disk_follow_its_files(
    solo: Callable[[], SoloNode], tmp_path: Path
) -> None:
    node, folder = solo(), tmp_path / "data"
    engine = node.node.engine

    def values() -> dict[str, float]:
        return {each.name: each.value for each in storage_metrics(engine, node.disk)}

    assert values()["coterie_log_bytes"] == engine.journal.size_bytes > 0
    assert values()["coterie_disk_free_bytes"] > 0
    assert "coterie_snapshot_bytes" not in values()
    engine.forceLogCompaction()
    node.advance(1_000)
    (snapshot,) = folder.glob("*.snap")
    assert values()["coterie_snapshot_bytes"] == snapshot.stat().st_size
    for hours_ago, shown in ((2, 2), (-2, 0)):
        os.utime(snapshot, (0, time.time() - hours_ago * 3_600))
        assert values()["coterie_snapshot_age_seconds"] // 3_600 == shown
    assert values()["coterie_data_files_missing"] == 0
    (segment,) = folder.glob("*.seg")
    for file in (snapshot, segment, folder / "identity"):
        file.rename(tmp_path / "moved")
        assert values()["coterie_data_files_missing"] == 1
        (tmp_path / "moved").rename(file)
    # As `cp` does it.
    for file in (snapshot, segment, folder / "identity"):
        content = file.read_bytes()
        file.write_bytes(bytes(len(content) if file is segment else 1))
        assert values()["coterie_data_files_missing"] == 1
        file.write_bytes(content)
    assert values()["coterie_data_files_missing"] == 0
    # The node would continue to write to the old file.
    Path(shutil.copy(segment, tmp_path)).replace(segment)
    assert values()["coterie_data_files_missing"] == 1


async def test_metrics_have_their_documented_names(api: Api) -> None:
    reference = (Path(__file__).parents[2] / "docs/pages/reference/metrics.md").read_text("utf-8")
    names = re.findall(
        r"(?mi)^# TYPE (coterie_\w+)(?<!_created) ", (await api.get("/metrics")).body
    )
    assert names
    assert [name for name in names if f"`{name}`" not in reference] == []


async def test_metrics_are_cached_for_a_second(make_api: MakeApi) -> None:
    now = [0.0]
    api = await make_api(clock=lambda: now[0])
    first = (await api.get("/metrics")).body
    await api.open()
    assert (await api.get("/metrics")).body == first
    now[0] = 1.0
    assert "coterie_machine_sessions 1.0" in (await api.get("/metrics")).body


async def test_the_openapi_document_is_json(api: Api) -> None:
    """test_openapi.py tests its content."""
    got = await api.get("/openapi.json")
    assert got.headers["Content-Type"] == "application/json"
    assert got.body["openapi"] == "3.1.0"
    assert "/openapi.json" in got.body["paths"]


@pytest.mark.parametrize("path", ["/livez", "/readyz", "/metrics", "/openapi.json", "/v1/cluster"])
async def test_all_responses_have_a_log_position(api: Api, path: str) -> None:
    assert (await api.get(path)).headers["Coterie-Index"] == "0"
    await api.open()
    assert (await api.get(path)).headers["Coterie-Index"] == "1"
