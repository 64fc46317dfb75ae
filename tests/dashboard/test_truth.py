"""Situations in which a page could be wrong, or leave the user without a next step. In Chromium."""

from __future__ import annotations

import asyncio
import re
import shlex
import sys
import time
from datetime import UTC, datetime

import pytest
from playwright.async_api import expect

from coterie.api.jobs import DeleteJob, FailJob, PutJob, ReleaseJob, ReserveJobs
from coterie.client.rpc.requests import Request
from coterie.testing.local_node import LocalNode
from coterie.testing.processes import ProcessCluster
from tests.cli.running import clean_environ, coterie, line_of
from tests.dashboard import traffic
from tests.dashboard.shop import PAGES, Shop, act, row, sign_in, url_of, visit
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.test_object_metrics import reserve

MINUTE_MS = 60_000
TEAM = "admin */team-a/"


@pytest.fixture
async def api(make_api):
    return await make_api(LocalNode(wall_ms=int(time.time() * 1_000)))


def fact(page, label):
    return page.locator(f"dt:text-is('{label}') + dd")


async def as_root(make_api):
    api, root = await guarded(make_api, node=LocalNode(wall_ms=int(time.time() * 1_000)))
    api.session.headers["Authorization"] = f"Bearer {root.token}"
    return api, root


async def test_a_team_sees_that_its_node_has_no_majority(tmp_path, page):
    with ProcessCluster(tmp_path, access=True) as cluster:
        team = cluster.token(TEAM)
        with cluster.client(token=team) as sdk:
            opened = sdk.call(Request("POST", "/v1/sessions", body={"ttl": "1h"})).body
            body = {"session": opened["session"]}
            sdk.call(Request("POST", "/v1/locks/team-a%2Fdeploy/acquire", body=body))
        await page.goto(f"{cluster.url_of('n1')}#/lock?name=team-a/deploy")
        await sign_in(page, team)
        await expect(page.locator(".live.on")).to_have_text("Live")
        cluster.kill("n2")
        cluster.kill("n3")
        for address, heading in (
            ("lock?name=team-a/deploy", "team-a/deploy"),
            *((one, PAGES[one]) for one in ("overview", "tubes", "rooms", "history")),
        ):
            await visit(page, address, heading)
            await expect(page.get_by_role("alert")).to_contain_text("data may be out of date")
            await expect(page.get_by_role("banner")).to_contain_text("Not serving")
            await expect(page.locator(".live:not(.on)")).to_have_text("Retrying")
            await expect(page.locator("td small", has_text="since")).to_have_count(0)
        await asyncio.to_thread(cluster.restart, "n2")
        await expect(page.locator(".live.on")).to_have_text("Live")
        await expect(page.get_by_role("alert")).to_have_count(0)


async def test_a_new_sign_in_keeps_nothing(make_api, page):
    api, root = await as_root(make_api)
    reader, team = await client(root, "ann", "read *"), await client(root, "bob", TEAM)
    session = await api.open(name="secret-client")
    for name in ("secret-lock", "team-a%2Fdeploy"):
        await api.acquire(name, session)
    await page.goto(f"{url_of(api)}#/locks")
    await sign_in(page, reader.token)
    await row(page, "secret-lock").get_by_role("button", name="Revoke").click()
    await api.delete("/v1/tokens/ann")
    await expect(page.locator("h1")).to_have_text("Sign in")
    assert "secret-" not in await page.content()

    # The old page must not stand in for one that cannot be loaded.
    await page.route("**/v1/locks?*", lambda route: route.abort())
    await sign_in(page, team.token)
    await expect(page.locator("h1")).to_have_text("Not available")
    await page.unroute_all(behavior="wait")
    await expect(page.locator("td:first-child")).to_have_text(["team-a/deploy"])
    assert "secret-" not in await page.content()


async def test_a_team_is_not_told_that_there_is_nothing(make_api, page):
    api, root = await as_root(make_api)
    shop, main = await Shop(api).fill(), page.get_by_role("main")
    await page.goto(url_of(api))
    await sign_in(page, (await client(root, "bob", TEAM)).token)
    lists = [
        "overview",
        "locks",
        "semaphores",
        "resources",
        "tubes",
        "schedules",
        "pools",
        "workers",
        "rooms",
        "fifos",
        "history",
        "tokens",
        "roles",
    ]
    for address, heading in PAGES.items():
        await visit(page, "missing", "Page not found")
        if address in lists:
            await visit(page, address, heading)
            await expect(main).to_contain_text(re.compile("that you may (not )?read"))
        elif address != "usage":
            await visit(page, address.format_map(shop.sessions), "No access")
            await expect(main).not_to_contain_text("ada@example.com")
    for address in ("tubes", "schedules", "pools", "rooms", "fifos", "history"):
        await visit(
            page, f"{address}?{'name' if address == 'history' else 'prefix'}=m", PAGES[address]
        )
        await expect(main.get_by_role("searchbox")).to_have_value("m")
        await expect(main).to_contain_text("that you may read")


async def test_a_team_sees_its_pending_revocations(make_api, page):
    api, root = await as_root(make_api)
    holder, name = {"session": await api.open("15m")}, "team-a%2Fx"
    await api.acquire(name, holder["session"])
    await api.call("PUT", f"/v1/semaphores/{name}", {"limit": 1})
    await api.post(f"/v1/semaphores/{name}/acquire", holder)
    await api.post(f"/v1/resources/{name}/tickets", {"ticket": "only"})
    await api.post(f"/v1/resources/{name}/claim", holder)
    await api.call("PUT", f"/v1/pools/{name}/tasks", {"tasks": [{"id": "only"}]})
    await api.post(f"/v1/pools/{name}/work", holder)
    await page.goto(url_of(api))
    await sign_in(page, (await client(root, "bob", TEAM)).token)
    main = page.get_by_role("main")
    for address in ("locks", "semaphores", "resources", f"pool?name={name}"):
        await visit(page, address, PAGES.get(address, "team-a/x"))
        await expect(main).not_to_contain_text("Revoked")
        await act(main, "Revoke", "Revoked")
        await expect(main).to_contain_text("Revoked. Waiting for the client to stop, at most 15m.")
        await expect(main.locator("a[href^='#/session']")).to_have_count(0)


async def test_a_team_sees_how_its_job_has_ended(make_api, page):
    api, root = await as_root(make_api)
    api.node.carry_out(PutJob("team-a/mail", b""))
    await page.goto(f"{url_of(api)}#/job?id=1")
    await sign_in(page, (await client(root, "bob", TEAM)).token)
    await act(page.get_by_role("main"), "Cancel job", "was cancelled")
    await expect(page.get_by_role("main")).to_contain_text("This job was cancelled.")


async def test_work_that_stands_still_is_not_all_clear(api, page):
    node, session = api.node, await api.open("1h")
    await api.call("PUT", "/v1/pools/feeds/tasks", {"tasks": [{"id": "rss", "permanent": True}]})
    await api.post("/v1/pools/feeds/work", {"session": session})
    await page.goto(url_of(api))
    lines = page.get_by_role("list", name="Needs attention")
    await expect(lines).to_contain_text("All clear")
    await api.close_session(session)
    for tube in ("hangs", "postpones"):
        node.carry_out(PutJob(tube, b""))
    node.carry_out(ReserveJobs(("hangs",), hold_ms=600 * MINUTE_MS, worker="w1"))
    for _ in range(31):
        node.carry_out(ReleaseJob(*reserve(node, "postpones"), delay_ms=MINUTE_MS))
        node.advance(MINUTE_MS)
    for text in (
        "Pool feeds is 31m behind: no worker asks for its tasks",
        "Tube hangs has finished no job for 31m: job 1 has run for 31m in w1",
        "Tube postpones has finished no job for 31m: its workers keep postponing job 2",
    ):
        await expect(lines).to_contain_text(text)
    await lines.get_by_role("link", name="hangs").click()
    await expect(row(page, "#1")).to_contain_text("for 31m")
    await visit(page, "job?id=2", "Job #2")
    await expect(fact(page, "Attempts")).to_have_text("3131 postponed or interrupted")


async def test_the_session_of_a_killed_command(api, page):
    options = ("--ttl", "10m", "--endpoints", url_of(api))
    script = 'echo "$COTERIE_SESSION_ID"; sleep 600'
    async with coterie("lock", "x", *options, "--", "sh", "-c", script) as process:
        session = await line_of(process)
        process.kill()
    await api.advance(90_000)
    await page.goto(f"{url_of(api)}#/session?id={session}")
    await expect(fact(page, "TTL")).to_have_text("10m")
    await expect(fact(page, "Last renewed")).to_have_text("1m 30s ago")
    await expect(fact(page, "Expires in")).to_have_text("8m 30s")


async def test_nested_commands_in_a_deadlock(api, page):
    environ = clean_environ(COTERIE_ENDPOINTS=url_of(api))

    def nested(outer, inner):
        script = f"echo; read line; {shlex.quote(sys.executable)} -m coterie lock {inner} --wait 1h -- true"
        return coterie("lock", outer, "--", "sh", "-c", script, environ=environ)

    async with nested("a", "b") as first, nested("b", "a") as second:
        for process in (first, second):
            await line_of(process)
        for process in (first, second):
            process.stdin.write(b"\n")
        await page.goto(url_of(api))
        await expect(page.get_by_role("listitem").first).to_contain_text("DeadlockSessions")
        await visit(page, "locks", "Locks")
        step = r"coterie lock (\w).* waits for (?!\1)(\w), blocked by coterie lock \2"
        await expect(page.locator(".deadlock li")).to_have_text([re.compile(step)] * 2)
        await visit(page, "lock?name=a", "a")
        await expect(page.locator(".deadlock li")).to_have_count(2)


async def test_a_day_with_a_midnight_and_a_time_without_a_leader(make_api, page):
    start = datetime(2030, 3, 9, 23, 30, tzinfo=UTC)
    api = await make_api(LocalNode(wall_ms=int(start.timestamp() * 1_000)))
    node, main = api.node, page.get_by_role("main")

    async def show(address, heading):
        await page.clock.set_fixed_time(node.wall_ms() / 1_000)
        await visit(page, address, heading)

    await api.acquire("report", await api.open("2d"))
    await page.goto(url_of(api))
    await show("lock?name=report", "report")
    await expect(main).to_contain_text("since 23:30:00 UTC")
    node.advance(10 * MINUTE_MS)
    node.pass_without_leader(40 * MINUTE_MS)
    node.carry_out(PutJob("mail", b"", delay_ms=2_000 * MINUTE_MS))
    await show("locks", "Locks")
    await expect(main.locator("[data-label='Held for']").last).to_have_text(
        "50msince 9 Mar 2030, 23:30:00 UTC"
    )

    # More than a day of samples, and then a failure in the middle of a point.
    for _ in range(10):
        node.carry_out(PutJob("mail", b""))
        node.carry_out(FailJob(*reserve(node, "mail")))
    traffic.pass_time(api, 25 * 360)
    node.carry_out(PutJob("mail", b""))
    node.carry_out(FailJob(*reserve(node, "mail")))
    traffic.pass_time(api)
    figure = page.get_by_role("figure").filter(has_text="Retrying")
    for address, heading in (("tube?name=mail&period=day", "mail"), ("overview", "Overview")):
        await show(address, heading)
        await expect(figure.locator("li.bad")).to_have_text("Failed 11")
        await expect(main).to_contain_text("Times are in UTC")
    await show("tube?name=mail&period=day", "mail")
    await figure.locator(".u-over").hover(position={"x": 5, "y": 5})
    await expect(figure.locator("figcaption")).to_contain_text("mean at 10 Mar 2030, 0")
    await expect(figure.locator("li.bad")).to_have_text("Failed 10")


@pytest.mark.parametrize("label", ["Purge", "Cancel job"])
async def test_a_schedule_whose_waiting_run_is_removed(api, page, label):
    main, settings = page.get_by_role("main"), {"every": "24h30m", "jitter": "1h1500ms"}
    await api.call("PUT", "/v1/schedules/report", settings | {"job": {"tube": "reports"}})
    await api.post("/v1/schedules/report/run")
    api.node.carry_out(DeleteJob(*reserve(api.node, "reports")))
    await api.post("/v1/schedules/report/run")
    await page.goto(f"{url_of(api)}#/tube?name=reports")
    await act(main, label, "1 job" if label == "Purge" else "was cancelled")
    await visit(page, "schedules", "Schedules")
    await expect(row(page, "report").get_by_role("cell")).to_contain_text(
        ["every 1d 30m", "UTC", "cancelled"]
    )
    await visit(page, "schedule?name=report", "report")
    await expect(fact(page, "Jitter")).to_have_text("1h 1s 500ms")
    await expect(page.locator("td[data-label=Outcome]")).to_have_text(["cancelled", "finished"])


async def test_change_rate_changes_nothing_else(api, page):
    path, main = "/v1/rooms/sale", page.get_by_role("main")
    await api.call("PUT", path, {"window_size": 50, "window_interval": "30s", "gate": True})
    await page.goto(f"{url_of(api)}#/rooms")
    await act(main, "Change rate", "Nothing was changed")
    assert (await api.get(path)).body["window_size"] == 50
    await api.delete(path)
    await page.get_by_label("Visitors", exact=True).fill("5")
    await page.get_by_label("In this time").fill("1m")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("alert")).to_have_text('There is no waiting room "sale".')
    assert (await api.get(path)).status == 404


async def test_extend_a_pause_with_the_keyboard(api, page):
    await api.call("PUT", "/v1/tubes/mail/pause", {"for": "5m"})
    await page.goto(f"{url_of(api)}#/tube?name=mail")
    await page.get_by_role("button", name="Change pause").click()
    await expect(page.get_by_label("Length")).to_be_focused()
    await page.get_by_label("Length").fill("1 hour")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("alert")).to_have_text(re.compile('^"1 hour" is not a duration'))
    await page.get_by_label("Length").fill("24h30m")
    await page.keyboard.press("Enter")
    await expect(page.locator("#toast")).to_have_text("“mail” is paused for 1d 30m.")
    assert (await api.get("/v1/tubes/mail")).body["resumes_in_ms"] == 1_470 * MINUTE_MS
    await page.get_by_role("button", name="Resume").click()
    await page.keyboard.press("Enter")
    await expect(page.locator("#toast")).to_have_text("“mail” was resumed.")


async def test_the_page_of_a_job_says_how_it_has_ended(api, page):
    node, main = api.node, page.get_by_role("main")
    await page.goto(url_of(api))
    for label, toast, end, text in (
        ("Run now", "was retried", DeleteJob, "This job is done."),
        ("Cancel job", "asked to stop", ReleaseJob, "This job was cancelled."),
    ):
        job = node.carry_out(PutJob("mail", b"", delay_ms=MINUTE_MS, name="send")).job
        await visit(page, f"job?id={job}", f"Job #{job}")
        if label == "Run now":
            await act(main, label, toast)
        else:
            await api.advance(MINUTE_MS)
        held = reserve(node, "mail")
        await api.advance(4_000)
        await expect(fact(page, "State")).to_have_text("reservedfor 4s")
        if label == "Cancel job":
            await act(main, label, toast)
        node.carry_out(end(*held))
        await expect(main).to_contain_text(text)
        await expect(main.get_by_role("link")).to_have_attribute("href", "#/tube?name=mail")
    job = node.carry_out(PutJob("mail", b"")).job
    await visit(page, f"job?id={job}", f"Job #{job}")
    node.carry_out(DeleteJob(job))
    await expect(main).to_contain_text("This job was deleted without a worker.")
    await page.reload()
    await expect(main).to_contain_text("This job has ended, or it never existed.")


async def test_a_list_that_is_cut_links_to_its_rest(api, page):
    main = page.get_by_role("main")
    await api.call("PUT", "/v1/semaphores/printers", {"limit": 8})
    for number in range(1, 9):
        session = await api.open("1h", name=f"client-{number}")
        await api.post("/v1/semaphores/printers/acquire", {"session": session})
        api.node.carry_out(PutJob("mail", b"", name=f"shop.send_{number}"))
    api.node.carry_out(ReserveJobs(("mail",), limit=8, worker="w1"))
    await page.goto(f"{url_of(api)}#/semaphores")
    await main.get_by_role("link", name="and 3 more").click()
    sixth = main.locator("td div").filter(has_text="client-6")
    await act(sixth, "Revoke", "Revoked")
    await expect(sixth).to_contain_text("Revoked")
    await visit(page, "workers", "Workers")
    await main.get_by_role("link", name="and 3 more").click()
    await expect(main.locator("code")).to_have_text([f"shop.send_{n}" for n in range(1, 9)])
    for number in range(7):
        api.node.carry_out(PutJob(f"tube-{number}", b""))
        api.node.carry_out(FailJob(*reserve(api.node, f"tube-{number}")))
    await visit(page, "overview", "Overview")
    await main.get_by_role("link", name="and 2 more").click()
    await expect(main.get_by_role("link", name="tube-")).to_have_count(7)


async def test_find_the_failed_task_and_its_data(api, page):
    pool, worker = "/v1/pools/imports", {"session": await api.open()}
    await api.call("PUT", f"{pool}/tasks", {"tasks": [{"id": "z", "data": {"file": "z.csv"}}]})
    [task] = (await api.post(f"{pool}/work", worker)).body["tasks"]
    held = {"tasks": [{"id": "z", "token": task["token"]}], "final": True}
    await api.post(f"{pool}/release", worker | held | {"error": {"type": "E", "message": "no"}})
    await api.call("PUT", f"{pool}/tasks", {"tasks": [{"id": f"a{n}"} for n in range(119)]})
    await page.goto(f"{url_of(api)}#/pool?name=imports")
    await page.get_by_role("link", name="failed").click()
    await page.get_by_role("link", name="z", exact=True).click()
    await expect(page.locator("pre").last).to_contain_text('"file": "z.csv"')


async def test_errors_and_advice_are_for_people(api, page):
    first, second = await api.open(), await api.open()
    await api.acquire("deploy", first)
    await page.goto(f"{url_of(api)}#/locks")
    await page.get_by_role("button", name="Revoke").click()
    await api.close_session(first)
    await api.acquire("deploy", second)
    await page.get_by_role("dialog").get_by_role("button", name="Revoke").click()
    await expect(page.get_by_role("alert")).to_contain_text("nothing was revoked")
    await visit(page, f"session?id={first}", "Session ended")
    await expect(page.locator(".empty")).to_have_text(re.compile(r"what it held is freed\.$"))
    await visit(page, "tokens", "Tokens")
    await expect(page.get_by_role("main")).to_contain_text("coterie serve --access on")


async def test_a_delayed_job_after_a_time_without_a_leader(api, page):
    node = api.node
    node.carry_out(PutJob("mail", b"", delay_ms=10 * MINUTE_MS))
    node.carry_out(PutJob("mail", b"", at_ms=node.wall_ms() + 30 * MINUTE_MS))
    node.advance(MINUTE_MS)
    node.pass_without_leader(20 * MINUTE_MS)
    await page.clock.set_fixed_time(node.wall_ms() / 1_000)
    await page.goto(f"{url_of(api)}#/tube?name=mail")
    # A delay has stood still, and a date has not.
    for job in ("#1", "#2"):
        await expect(row(page, job)).to_contain_text("ready in 9m")
        await expect(row(page, job)).to_contain_text("planned for")
