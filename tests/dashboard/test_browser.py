"""Use the dashboard in Chromium, as a person would."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import aiohttp
import pytest
import yarl
from aiohttp import web
from playwright.async_api import Error, Page, Route, expect

from coterie.api.failures import Failure
from coterie.api.jobs import (
    DeleteJob,
    FailJob,
    PutJob,
    ReleaseJob,
    ReserveJob,
    ReserveJobs,
    SetTube,
)
from coterie.api.locks import AcquireLocks
from coterie.client.rpc.requests import Request
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.gateway.operations.paging import STEPS_MAX
from coterie.testing.local_node import LocalNode
from coterie.testing.processes import ProcessCluster
from tests.dashboard import tools
from tests.dashboard.shop import (
    PAGES,
    TRACEBACK,
    WEBHOOK_BODY,
    Shop,
    act,
    row,
    sign_in,
    url_of,
    visit,
)
from tests.dashboard.traffic import pass_time
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.routes.test_job_parts import reserve as reserve_one
from tests.gateway.routes.test_job_parts import start as start_flow

PHONE = {"width": 360, "height": 720}


@pytest.fixture
async def shop(make_api: MakeApi, page: Page) -> Shop:
    """Open the dashboard of a node whose clock stands still."""
    shop = await Shop(await make_api(LocalNode(wall_ms=int(time.time() * 1_000)))).fill()
    await page.goto(f"{url_of(shop.api)}#/locks")
    return shop


async def _check_accessibility(page: Page) -> None:
    """Run axe-core, and its rule for contrast also with dark colors."""
    if not await page.evaluate("'axe' in window"):
        await page.evaluate((tools.packages() / "axe-core/axe.min.js").read_text())
    script = """async options => (await axe.run({preload: false, ...options})).violations
        .flatMap(rule => rule.nodes.map(node => `${node.html}: ${node.failureSummary}`))"""
    for scheme, options in (("dark", {"runOnly": ["color-contrast"]}), ("light", {})):
        await page.emulate_media(color_scheme=scheme)
        found = await page.evaluate(script, {"resultTypes": ["violations"], **options})
        assert not found, f"{page.url}, {scheme}: {found}"


async def test_every_page_is_accessible_and_fits_a_phone(shop: Shop, page: Page) -> None:
    pass_time(shop.api, 6)
    for address, heading in PAGES.items():
        await visit(page, address.format_map(shop.sessions), heading)
        await _check_accessibility(page)
        text = await page.locator("main").inner_text()
        unexpected = ("undefined", "NaN", "null", "right now", "Revoked", "revocation")
        assert not [word for word in unexpected if word in text]
    await page.set_viewport_size(PHONE)
    for address, heading in PAGES.items():
        await visit(page, address.format_map(shop.sessions), heading)
        assert await page.evaluate("document.documentElement.scrollWidth") == PHONE["width"], (
            address
        )


async def test_names_are_not_broken_beside_sentences(shop: Shop, page: Page) -> None:
    api, name = shop.api, "synchronize_customer_accounts_with_crm"
    await api.acquire(name, await api.open(name=name), note="one of several long notes " * 7)
    await api.call("PUT", "/v1/pools/imports/tasks", {"tasks": [{"id": name}]})
    await api.call("PUT", f"/v1/schedules/{name}", {"every": "1h", "job": {"tube": "reports"}})
    await page.set_viewport_size({"width": 1280, "height": 720})
    script = """element => {
        const range = document.createRange();
        range.selectNode(element.firstChild);
        return range.getClientRects().length;
    }"""
    for address, heading in (
        ("sessions", "Sessions"),
        ("locks", "Locks"),
        ("schedules", "Schedules"),
        ("pool?name=imports", "imports"),
    ):
        await visit(page, address, heading)
        assert await page.locator("td:first-child").get_by_text(name).evaluate(script) == 1, address


async def test_a_long_name_does_not_hide_buttons(shop: Shop, page: Page) -> None:
    settings = {"window_size": 5, "window_interval": "30s", "active_windows": 2}
    await shop.api.call("PUT", f"/v1/rooms/{'winter-sale-' * 6}", settings)
    await page.set_viewport_size({"width": 1120, "height": 720})  # The narrowest one with tables.
    await visit(page, "rooms", "Waiting rooms")
    assert await page.locator(".card").evaluate("card => card.scrollWidth - card.clientWidth") == 0


async def test_the_menu_has_two_rows_on_a_phone(shop: Shop, page: Page) -> None:
    await page.set_viewport_size({"width": 390, "height": 720})
    await visit(page, "locks", "Locks")
    script = "links => new Set(links.map(link => link.offsetTop)).size"
    assert await page.locator(".bar nav a").evaluate_all(script) == 2


async def test_free_a_lock_with_the_keyboard_and_find_it_in_the_history(
    shop: Shop, page: Page
) -> None:
    await expect(page.locator("tbody tr").first).to_contain_text("report-2")
    await expect(page.get_by_role("img", name="deadlock")).to_contain_text("billing-2")
    await shop.api.advance(180_000)
    await page.keyboard.type("/REPORT-3")
    await expect(page.locator("td:first-child")).to_have_text(["nightly-report"])
    while await page.evaluate("document.activeElement.tagName") != "BUTTON":
        await page.keyboard.press("Tab")
    dialog = page.get_by_role("dialog")
    # Pressing Enter twice must not confirm, and the focus must return to the button.
    for keys in (["Enter"], ["Escape"], ["Shift+Tab", "Space", "Tab", "Tab", "Enter"]):
        await page.keyboard.press("Enter")
        await expect(dialog).to_contain_text("The holder is asked to stop")
        if keys == ["Escape"]:
            await _check_accessibility(page)
        for key in keys:
            await page.keyboard.press(key)
        await expect(dialog).to_be_hidden()
    holders = page.locator("td[data-label=Holder]")
    await expect(holders).to_have_text(["report-2"])
    await visit(page, "lock?name=nightly-report", "nightly-report")
    await expect(row(page, "report-3")).to_contain_text('"report-2" must release it')

    await visit(page, "history?name=nightly-report", "Lock history")
    await expect(holders).to_have_count(3)
    earlier = time.gmtime(shop.api.node.wall_ms() / 1_000 - 90)
    await page.get_by_label("Held at").fill(time.strftime("%Y-%m-%dT%H:%M", earlier))
    await expect(holders).to_have_count(1)
    await expect(page.get_by_role("row", name="report-1")).to_contain_text("revoked by force")


async def test_revoke_shows_what_it_waits_for(shop: Shop, page: Page) -> None:
    api, main, dialog = shop.api, page.get_by_role("main"), page.get_by_role("dialog")
    waiting = "Revoked. Waiting for the client to stop, at most 15m."
    for address, heading, name in (
        ("semaphores", "Semaphores", "database"),
        ("resources", "Tickets", ""),
        ("pool?name=imports", "imports", ""),
        ("locks", "Locks", "nightly-report"),
    ):
        await visit(page, address, heading)
        await expect(main).not_to_contain_text("Revoked")
        await row(page, name).get_by_role("button", name="Revoke").first.click()
        await dialog.get_by_label("Reason").fill(f"new {heading}")
        await dialog.get_by_role("button", name="Revoke").click()
        await expect(main.get_by_text(waiting)).to_have_count(1)

    holder = shop.sessions["report-1"]
    await expect(row(page, "nightly-report").locator("[data-label=Holder]")).to_contain_text(
        "report-1"
    )
    await visit(page, f"session?id={holder}", "report-1")
    await expect(page.get_by_role("row", name="new Locks")).to_contain_text("nightly-report")
    await _check_accessibility(page)
    await main.get_by_role("button", name="Revoke session").click()
    await expect(dialog).to_contain_text("semaphore database 3 units")
    await page.keyboard.press("Escape")
    await act(main, "Revoke session", f"{waiting} If it is dead, revoke again with Force.")
    await expect(main.get_by_role("row", name=f"session {holder}")).to_be_visible()
    await api.close_session(holder)
    await visit(page, "locks", "Locks")
    await expect(row(page, "nightly-report")).not_to_contain_text("Revoked")


async def test_groups_and_results(shop: Shop, page: Page) -> None:
    api, main = shop.api, page.get_by_role("main")
    settings = {"group_limit": 1, "rate": {"limit": 1, "per": "1m"}, "keep": "1h"}
    await api.call("PUT", "/v1/tubes/sums", settings)
    for _ in range(2):
        await api.post("/v1/tubes/sums/jobs", {"body": [1, 2], "group": "ann"})
    (job,) = (await api.post("/v1/tubes/sums/reserve", {})).body["jobs"]
    await api.post(f"/v1/jobs/{job['job']}/delete", {"token": job["token"], "result": {"sum": 3}})
    await visit(page, "tube?name=sums", "sums")
    for text in ("group ann", "1 per 1", "next job in"):
        await expect(main).to_contain_text(text)
    await visit(page, f"job?id={job['job']}", f"Job #{job['job']}")
    await expect(page.locator("pre").first).to_contain_text('"sum": 3')
    await expect(main.get_by_role("button")).to_have_count(0)


async def test_retry_cancel_and_fail_a_job(shop: Shop, page: Page) -> None:
    api, main = shop.api, page.get_by_role("main")
    for link in ("Jobs", "mail", "#1"):
        await page.get_by_role("link", name=link, exact=True).first.click()
    await expect(page.locator("pre").first).to_contain_text("550 mailbox unavailable")
    await act(main, "Retry", "Job #1 was retried")
    assert (await api.get("/v1/jobs/1")).body["state"] == "ready"
    await act(main, "Cancel job", "was cancelled")
    assert (await api.get("/v1/jobs/1")).status == 404
    await expect(main).to_contain_text("This job was cancelled.")
    await main.get_by_role("link", name="mail").click()
    await act(main, "Retry all", "Retried 1 job")
    assert (await api.get("/v1/tubes/mail")).body["delayed"] == 1

    # A worker is faster than the user.
    await visit(page, "job?id=3", "Job #3")
    await page.get_by_role("button", name="Live").click()
    await api.post("/v1/jobs/3/reserve", {})
    await act(main, "Cancel job", "The worker of job #3 was asked to stop")
    await page.reload()
    await act(main, "Fail job", "Job #3 was cancelled")

    await visit(page, "job?id=5", "Job #5")
    await expect(page.locator("pre").last).to_contain_text(str(WEBHOOK_BODY["order"]))


async def test_cancel_a_running_job(shop: Shop, page: Page) -> None:
    main, dialog = page.get_by_role("main"), page.get_by_role("dialog")
    [job] = [run["job"] for run in (await shop.api.get("/v1/schedules/clean-up")).body["runs"]]
    tube = (await shop.api.get(f"/v1/jobs/{job}")).body["tube"]
    await visit(page, f"job?id={job}", f"Job #{job}")
    await main.get_by_role("button", name="Cancel job").click()
    await expect(dialog).to_contain_text("done if the function still succeeds")
    await page.keyboard.press("Escape")
    await act(main, "Cancel job", "was asked to stop")
    await expect(main.locator(".badge")).to_have_text(["reserved", "cancel requested"])
    await expect(main.get_by_role("button")).to_have_text(["Fail job"])
    await _check_accessibility(page)
    for address, heading in (
        (f"tube?name={tube}", tube),
        ("schedule?name=clean-up", "clean-up"),
        ("workers", "Workers"),
    ):
        await visit(page, address, heading)
        await expect(main.locator(".badge", has_text="cancel requested")).to_have_count(1)


async def test_a_job_with_parts(api: Api, page: Page) -> None:
    main = page.get_by_role("main")
    job = start_flow(api.node, count=4_999, name="resize")
    for _ in range(412):
        api.node.carry_out(DeleteJob(*reserve_one(api.node, "pics")))
    part, token = reserve_one(api.node, "pics")
    api.node.carry_out(FailJob(part, token))
    await page.goto(url_of(api))
    await visit(page, "tube?name=albums", "albums")
    await expect(row(page, f"#{job}")).to_contain_text("waiting for parts, 412 of 5,000, 1 failed")
    await expect(row(page, f"#{job}").locator(".meter")).to_be_visible()
    await main.get_by_role("link", name=f"#{job}").click()
    await expect(main.locator(".notice")).to_contain_text(
        f'Part {part} ("resize") in tube "pics" was given up'
    )
    await _check_accessibility(page)
    await main.get_by_role("link", name=f"Show #{part}").click()
    await expect(main).to_contain_text(f"part of #{job}")
    await main.get_by_role("link", name=f"#{job}").click()
    await expect(main.get_by_role("link", name=f"Show #{part}")).to_be_visible()
    await act(main, "Cancel job", "and its parts are being cancelled")


async def test_empty_lists_name_the_command_that_fills_them(api: Api, page: Page) -> None:
    await page.goto(url_of(api))
    for menu, command in (("Schedules", "coterie schedules set "), ("Tasks", "coterie tasks put ")):
        await page.get_by_role("link", name=menu, exact=True).click()
        await expect(page.locator(".empty code")).to_contain_text(command)


async def test_list_pause_and_run_schedules(shop: Shop, page: Page) -> None:
    await visit(page, "schedules", "Schedules")
    export, sales = row(page, "export").get_by_role("cell"), row(page, "weekly-sales")
    await expect(export).to_contain_text(
        ["* * * UTC", "failed", "reports", "in ", "OSError: no space left on device", "1"]
    )
    await expect(row(page, "clean-up").get_by_role("cell")).to_contain_text(
        ["every 6h", "running", "reports", "in ", "finished", "0"]
    )
    for label, message, states in (
        ("Pause", "was paused", ["paused"]),
        ("Resume", "was resumed", ["scheduled"]),
        ("Run now", "runs as job #", ["ready"]),
        ("Run now", "Skipped: the last run", ["ready"]),
        ("Pause", "was paused", ["ready", "paused"]),
    ):
        await act(sales, label, message)
        await expect(sales.locator("[data-label=State] .badge")).to_have_text(states)

    await shop.api.call(
        "PUT", "/v1/schedules/export", {"job": {"tube": "mail", "key": "welcome-kim"}}
    )
    await act(row(page, "export"), "Run now", "was refused (duplicate_key)")
    await page.get_by_label("Name starts with").fill("ex")
    await expect(page.locator("td:first-child a")).to_have_text(["export"])


async def test_a_schedule_with_its_job_and_history(shop: Shop, page: Page) -> None:
    api, main, path = shop.api, page.get_by_role("main"), "/v1/schedules/clean-up"
    template = {"priority": 7, "retry": {"max_failures": 3}}
    await api.call("PUT", path, {"overlap": "buffer", "jitter": "5m", "job": template})
    [job] = [run["job"] for run in (await api.get(path)).body["runs"]]
    for link in ("Schedules", "clean-up"):
        await page.get_by_role("link", name=link, exact=True).click()
    await expect(page.locator("dd")).to_contain_text(
        ["running", "every 6h", "buffer", "5m", "clean-up", "7", "15m", "after 3 failures"]
    )
    await expect(page.locator("pre")).to_contain_text(["the database is busy", '"table": "carts"'])
    await expect(page.locator("td[data-label=Outcome]")).to_have_text(
        ["finished", "failed", "finished"]
    )
    await act(main, "Run now", "runs after its current run")
    await expect(main).to_contain_text("It starts when the current run ends.")

    await row(page, f"#{job}").get_by_role("link").click()
    await expect(page.locator("h1")).to_have_text(f"Job #{job}")
    await act(main, "Fail job", "has failed")
    await main.get_by_role("link", name="clean-up").click()
    await expect(page.locator("td[data-label=Outcome]").first).to_have_text("given up")
    await act(main, "Delete", "was deleted")
    await expect(page.locator("td:first-child a")).to_have_text(["export", "weekly-sales"])


async def test_list_and_retry_tasks(shop: Shop, page: Page) -> None:
    main = page.get_by_role("main")
    await page.get_by_role("link", name="Tasks", exact=True).click()
    await expect(main.get_by_role("cell")).to_have_text(["imports", "3", "0", "0", "1", "1"])
    await main.get_by_role("link", name="imports").click()
    await expect(row(page, "orders-0").get_by_role("cell")).to_contain_text(
        ["permanent", "running"]
    )
    await expect(row(page, "prices")).not_to_contain_text("permanent")
    await expect(main.get_by_role("button", name="Retry")).to_have_count(1)
    await main.get_by_role("link", name="prices").click()
    await expect(page.locator("pre")).to_have_text("OSError: no space left on device")

    # Another operator is faster.
    await main.get_by_role("button", name="Retry").click()
    await shop.api.post("/v1/pools/imports/tasks/prices/run")
    await page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    await expect(page.get_by_role("alert")).to_contain_text("no longer failed or delayed")
    await expect(page.locator("[data-label=State] .badge")).to_have_text("free")


async def test_pause_and_purge_a_tube(shop: Shop, page: Page) -> None:
    api, main, dialog = shop.api, page.get_by_role("main"), page.get_by_role("dialog")

    async def tube() -> Any:
        return (await api.get("/v1/tubes/mail")).body

    await visit(page, "tube?name=mail&state=failed", "mail")
    await act(main, "Pause", "is paused for 15m", **{"for": "15m"})
    assert (await tube())["resumes_in_ms"] == 900_000
    await act(main, "Resume", "was resumed")
    assert not (await tube())["paused"]

    await act(main, "Purge", "Purged 2 jobs.")
    assert [(await tube())[state] for state in ("failed", "ready", "delayed")] == [0, 2, 1]

    # This takes several requests. The response to the second one is lost.
    for _ in range(4_000):
        api.node.carry_out(PutJob(tube="mail", body=b"", is_text=True))

    counts: list[int] = []

    async def lose_second(route: Route) -> None:
        response = await route.fetch()
        counts.append((await response.json())["purged"])
        await (route.abort() if len(counts) == 2 else route.fulfill(response=response))

    await page.route("**/purge", lose_second, times=2)
    await main.get_by_role("link", name="unfinished").click()
    await expect(main).to_contain_text("Unfinished jobs.")
    await main.get_by_role("button", name="Purge").click()
    await expect(dialog).to_contain_text("4,003 jobs: 4,002 ready, 1 delayed.")
    await _check_accessibility(page)
    await dialog.get_by_role("button", name="Purge").click()
    await expect(alert := dialog.get_by_role("alert")).to_be_visible()
    await expect(alert).to_contain_text(f"Purged {counts[0]:,} of 4,003 jobs;")
    await dialog.get_by_role("button", name="Purge").click()
    await expect(page.locator("#toast")).to_have_text("Purged 4,003 jobs.")


async def test_actions_affect_only_the_selected_jobs(api: Api, page: Page) -> None:
    main, dialog = page.get_by_role("main"), page.get_by_role("dialog")
    boxes, checked = page.get_by_role("checkbox"), page.get_by_role("checkbox", checked=True)

    async def put(delay: str) -> None:
        await api.post("/v1/tubes/mail/jobs", {"body": "hello", "delay": delay})

    async def ids(state: str) -> list[int]:
        jobs = (await api.get(f"/v1/tubes/mail/jobs?state={state}")).body["jobs"]
        return sorted(job["job"] for job in jobs)

    for _ in range(5):
        await put("2h")
    await page.goto(f"{url_of(api)}#/tube?name=mail&state=delayed")
    await main.get_by_role("button", name="Select all").click()
    await page.get_by_label("Select job #5").uncheck()
    # A new job takes the first row, and a selected one leaves.
    await put("1h")
    await api.post("/v1/tubes/mail/retry", {"ids": [1]})
    await expect(boxes.first).to_have_value("6")
    await expect(page.get_by_label("Select job #1")).to_have_count(0)
    await expect(checked).to_have_count(3)

    await main.get_by_role("button", name="Cancel selected").click()
    await expect(dialog).to_contain_text("3 jobs: #2, #3, #4")
    await api.post("/v1/jobs/3/reserve", {})
    await api.delete("/v1/jobs/4")
    await dialog.get_by_role("button", name="Cancel selected").click()
    await expect(dialog.get_by_role("alert")).to_have_text(
        "Cancelled 1 of 3 jobs, and asked 1 running job to stop: job 4 is already gone."
    )
    assert (await ids("ready"), await ids("delayed")) == ([1], [5, 6])
    await page.keyboard.press("Escape")

    await expect(boxes).to_have_count(2)
    await page.get_by_role("button", name="Live").click()
    await main.get_by_role("button", name="Select all").click()
    await api.delete("/v1/jobs/5")
    await put("1h")
    await act(main, "Retry selected", "Retried 1 of 2 jobs: job 5 is already")
    assert (await ids("ready"), await ids("delayed")) == ([1, 6], [7])

    await page.keyboard.press("Escape")
    await api.post("/v1/jobs/6/reserve", {})
    await main.get_by_role("link", name="reserved").click()
    await expect(boxes).to_have_count(1)  # The cancel of job 3 is already requested.
    await page.get_by_label("Select job #6").check()
    await act(main, "Cancel selected", "asked 1 running job to stop.")


def _put_order(
    api: Api, order: int, name: str | None, error: str = "", *, is_final: bool = True
) -> int:
    """Put a task of Django, let an attempt fail if there is an `error`, and return its id."""
    call = {"task": name, "args": ["eur"], "kwargs": {"order": order}}
    job = api.node.carry_out(PutJob("shop", json.dumps(call).encode(), None, name=name)).job
    if error:
        token = api.node.carry_out(ReserveJob(job)).reservation.token
        end = FailJob if is_final else ReleaseJob
        api.node.carry_out(end(job, token, error=Failure(error, "no"), traceback=TRACEBACK * 20))
    return job


async def test_find_an_order_and_retry_only_its_kind(api: Api, page: Page) -> None:
    main = page.get_by_role("main")
    # The first page of the search is empty.
    for _ in range(STEPS_MAX):
        _put_order(api, 1, "shop.ship", "KeyError")
    _put_order(api, 2, "shop.charge", "TimeoutError", is_final=False)
    kind = [_put_order(api, 3, "shop.charge", "KeyError")]
    kind.append(_put_order(api, 4711, "shop.charge", "KeyError", is_final=False))
    await page.goto(url_of(api))
    await main.get_by_role("listitem").filter(has_text="Failing tube").get_by_role("link").click()
    await expect(page.locator("td[data-label=Example]")).to_have_count(3)

    may_continue, later_pages = asyncio.Event(), []

    async def hold(route: Route) -> None:
        later_pages.append(route)
        await may_continue.wait()
        await route.continue_()

    await page.route("**/jobs?*after=*", hold)
    await page.get_by_label("Search").fill("4711")
    await expect(main).to_contain_text("Still searching")
    await expect(main).not_to_contain_text("No unfinished jobs")
    deleted = _put_order(api, 4711, "shop.ship")
    may_continue.set()
    arguments = page.locator("td[data-label=Arguments] code")
    await expect(arguments).to_have_count(2)
    await expect(main).to_contain_text("Searched at")
    # An update reads only the jobs that were found.
    later_pages.clear()
    await api.delete(f"/v1/jobs/{deleted}")
    await expect(arguments).to_have_text(['["eur"] {"order":4711}'])
    assert later_pages == []

    await main.get_by_role("link", name=f"#{kind[1]}").click()
    await expect(page.locator("pre").nth(1)).to_have_text(TRACEBACK * 20)
    await act(main, "Retry all of this kind", "Retried 2 jobs.")
    ready = (await api.get("/v1/tubes/shop/jobs?state=ready")).body["jobs"]
    assert [job["job"] for job in ready] == kind


async def test_purge_and_retry_change_only_the_listed_jobs(api: Api, page: Page) -> None:
    main, dialog = page.get_by_role("main"), page.get_by_role("dialog")
    for order in range(120):
        _put_order(api, order, None if order < 20 else "shop.ship", "KeyError")
    await page.goto(f"{url_of(api)}#/tube?name=shop")
    await main.get_by_role("link", name="KeyError").last.click()
    await page.reload()
    await main.get_by_role("button", name="Purge").click()
    await expect(dialog).to_contain_text("without a name")
    await expect(dialog).to_contain_text("20 jobs: 20 failed.")
    late = _put_order(api, 120, None, "KeyError")
    await api.post("/v1/tubes/shop/retry", {"ids": [1]})
    await dialog.get_by_role("button", name="Purge").click()
    await expect(page.locator("#toast")).to_contain_text("Purged 19 of 20 jobs;")
    await expect(page.locator("td:first-child")).to_have_text([f"#{late}"])

    await main.get_by_role("link", name="Clear filters").click()
    await act(main, "Retry 100 jobs", "Retried 100 jobs.")
    tube = (await api.get("/v1/tubes/shop")).body
    assert (tube["ready"], tube["failed"]) == (101, 1)
    await page.get_by_label("Search").fill("KWARGS")
    await expect(row(page, "#21")).to_contain_text("found in")

    await main.get_by_role("button", name="Purge").click()
    await expect(dialog).to_be_visible()
    await page.evaluate("location.hash = '#/tube?name=shop&search=119'")
    await expect(dialog).to_be_hidden()


async def test_bytes_that_are_utf_8_are_shown_as_text(api: Api, page: Page) -> None:
    main = page.get_by_role("main")
    for body in ('{"job":"Grüße"}\x1b\u202e'.encode(), b"\xff"):
        api.node.carry_out(PutJob("php", body))
    text = r'{"job":"Grüße"}\u001b\u202e'
    await page.goto(f"{url_of(api)}#/tube?name=php")
    await expect(row(page, "#2")).to_contain_text('{"base64":"/w=="}')
    await page.get_by_label("Search").fill("grüße")
    await expect(page.locator("td:first-child")).to_have_text(["#1"])
    await expect(row(page, "#1")).to_contain_text(text)
    await main.get_by_role("link", name="#1").click()
    await expect(main.locator("pre")).to_have_text(text)


async def test_ids_suspects_and_blocked_jobs_on_a_phone(api: Api, page: Page) -> None:
    main, django_id = page.get_by_role("main"), f"2-{'a1' * 16}"
    api.node.carry_out(SetTube("shop", group_limit=1))
    for group in ("ann", "bob", "bob"):
        api.node.carry_out(PutJob("shop", b"", group=group))
    for worker in ("first", "second"):
        api.node.carry_out(ReserveJobs(("shop",), limit=2, worker=worker))
        for _ in ("TTR", "backoff"):
            await api.advance(121_000)
    api.node.carry_out(ReserveJob(2))
    await page.set_viewport_size(PHONE)
    await page.goto(f"{url_of(api)}#/tube?name=shop")
    await expect(row(page, "#3")).to_contain_text("blocked by #2")
    jobs, charts = [await page.locator(part).bounding_box() for part in ("table", ".trends")]
    assert jobs["y"] < charts["y"]

    await page.get_by_label("Job id").fill("99")
    await expect(main).to_contain_text("no job 99")
    await page.get_by_label("Job id").fill(django_id)
    await expect(page.locator("td:first-child a")).to_have_text(["#2"])
    await visit(page, f"job?id={django_id}", "Job #2")
    await expect(main).to_contain_text("This job is a suspect")
    await visit(page, "tube?name=shop", "shop")
    await act(main, "Retry suspects", "Retried 1 job")


async def test_a_retry_names_the_job_that_has_the_key(api: Api, page: Page) -> None:
    await api.post("/v1/tubes/shop/jobs", {"body": "old", "key": "order-4711"})
    await api.post("/v1/jobs/1/fail", {"force": True})
    await api.post("/v1/tubes/shop/jobs", {"body": "new", "key": "order-4711"})
    main = page.get_by_role("main")
    await page.goto(f"{url_of(api)}#/tube?name=shop&state=failed")
    await expect(main).to_contain_text("blocked by #2, which has its key")
    await act(main, "Retry all", "job #1 stays failed, because job #2 has its key")


async def test_the_overview_warns_of_a_token_that_expires(
    api: Api, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    body = {"digest": "0" * 64, "principal": "cron", "roles": [], "ttl": "90d"}
    expires_ms = (await api.call("PUT", "/v1/tokens/a7", body)).body["expires_ms"]
    monkeypatch.setattr(api.node, "wall_ms", lambda: expires_ms - 3 * 86_400_000)
    await page.goto(f"{url_of(api)}#/overview")
    await expect(page.get_by_label("Needs attention")).to_contain_text(
        'token a7 of "cron" expires in 3d'
    )


async def test_a_result_id_names_a_job_by_its_key(api: Api, page: Page) -> None:
    for digit in "abc":
        api.node.carry_out(PutJob("shop/mail", b"", key=digit * 32))
    await page.goto(f"{url_of(api)}#/tube?name=shop/mail")
    for label, digit, job in (("Job id", "a", "#1"), ("Search arguments", "b", "#2")):
        await page.get_by_label(label).fill(f"shop~mail:{digit * 32}")
        await expect(page.locator("td:first-child a")).to_have_text([job])
        await page.get_by_label(label).clear()
        await expect(page.locator("td:first-child a")).to_have_count(3)
    await visit(page, f"job?id=shop~mail:{'c' * 32}", "Job #3")


async def test_settings_that_others_have_changed_are_kept(shop: Shop, page: Page) -> None:
    api, main = shop.api, page.get_by_role("main")
    path, names = (
        "/v1/rooms/winter-sale",
        ("window_size", "window_interval_ms", "active_windows", "paused"),
    )

    async def room() -> list[Any]:
        view = (await api.get(path)).body
        return [view[name] for name in names]

    await page.get_by_role("button", name="Live").click()
    await page.get_by_role("link", name="Rooms").click()
    await expect(main).to_contain_text("50 every 30s")
    await api.call(
        "PUT", path, {"window_size": 60, "window_interval": "1500ms", "active_windows": 3}
    )
    await act(main, "Pause", "was paused")
    assert await room() == [60, 1_500, 3, True]
    await api.call("PUT", path, {"window_size": 60, "window_interval": "20s", "active_windows": 4})
    await act(main, "Change rate", "admits 70 in 20s", limit="70")
    assert await room() == [4, 1_143, 4, True]
    await act(main, "Change rate", "admits 70 in 1m", per="1m")
    await act(main, "Resume", "was resumed")
    assert await room() == [2, 1_715, 4, False]

    await api.call("PUT", "/v1/semaphores/printers", {"limit": 1})
    await visit(page, "semaphores", "Semaphores")
    await act(row(page, "database"), "Change limit", "is 2", limit="2")
    await expect(row(page, "database")).to_contain_text("3 of 2")
    await api.delete("/v1/semaphores/printers")
    await act(row(page, "printers"), "Change limit", "no semaphore", limit="2")
    # An empty field must not count as 0, which closes a semaphore.
    await page.keyboard.press("Escape")
    await row(page, "database").get_by_role("button", name="Change limit").click()
    await page.get_by_role("dialog").get_by_role("button", name="Change limit").click()
    await expect(page.get_by_label("New limit")).to_be_focused()


async def test_list_and_drain_tickets(shop: Shop, page: Page) -> None:
    for link in ("Tickets", "gpus"):
        await page.get_by_role("link", name=link, exact=True).click()
    await expect(page.locator("td[data-label=Provider]")).to_have_text(
        ["worker-1", "worker-1", "permanent"]
    )
    await expect(row(page, "gpu-2")).to_contain_text("model=t4")
    for ticket, label, state in (
        ("gpu-0", "Drain", "draining"),
        ("gpu-0", "Resume", "claimed"),
        ("gpu-2", "Drain", "drained"),
        ("gpu-2", "Resume", "free"),
    ):
        await act(row(page, ticket), label, ticket)
        await expect(row(page, ticket).locator(".badge")).to_have_text(state)
    for number in range(3, 52):
        await shop.api.post("/v1/resources/gpus/tickets", {"ticket": f"gpu-{number}"})
    await page.get_by_role("link", name="Next page").click()
    await expect(page.locator("td:first-child")).to_have_text(["gpu-50", "gpu-51"])


@contextlib.asynccontextmanager
async def _proxy(api: Api, serve: Any) -> AsyncIterator[str]:
    """Serve a node below a path, and return that URL."""

    async def forward(request: web.Request) -> web.StreamResponse:
        url = yarl.URL(url_of(api) + request.raw_path.removeprefix("/ops/coterie/"), encoded=True)
        options = {"headers": request.headers, "data": await request.read()}
        async with client.request(request.method, url, **options) as upstream:
            response = web.StreamResponse(status=upstream.status, headers=upstream.headers)
            await response.prepare(request)
            async for data in upstream.content.iter_any():
                await response.write(data)
        return response

    app = web.Application()
    app.router.add_route("*", "/ops/coterie/{rest:.*}", forward)
    async with aiohttp.ClientSession(auto_decompress=False) as client, await serve(app) as server:
        yield f"http://proxy.example:{server.port}/ops/coterie/"


async def test_hostile_names_on_a_phone_through_a_proxy(
    make_api: MakeApi, aiohttp_server: Any, page: Page
) -> None:
    api = await make_api(hosts=frozenset({"proxy.example"}))
    evil = "</a><img src=x onerror=alert(1)>/../?a=$&b#{name}%2F+" + "W" * 100
    name = quote(evil, safe="")
    await api.acquire(name, await api.open(name=evil, meta={evil: evil}), note=evil)
    await api.post(f"/v1/tubes/{name}/jobs", {"body": {"type": "img", "props": {"src": evil}}})
    await page.set_viewport_size(PHONE)
    async with _proxy(api, aiohttp_server) as url:
        await page.goto(url)
        for menu, cell in (("Jobs", '"props"'), ("Sessions", evil), ("Locks", evil)):
            await page.get_by_role("banner").get_by_role("link", name=menu).click()
            await expect(page.locator("h1")).to_have_text(menu)
            await page.get_by_role("link", name=evil).first.click()
            await expect(page.locator("h1")).to_have_text(evil)
            await expect(page.locator("tbody").first).to_contain_text(cell)
            assert await page.locator("main img").count() == 0
            assert await page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
        await act(page.get_by_role("main"), "Revoke", "Revoked")
        [session] = (await api.get("/v1/sessions")).body["sessions"]
        assert [grant["name"] for grant in session["revoked"]] == [evil]
        await page.goto(f"{url}#/tube?name=..")
        await expect(page.get_by_role("main")).to_contain_text("cannot request the name")
        with pytest.raises(Error, match="TrustedHTML"):
            await page.evaluate("document.body.innerHTML = '<b>'")
        await page.route("**/v1/**", lambda route: route.fulfill(status=503, body="no backend"))
        await page.get_by_role("link", name="Locks").click()
        await expect(page.get_by_role("banner")).to_contain_text("No connection")
        await page.unroute_all(behavior="wait")
        await page.close()


async def test_try_a_request_in_the_api_documentation(
    make_api: MakeApi, aiohttp_server: Any, page: Page
) -> None:
    """With a token, through a proxy, and from a link that names another document."""
    principals = Principals([b"secret"], is_on=True)
    api = await make_api(principals=principals, hosts=frozenset({"proxy.example"}))
    requested: list[str] = []
    page.on("request", lambda request: requested.append(request.url))
    await page.add_init_script("""window.blocked = [];
        addEventListener("securitypolicyviolation", event => blocked.push(event.violatedDirective))""")
    async with _proxy(api, aiohttp_server) as url:
        response = await page.goto(f"{url}docs?url=livez&configUrl=readyz")
        assert response is not None
        assert "script-src 'self';" in response.headers["content-security-policy"]
        await page.get_by_role("button", name="Authorize", exact=True).click()
        await page.get_by_role("textbox").fill(root_token(b"secret"))
        await page.get_by_role("button", name="Apply credentials").click()
        await page.get_by_text("Close", exact=True).click()
        for text in ("Sessions: they hold", "Open a session", "Try it out"):
            await page.get_by_text(text).click()
        await page.locator("textarea").fill('{"ttl": "1m"}')
        await page.get_by_role("button", name="Execute").click()
        await expect(page.locator(".live-responses-table")).to_contain_text('"ttl_ms": 60000')
        assert await page.evaluate("blocked") == []
    assert [one for one in requested if not one.startswith(f"{url}dashboard/")][1:] == [
        f"{url}openapi.json",
        f"{url}v1/sessions",
    ]


async def test_buttons_need_the_same_rights_as_their_requests(
    make_api: MakeApi, page: Page
) -> None:
    api = await make_api(principals=Principals([b"secret"], is_on=True))
    api.session.headers["Authorization"] = f"Bearer {root_token(b'secret')}"
    await Shop(api).fill()
    main = page.get_by_role("main")
    token = {"digest": hashlib.sha256(b"s").hexdigest(), "principal": "ada", "roles": ["ada"]}
    await api.call("PUT", "/v1/roles/ada", {"rights": ["read *"]})
    await api.call("PUT", "/v1/tokens/ada", token)
    await page.goto(url_of(api))
    await sign_in(page, "ct_ada_s")
    fields = {"Change limit": {"limit": "9"}, "Change rate": {"limit": "9"}}
    for address, heading, label, right, message in (
        ("tube?name=mail", "mail", "Retry all", "use jobs/mail", "Retried"),
        ("tube?name=mail&state=ready", "mail", "Pause", "admin jobs/mail", "paused"),
        ("rooms", "Waiting rooms", "Change rate", "admin rooms/winter-sale", "admits 9"),
        ("semaphores", "Semaphores", "Change limit", "admin semaphores/database", "is 9"),
        ("resource?name=gpus", "gpus", "Drain", "admin tickets/gpus", "drained"),
        ("tube?name=thumbnails", "thumbnails", "Purge", "admin jobs/thumbnails", "Purged"),
        ("pool?name=imports", "imports", "Retry", "use tasks/imports", "was retried"),
    ):
        await visit(page, address, heading)
        scope = row(page, "gpu-0") if label == "Drain" else main
        button = scope.get_by_role("button", name=label)
        await expect(button).to_have_attribute("title", f"Needs the right “{right}”")
        await api.call("PUT", "/v1/roles/ada", {"rights": ["read *", right]})
        await expect(button).not_to_have_class("locked")
        await act(scope, label, message, **fields.get(label, {}))

    use, admin, tube = "use schedules/export", "admin schedules/export", "use jobs/reports"
    await visit(page, "schedule?name=export", "export")
    for label, rights, message in (
        ("Run now", [use, tube], "runs as job"),
        ("Pause", [admin], "was paused"),
        ("Run now", [admin, tube], "Skipped"),
        ("Resume", [admin, tube], "was resumed"),
        ("Delete", [admin], "was deleted"),
    ):
        button = main.get_by_role("button", name=label)
        for count, right in enumerate(rights):
            await api.call("PUT", "/v1/roles/ada", {"rights": ["read *", *rights[:count]]})
            await expect(button).to_have_attribute("title", f"Needs the right “{right}”")
        await api.call("PUT", "/v1/roles/ada", {"rights": ["read *", *rights]})
        await expect(button).not_to_have_class("locked")
        await act(main, label, message)


async def test_requests_are_limited_with_many_locks_and_events(api: Api, page: Page) -> None:
    session = await api.open()
    for start in range(0, 100_000, 100):
        locks = tuple((f"order/{number:05}", False) for number in range(start, start + 100))
        api.node.carry_out(AcquireLocks(session, locks))
    # Timers run only when the test advances them. Count in the page, where no request can be late.
    await page.clock.install(time=0)
    await page.clock.pause_at(3_600)
    await page.add_init_script("""window.sent = []; const send = fetch;
        window.fetch = (url, init) => (sent.push(url.split("?")[0]), send(url, init))""")
    names = page.locator("td:first-child")
    await page.goto(f"{url_of(api)}#/locks?search=99999")
    await expect(names).to_have_text(["order/99999"])
    await visit(page, "locks", "Locks")
    await page.get_by_role("link", name="Next page").click()
    await expect(names).to_have_text([f"order/{number:05}" for number in range(50, 100)])
    await page.get_by_role("link", name="First page").click()
    await expect(names.first).to_have_text("order/00000")

    await page.evaluate("sent.length = 0")
    other = await api.open()
    for number in range(200):
        await api.acquire(f"new-{number}", other)
    # This is too early for the periodic update, so it comes from the stream.
    await page.clock.run_for(1_100)
    await expect(names.first).to_have_text("new-0")
    reads = ("watch", "whoami", "cluster", "locks", "deadlocks", "sessions")
    assert await page.evaluate("sent.splice(0)") == [f"./v1/{read}" for read in reads]

    await page.evaluate(
        "Object.defineProperty(document, 'hidden', {value: true, configurable: true})"
    )
    await api.acquire("a", other)
    await page.clock.run_for(60_000)
    assert await page.evaluate("sent") == []
    await page.evaluate(
        "delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))"
    )
    await expect(names.first).to_have_text("a")


async def test_rights_audit_log_and_failing_nodes(tmp_path: Path, page: Page) -> None:
    with ProcessCluster(tmp_path, access=True) as cluster:
        url, admin = cluster.url_of("n1"), cluster.token("admin *")
        reader, team = cluster.token("read *"), cluster.token("use locks/ours")
        with cluster.client(token=admin) as client:
            opened = client.call(
                Request("POST", "/v1/sessions", body={"ttl": "1h", "name": "stuck"})
            )
            session, secret = opened.body["id"], opened.body["session"]
            for name in ("ours", "theirs"):
                client.call(Request("POST", f"/v1/locks/{name}/acquire", body={"session": secret}))
        main, banner = page.get_by_role("main"), page.get_by_role("banner")

        await page.goto(f"{url}#/locks")
        await page.get_by_label("Access token").fill("ct_wrong_token")
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("alert")).to_contain_text("unknown or has expired")
        await _check_accessibility(page)

        await sign_in(page, team)
        await expect(page.locator("td:first-child")).to_have_text(["ours"])
        await visit(page, "sessions", "No access")
        await page.get_by_role("button", name="Sign out").click()

        await sign_in(page, reader)
        await expect(main).to_contain_text("Read-only")
        await main.get_by_role("button", name="Revoke session").click()
        await expect(page.get_by_role("dialog")).to_contain_text("the right admin sessions")
        await expect(page.get_by_role("dialog").get_by_text("Revoke session")).to_be_disabled()
        await page.keyboard.press("Escape")
        await page.get_by_role("button", name="Sign out").click()

        await sign_in(page, admin)
        await act(main, "Revoke session", "Revoked")
        await visit(page, "tokens", "Tokens")
        await act(row(page, _id_of(team)), "Delete", "was deleted")
        await visit(page, "cluster", "Cluster")
        await expect(page.locator("td[data-label=Disk]")).to_contain_text(["free"] * 3)
        async with page.expect_download() as download:
            await act(main, "Download backup", "coterie backup verify")
        verify = ("backup", "verify", await (await download.value).path())
        subprocess.run([sys.executable, "-m", "coterie", *verify], check=True)
        calls = {
            f"POST /v1/sessions/{session}/revoke",
            f"DELETE /v1/tokens/{_id_of(team)}",
            "GET /v1/cluster/backup",
        }
        while not calls <= _audited(cluster, _id_of(admin)):
            await asyncio.sleep(0.05)

        cluster.kill("n3")
        await expect(banner).to_contain_text("Unreachable node: n3")
        await expect(banner).to_contain_text("No spare voter")
        await expect(banner).to_contain_text("Serving, degraded")
        cluster.kill("n2")
        await expect(banner).to_contain_text("Not serving")
        await visit(page, "history", "Lock history")
        await expect(row(page, "ours")).to_contain_text("stuck")
        cluster.kill("n1")
        await expect(page.get_by_role("alert")).to_contain_text("does not respond")
        await expect(row(page, "ours")).to_be_visible()
        await asyncio.to_thread(cluster.restart, "n1", "n2")
        await expect(banner).to_contain_text("Serving, degraded")


def _id_of(token: str) -> str:
    """Return the id of a token of the test cluster, which is also its principal."""
    return token.split("_")[1]


def _audited(cluster: ProcessCluster, principal: str) -> set[str]:
    lines = (line.partition(" | ")[2] for line in cluster.log("n1") if "coterie.audit" in line)
    return {line.get("call") for line in map(json.loads, lines) if line["principal"] == principal}
