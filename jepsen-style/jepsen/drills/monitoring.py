"""What an operator sees during a drill: the warnings of the overview, and the shipped alerts under promtool."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec

from jepsen.drills.application import Application
from jepsen.drills.sites import Site
from jepsen.history import Type
from jepsen.tools import debian_programs

SCRAPE_S: Final = 15
RULES: Final = Path(__file__).parents[3] / "deploy" / "alerts.yaml"


class Sample(msgspec.Struct):
    """The problems at one time. A warning is `reason name`, and an alert is its name and that of its object."""

    at: float
    warnings: set[str] = set()
    alerts: set[str] = set()


class Monitor:
    """Scrapes all nodes, and reads the overview."""

    def __init__(self, site: Site, application: Application) -> None:
        self.samples: list[Sample] = []
        self._site = site
        self._application = application
        self._used_metrics = set(re.findall(r"\w+", RULES.read_text()))
        # The values of each series, by the number of the sample.
        self._series: defaultdict[str, dict[int, str]] = defaultdict(dict)

    async def run(self) -> None:
        """Take samples until cancelled."""
        now = self._application.now
        async with self._site.http(timeout_s=4) as http:
            while True:
                await asyncio.sleep(len(self.samples) * SCRAPE_S - now())
                views = await asyncio.gather(
                    *(self._scrape(http, name) for name in self._site.names)
                )
                # As in `coterie status`, the newest leader has the best view.
                best = max(
                    filter(None, views),
                    key=lambda view: (view["leader"] == view["node"], view["term"]),
                    default=None,
                )
                groups = (
                    [] if best is None else best["warnings"] + await self._of_objects(http, best)
                )
                warnings = {
                    f"{group['reason']} {one['name']}".strip()
                    for group in groups
                    for one in group["worst"]
                }
                self.samples.append(Sample(now(), warnings))

    async def _scrape(self, http: aiohttp.ClientSession, name: str) -> Any:
        """Store the metrics of a node, and return its view of the cluster, or None."""
        url, page, view = self._site.urls[name], "up 0", None
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            async with http.get(f"{url}/metrics") as response:
                page = f"up 1\n{await response.text()}"
            async with http.get(f"{url}/v1/cluster") as response:
                view = await response.json()
            digest = {"index": view["applied"], "digest": view["digest"]}
            self._application.recorder.note(-2, Type.INFO, "node.digest", name, digest)
        for metric, labels, value in re.findall(r"^(\w+)(?:{(.*)})? (\S+)$", page, re.MULTILINE):
            if metric in self._used_metrics:
                self._series[f'{metric}{{job="coterie",instance="{name}",{labels}}}'][
                    len(self.samples)
                ] = value
        return view

    async def _of_objects(self, http: aiohttp.ClientSession, view: Any) -> Any:
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            async with http.get(
                f"{self._site.urls[view['node']]}/v1/warnings?consistency=stale"
            ) as response:
                return (await response.json())["warnings"]
        return []

    def evaluate_alerts(self, folder: Path) -> None:
        """Add the firing alerts to the samples."""
        promtool, steps = debian_programs.prepare("promtool"), range(len(self.samples))
        assert promtool is not None, "promtool is missing; run `make programs`"
        inputs = [
            {"series": series, "values": " ".join(values.get(step, "stale") for step in steps)}
            for series, values in self._series.items()
        ]
        # promtool only prints differences, so expect no alert. The constant proves that each step is printed.
        queries = [
            {"expr": 'ALERTS{alertstate="firing"} or vector(1)', "eval_time": f"{step * SCRAPE_S}s"}
            for step in steps
        ]
        test = {"interval": f"{SCRAPE_S}s", "input_series": inputs, "promql_expr_test": queries}
        file = folder / "metrics.json"
        file.write_text(
            json.dumps(
                {"rule_files": [str(RULES)], "evaluation_interval": f"{SCRAPE_S}s", "tests": [test]}
            )
        )
        ran = subprocess.run(
            [promtool, "test", "rules", file], capture_output=True, text=True, check=False
        )
        results = re.findall(r"^ +got: ?(.*)", ran.stdout + ran.stderr, re.MULTILINE)
        assert len(results) == len(steps), f"promtool failed: {(ran.stdout + ran.stderr)[:1_000]}"
        for sample, result in zip(self.samples, results, strict=True):
            for alert in re.findall(r"{([^}]+)}", result):
                labels = dict(re.findall(r'(\w+)=\\?"([^"\\]*)', alert))
                names = (
                    labels[key]
                    for key in labels.keys()
                    - {"__name__", "alertname", "alertstate", "job", "severity"}
                )
                sample.alerts.add(" ".join((labels["alertname"], *names)))
