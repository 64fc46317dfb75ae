"""The overview, the charts, the workers and the history of a schedule, in Chromium."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Page, expect

from coterie.api.jobs import PutJob
from coterie.client.rpc.requests import Request
from coterie.testing.local_node import LocalNode
from coterie.testing.processes import ProcessCluster
from tests.dashboard import traffic
from tests.dashboard.shop import Shop, sign_in, visit
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.test_object_symptoms import cause_all
from tests.polling import until


@pytest.fixture
async def api(make_api: MakeApi) -> Api:
    return await make_api(LocalNode(wall_ms=int(time.time() * 1_000)))


async def test_each_problem_links_to_its_page(api: Api, page: Page) -> None:
    await page.goto(f"http://{api.host}:{api.port}/")
    lines, main = page.get_by_role("list", name="Needs attention"), page.get_by_role("main")
    await expect(lines).to_contain_text("All clear")
    api.node.carry_out(PutJob("archive", b""))
    await api.advance(540_000)
    await Shop(api).fill()
    await api.advance(120_000)
    for text, heading in (
        ("Sessions billing-", "Session"),
        ("Tube mail has 2 failed jobs", "Tube"),
        ("Schedule export has given up its last run", "Schedule"),
        ("Pool imports has given up 1 task", "Pool"),
        ("Tube archive is 11m behind", "Tube"),
        ("Lock nightly-report has had a waiter for 2m", "Lock"),
    ):
        await lines.get_by_role("listitem").filter(has_text=text).get_by_role("link").first.click()
        await expect(page.locator(".heading p").first).to_contain_text(heading)
        await visit(page, "overview", "Overview")
    await expect(main).not_to_contain_text("All clear")


async def test_each_kind_of_object_has_a_link(api: Api, page: Page) -> None:
    name = 'a "<b>" & c'
    await cause_all(api, name)
    await page.goto(f"http://{api.host}:{api.port}/")
    for title in ("for a semaphore", "for a ticket", "in a room", "Run does not end"):
        await (
            page.get_by_role("listitem")
            .filter(has_text=title)
            .get_by_role("link", name=name)
            .click()
        )
        await expect(page.locator("h1")).not_to_have_text("Overview")
        await expect(page.get_by_role("main")).to_contain_text(name)
        await visit(page, "overview", "Overview")


async def test_a_filling_memory_is_shown_with_its_largest_tube(api: Api, page: Page) -> None:
    api.node.memory_quota = 1_600_000
    api.node.carry_out(PutJob("archive", bytes(830_000)))
    await page.goto(f"http://{api.host}:{api.port}/")
    lines = page.get_by_role("list", name="Needs attention")
    await expect(lines).to_contain_text("Objects use 90%")
    await expect(lines).to_contain_text('Tube "archive" uses')
    await expect(lines.locator("code")).to_have_text("coterie jobs purge archive")
    await expect(page.get_by_role("banner")).to_contain_text("Cluster almost full")
    await expect(page.get_by_role("banner").get_by_role("status")).to_have_text("Serving")
    await lines.get_by_role("link").first.click()
    await expect(page.get_by_role("table").filter(has_text="Largest tubes")).to_contain_text(
        "archive"
    )


async def test_a_failing_permanent_task_is_found_on_any_page_of_its_pool(
    api: Api, page: Page
) -> None:
    worker, pool = {"session": await api.open()}, "/v1/pools/reports"
    await api.call("PUT", f"{pool}/tasks", {"tasks": [{"id": "report-50", "permanent": True}]})
    failure = worker | {"error": {"type": "OSError", "message": "disk full"}}
    for _ in range(3):
        await api.post(f"{pool}/tasks/report-50/run")
        [task] = (await api.post(f"{pool}/work", worker)).body["tasks"]
        held = [{"id": task["id"], "token": task["token"]}]
        await api.post(f"{pool}/release", failure | {"tasks": held})
    tasks = [{"id": f"report-{number:02}"} for number in range(50)]
    await api.call("PUT", f"{pool}/tasks", {"tasks": tasks})
    await page.goto(f"http://{api.host}:{api.port}/")
    await (
        page.get_by_role("listitem").filter(has_text="1 permanent task").get_by_role("link").click()
    )
    await page.get_by_role("alert").get_by_role("link", name="report-50").click()
    await expect(page.locator("pre")).to_have_text("OSError: disk full")


async def test_no_all_clear_for_what_was_not_checked(api: Api, page: Page) -> None:
    for number in range(5_001):
        api.node.carry_out(PutJob(f"tube-{number}", b""))
    traffic.pass_time(api, 2)
    await page.goto(f"http://{api.host}:{api.port}/")
    await expect(page.get_by_role("main")).to_contain_text("Partly checked")
    api.node.leader = None
    for text in (
        "No leader, according to n1",
        "cannot serve)",
        "tubes after the first 5,000",
        "only 100 tubes",
    ):
        await expect(page.get_by_role("main")).to_contain_text(text)


async def test_a_chart_follows_data_colors_and_size(api: Api, page: Page) -> None:
    await traffic.work(api, minutes=5)
    await page.goto(f"http://{api.host}:{api.port}/#/tube?name=mail")
    figure = page.get_by_role("figure").filter(has_text="Retrying")
    canvas = await figure.locator("canvas").element_handle()
    await expect(figure.get_by_role("img", name="Ready: from")).to_be_visible()

    async def is_redrawn(change: Any) -> None:
        before = await canvas.evaluate("canvas => canvas.toDataURL()")
        await change
        check = "([canvas, before]) => canvas.isConnected && canvas.toDataURL() !== before"
        await until(lambda: page.evaluate(check, [canvas, before]))

    async def put_jobs() -> None:
        for _ in range(777):
            api.node.carry_out(PutJob("mail", b""))
        traffic.pass_time(api, 6)

    await is_redrawn(put_jobs())
    await expect(figure).to_contain_text("Ready 777")
    await is_redrawn(page.emulate_media(color_scheme="dark"))
    await is_redrawn(page.get_by_role("button", name="Theme").click())
    await is_redrawn(page.set_viewport_size({"width": 400, "height": 700}))

    # No listener keeps a chart that has left the page.
    await canvas.evaluate("canvas => { window.old = new WeakRef(canvas) }")
    await canvas.dispose()
    await page.get_by_role("link", name="Last day").click()

    async def is_freed() -> bool:
        await page.request_gc()
        return bool(await page.evaluate("!old.deref()"))

    await until(is_freed)
    await expect(page.locator("canvas")).to_have_count(3)


async def test_the_record_of_removed_schedules_is_not_shown_as_work(api: Api, page: Page) -> None:
    api.node.carry_out(PutJob("shop", b""))
    await api.call("PUT", "/v1/pools/shop.removed/tasks", {"tasks": [{"id": 'schedule "old"'}]})
    await api.call("PUT", "/v1/pools/imports/tasks", {"tasks": [{"id": "prices"}]})
    traffic.pass_time(api, 3)
    await page.goto(f"http://{api.host}:{api.port}/")
    main = page.get_by_role("main")
    await expect(main).to_contain_text("Jobs per minute")
    await expect(main).to_contain_text("All clear")
    await expect(main).not_to_contain_text("Tasks per minute")
    await visit(page, "pools", "Tasks")
    await expect(page.get_by_role("row", name="imports")).to_be_visible()
    await expect(page.get_by_role("row", name="shop.removed")).to_have_count(0)
    await page.get_by_role("link", name="shop.removed").click()
    await expect(page.get_by_role("row", name='schedule "old"')).to_be_visible()
    await expect(main).not_to_contain_text("1 task")
    await expect(page.get_by_role("figure")).to_have_count(0)


async def test_a_pool_has_charts_once_it_has_had_a_worker(api: Api, page: Page) -> None:
    await api.call("PUT", "/v1/pools/users.removed/tasks", {"tasks": [{"id": "ann"}]})
    await api.call("PUT", "/v1/pools/imports/tasks", {"tasks": [{"id": "prices"}]})
    traffic.pass_time(api, 3)
    await page.goto(f"http://{api.host}:{api.port}/#/pool?name=imports")
    await expect(page.get_by_role("row", name="prices")).to_be_visible()
    await expect(page.locator(".trends")).to_have_count(0)
    session = await api.open("1m")
    for pool in ("imports", "users.removed"):
        await api.post(f"/v1/pools/{pool}/work", {"session": session})
    traffic.pass_time(api)
    await visit(page, "pools", "Tasks")
    await expect(page.get_by_role("row", name="users.removed")).to_be_visible()
    # The charts are most useful after the last worker has died.
    traffic.pass_time(api, 400)
    await visit(page, "pool?name=imports", "imports")
    await expect(page.get_by_role("figure")).to_have_count(2)
    await visit(page, "overview", "Overview")
    await expect(page.get_by_role("main")).to_contain_text("Tasks per minute")


async def test_real_workers_a_tenant_and_a_restart(tmp_path: Path, page: Page) -> None:
    release = asyncio.Event()

    async def send(job: Any) -> None:
        if job.body == "bad":
            raise ValueError("no such address")
        if job.body == "slow":
            await release.wait()

    async def export(_task: Any) -> None:
        pass

    with ProcessCluster(tmp_path, access=True) as cluster:
        admin, main = cluster.token("admin *"), page.get_by_role("main")
        async with cluster.async_client(token=admin) as client, asyncio.TaskGroup() as group:
            for body in ("bad", *["good"] * 20, "slow"):
                await client.call(Request("POST", "/v1/tubes/mail/jobs", body={"body": body}))
            schedule = {"every": "1s", "job": {"tube": "exports"}}
            await client.call(Request("PUT", "/v1/schedules/export", body=schedule))
            tasks = [{"id": "export", "permanent": True}]
            await client.call(Request("PUT", "/v1/pools/reports/tasks", body={"tasks": tasks}))
            worker = client.worker("mail", handle=send, on_error="fail")
            exporter = client.worker("exports", handle=export)
            runner = client.runner("reports", name="reporter")
            runner.task(export)
            for service in (worker, exporter, runner):
                group.create_task(service.run())
            await page.goto(cluster.url_of("n1"))
            await sign_in(page, admin)
            await expect(main).to_contain_text("can still tolerate the failure of 1 node")
            await visit(page, "workers", "Workers")
            await expect(page.get_by_role("row", name="Job #22")).to_contain_text("busy")
            await expect(page.get_by_role("row", name="reporter")).to_contain_text("pool reports")
            release.set()
            await expect(page.get_by_role("row", name="tube mail")).to_contain_text("idle")
            await visit(page, "job?id=1", "Job #1")
            await expect(page.locator("pre").nth(1)).to_contain_text('raise ValueError("no such')
            await visit(page, "schedule?name=export", "export")
            await expect(page.locator("td[data-label=Outcome]").nth(1)).to_have_text("finished")
            worker.stop()
            exporter.stop()
            runner.stop()

        # The node applies its log again, which is not new work.
        cluster.kill("n1")
        await asyncio.to_thread(cluster.restart, "n1")
        await page.get_by_role("button", name="Sign out").click()
        await visit(page, "overview", "Sign in")
        await sign_in(page, cluster.token("read jobs/mail"))
        await expect(page.get_by_role("img", name="Finished: always 0.")).to_have_count(1)
        await expect(main).to_contain_text("Tube mail has 1 failed job")
        await expect(main).to_contain_text("Not checked: the nodes, deadlocks, and objects that")
