"""Take the pictures of the documentation from a real cluster: `make pictures`."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import os
import sys
import tempfile
import time
from pathlib import Path

import aiohttp
from PIL import Image
from playwright.async_api import Page, Route

from coterie.gateway.server import Gateway
from coterie.testing.local_node import LocalNode
from coterie.testing.processes import ProcessCluster
from jepsen.progress import until
from tests.browser import open_page
from tests.dashboard import traffic
from tests.dashboard.shop import PAGES, Shop, sign_in, visit
from tests.docs.pages import blocks_of, text_of
from tests.gateway.conftest import Api

FOLDER = Path(__file__).parents[2] / "docs/pages/assets/dashboard"


async def save(page: Page, name: str, part: str | None = "body") -> None:
    """Save an element, or the window. A palette makes the file a third as large."""
    data = await (page if part is None else page.locator(part)).screenshot()
    image = (
        Image.open(io.BytesIO(data))
        .convert("RGB")
        .quantize(128, Image.Quantize.MAXCOVERAGE, kmeans=1)
    )
    image.save(FOLDER / f"{name}.png", optimize=True)


async def use_earlier_work(page: Page, stack: contextlib.AsyncExitStack) -> None:
    """Serve the charts from a node that has had the same shop for an hour, which takes seconds."""
    node = LocalNode(wall_ms=int(time.time() - 3_600) * 1_000)
    gateway = Gateway(node)
    await gateway.start("127.0.0.1", 0)
    stack.push_async_callback(gateway.stop, 0.1)
    api = Api(gateway, node, aiohttp.ClientSession())
    stack.push_async_callback(api.close)
    await traffic.work(api, minutes=59)
    await Shop(api).fill()
    traffic.send_urgent_mails(api, samples=6)

    async def forward(route: Route) -> None:
        query = route.request.url.partition("?")[2]
        await route.fulfill(json=(await api.get(f"/v1/trends?{query}")).body)

    await page.route("**/v1/trends?*", forward)


async def take(cluster: ProcessCluster) -> None:
    """Take a picture of every page, of a phone, and of a cluster with a failed node."""
    url = cluster.url_of("leader")
    session = aiohttp.ClientSession(headers={"Authorization": f"Bearer {cluster.token('admin *')}"})
    api = Api.at("127.0.0.1", int(url.rpartition(":")[2]), session)
    async with contextlib.AsyncExitStack() as stack, open_page() as page:
        stack.push_async_callback(api.close)
        token = {"roles": ["admin"], "digest": hashlib.sha256(b"s").hexdigest()}
        for name in ("ada", "shop"):
            await api.call("PUT", f"/v1/tokens/{name}", token | {"principal": name})
        session.headers["Authorization"] = "Bearer ct_shop_s"
        shop = await Shop(api, pace_s=1.0).fill()
        await api.get("/v1/cluster/backup")
        await use_earlier_work(page, stack)
        await page.set_viewport_size({"width": 1200, "height": 600})
        await page.goto(url)
        await sign_in(page, "ct_ada_s")
        for address, heading in PAGES.items():
            await visit(page, address.format_map(shop.sessions), heading)
            await save(page, address.partition("?")[0])

        await page.emulate_media(color_scheme="dark")
        await page.set_viewport_size({"width": 390, "height": 720})
        await visit(page, "locks?search=nightly", "Locks")
        await save(page, "phone", None)
        await page.get_by_role("button", name="Revoke").click()
        await page.get_by_text("The holder is asked to stop").wait_for()
        await save(page, "revoke", None)
        await page.keyboard.press("Escape")

        await page.set_viewport_size({"width": 1200, "height": 600})
        cluster.kill(next(node for node in cluster.nodes if cluster.url_of(node) != url))
        await visit(page, "cluster", "Cluster")
        await page.get_by_text("is unreachable").wait_for()
        await save(page, "cluster")


async def take_first_failure(cluster: ProcessCluster, folder: Path) -> None:
    """Run the jobs of the quick start, and take a picture of the schedule that fails."""
    blocks = blocks_of("quickstart.md", text_of("quickstart.md"))
    [shop] = [block.text for block in blocks if block.title == "shop.py"]
    (folder / "shop.py").write_text(shop)
    url, name = cluster.url_of("leader"), "shop.schedules/report"
    command = (sys.executable, "-m", "coterie", "worker", "shop:app")
    environ = os.environ | {"COTERIE_ENDPOINTS": url}
    worker = await asyncio.create_subprocess_exec(*command, cwd=folder, env=environ)
    try:
        async with cluster.async_client() as client, open_page() as page:

            async def has_failed() -> bool:
                return any(schedule.failures for schedule in await client.schedules())

            await until(has_failed, "the schedule to fail")
            await page.set_viewport_size({"width": 1200, "height": 505})
            await page.goto(url)
            await visit(page, f"schedule?name={name}", name)
            await page.get_by_text("the database is down").first.wait_for()
            await save(page, "first-failure", None)
    finally:
        worker.terminate()
        await worker.wait()


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as data, ProcessCluster(Path(data), access=True) as nodes:
        asyncio.run(take(nodes))
    with tempfile.TemporaryDirectory() as data, ProcessCluster(Path(data)) as nodes:
        asyncio.run(take_first_failure(nodes, Path(data)))
