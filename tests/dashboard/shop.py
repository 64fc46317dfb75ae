"""The cluster of a shop on a bad day: a stuck lock, a deadlock, and failed jobs."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

from playwright.async_api import Locator, Page, expect

from tests.gateway.conftest import Api
from tests.polling import until

PAGES = {
    "overview": "Overview",
    "locks": "Locks",
    "lock?name=nightly-report": "nightly-report",
    "semaphores": "Semaphores",
    "resources": "Tickets",
    "resource?name=gpus": "gpus",
    "sessions": "Sessions",
    "session?id={billing-1}": "billing-1",
    "tubes": "Jobs",
    "tube?name=mail": "mail",
    "job?id=1": "Job #1",
    "schedules": "Schedules",
    "schedule?name=clean-up": "clean-up",
    "pools": "Tasks",
    "pool?name=imports": "imports",
    "task?pool=imports&id=prices": "prices",
    "workers": "Workers",
    "rooms": "Waiting rooms",
    "room?name=winter-sale": "winter-sale",
    "fifos": "FIFO queues",
    "fifo?name=deployments": "deployments",
    "history": "Lock history",
    "cluster": "Cluster",
    "tokens": "Tokens",
    "roles": "Roles",
    "usage": "Usage",
}
"""The address of every page, with its heading."""

WEBHOOK_BODY = {"event": "order.paid", "order": 2**63 - 25, "total": 80.0}
DISK_FULL = {"type": "OSError", "message": "no space left on device"}
TRACEBACK = """Traceback (most recent call last):
  File "/srv/shop/workers.py", line 41, in handle
    await deliver(job.body)
  File "/srv/shop/delivery.py", line 87, in deliver
    await connection.send(message)
"""


def url_of(api: Api) -> str:
    return f"http://{api.host}:{api.port}/"


def row(page: Page, name: str) -> Locator:
    return page.get_by_role("row").filter(has=page.locator("td:first-child", has_text=name))


async def act(scope: Locator, label: str, message: str, **fields: str) -> None:
    """Press a button, fill in fields by their names, confirm, and wait for a message.

    After another error, confirm again when the node is ready: a cluster on a busy machine can be
    without a leader for a moment.
    """
    page, dialog = scope.page, scope.page.get_by_role("dialog")

    async def is_ready() -> bool:
        return bool(await page.evaluate("fetch('readyz').then(response => response.ok)"))

    await scope.get_by_role("button", name=label, exact=True).click()
    for name, value in fields.items():
        await dialog.locator(f"[name={name}]").fill(value)
    for _ in range(30):
        await dialog.get_by_role("button", name=label).click()
        await expect(page.locator("dialog[open] button:disabled")).to_have_count(0)
        result = (
            dialog.get_by_role("alert") if await dialog.is_visible() else page.locator("#toast")
        )
        text = await result.text_content() or ""
        if message in text or not await dialog.is_visible():
            break
        await until(is_ready)
    assert message in text


async def sign_in(page: Page, token: str) -> None:
    """Enter a token."""
    await page.get_by_label("Access token").fill(token)
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("button", name="Sign out")).to_be_visible()


async def visit(page: Page, address: str, heading: str) -> None:
    """Go to another page of the open dashboard."""
    await page.evaluate("address => location.hash = `/${address}`", address)
    await expect(page.locator("h1")).to_have_text(heading)


class Shop:
    """Creates the objects.

    Args:
        pace_s: length of the shortest grant, for pictures.

    Attributes:
        sessions: their ids by name.
    """

    def __init__(self, api: Api, pace_s: float = 0.0) -> None:
        self.api = api
        self.sessions: dict[str, str] = {}
        self._pace_s = pace_s

    async def fill(self) -> Shop:
        names = ("report-1", "report-2", "report-3", "billing-1", "billing-2", "worker-1")
        for number, name in enumerate(names):
            meta = {"host": f"app-{number % 3 + 1}", "pid": 4711 + 37 * number}
            self.sessions[name] = await self.api.open("15m", name=name, meta=meta)
        await self._locks()
        await self._jobs()
        await self._schedules()
        await self._tasks()
        await self._queues()
        await self._history()
        await self._rest()
        await self._workers()
        return self

    async def _call(self, call: str, client: str | None = None, /, **body: Any) -> Any:
        method, path = call.split()
        if client is not None:
            body["session"] = self.sessions[client]
        got = await self.api.call(method, f"/v1/{path}", body)
        assert got.status < 300, got.body
        return got.body

    async def _hold(self, client: str, lock: str, length: int) -> None:
        grant = await self._call(f"POST locks/{lock}/acquire", client)
        await asyncio.sleep(length * self._pace_s)
        await self._call(f"POST locks/{lock}/release", client, token=grant["token"])

    async def _locks(self) -> None:
        await self._hold("report-2", "nightly-report", 4)
        await self._call("POST locks/nightly-report/acquire", "report-1", note="sales of December")
        await self._call("POST locks/accounts/acquire", "billing-1")
        await self._call("POST locks/invoices/acquire", "billing-2")
        for client in ("worker-1", "report-1"):
            await self._call("POST locks/catalogue/acquire", client, mode="shared")
        for client, lock, position in (
            ("report-2", "nightly-report", 1),
            ("report-3", "nightly-report", 2),
            ("billing-1", "invoices", 1),
            ("billing-2", "accounts", 1),
        ):
            self.api.start(self.api.acquire(lock, self.sessions[client], wait="10m"))
            await self.api.until_queued(lock, position)

    async def _history(self) -> None:
        await self._hold("worker-1", "stock", 3)
        self.sessions["deploy"] = await self.api.open("15m", name="deploy")
        await self._call("POST locks/migration/acquire", "deploy")
        await self._hold("billing-1", "stock", 2)
        await self._hold("billing-2", "stock", 4)
        await self.api.close_session(self.sessions.pop("deploy"))

    async def _jobs(self) -> None:
        for user in ("ada", "bob", "eve", "kim"):
            body = {"to": f"{user}@example.com", "template": "welcome"}
            await self._call(
                "POST tubes/mail/jobs", body=body, key=f"welcome-{user}", name="send_mail"
            )
        retry = {"delay": "1h"}
        await self._call("POST tubes/webhooks/jobs", body=WEBHOOK_BODY, retry=retry)
        await self._call("POST tubes/mail/jobs", body="reminder", delay="2h")
        for tube, verb, kind, message in (
            ("mail", "fail", "SMTPRecipientsRefused", "550 mailbox unavailable: ada@example.com"),
            ("mail", "fail", "TimeoutError", "no response from smtp.example.com after 30 s"),
            ("webhooks", "release", "HTTPError", "502 Bad Gateway"),
        ):
            [job] = (await self._call(f"POST tubes/{tube}/reserve", "worker-1"))["jobs"]
            error = {"type": kind, "message": message}
            failure = {"error": error, "traceback": f"{TRACEBACK}{kind}: {message}"}
            await self._call(f"POST jobs/{job['job']}/{verb}", token=job["token"], **failure)
        for number in range(9):
            await self._call("POST tubes/thumbnails/jobs", body=f"photo-{number}.jpg", ttr="15m")
        await self._call("POST tubes/thumbnails/reserve", "worker-1")

    async def _schedules(self) -> None:
        # Relative to now, so that no run becomes due during a test.
        now = datetime.now(UTC) - timedelta(hours=2)
        job = {"tube": "reports", "ttr": "15m"}
        old_carts = job | {"body": {"table": "carts", "older_than_days": 30}}
        for name, settings in {
            "clean-up": {"every": "6h", "start": now.isoformat(), "job": old_carts},
            "export": {"cron": f"0 {now.hour} * * *", "job": job},
            "weekly-sales": {"cron": f"30 {now.hour} * * MON", "job": job},
        }.items():
            await self._call(f"PUT schedules/{name}", **settings)
        busy = {"type": "TimeoutError", "message": "the database is busy"}
        for name, length, verb, body in (
            ("weekly-sales", 3, "delete", {}),
            ("export", 1, "fail", {"error": DISK_FULL}),
            ("clean-up", 2, "delete", {}),
            ("clean-up", 4, "release", {"error": busy, "delay": "1h"}),
            ("clean-up", 1, "delete", {}),
        ):
            run = await self._start_run(name)
            await asyncio.sleep(length * self._pace_s / 2)
            await self._call(f"POST jobs/{run['job']}/{verb}", token=run["token"], **body)
        await self._start_run("clean-up")

    async def _start_run(self, schedule: str) -> Any:
        await self._call(f"POST schedules/{schedule}/run")
        [job] = (await self._call("POST tubes/reports/reserve", "worker-1"))["jobs"]
        return job

    async def _tasks(self) -> None:
        readers = [{"id": f"orders-{number}", "permanent": True} for number in range(2)]
        await self._call("PUT pools/imports/tasks", tasks=[*readers, {"id": "prices"}])
        prices = (await self._call("POST pools/imports/work", "worker-1"))["tasks"][-1]
        held = [{"id": "prices", "token": prices["token"]}]
        await self._call(
            "POST pools/imports/release", "worker-1", tasks=held, error=DISK_FULL, final=True
        )

    async def _queues(self) -> None:
        await self._call(
            "PUT rooms/winter-sale", window_size=50, window_interval="30s", active_windows=2
        )
        await self._call("POST batch", commands=[{"call": "POST /v1/rooms/winter-sale/join"}] * 480)
        await self._call("POST fifos", name="deployments")
        tickets = [
            await self._call("POST fifos/deployments/tickets", note=f"deploy {812 + n}")
            for n in range(4)
        ]
        first = f"fifos/deployments/tickets/{tickets[0]['ticket']}"
        turn = await self._call(f"POST {first}/wait")
        await asyncio.sleep(2 * self._pace_s)
        await self._call(f"POST {first}/done", token=turn["token"])

    async def _workers(self) -> None:
        """Add a busy worker, and an idle one."""
        await self._call("POST tubes/thumbnails/reserve", worker="resize.py@app-2:5120", limit=3)
        idle = {"tubes": ["invoices", "refunds"], "worker": "billing.py@app-1:4822", "wait": "10m"}
        self.api.start(self.api.post("/v1/reserve", idle))

    async def _rest(self) -> None:
        await self._call("PUT semaphores/database", limit=5)
        await self._call("POST semaphores/database/acquire", "report-1", units=3)
        for ticket, client in (("gpu-0", "worker-1"), ("gpu-1", "worker-1"), ("gpu-2", None)):
            labels = {"model": "a100" if client else "t4"}
            await self._call("POST resources/gpus/tickets", client, ticket=ticket, labels=labels)
        await self._call("POST resources/gpus/claim", "report-3")
        await self._call("PUT roles/mailer", rights=["use jobs/mail", "read cluster"])
        await self._call("PUT tokens/mail-1", principal="mail", roles=["mailer"], digest="0" * 64)
