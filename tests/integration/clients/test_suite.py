"""The conformance suite covers the rules, and finds broken clients."""

from __future__ import annotations

import sys
from pathlib import Path

import aiohttp
import cbor2
import pytest

from conformance import catalog
from conformance.catalog import Case
from conformance.cli import run_all
from conformance.faults import Fault
from conformance.proxy import Proxy
from coterie.api.channel import CBOR, PATH
from tests.integration.clients import broken_driver
from tests.integration.clients.broken_driver import MISTAKES
from tests.integration.clients.suite import SUITE
from tests.integration.cluster import started

CASES = {case.name: case for case in catalog.load()}
# Drivers have no commands for FIFO queues and rooms.
UNTESTED = ("F", "R")


def test_each_case_has_its_own_name_and_a_rule_of_the_page() -> None:
    assert len(CASES) == len(catalog.load())
    assert {case.rule for case in CASES.values()} <= catalog.rules().keys()


def test_the_page_begins_with_ten_rules_for_locks() -> None:
    rules = list(catalog.rules())
    assert rules[:10] == [rule for rule in rules if rule.startswith("L")]
    assert set(rules[:10]) <= {case.rule for case in CASES.values()}


def test_each_must_has_a_case() -> None:
    musts = {
        rule
        for rule, text in catalog.rules().items()
        if "MUST" in text and not rule.startswith(UNTESTED)
    }
    assert "L3" in musts
    assert musts - {case.rule for case in CASES.values()} == set()


async def test_each_mistake_fails_the_case_of_its_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(SUITE.parent))
    failed = await run_all(
        [
            (CASES[mistake.case], [sys.executable, "-P", broken_driver.__file__, name])
            for name, mistake in MISTAKES.items()
        ]
    )
    assert failed.keys() == {mistake.case for mistake in MISTAKES.values()}
    for name, mistake in MISTAKES.items():
        assert CASES[mistake.case].rule == mistake.rule, name
        assert mistake.step in failed[mistake.case].step, name


async def test_reports_of_failures(capsys: pytest.CaptureFixture[str]) -> None:
    put = {"do": "put", "tube": "$name", "body": "x"}
    idle = Case("idle", "C1", [{"fault": "drop_request", "match": "/touch"}, put])
    failed = await run_all(
        [
            (idle, [sys.executable, str(SUITE / "python_driver.py")]),
            (Case("ended", "C1", [put]), ["true"]),
        ]
    )
    assert {name: failure.problem for name, failure in failed.items()} == {
        "idle": "the fault was never triggered",
        "ended": "the driver has ended",
    }
    output = capsys.readouterr().out
    for part in (catalog.rules()["C1"], '"do": "put"', "/v1/tubes/idle/jobs 201", "--only idle --"):
        assert part in output


async def test_faults_on_a_channel_with_cbor(tmp_path: Path) -> None:
    """Our clients use JSON."""
    async with started(tmp_path) as cluster, aiohttp.ClientSession() as http:
        node = cluster.endpoints[0]
        proxy = Proxy(Case("cbor", "C2", []), [node], node, http, print)
        proxy.faults.append(Fault("respond", match='"ttl": "1s"', code="no_leader"))
        await proxy.start(None)
        async with http.ws_connect(proxy.endpoints[0].url + PATH, protocols=[CBOR]) as channel:
            for status in (503, 201):
                await channel.send_bytes(cbor2.dumps([[1, "POST /v1/sessions", {"ttl": "1s"}]]))
                assert cbor2.loads(await channel.receive_bytes())[0][:2] == [1, status]
        await proxy.close()
